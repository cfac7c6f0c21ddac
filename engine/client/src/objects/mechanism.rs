//! Mechanisms by name, the default for each key type, and the processing outside of the token: hashes for
//! ECDSA, nonces for AES.

use const_oid::ObjectIdentifier;
use const_oid::db::rfc5912::{ID_SHA_256, ID_SHA_384, ID_SHA_512};
use cryptoki_sys::{
    CKG_MGF1_SHA1, CKG_MGF1_SHA256, CKG_MGF1_SHA384, CKG_MGF1_SHA512, CKH_HEDGE_PREFERRED, CKM_AES_CBC_PAD,
    CKM_AES_GCM, CKM_ECDSA, CKM_EDDSA, CKM_ML_DSA, CKM_RSA_PKCS, CKM_RSA_PKCS_OAEP, CKM_RSA_PKCS_PSS,
    CKM_SHA_1, CKM_SHA256, CKM_SHA256_HMAC, CKM_SHA256_RSA_PKCS, CKM_SHA256_RSA_PKCS_PSS, CKM_SHA384,
    CKM_SHA384_HMAC, CKM_SHA384_RSA_PKCS, CKM_SHA384_RSA_PKCS_PSS, CKM_SHA512, CKM_SHA512_HMAC,
    CKM_SHA512_RSA_PKCS, CKM_SHA512_RSA_PKCS_PSS, CKM_SLH_DSA,
};
use keyraft_core::domain::{Curve, HmacHash, KeyAlgorithm, Mechanism, Parameters, digest_info};
use keyraft_core::hash::{Sha2, sha256, sha384, sha512};
use keyraft_core::limits::SIGNATURE_CONTEXT_MAX_BYTES;
use keyraft_protocol::{ApiError, FailureKind};
use std::str::FromStr;

/// The purpose of a mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Sign and verify.
    Sign,
    /// Encrypt and decrypt.
    Encrypt,
}

macro_rules! mechanisms {
    ($($name:ident = $text:literal, $purpose:ident, $kinds:literal;)*) => {
        /// A mechanism with fixed parameters.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(missing_docs, reason = "each is its name in PKCS#11")]
        pub enum NamedMechanism { $($name,)* }

        impl NamedMechanism {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            pub fn purpose(self) -> Purpose {
                match self { $(Self::$name => Purpose::$purpose,)* }
            }

            /// The supported key types.
            pub fn keys(self) -> &'static str {
                match self { $(Self::$name => $kinds,)* }
            }
        }
    };
}

mechanisms! {
    EcdsaSha256 = "ecdsa-sha256", Sign, "EC";
    EcdsaSha384 = "ecdsa-sha384", Sign, "EC";
    EcdsaSha512 = "ecdsa-sha512", Sign, "EC";
    Eddsa = "eddsa", Sign, "Ed25519, Ed448";
    RsaPkcsSha256 = "rsa-pkcs-sha256", Sign, "RSA";
    RsaPkcsSha384 = "rsa-pkcs-sha384", Sign, "RSA";
    RsaPkcsSha512 = "rsa-pkcs-sha512", Sign, "RSA";
    RsaPssSha256 = "rsa-pss-sha256", Sign, "RSA";
    RsaPssSha384 = "rsa-pss-sha384", Sign, "RSA";
    RsaPssSha512 = "rsa-pss-sha512", Sign, "RSA";
    HmacSha256 = "hmac-sha256", Sign, "secrets";
    HmacSha384 = "hmac-sha384", Sign, "secrets";
    HmacSha512 = "hmac-sha512", Sign, "secrets";
    AesGcm = "aes-gcm", Encrypt, "AES";
    AesCbcPad = "aes-cbc-pad", Encrypt, "AES";
    RsaOaep = "rsa-oaep", Encrypt, "RSA";
    RsaOaepSha256 = "rsa-oaep-sha256", Encrypt, "RSA";
    MlDsa = "ml-dsa", Sign, "ML-DSA";
    SlhDsa = "slh-dsa", Sign, "SLH-DSA";
    HmacMd5 = "hmac-md5", Sign, "secrets";
    HmacSha1 = "hmac-sha1", Sign, "secrets";
    HmacSha224 = "hmac-sha224", Sign, "secrets";
    HmacSha512_224 = "hmac-sha512-224", Sign, "secrets";
    HmacSha512_256 = "hmac-sha512-256", Sign, "secrets";
    HmacSha3_224 = "hmac-sha3-224", Sign, "secrets";
    HmacSha3_256 = "hmac-sha3-256", Sign, "secrets";
    HmacSha3_384 = "hmac-sha3-384", Sign, "secrets";
    HmacSha3_512 = "hmac-sha3-512", Sign, "secrets";
}

