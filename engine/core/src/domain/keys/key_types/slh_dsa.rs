//! SLH-DSA: signatures that rely only on a hash function (FIPS 205, RFC 9909). The parameter sets that end in `s`
//! have shorter signatures, and those that end in `f` are about twenty times faster.

use super::ParameterSet;
use const_oid::db::fips205::*;
use cryptoki_sys::*;
use serde::{Deserialize, Serialize};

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
