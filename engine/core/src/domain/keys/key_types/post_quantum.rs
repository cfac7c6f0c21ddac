//! What the post-quantum key types have in common: a parameter set determines all sizes of a key.

use const_oid::ObjectIdentifier;
use const_oid::db::fips203::*;
use const_oid::db::fips204::*;
use const_oid::db::fips205::*;
use cryptoki_sys::*;
use serde::{Deserialize, Serialize};

/// One parameter set of a post-quantum key type. Lengths are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParameterSet {
    /// The name of the key type on the command line, such as `ml-dsa:65`.
    pub name: &'static str,
    /// CKA_PARAMETER_SET: the CKP_ constant. It is unique only within one CKK_ type.
    pub number: u64,
    /// The algorithm in SubjectPublicKeyInfo, PKCS#8 and X.509 signatures.
    pub oid: ObjectIdentifier,
    /// CKA_VALUE of the public key.
    pub public_bytes: usize,
    /// CKA_VALUE of the private key.
    pub private_bytes: usize,
    /// CKA_SEED, from which the private key is computed. None if the type has no such attribute.
    pub seed_bytes: Option<usize>,
    /// A signature, or the ciphertext of an encapsulation.
    pub output_bytes: usize,
}

// ML-DSA: signatures (FIPS 204, RFC 9881).

/// A parameter set of ML-DSA. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MlDsa {
    MlDsa44,
    MlDsa65,
    MlDsa87,
}

impl MlDsa {
    pub const ALL: [Self; 3] = [Self::MlDsa44, Self::MlDsa65, Self::MlDsa87];

    /// Its constants and sizes (FIPS 204, table 2).
    #[rustfmt::skip]
    pub const fn parameter_set(self) -> ParameterSet {
        let (name, number, oid, public_bytes, private_bytes, output_bytes) = match self {
            Self::MlDsa44 => ("ml-dsa:44", CKP_ML_DSA_44, ID_ML_DSA_44, 1312, 2560, 2420),
            Self::MlDsa65 => ("ml-dsa:65", CKP_ML_DSA_65, ID_ML_DSA_65, 1952, 4032, 3309),
            Self::MlDsa87 => ("ml-dsa:87", CKP_ML_DSA_87, ID_ML_DSA_87, 2592, 4896, 4627),
        };
        ParameterSet { name, number, oid, public_bytes, private_bytes, seed_bytes: Some(32), output_bytes }
    }
}

// ML-KEM: key encapsulation (FIPS 203).

/// A parameter set of ML-KEM. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MlKem {
    MlKem512,
    MlKem768,
    MlKem1024,
}

impl MlKem {
    pub const ALL: [Self; 3] = [Self::MlKem512, Self::MlKem768, Self::MlKem1024];
    /// The length of an encapsulated secret, bytes.
    pub const SECRET_BYTES: u16 = 32;

    /// Its constants and sizes (FIPS 203, table 3).
    #[rustfmt::skip]
    pub const fn parameter_set(self) -> ParameterSet {
        let (name, number, oid, public_bytes, private_bytes, output_bytes) = match self {
            Self::MlKem512 => ("ml-kem:512", CKP_ML_KEM_512, ID_ALG_ML_KEM_512, 800, 1632, 768),
            Self::MlKem768 => ("ml-kem:768", CKP_ML_KEM_768, ID_ALG_ML_KEM_768, 1184, 2400, 1088),
            Self::MlKem1024 => ("ml-kem:1024", CKP_ML_KEM_1024, ID_ALG_ML_KEM_1024, 1568, 3168, 1568),
        };
        ParameterSet { name, number, oid, public_bytes, private_bytes, seed_bytes: Some(64), output_bytes }
    }

    /// The modulus check of a public key (FIPS 203, 7.2): its numbers of 12 bits, which are followed by a seed of
    /// 32 bytes, are less than q.
    pub fn passes_modulus_check(public_key: &[u8]) -> bool {
        const Q: u32 = 3329;
        let numbers = &public_key[..public_key.len().saturating_sub(32)];
        let mut pairs = numbers.as_chunks().0.iter().map(|[a, b, c]| u32::from_le_bytes([*a, *b, *c, 0]));
        pairs.all(|pair| pair & 0xFFF < Q && pair >> 12 < Q)
    }
}

// SLH-DSA: signatures that rely only on a hash function (FIPS 205, RFC 9909). The parameter sets that end in `s`
// have shorter signatures, and those that end in `f` are about twenty times faster.