/// Length of GCM's nonce, bytes. It is random for each message, and precedes the ciphertext.
pub const GCM_NONCE_BYTES: usize = 12;
/// Length of CBC's initialisation vector, bytes. It is random for each message, and precedes the ciphertext.
pub const CBC_IV_BYTES: usize = 16;
const GCM_TAG_BITS: u64 = 128;

impl FromStr for NamedMechanism {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().copied().find(|mechanism| mechanism.name() == name);
        found.ok_or_else(|| format!("there is no mechanism '{name}'"))
    }
}

impl NamedMechanism {
    /// The default for a key type. None if keys of this type do not have the purpose.
    pub fn default_for(algorithm: KeyAlgorithm, purpose: Purpose) -> Option<Self> {
        match (purpose, algorithm) {
            (Purpose::Sign, KeyAlgorithm::Ec(Curve::P256 | Curve::Secp256k1 | Curve::BrainpoolP256r1)) => {
                Some(Self::EcdsaSha256)
            }
            (Purpose::Sign, KeyAlgorithm::Ec(Curve::P384 | Curve::BrainpoolP384r1)) => {
                Some(Self::EcdsaSha384)
            }
            (Purpose::Sign, KeyAlgorithm::Ec(Curve::P521 | Curve::BrainpoolP512r1)) => {
                Some(Self::EcdsaSha512)
            }
            (Purpose::Sign, KeyAlgorithm::Ed25519 | KeyAlgorithm::Ed448) => Some(Self::Eddsa),
            (Purpose::Sign, KeyAlgorithm::Rsa { .. }) => Some(Self::RsaPssSha256),
            (Purpose::Sign, KeyAlgorithm::Hmac { hash, .. }) => {
                Self::ALL.iter().copied().find(|named| named.mechanism(&[], &[]).number == hash.mechanism())
            }
            (Purpose::Sign, KeyAlgorithm::GenericSecret { .. }) => Some(Self::HmacSha256),
            (Purpose::Sign, KeyAlgorithm::MlDsa(_)) => Some(Self::MlDsa),
            (Purpose::Sign, KeyAlgorithm::SlhDsa(_)) => Some(Self::SlhDsa),
            (Purpose::Encrypt, KeyAlgorithm::Aes { .. }) => Some(Self::AesGcm),
            (Purpose::Encrypt, KeyAlgorithm::Rsa { .. }) => Some(Self::RsaOaep),
            (
                Purpose::Sign,
                KeyAlgorithm::Aes { .. } | KeyAlgorithm::MlKem(_) | KeyAlgorithm::X25519 | KeyAlgorithm::X448,
            )
            | (Purpose::Encrypt, _) => None,
        }
    }

    /// True for ECDSA, whose signatures have two formats, and whose data is hashed here.
    pub fn is_ecdsa(self) -> bool {
        matches!(self, Self::EcdsaSha256 | Self::EcdsaSha384 | Self::EcdsaSha512)
    }

    /// Length of the nonce or IV before the ciphertext, bytes.
    pub fn prefix_bytes(self) -> usize {
        match self {
            Self::AesGcm => GCM_NONCE_BYTES,
            Self::AesCbcPad => CBC_IV_BYTES,
            _ => 0,
        }
    }

    /// The data for the token: a hash for ECDSA, otherwise the data itself.
    pub fn token_input(self, data: Vec<u8>) -> Vec<u8> {
        match self {
            Self::EcdsaSha256 => sha256(&data).to_vec(),
            Self::EcdsaSha384 => sha384(&data).to_vec(),
            Self::EcdsaSha512 => sha512(&data).to_vec(),
            _ => data,
        }
    }

    /// Hashes a message for [`Self::for_digest`]. None if the token has to see the message itself.
    pub fn hasher(self) -> Option<Sha2> {
        Sha2::with_digest_bytes(self.hash()?.1)
    }

    /// The hash function of a signature that can be made from a digest, and the length of that digest.
    fn hash(self) -> Option<(ObjectIdentifier, usize)> {
        match self {
            Self::EcdsaSha256 | Self::RsaPkcsSha256 | Self::RsaPssSha256 => Some((ID_SHA_256, 32)),
            Self::EcdsaSha384 | Self::RsaPkcsSha384 | Self::RsaPssSha384 => Some((ID_SHA_384, 48)),
            Self::EcdsaSha512 | Self::RsaPkcsSha512 | Self::RsaPssSha512 => Some((ID_SHA_512, 64)),
            _ => None,
        }
    }

