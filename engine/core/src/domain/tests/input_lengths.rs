use super::*;
use crate::domain::Curve;
use proptest::prelude::*;

const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
const RSA: KeyAlgorithm = KeyAlgorithm::Rsa { bits: 2048 };

fn code(result: Result<(), LengthError>) -> u64 {
    result.map_or_else(|error| error.code, |()| CKR_OK)
}

fn with(number: u64, parameters: Parameters) -> Mechanism {
    Mechanism { number, parameters }
}

fn oaep(hash: u64) -> Mechanism {
    with(CKM_RSA_PKCS_OAEP, Parameters::Oaep { hash, mgf: CKG_MGF1_SHA1, label: Vec::new() })
}

fn ccm(data_bytes: usize, nonce_bytes: usize) -> Mechanism {
    let (data_bytes, nonce) = (data_bytes as u64, vec![0; nonce_bytes]);
    with(CKM_AES_CCM, Parameters::Ccm { data_bytes, nonce, aad: Vec::new(), mac_bytes: 16 })
}

/// Each way to encrypt this many bytes, with the length of the result that its standard defines.
fn ciphers(bytes: usize) -> Vec<(KeyAlgorithm, Mechanism, usize)> {
    let iv = |number| with(number, Parameters::Bytes(vec![0; 16]));
    let gcm = |tag_bits| with(CKM_AES_GCM, Parameters::Gcm { iv: vec![0; 12], aad: Vec::new(), tag_bits });
    let ctr = |counter_bits| with(CKM_AES_CTR, Parameters::Ctr { counter_bits, block: [0; 16] });
    vec![
        (AES, Mechanism::plain(CKM_AES_ECB), bytes),
        (AES, iv(CKM_AES_CBC), bytes),
        (AES, iv(CKM_AES_CTS), bytes),
        (AES, iv(CKM_AES_OFB), bytes),
        (AES, iv(CKM_AES_CBC_PAD), (bytes + 1).next_multiple_of(16)),
        (AES, ctr(4), bytes),
        (AES, ctr(16), bytes),
        (AES, gcm(32), bytes + 4),
        (AES, gcm(128), bytes + 16),
        (AES, ccm(bytes, 7), bytes + 16),
        (AES, ccm(bytes, 13), bytes + 16),
        (AES, Mechanism::plain(CKM_AES_KEY_WRAP), bytes + 8),
        (AES, Mechanism::plain(CKM_AES_KEY_WRAP_KWP), bytes.next_multiple_of(8) + 8),
        (AES, Mechanism::plain(CKM_AES_KEY_WRAP_PKCS7), (bytes + 1).next_multiple_of(8) + 8),
        (RSA, Mechanism::plain(CKM_RSA_X_509), 256),
        (RSA, Mechanism::plain(CKM_RSA_PKCS), 256),
        (RSA, oaep(CKM_SHA256), 256),
    ]
}

proptest! {
    #[test]
    fn what_may_be_encrypted_or_wrapped_may_be_decrypted_or_unwrapped(
        limit in prop::sample::select(vec![0, 190, 245, 256, 1024, 1 << 16, OPERATION_DATA_MAX_BYTES]),
        offset in -40isize..=40,
    ) {
        let bytes = limit.saturating_add_signed(offset);
        for (key, mechanism, output) in ciphers(bytes) {
            if check_use(key, &UseKind::Encrypt, &mechanism, bytes).is_ok() {
                prop_assert_eq!(check_use(key, &UseKind::Decrypt, &mechanism, output), Ok(()));
            }
            if let Some(secret) = KeyAlgorithm::of_secret(CKK_GENERIC_SECRET, bytes as u64)
                && SupportedMechanism::check(&mechanism, CKF_WRAP).is_ok()
                && check_wrap(key, &mechanism, secret).is_ok()
            {
                prop_assert_eq!(check_unwrap(key, &mechanism, output), Ok(()));
            }
        }
    }

    #[test]
    fn counter_fits_until_it_would_repeat(block: [u8; 16], bits in 1u64..=12, offset in -17i32..=17) {
        let blocks_left = (1 << bits) - u32::from(u16::from_be_bytes([block[14], block[15]])) % (1 << bits);
        let bytes = (16 * blocks_left).saturating_add_signed(offset);
        prop_assert_eq!(fits_counter(block, bits, bytes.into()), offset <= 0);
    }
}

#[test]
fn widest_counter_overflows_too() {
    assert!(fits_counter([0; 16], 128, u128::MAX));
    assert!(fits_counter([0xFF; 16], 128, 16) && !fits_counter([0xFF; 16], 128, 17));
}

