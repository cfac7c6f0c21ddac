use super::*;
use crate::domain::KeyAlgorithm;
use proptest::prelude::*;

fn mechanism(number: u64, parameters: Parameters) -> Mechanism {
    Mechanism { number, parameters }
}

fn check(number: u64, parameters: Parameters) -> Result<(), MechanismError> {
    SupportedMechanism::check(&mechanism(number, parameters), FUNCTIONS)
}

#[test]
fn table_is_sorted_and_generates_all_supported_key_types() {
    assert!(
        TABLE.is_sorted_by_key(|row| row.number) && TABLE.windows(2).all(|two| two[0].number < two[1].number)
    );
    let generates = |row: &&SupportedMechanism| row.functions & (CKF_GENERATE | CKF_GENERATE_KEY_PAIR) != 0;
    let generated: Vec<u64> = TABLE
        .iter()
        .filter(generates)
        .filter(|row| crate::domain::HmacHash::of_type(row.key_type).is_none())
        .map(|row| row.number)
        .collect();
    let mut supported = KeyAlgorithm::supported().map(KeyAlgorithm::generator).collect::<Vec<_>>();
    supported.sort_unstable();
    supported.dedup();
    assert_eq!(generated, supported);
    assert!(TABLE.iter().all(|row| row.functions != 0 && row.functions & !FUNCTIONS == 0));
}

/// Neither derivations without a one-way function, nor unwrapping parts of wrapped keys.
#[test]
fn no_mechanism_reveals_parts_of_a_key() {
    for number in 0x360..=0x365 {
        assert_eq!(check(number, Parameters::None), Err(MechanismError::NotSupported(number)));
    }
    let one_way = |row: &SupportedMechanism| {
        matches!(row.parameter, P::Ecdh | P::Hkdf | P::CbcEncryptData | P::StringData)
            || row.name.ends_with("_KEY_DERIVATION")
    };
    assert!(TABLE.iter().filter(|row| row.functions & CKF_DERIVE != 0).all(one_way));
    let modes = [0x3, 0x1081, 0x1082, 0x1086, 0x1087, 0x1088, 0x1089, 0x2104, 0x2106, 0x2107, 0x2108];
    for number in modes {
        let row = SupportedMechanism::find(number).expect("is supported");
        assert_eq!(row.functions & WRAPS, 0, "{}", row.name);
    }
}

#[test]
fn mechanisms_refuse_parameters_of_another_type() {
    let ccm = |mac_bytes| Parameters::Ccm { data_bytes: 16, nonce: vec![1; 12], aad: Vec::new(), mac_bytes };
    let bytes = |length| Parameters::Bytes(vec![0x41; length]);
    let pss = |salt_bytes| Parameters::Pss { hash: 0x250, mgf: 2, salt_bytes };
    let gcm = |iv, tag_bits| Parameters::Gcm { iv: vec![0; iv], aad: Vec::new(), tag_bits };
    let context = |hedge, length| Parameters::SignContext { hedge, context: vec![0; length] };
    let prehash = |hash| Parameters::HashSignContext { hedge: 0, context: Vec::new(), hash };
    for (number, parameter, is_valid) in [
        (CKM_ML_DSA, Parameters::None, true),
        (CKM_ML_DSA, context(CKH_DETERMINISTIC_REQUIRED, 255), true),
        (CKM_ML_DSA, context(CKH_DETERMINISTIC_REQUIRED, 256), false),
        (CKM_SLH_DSA, context(3, 0), false),
        (CKM_ML_DSA, prehash(CKM_SHA256), false),
        (CKM_HASH_ML_DSA, prehash(CKM_SHA256), true),
        (CKM_HASH_ML_DSA, prehash(CKM_SHA_1), false),
        (CKM_HASH_ML_DSA, Parameters::None, false),
        (0x1087, ccm(16), false),
        (0x1087, gcm(12, 128), true),
        (0x1087, gcm(0, 128), false),
        (0x1087, gcm(12, u64::MAX), false),
        (0x1087, bytes(48), false),
        (0x1087, Parameters::None, false),
        (0x1088, ccm(16), true),
        (0x1088, ccm(1 << 40), false),
        (0x1104, bytes(48), false),
        (0x1104, Parameters::Number(7), false),
        (0x1082, bytes(16), true),
        (0x1082, bytes(15), false),
        (0x1082, Parameters::None, false),
        (0x2109, bytes(8), true),
        (0x2109, Parameters::None, true),
        (0x252, Parameters::Number(7), true),
        (0x252, Parameters::Number(33), false),
        (0x252, Parameters::Number(0), false),
        (0x43, pss(32), true),
        (0x43, pss(1 << 62), false),
        (0x40, Parameters::None, true),
        (0x40, bytes(8), false),
    ] {
        assert_eq!(check(number, parameter.clone()).is_ok(), is_valid, "{number:#x} {parameter:?}");
    }
}

