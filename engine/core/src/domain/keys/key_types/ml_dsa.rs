//! ML-DSA: signatures (FIPS 204, RFC 9881).

use super::ParameterSet;
use const_oid::db::fips204::*;
use cryptoki_sys::*;
use serde::{Deserialize, Serialize};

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
