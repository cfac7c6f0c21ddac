use super::*;
use keyraft_core::domain::{ClientId, Curve, LogIndex};
use zeroize::Zeroizing;

const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);
const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 128 };

fn method(object: &NewObject, attributes: &[(A, V)]) -> Result<CreateMethod, ApiError> {
    let client = ClientId { born: LogIndex(1), nonce: 6 };
    object.create_method(&attributes.iter().cloned().collect(), RequestId { client, sequence: 1 })
}

fn secret(bytes: &[u8]) -> SecretBytes {
    SecretBytes(Zeroizing::new(bytes.to_vec()))
}

fn create(object: &NewObject, attributes: &[(A, V)]) -> Attributes {
    match method(object, attributes) {
        Ok(CreateMethod::Create { template }) => template,
        other => panic!("{other:?}"),
    }
}

fn pair(attributes: &[(A, V)]) -> [Attributes; 2] {
    match method(&NewObject::Generated(P256), attributes) {
        Ok(CreateMethod::GeneratePair { mechanism, public, private }) => {
            assert_eq!(mechanism, Mechanism::plain(P256.generator()));
            [public, private]
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn keys_of_a_pair_have_common_names_and_matching_usages() {
    let label = V::Bytes(b"web".to_vec());
    let id = V::Bytes(7u64.to_be_bytes().to_vec());
    let [public, private] = pair(&[(A::LABEL, label.clone())]);
    for key in [&public, &private] {
        assert_eq!((key[&A::LABEL].clone(), key[&A::ID].clone()), (label.clone(), id.clone()));
        assert_eq!(key[&A::TOKEN], V::Bool(true));
    }
    assert_eq!(public[&A::EC_PARAMS], V::Bytes(P256.ec_params().expect("has a curve")));
    assert!(!public.contains_key(&A::VERIFY), "the virtual slot has the same default");

    // The usages of all classes, of which the key has one.
    let all = [A::SIGN, A::VERIFY, A::ENCRYPT, A::DECRYPT, A::WRAP, A::UNWRAP, A::DERIVE];
    let only = all.map(|usage| (usage, V::Bool(usage == A::SIGN)));
    let [public, private] = pair(&only);
    let usages = |key: &Attributes| -> Vec<(A, bool)> {
        let usages = key.iter().filter(|(attribute, _)| attribute.is_usage());
        usages.map(|(attribute, value)| (*attribute, *value == V::Bool(true))).collect()
    };
    let (yes, no) = (true, false);
    assert_eq!(
        usages(&private),
        [(A::DECRYPT, no), (A::UNWRAP, no), (A::SIGN, yes), (A::SIGN_RECOVER, no), (A::DERIVE, no)]
    );
    assert_eq!(usages(&public), [(A::ENCRYPT, no), (A::WRAP, no), (A::VERIFY, yes), (A::VERIFY_RECOVER, no)]);
}

#[test]
fn private_key_is_imported_by_its_attributes() {
    let scalar = [7; 32];
    let key = PrivateKey { algorithm: P256, values: vec![Zeroizing::new(scalar.to_vec())] };
    let pkcs8 = secret(&key.pkcs8().expect("is a key"));
    let template = create(&NewObject::Key(P256, pkcs8.clone()), &[]);
    assert_eq!(template[&A::CLASS], V::Number(ObjectClass::PrivateKey.number()));
    assert_eq!(template[&A::KEY_TYPE], V::Number(P256.key_type()));
    assert_eq!(template[&A::EC_PARAMS], V::Bytes(P256.ec_params().expect("has a curve")));
    assert_eq!(template[&A::VALUE], V::Bytes(scalar.to_vec()));
    for other in [KeyAlgorithm::Ec(Curve::P384), KeyAlgorithm::Ed25519, KeyAlgorithm::Rsa { bits: 2048 }] {
        let error = method(&NewObject::Key(other, pkcs8.clone()), &[]).expect_err("another type");
        assert_eq!(error.ckr(), CKR_ARGUMENTS_BAD);
    }
}

#[test]
fn post_quantum_key_is_imported_by_its_parameter_set_and_its_seed() {
    let algorithm: KeyAlgorithm = "ml-dsa:65".parse().expect("is a key type");
    let pkcs8 = PrivateKey::post_quantum(algorithm, &[7; 32], &[]).and_then(|key| key.pkcs8());
    let template = create(&NewObject::Key(algorithm, secret(&pkcs8.expect("is a key"))), &[]);
    assert_eq!(template[&A::PARAMETER_SET], V::Number(cryptoki_sys::CKP_ML_DSA_65));
    assert_eq!(template[&A::SEED], V::Bytes(vec![7; 32]));
    assert!(!template.contains_key(&A::VALUE));
}

#[test]
fn only_ml_kem_keys_have_the_usages_of_encapsulation() {
    let neither = [A::ENCAPSULATE, A::DECAPSULATE].map(|usage| (usage, V::Bool(false)));
    let [public, private] = pair(&neither);
    assert!(!public.contains_key(&A::ENCAPSULATE) && !private.contains_key(&A::DECAPSULATE));
    let ml_kem = NewObject::Generated("ml-kem:768".parse().expect("is a key type"));
    let Ok(CreateMethod::GeneratePair { public, private, .. }) = method(&ml_kem, &neither) else {
        panic!("is a pair");
    };
    assert_eq!((&public[&A::ENCAPSULATE], &private[&A::DECAPSULATE]), (&V::Bool(false), &V::Bool(false)));
}

#[test]
fn other_objects_are_imported_by_value() {
    let aes = create(&NewObject::Key(AES, secret(&[5; 16])), &[]);
    assert_eq!(aes[&A::VALUE], V::Bytes(vec![5; 16]));
    assert!(!aes.contains_key(&A::ID) && !aes.contains_key(&A::SENSITIVE));
    let certificate = create(&NewObject::Certificate(vec![0x30]), &[]);
    assert_eq!(certificate[&A::CERTIFICATE_TYPE], V::Number(0));
    let data = create(&NewObject::Data(secret(b"note")), &[]);
    assert_eq!(data[&A::VALUE], V::Bytes(b"note".to_vec()));
    for bad in [NewObject::Key(AES, secret(&[5; 15])), NewObject::PublicKey(P256, vec![1; 91])] {
        assert_eq!(method(&bad, &[]).expect_err("no such key").ckr(), CKR_ARGUMENTS_BAD);
    }
}

#[test]
fn contradictory_attributes_are_refused() {
    let flag = |attribute, value| (attribute, V::Bool(value));
    let aes = NewObject::Generated(AES);
    for (object, attributes) in [
        (&aes, &[flag(A::SENSITIVE, false)][..]),
        (&NewObject::Generated(P256), &[flag(A::DECRYPT, true)]),
        (&NewObject::Generated(P256), &[flag(A::VERIFY, true)]),
    ] {
        let error = method(object, attributes).expect_err("is refused");
        assert_eq!(error.kind, FailureKind::BadRequest, "{error}");
    }
    assert!(method(&aes, &[flag(A::SENSITIVE, false), flag(A::EXTRACTABLE, true)]).is_ok());
}