    /// The PKCS#11 mechanism and its input for a message that was hashed before, with the hash function of this
    /// mechanism. None if the digest has a different length, or if the token has to hash the message itself.
    pub fn for_digest(self, digest: &[u8]) -> Option<(Mechanism, Vec<u8>)> {
        let (hash, _) = self.hash().filter(|(_, bytes)| digest.len() == *bytes)?;
        let mechanism = self.mechanism(&[], &[]);
        Some(match self {
            Self::RsaPkcsSha256 | Self::RsaPkcsSha384 | Self::RsaPkcsSha512 => {
                (Mechanism::plain(CKM_RSA_PKCS), digest_info(hash, digest))
            }
            Self::RsaPssSha256 | Self::RsaPssSha384 | Self::RsaPssSha512 => {
                (Mechanism { number: CKM_RSA_PKCS_PSS, ..mechanism }, digest.to_vec())
            }
            _ => (mechanism, digest.to_vec()),
        })
    }

    /// The PKCS#11 mechanism of a signature by a key of the type `key`. The signature is valid only with the same
    /// `context` (FIPS 204, FIPS 205). Most protocols, such as X.509 and TLS, use the empty one.
    ///
    /// # Errors
    /// The context is too long, or it is not empty and the key is not an ML-DSA or SLH-DSA key.
    pub fn with_context(self, key: Option<KeyAlgorithm>, context: &[u8]) -> Result<Mechanism, ApiError> {
        let mechanism = self.mechanism(&[], &[]);
        if context.is_empty() {
            return Ok(mechanism);
        }
        let has_context = matches!(
            (self, key),
            (Self::MlDsa, Some(KeyAlgorithm::MlDsa(_))) | (Self::SlhDsa, Some(KeyAlgorithm::SlhDsa(_)))
        );
        if !has_context {
            let text = format!(
                "{} with this key has no context: only ML-DSA and SLH-DSA signatures have one",
                self.name()
            );
            return Err(ApiError::new(FailureKind::BadRequest, text));
        }
        if context.len() > SIGNATURE_CONTEXT_MAX_BYTES {
            let text = format!("the context of a signature has at most {SIGNATURE_CONTEXT_MAX_BYTES} bytes");
            return Err(ApiError::new(FailureKind::BadRequest, text));
        }
        let parameters = Parameters::SignContext { hedge: CKH_HEDGE_PREFERRED, context: context.to_vec() };
        Ok(Mechanism { parameters, ..mechanism })
    }