/// A parameter set of SLH-DSA. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SlhDsa {
    /// SLH-DSA-SHA2-128s
    Sha2_128s,
    /// SLH-DSA-SHAKE-128s
    Shake128s,
    /// SLH-DSA-SHA2-128f
    Sha2_128f,
    /// SLH-DSA-SHAKE-128f
    Shake128f,
    /// SLH-DSA-SHA2-192s
    Sha2_192s,
    /// SLH-DSA-SHAKE-192s
    Shake192s,
    /// SLH-DSA-SHA2-192f
    Sha2_192f,
    /// SLH-DSA-SHAKE-192f
    Shake192f,
    /// SLH-DSA-SHA2-256s
    Sha2_256s,
    /// SLH-DSA-SHAKE-256s
    Shake256s,
    /// SLH-DSA-SHA2-256f
    Sha2_256f,
    /// SLH-DSA-SHAKE-256f
    Shake256f,
}

impl SlhDsa {
    /// All parameter sets.
    pub const ALL: [Self; 12] = [
        Self::Sha2_128s,
        Self::Shake128s,
        Self::Sha2_128f,
        Self::Shake128f,
        Self::Sha2_192s,
        Self::Shake192s,
        Self::Sha2_192f,
        Self::Shake192f,
        Self::Sha2_256s,
        Self::Shake256s,
        Self::Sha2_256f,
        Self::Shake256f,
    ];

    /// True if its hash function is SHAKE, and false for SHA-2.
    pub const fn uses_shake(self) -> bool {
        use SlhDsa::*;
        matches!(self, Shake128s | Shake128f | Shake192s | Shake192f | Shake256s | Shake256f)
    }

    /// Its constants and sizes (FIPS 205, table 2).
    #[rustfmt::skip]
    pub const fn parameter_set(self) -> ParameterSet {
        let (name, number, oid, public_bytes, private_bytes, output_bytes) = match self {
            Self::Sha2_128s => ("slh-dsa:sha2-128s", CKP_SLH_DSA_SHA2_128S, ID_SLH_DSA_SHA_2_128_S, 32, 64, 7856),
            Self::Shake128s => ("slh-dsa:shake-128s", CKP_SLH_DSA_SHAKE_128S, ID_SLH_DSA_SHAKE_128_S, 32, 64, 7856),
            Self::Sha2_128f => ("slh-dsa:sha2-128f", CKP_SLH_DSA_SHA2_128F, ID_SLH_DSA_SHA_2_128_F, 32, 64, 17088),
            Self::Shake128f => ("slh-dsa:shake-128f", CKP_SLH_DSA_SHAKE_128F, ID_SLH_DSA_SHAKE_128_F, 32, 64, 17088),
            Self::Sha2_192s => ("slh-dsa:sha2-192s", CKP_SLH_DSA_SHA2_192S, ID_SLH_DSA_SHA_2_192_S, 48, 96, 16224),
            Self::Shake192s => ("slh-dsa:shake-192s", CKP_SLH_DSA_SHAKE_192S, ID_SLH_DSA_SHAKE_192_S, 48, 96, 16224),
            Self::Sha2_192f => ("slh-dsa:sha2-192f", CKP_SLH_DSA_SHA2_192F, ID_SLH_DSA_SHA_2_192_F, 48, 96, 35664),
            Self::Shake192f => ("slh-dsa:shake-192f", CKP_SLH_DSA_SHAKE_192F, ID_SLH_DSA_SHAKE_192_F, 48, 96, 35664),
            Self::Sha2_256s => ("slh-dsa:sha2-256s", CKP_SLH_DSA_SHA2_256S, ID_SLH_DSA_SHA_2_256_S, 64, 128, 29792),
            Self::Shake256s => ("slh-dsa:shake-256s", CKP_SLH_DSA_SHAKE_256S, ID_SLH_DSA_SHAKE_256_S, 64, 128, 29792),
            Self::Sha2_256f => ("slh-dsa:sha2-256f", CKP_SLH_DSA_SHA2_256F, ID_SLH_DSA_SHA_2_256_F, 64, 128, 49856),
            Self::Shake256f => ("slh-dsa:shake-256f", CKP_SLH_DSA_SHAKE_256F, ID_SLH_DSA_SHAKE_256_F, 64, 128, 49856),
        };
        ParameterSet { name, number, oid, public_bytes, private_bytes, seed_bytes: None, output_bytes }
    }
}
