//! The vectors of NIST's ACVP server in tests/vectors/acvp.

use super::application::{
    Application, Pair, create_key, form_group, read, refusal, run_as_application, signing,
};
use super::key_types::signing_sessions;
use super::{check_no_token_has_failed, outside};
use aws_lc_rs::digest;
use cryptoki::error::RvError;
use cryptoki::mechanism::dsa::{HashSignAdditionalContext, HedgeType, SignAdditionalContext};
use cryptoki::mechanism::{Mechanism, MechanismType};
use cryptoki::object::{Attribute, AttributeType, ObjectClass};
use data_encoding::HEXUPPER;
use keyraft_core::domain::KeyAlgorithm;
use serde_json::Value;
use std::path::Path;

/// A test case, with the fields of NIST's files.
pub struct Case(Value);

impl Case {
    /// The type of its key.
    pub fn algorithm(&self) -> KeyAlgorithm {
        let name = self.0["parameterSet"].as_str().expect("is text").to_lowercase();
        name.replace("dsa-", "dsa:").replace("kem-", "kem:").parse().expect("is a key type")
    }

    /// A field in hexadecimal.
    pub fn bytes(&self, field: &str) -> Vec<u8> {
        HEXUPPER.decode(self.0[field].as_str().expect(field).as_bytes()).expect("is hexadecimal")
    }

    /// CKA_SEED, and the CKA_VALUE of the public and of the private key, in a case of key generation.
    pub fn key(&self) -> [Vec<u8>; 3] {
        match self.algorithm() {
            KeyAlgorithm::MlKem(_) => {
                [[self.bytes("d"), self.bytes("z")].concat(), self.bytes("ek"), self.bytes("dk")]
            }
            _ => ["seed", "pk", "sk"].map(|field| self.bytes(field)),
        }
    }

    fn is_valid(&self) -> bool {
        self.0["testPassed"].as_bool().expect("is a boolean")
    }

    /// The mechanisms for its signature, each with its input. The token can compute the pre-hash, or the application
    /// if cryptoki has a name for the hash.
    fn mechanisms<'a>(&self, context: &'a [u8]) -> Vec<(Mechanism<'a>, Vec<u8>)> {
        use Mechanism as M;
        let (algorithm, message, hedge) =
            (self.algorithm(), self.bytes("message"), HedgeType::DeterministicRequired);
        let parameters = SignAdditionalContext::new(hedge, Some(context));
        let Some(hash) = self.0["hashAlg"].as_str() else {
            return vec![(signing(algorithm, parameters), message)];
        };
        let with_hash = match hash {
            "SHA2-224" => (M::HashMlDsaSha224(parameters), M::HashSlhDsaSha224(parameters)),
            "SHA2-256" => (M::HashMlDsaSha256(parameters), M::HashSlhDsaSha256(parameters)),
            "SHA2-384" => (M::HashMlDsaSha384(parameters), M::HashSlhDsaSha384(parameters)),
            "SHA2-512" => (M::HashMlDsaSha512(parameters), M::HashSlhDsaSha512(parameters)),
            "SHA3-224" => (M::HashMlDsaSha3_224(parameters), M::HashSlhDsaSha3_224(parameters)),
            "SHA3-256" => (M::HashMlDsaSha3_256(parameters), M::HashSlhDsaSha3_256(parameters)),
            "SHA3-384" => (M::HashMlDsaSha3_384(parameters), M::HashSlhDsaSha3_384(parameters)),
            "SHA3-512" => (M::HashMlDsaSha3_512(parameters), M::HashSlhDsaSha3_512(parameters)),
            other => panic!("the embedded token has no pre-hash with {other}"),
        };
        let select = |(ml_dsa, slh_dsa): (M<'a>, M<'a>)| {
            if matches!(algorithm, KeyAlgorithm::MlDsa(_)) { ml_dsa } else { slh_dsa }
        };
        let by_token = (select(with_hash), message.clone());
        let (name, function) = match hash {
            "SHA2-224" => (MechanismType::SHA224, &digest::SHA224),
            "SHA2-256" => (MechanismType::SHA256, &digest::SHA256),
            "SHA2-384" => (MechanismType::SHA384, &digest::SHA384),
            "SHA2-512" => (MechanismType::SHA512, &digest::SHA512),
            _ => return vec![by_token],
        };
        let parameters = HashSignAdditionalContext::new(hedge, Some(context), name);
        let mechanism = select((M::HashMlDsa(parameters), M::HashSlhDsa(parameters)));
        vec![by_token, (mechanism, digest::digest(function, &message).as_ref().to_vec())]
    }
}

