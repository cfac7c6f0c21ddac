//! What a member in FIPS mode may hold and do. Whatever is not listed here is not approved.
//!
//! Written in December 2026, after the FIPS 140-3 Implementation Guidance (IG), SP 800-131A Rev. 2 (March 2019) and
//! FIPS 186-5 (February 2023). It has not been checked line by line against NIST's current texts, so a token's
//! security policy takes precedence. The remaining uses of SHA-1 end with 2030.

use crate::domain::key_types::KeyAlgorithm;
use crate::domain::mechanism::{Mechanism, MechanismInfo, Parameters};
use crate::domain::mechanism_table::{FUNCTIONS, SupportedMechanism};
use cryptoki_sys::*;

/// The length of SHA-224, the shortest hash for new signatures, bytes.
const DIGEST_MIN_BYTES: usize = 28;
/// How the OIDs of SHA-2 and SHA-3 begin in DER: 2.16.840.1.101.3.4.2.
const NIST_HASH_OID: [u8; 10] = [6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2];

/// True if keys of this type and size are approved.
pub fn is_approved_key(algorithm: KeyAlgorithm) -> bool {
    match algorithm {
        // SP 800-131A 2; FIPS 186-5 6 and 7, with the curves of SP 800-186.
        KeyAlgorithm::Aes { .. } | KeyAlgorithm::Ed25519 | KeyAlgorithm::Ed448 => true,
        // SP 800-186 H only allows the other curves, and SP 800-56A has no scheme for X25519 and X448.
        KeyAlgorithm::Ec(curve) => curve.is_nist(),
        KeyAlgorithm::X25519 | KeyAlgorithm::X448 => false,
        // FIPS 203, 204 and 205.
        KeyAlgorithm::MlDsa(_) | KeyAlgorithm::MlKem(_) | KeyAlgorithm::SlhDsa(_) => true,
        // SP 800-131A 10: at least 112 bits.
        KeyAlgorithm::GenericSecret { bytes } => bytes >= 14,
        KeyAlgorithm::Hmac { hash, bytes } => bytes >= 14 && approved_functions(hash.mechanism()) != 0,
        // FIPS 186-5 5.1.
        KeyAlgorithm::Rsa { bits } => bits >= 2048,
    }
}

