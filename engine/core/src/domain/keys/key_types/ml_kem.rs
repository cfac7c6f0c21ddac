//! ML-KEM: key encapsulation (FIPS 203).

use super::ParameterSet;
use const_oid::db::fips203::*;
use cryptoki_sys::*;
use serde::{Deserialize, Serialize};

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