    /// The PKCS#11 mechanism. `prefix` is the nonce or IV, `aad` the additional data for GCM.
    pub fn mechanism(self, prefix: &[u8], aad: &[u8]) -> Mechanism {
        let pss = |number, hash, mgf, salt_bytes| Mechanism {
            number,
            parameters: Parameters::Pss { hash, mgf, salt_bytes },
        };
        let oaep = |hash, mgf| Mechanism {
            number: CKM_RSA_PKCS_OAEP,
            parameters: Parameters::Oaep { hash, mgf, label: Vec::new() },
        };
        match self {
            Self::EcdsaSha256 | Self::EcdsaSha384 | Self::EcdsaSha512 => Mechanism::plain(CKM_ECDSA),
            Self::Eddsa => Mechanism::plain(CKM_EDDSA),
            Self::RsaPkcsSha256 => Mechanism::plain(CKM_SHA256_RSA_PKCS),
            Self::RsaPkcsSha384 => Mechanism::plain(CKM_SHA384_RSA_PKCS),
            Self::RsaPkcsSha512 => Mechanism::plain(CKM_SHA512_RSA_PKCS),
            Self::RsaPssSha256 => pss(CKM_SHA256_RSA_PKCS_PSS, CKM_SHA256, CKG_MGF1_SHA256, 32),
            Self::RsaPssSha384 => pss(CKM_SHA384_RSA_PKCS_PSS, CKM_SHA384, CKG_MGF1_SHA384, 48),
            Self::RsaPssSha512 => pss(CKM_SHA512_RSA_PKCS_PSS, CKM_SHA512, CKG_MGF1_SHA512, 64),
            Self::HmacSha256 => Mechanism::plain(CKM_SHA256_HMAC),
            Self::HmacSha384 => Mechanism::plain(CKM_SHA384_HMAC),
            Self::HmacSha512 => Mechanism::plain(CKM_SHA512_HMAC),
            Self::AesGcm => Mechanism {
                number: CKM_AES_GCM,
                parameters: Parameters::Gcm {
                    iv: prefix.to_vec(),
                    aad: aad.to_vec(),
                    tag_bits: GCM_TAG_BITS,
                },
            },
            Self::AesCbcPad => {
                Mechanism { number: CKM_AES_CBC_PAD, parameters: Parameters::Bytes(prefix.to_vec()) }
            }
            Self::RsaOaep => oaep(CKM_SHA_1, CKG_MGF1_SHA1),
            Self::RsaOaepSha256 => oaep(CKM_SHA256, CKG_MGF1_SHA256),
            Self::MlDsa => Mechanism::plain(CKM_ML_DSA),
            Self::SlhDsa => Mechanism::plain(CKM_SLH_DSA),
            Self::HmacMd5 => Mechanism::plain(HmacHash::Md5.mechanism()),
            Self::HmacSha1 => Mechanism::plain(HmacHash::Sha1.mechanism()),
            Self::HmacSha224 => Mechanism::plain(HmacHash::Sha224.mechanism()),
            Self::HmacSha512_224 => Mechanism::plain(HmacHash::Sha512_224.mechanism()),
            Self::HmacSha512_256 => Mechanism::plain(HmacHash::Sha512_256.mechanism()),
            Self::HmacSha3_224 => Mechanism::plain(HmacHash::Sha3_224.mechanism()),
            Self::HmacSha3_256 => Mechanism::plain(HmacHash::Sha3_256.mechanism()),
            Self::HmacSha3_384 => Mechanism::plain(HmacHash::Sha3_384.mechanism()),
            Self::HmacSha3_512 => Mechanism::plain(HmacHash::Sha3_512.mechanism()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table: name, CKM constant.
    #[test]
    fn mechanism_names_match_their_ckm_numbers() {
        let table = [
            ("ecdsa-sha256", 0x1041),
            ("ecdsa-sha384", 0x1041),
            ("ecdsa-sha512", 0x1041),
            ("eddsa", 0x1057),
            ("rsa-pkcs-sha256", 0x40),
            ("rsa-pkcs-sha384", 0x41),
            ("rsa-pkcs-sha512", 0x42),
            ("rsa-pss-sha256", 0x43),
            ("rsa-pss-sha384", 0x44),
            ("rsa-pss-sha512", 0x45),
            ("hmac-sha256", 0x251),
            ("hmac-sha384", 0x261),
            ("hmac-sha512", 0x271),
            ("aes-gcm", 0x1087),
            ("aes-cbc-pad", 0x1085),
            ("rsa-oaep", 0x9),
            ("rsa-oaep-sha256", 0x9),
            ("ml-dsa", 0x1D),
            ("slh-dsa", 0x2E),
            ("hmac-md5", 0x211),
            ("hmac-sha1", 0x221),
            ("hmac-sha224", 0x256),
            ("hmac-sha512-224", 0x49),
            ("hmac-sha512-256", 0x4D),
            ("hmac-sha3-224", 0x2B6),
            ("hmac-sha3-256", 0x2B1),
            ("hmac-sha3-384", 0x2C1),
            ("hmac-sha3-512", 0x2D1),
        ];
        assert_eq!(table.len(), NamedMechanism::ALL.len());
        for (name, number) in table {
            let named: NamedMechanism = name.parse().expect(name);
            assert_eq!((named.name(), named.mechanism(&[], &[]).number), (name, number));
        }
    }

    #[test]
    fn default_mechanism_fits_the_key_type() {
        for algorithm in KeyAlgorithm::supported() {
            let purposes = [Purpose::Sign, Purpose::Encrypt];
            let defaults = purposes.map(|purpose| (purpose, NamedMechanism::default_for(algorithm, purpose)));
            let only_agrees = matches!(algorithm, KeyAlgorithm::MlKem(_)) || algorithm.is_montgomery();
            assert_eq!(defaults.iter().all(|(_, m)| m.is_none()), only_agrees, "{algorithm}");
            assert!(defaults.iter().all(|(purpose, m)| m.is_none_or(|m| m.purpose() == *purpose)));
        }
    }

    #[test]
    fn only_post_quantum_signatures_have_a_context() {
        let parameters = |named: NamedMechanism, key: &str, length| {
            named.with_context(key.parse().ok(), &vec![7; length]).ok().map(|mechanism| mechanism.parameters)
        };
        let longest = Parameters::SignContext { hedge: CKH_HEDGE_PREFERRED, context: vec![7; 255] };
        assert_eq!(parameters(NamedMechanism::MlDsa, "ml-dsa:44", 255), Some(longest));
        assert_eq!(parameters(NamedMechanism::MlDsa, "ml-dsa:44", 256), None);
        assert_eq!(parameters(NamedMechanism::MlDsa, "ed25519", 1), None);
        assert_eq!(parameters(NamedMechanism::Eddsa, "ed25519", 1), None);
        assert_eq!(parameters(NamedMechanism::Eddsa, "ed25519", 0), Some(Parameters::None));
    }

    #[test]
    fn only_ecdsa_input_is_hashed_before_the_token() {
        assert_eq!(NamedMechanism::EcdsaSha256.token_input(b"abc".to_vec()).len(), 32);
        assert_eq!(NamedMechanism::EcdsaSha512.token_input(b"abc".to_vec()).len(), 64);
        assert_eq!(NamedMechanism::RsaPssSha256.token_input(b"abc".to_vec()), b"abc");
    }
}