#[test]
fn oaep_overhead_depends_on_the_hash_length() {
    let oaep = |hash| Parameters::Oaep { hash, mgf: 2, label: Vec::new() };
    let wrap = |hash| Parameters::RsaAesWrap { aes_bits: 256, hash, mgf: 2, label: Vec::new() };
    let overhead = |parameters| oaep_overhead_bytes(&mechanism(9, parameters));
    assert_eq!([0x220, 0x250, 0x270].map(|hash| overhead(oaep(hash))), [Some(42), Some(66), Some(130)]);
    assert_eq!((overhead(wrap(0x270)), overhead(Parameters::None)), (Some(130), None));
}

#[test]
fn mechanisms_are_limited_to_their_functions() {
    let ecdsa = Mechanism::plain(0x1041);
    assert_eq!(SupportedMechanism::check(&ecdsa, CKF_SIGN), Ok(()));
    assert_eq!(
        SupportedMechanism::check(&ecdsa, CKF_DERIVE),
        Err(MechanismError::WrongFunction("CKM_ECDSA"))
    );
    let token = |number, flags| MechanismInfo { number, min_key: 1, max_key: 2, flags };
    // The flags that describe the mechanism and its message functions (0x2, 0x4) remain.
    let offered = SupportedMechanism::offer(token(0x1087, 0x6 | ENCRYPTS | WRAPS | 1));
    assert_eq!(offered, Some(token(0x1087, 0x6 | ENCRYPTS | 1)));
    assert_eq!(SupportedMechanism::offer(token(0x1041, CKF_DERIVE)), None);
    assert_eq!(SupportedMechanism::offer(token(0x250, 0x400)), None);
}

#[test]
fn key_types_have_only_usages_with_a_mechanism() {
    use AttributeType as A;
    use ObjectClass as C;
    let all = [
        (C::SecretKey, CKK_AES, vec![A::ENCRYPT, A::DECRYPT, A::SIGN, A::VERIFY, A::WRAP, A::UNWRAP]),
        (C::SecretKey, CKK_GENERIC_SECRET, vec![A::SIGN, A::VERIFY, A::DERIVE]),
        (C::PrivateKey, CKK_RSA, vec![A::DECRYPT, A::SIGN, A::SIGN_RECOVER, A::UNWRAP]),
        (C::PublicKey, CKK_RSA, vec![A::ENCRYPT, A::VERIFY, A::VERIFY_RECOVER, A::WRAP]),
        (C::PrivateKey, CKK_EC, vec![A::SIGN, A::DERIVE]),
        (C::PublicKey, CKK_EC, vec![A::VERIFY]),
        (C::PrivateKey, CKK_EC_EDWARDS, vec![A::SIGN]),
        (C::PublicKey, CKK_EC_EDWARDS, vec![A::VERIFY]),
        (C::PrivateKey, CKK_ML_DSA, vec![A::SIGN]),
        (C::PublicKey, CKK_SLH_DSA, vec![A::VERIFY]),
        (C::PrivateKey, CKK_ML_KEM, vec![A::DECAPSULATE]),
        (C::PublicKey, CKK_ML_KEM, vec![A::ENCAPSULATE]),
    ];
    for (class, key_type, usages) in all {
        let has = class.usages().iter().copied().filter(|usage| has_usage(class, key_type, *usage));
        assert_eq!(has.collect::<Vec<_>>(), usages, "{class} {key_type:#x}");
    }
    assert!(
        can_have_usage(C::SecretKey, CKK_AES, A::DERIVE)
            && !can_have_usage(C::PrivateKey, CKK_RSA, A::DERIVE)
    );
}

proptest! {
/// Raw bytes reach a token only as an initialisation vector, and a vendor's mechanism never does.
    #[test]
    fn raw_parameters_and_vendor_mechanisms_are_refused(number: u64, vendor in 0x8000_0000u64.., length in 17usize..200) {
        let bytes = Parameters::Bytes(vec![0x41; length]);
        prop_assert!(check(number, bytes.clone()).is_err());
        prop_assert!(TABLE.iter().all(|row| check(row.number, bytes.clone()).is_err()));
        prop_assert_eq!(check(vendor, Parameters::None), Err(MechanismError::NotSupported(vendor)));
    }
}