#[test]
fn longest_data_is_accepted_and_one_more_byte_is_refused() {
    let pss = Parameters::Pss { hash: CKM_SHA256, mgf: CKG_MGF1_SHA256, salt_bytes: 222 };
    for (key, kind, mechanism, longest) in [
        (RSA, UseKind::Sign, Mechanism::plain(CKM_RSA_X_509), 256),
        (RSA, UseKind::Verify(vec![0; 256]), Mechanism::plain(CKM_RSA_X_509), 256),
        (RSA, UseKind::SignRecover, Mechanism::plain(CKM_RSA_PKCS), 245),
        (RSA, UseKind::Encrypt, oaep(CKM_SHA256), 190),
        (RSA, UseKind::Sign, with(CKM_RSA_PKCS_PSS, pss), 32),
        (AES, UseKind::Encrypt, ccm(65_535, 13), 65_535),
        (AES, UseKind::Encrypt, Mechanism::plain(CKM_AES_KEY_WRAP_KWP), OPERATION_DATA_MAX_BYTES),
    ] {
        assert_eq!(check_use(key, &kind, &mechanism, longest), Ok(()));
        assert_eq!(code(check_use(key, &kind, &mechanism, longest + 1)), CKR_DATA_LEN_RANGE, "{mechanism:?}");
    }
    let error = check_use(RSA, &UseKind::Decrypt, &oaep(CKM_SHA_1), 255).expect_err("is short");
    assert_eq!(
        error.to_string(),
        "the ciphertext has 255 bytes, but this key and mechanism take exactly 256"
    );
}

#[test]
fn parameters_must_fit_the_key_and_each_other() {
    let pss = Parameters::Pss { hash: CKM_SHA256, mgf: CKG_MGF1_SHA256, salt_bytes: 223 };
    let salted = check_use(RSA, &UseKind::Sign, &with(CKM_SHA256_RSA_PKCS_PSS, pss), 1);
    assert_eq!(code(salted), CKR_MECHANISM_PARAM_INVALID);
    assert_eq!(
        code(check_use(AES, &UseKind::Encrypt, &ccm(65_536, 13), 65_536)),
        CKR_MECHANISM_PARAM_INVALID
    );
    assert_eq!(
        code(check_unwrap(KeyAlgorithm::Rsa { bits: 1024 }, &oaep(CKM_SHA512), 128)),
        CKR_UNWRAPPING_KEY_SIZE_RANGE
    );
}

#[test]
fn every_mac_has_a_length() {
    let is_mac = |row: &&SupportedMechanism| {
        matches!(row.key_type, CKK_AES | CKK_GENERIC_SECRET)
            && row.functions & CKF_VERIFY != 0
            && row.parameter == ParameterShape::None
    };
    for row in (0..=CKM_HKDF_DATA).filter_map(SupportedMechanism::find).filter(is_mac) {
        let general = SupportedMechanism::find(row.number + 1).expect(row.name);
        assert_eq!(general.name, format!("{}_GENERAL", row.name));
        assert!(mac_bytes(&Mechanism::plain(row.number)).is_some(), "{}", row.name);
    }
}

#[test]
fn derivation_needs_a_point_of_its_curve_and_enough_output() {
    let derive = |kdf, bytes, value_len| {
        let parameters = Parameters::Ecdh { kdf, shared: Vec::new(), public: vec![4; bytes] };
        code(check_derive(KeyAlgorithm::Ec(Curve::P521), &with(CKM_ECDH1_DERIVE, parameters), value_len))
    };
    let accepted: Vec<usize> = (0..300).filter(|bytes| derive(CKD_NULL, *bytes, None) == CKR_OK).collect();
    assert_eq!(accepted, [67, 69, 133, 136]);
    assert_eq!(derive(CKD_NULL, 133, Some(66)), CKR_OK);
    assert_eq!(derive(CKD_NULL, 133, Some(67)), CKR_TEMPLATE_INCONSISTENT);
    assert_eq!(derive(CKD_SHA256_KDF, 133, Some(67)), CKR_OK);
}

#[test]
fn rsa_key_is_too_long_for_rsa_to_wrap() {
    assert_eq!(code(check_wrap(RSA, &oaep(CKM_SHA_1), RSA)), CKR_KEY_SIZE_RANGE);
    assert_eq!(code(check_wrap(RSA, &oaep(CKM_SHA_1), KeyAlgorithm::Ec(Curve::P256))), CKR_OK);
    assert_eq!(code(check_wrap(AES, &Mechanism::plain(CKM_AES_KEY_WRAP_KWP), RSA)), CKR_OK);
}