/// The cases of a file. Each one is named in the output, for the report of a failure.
pub fn cases(name: &str) -> impl Iterator<Item = Case> + use<> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("vectors/acvp/{name}.json"));
    let file: Value = serde_json::from_slice(&std::fs::read(path).expect("reads")).expect("is JSON");
    let cases = file["cases"].as_array().expect("has cases").clone();
    cases.into_iter().inspect(|case| println!("{}, tcId {}", case["source"], case["tcId"])).map(Case)
}

#[test]
fn members_give_the_answers_of_the_nist_vectors() {
    run_as_application(async {
        let group = form_group().await;
        let application = Application::start(&group).await;
        cases("key_generation").for_each(|case| check_key_generation(&application, &case));
        cases("signing").for_each(|case| check_signing(&application, &case));
        cases("verification").for_each(|case| check_verification(&application, &case));
        cases("encapsulation").for_each(|case| check_encapsulation(&application, &case));
        for case in cases("encapsulation_key_check") {
            check_import(&application, &case, ObjectClass::PUBLIC_KEY, "ek");
        }
        for case in cases("decapsulation_key_check") {
            check_import(&application, &case, ObjectClass::PRIVATE_KEY, "dk");
        }
        check_no_token_has_failed(&group).await;
    });
}

/// PKCS#11 generates a key from a given seed by importing the seed.
fn check_key_generation(application: &Application, case: &Case) {
    let session = &application.session;
    let [seed, public, private] = case.key();
    for is_sensitive in [true, false] {
        let attributes = [Attribute::Seed(seed.clone()), Attribute::Sensitive(is_sensitive)];
        let pair = Pair::import(session, case.algorithm(), &attributes);
        assert_eq!(pair.public_value, public);
        pair.check_usable(application.updated_members());
        if !is_sensitive {
            assert_eq!(read(session, pair.private, AttributeType::Value), private);
            assert_eq!(read(session, pair.private, AttributeType::Seed), seed);
        }
    }
}

fn check_signing(application: &Application, case: &Case) {
    let pair = Pair::import(&application.session, case.algorithm(), &[Attribute::Value(case.bytes("sk"))]);
    let (context, expected) = (case.bytes("context"), case.bytes("signature"));
    for (mechanism, data) in case.mechanisms(&context) {
        for session in signing_sessions(application, pair.algorithm) {
            let signature = session.sign(&mechanism, pair.private, &data).expect("signs");
            assert!(signature == expected, "{mechanism:?} gives another signature");
            session.verify(&mechanism, pair.public, &data, &signature).expect("is valid");
        }
    }
}

fn check_verification(application: &Application, case: &Case) {
    let session = &application.session;
    let value = [Attribute::Value(case.bytes("pk"))];
    let public = create_key(session, ObjectClass::PUBLIC_KEY, case.algorithm(), &value).expect("is imported");
    let (context, signature) = (case.bytes("context"), case.bytes("signature"));
    let has_right_length =
        case.algorithm().parameter_set().is_some_and(|set| set.output_bytes == signature.len());
    for (mechanism, data) in case.mechanisms(&context) {
        for member in application.updated_members() {
            let result = member.verify(&mechanism, public, &data, &signature);
            if case.is_valid() {
                result.expect("is valid");
            } else {
                let code = refusal(result);
                assert!(
                    code == RvError::SignatureInvalid
                        || (code == RvError::SignatureLenRange && !has_right_length),
                    "{code:?}"
                );
            }
        }
    }
}

/// PKCS#11 cannot set the randomness of an encapsulation. So the vector's ciphertext is decapsulated in the group,
/// and the group's ciphertext outside.
fn check_encapsulation(application: &Application, case: &Case) {
    let session = &application.session;
    let KeyAlgorithm::MlKem(set) = case.algorithm() else { panic!("is not ML-KEM") };
    let pair = Pair::import(session, case.algorithm(), &[Attribute::Value(case.bytes("dk"))]);
    assert_eq!(pair.public_value, case.bytes("ek"));
    for member in application.updated_members() {
        assert_eq!(pair.decapsulate(member, &case.bytes("c")), case.bytes("k"));
        let (ciphertext, secret) = pair.encapsulate(member);
        assert_eq!(outside::decapsulate(set, &case.bytes("dk"), &ciphertext), secret);
    }
}

fn check_import(application: &Application, case: &Case, class: ObjectClass, field: &str) {
    let created =
        create_key(&application.session, class, case.algorithm(), &[Attribute::Value(case.bytes(field))]);
    if case.is_valid() {
        created.expect("is imported");
    } else {
        assert_eq!(refusal(created), RvError::AttributeValueInvalid);
    }
}