/// The functions (CKF_) for which a mechanism is approved.
#[rustfmt::skip]
fn approved_functions(number: u64) -> u64 {
    match Mechanism::standard_number(number) {
        // Key generation: SP 800-133, FIPS 186-5 A.
        CKM_AES_KEY_GEN | CKM_GENERIC_SECRET_KEY_GEN | CKM_RSA_PKCS_KEY_PAIR_GEN | CKM_EC_KEY_PAIR_GEN
        | CKM_EC_EDWARDS_KEY_PAIR_GEN => CKF_GENERATE | CKF_GENERATE_KEY_PAIR,

        // Signatures: FIPS 186-5. Encryption with PKCS#1 v1.5 ended with 2023: SP 800-131A 6.
        CKM_RSA_PKCS | CKM_SHA224_RSA_PKCS | CKM_SHA256_RSA_PKCS | CKM_SHA384_RSA_PKCS | CKM_SHA512_RSA_PKCS
        | CKM_SHA3_224_RSA_PKCS | CKM_SHA3_256_RSA_PKCS | CKM_SHA3_384_RSA_PKCS | CKM_SHA3_512_RSA_PKCS
        | CKM_RSA_PKCS_PSS | CKM_SHA224_RSA_PKCS_PSS | CKM_SHA256_RSA_PKCS_PSS | CKM_SHA384_RSA_PKCS_PSS
        | CKM_SHA512_RSA_PKCS_PSS | CKM_SHA3_224_RSA_PKCS_PSS | CKM_SHA3_256_RSA_PKCS_PSS
        | CKM_SHA3_384_RSA_PKCS_PSS | CKM_SHA3_512_RSA_PKCS_PSS
        | CKM_ECDSA | CKM_ECDSA_SHA224 | CKM_ECDSA_SHA256 | CKM_ECDSA_SHA384 | CKM_ECDSA_SHA512
        | CKM_ECDSA_SHA3_224 | CKM_ECDSA_SHA3_256 | CKM_ECDSA_SHA3_384 | CKM_ECDSA_SHA3_512 | CKM_EDDSA
        // HMAC and CMAC: SP 800-131A 10.
        | CKM_SHA_1_HMAC | CKM_SHA_1_HMAC_GENERAL | CKM_SHA224_HMAC | CKM_SHA224_HMAC_GENERAL
        | CKM_SHA256_HMAC | CKM_SHA256_HMAC_GENERAL | CKM_SHA384_HMAC | CKM_SHA384_HMAC_GENERAL
        | CKM_SHA512_HMAC | CKM_SHA512_HMAC_GENERAL | CKM_SHA512_224_HMAC | CKM_SHA512_224_HMAC_GENERAL
        | CKM_SHA512_256_HMAC | CKM_SHA512_256_HMAC_GENERAL | CKM_SHA3_224_HMAC | CKM_SHA3_224_HMAC_GENERAL
        | CKM_SHA3_256_HMAC | CKM_SHA3_256_HMAC_GENERAL | CKM_SHA3_384_HMAC | CKM_SHA3_384_HMAC_GENERAL
        | CKM_SHA3_512_HMAC | CKM_SHA3_512_HMAC_GENERAL
        | CKM_AES_CMAC | CKM_AES_CMAC_GENERAL => CKF_SIGN | CKF_VERIFY,

        // Existing signatures with SHA-1 (legacy use): SP 800-131A 9.
        CKM_SHA1_RSA_PKCS | CKM_SHA1_RSA_PKCS_PSS | CKM_ECDSA_SHA1 => CKF_VERIFY,

        // Encryption: SP 800-38A, C and D. Modes without authentication do not wrap keys: IG D.G.
        CKM_AES_ECB | CKM_AES_CBC | CKM_AES_CBC_PAD | CKM_AES_CTS | CKM_AES_CTR | CKM_AES_OFB | CKM_AES_CFB1
        | CKM_AES_CFB8 | CKM_AES_CFB128 | CKM_AES_CCM | CKM_AES_GCM => CKF_ENCRYPT | CKF_DECRYPT,

        // Key transport: SP 800-38F, SP 800-56B, IG D.G.
        CKM_AES_KEY_WRAP | CKM_AES_KEY_WRAP_PAD | CKM_AES_KEY_WRAP_KWP | CKM_AES_KEY_WRAP_PKCS7
        | CKM_RSA_PKCS_OAEP | CKM_RSA_AES_KEY_WRAP => CKF_ENCRYPT | CKF_DECRYPT | CKF_WRAP | CKF_UNWRAP,

        // Key agreement and derivation: SP 800-56A and C, IG D.F.
        CKM_ECDH1_DERIVE | CKM_ECDH1_COFACTOR_DERIVE | CKM_HKDF_DERIVE | CKM_HKDF_DATA => CKF_DERIVE,

        // All mechanisms of FIPS 203, 204 and 205.
        _ => SupportedMechanism::find(number)
            .filter(|row| row.is_post_quantum())
            .map_or(0, |row| row.functions),
    }
}

/// True if an operation is approved. Where the caller computes the hash, `data` shows which one it is.
pub fn is_approved_use(mechanism: &Mechanism, function: u64, data: &[u8]) -> bool {
    let are_arguments_approved = match (mechanism.number, &mechanism.parameters, function) {
        // SP 800-131A 9: new signatures need SHA-2 or SHA-3. The OID follows two headers of the DigestInfo.
        (CKM_RSA_PKCS, _, CKF_SIGN) => data.get(4..).is_some_and(|oid| oid.starts_with(&NIST_HASH_OID)),
        (CKM_ECDSA, _, CKF_SIGN) => data.len() >= DIGEST_MIN_BYTES,
        (_, Parameters::Pss { hash, .. }, CKF_SIGN) => *hash != CKM_SHA_1,
        // IG C.H: an IV has at least 96 bits.
        (_, Parameters::Gcm { iv, .. }, CKF_ENCRYPT) => iv.len() >= 12,
        // IG C.D: a truncated MAC has at least 32 bits.
        (_, Parameters::Number(mac_bytes), _) => *mac_bytes >= 4,
        _ => true,
    };
    are_arguments_approved && approved_functions(mechanism.number) & function != 0
}

/// A token's mechanism, limited to its approved functions. None if none is left.
pub fn approved_part(info: MechanismInfo) -> Option<MechanismInfo> {
    let functions = info.flags & approved_functions(info.number);
    (functions != 0).then_some(MechanismInfo { flags: info.flags & !FUNCTIONS | functions, ..info })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::digest_info;
    use const_oid::db::rfc5912::{ID_SHA_1, ID_SHA_256};

    #[test]
    fn keys_below_112_bits_of_strength_are_not_approved() {
        assert!(KeyAlgorithm::post_quantum().chain(KeyAlgorithm::classical()).all(is_approved_key));
        assert!(
            KeyAlgorithm::optional_curves().filter(|key| is_approved_key(*key)).eq([KeyAlgorithm::Ed448])
        );
        for (key, is_approved) in [
            ("rsa:1024", false),
            ("secret:13", false),
            ("secret:14", true),
            ("hmac-md5", false),
            ("hmac-sha1", true),
        ] {
            assert_eq!(is_approved_key(key.parse().expect("is a key type")), is_approved, "{key}");
        }
    }

    #[test]
    fn approval_depends_on_function_parameter_and_hash() {
        let plain = Mechanism::plain;
        let with = |number, parameters| Mechanism { number, parameters };
        let pss =
            |hash| with(CKM_RSA_PKCS_PSS, Parameters::Pss { hash, mgf: CKG_MGF1_SHA256, salt_bytes: 20 });
        let gcm =
            |bytes| with(CKM_AES_GCM, Parameters::Gcm { iv: vec![0; bytes], aad: vec![], tag_bits: 128 });
        for (mechanism, function, data, is_approved) in [
            (plain(CKM_RSA_PKCS), CKF_SIGN, digest_info(ID_SHA_256, &[0; 32]), true),
            (plain(CKM_RSA_PKCS), CKF_SIGN, digest_info(ID_SHA_1, &[0; 20]), false),
            (plain(CKM_RSA_PKCS), CKF_SIGN, vec![], false),
            (plain(CKM_RSA_PKCS), CKF_DECRYPT, vec![], false),
            (plain(CKM_SHA1_RSA_PKCS), CKF_SIGN, vec![], false),
            (plain(CKM_SHA1_RSA_PKCS), CKF_VERIFY, vec![], true),
            (plain(CKM_ECDSA), CKF_SIGN, vec![0; 20], false),
            (plain(CKM_ECDSA), CKF_SIGN, vec![0; 28], true),
            (pss(CKM_SHA_1), CKF_SIGN, vec![], false),
            (pss(CKM_SHA256), CKF_SIGN, vec![], true),
            (gcm(8), CKF_ENCRYPT, vec![], false),
            (gcm(12), CKF_ENCRYPT, vec![], true),
            (with(CKM_SHA256_HMAC_GENERAL, Parameters::Number(3)), CKF_VERIFY, vec![], false),
            (plain(CKM_MD5_HMAC), CKF_SIGN, vec![], false),
            (plain(CKM_AES_CBC_PAD), CKF_WRAP, vec![], false),
            (plain(CKM_SHA256_KEY_DERIVATION), CKF_DERIVE, vec![], false),
        ] {
            assert_eq!(
                is_approved_use(&mechanism, function, &data),
                is_approved,
                "{mechanism:?} {function:#x}"
            );
        }
    }
}
