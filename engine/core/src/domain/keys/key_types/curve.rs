//! The curves of ECDSA and ECDH keys.

use const_oid::ObjectIdentifier;
use const_oid::db::{rfc5639, rfc5912};
use serde::{Deserialize, Serialize};

const SECP_256_K_1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.10");

/// A named elliptic curve. The order of the variants is the log format: add new ones at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Curve {
    /// secp256r1
    P256,
    /// secp384r1
    P384,
    /// secp521r1
    P521,
    /// secp256k1 (SEC 2)
    Secp256k1,
    /// brainpoolP256r1 (RFC 5639)
    BrainpoolP256r1,
    /// brainpoolP384r1
    BrainpoolP384r1,
    /// brainpoolP512r1
    BrainpoolP512r1,
}

impl Curve {
    pub const ALL: [Self; 7] = [
        Self::P256,
        Self::P384,
        Self::P521,
        Self::Secp256k1,
        Self::BrainpoolP256r1,
        Self::BrainpoolP384r1,
        Self::BrainpoolP512r1,
    ];

    const fn row(self) -> (usize, &'static ObjectIdentifier, &'static [&'static str]) {
        match self {
            Self::P256 => (256, &rfc5912::SECP_256_R_1, &["p256", "p-256", "secp256r1", "prime256v1"]),
            Self::P384 => (384, &rfc5912::SECP_384_R_1, &["p384", "p-384", "secp384r1"]),
            Self::P521 => (521, &rfc5912::SECP_521_R_1, &["p521", "p-521", "secp521r1"]),
            Self::Secp256k1 => (256, &SECP_256_K_1, &["secp256k1"]),
            Self::BrainpoolP256r1 => (256, &rfc5639::BRAINPOOL_P_256_R_1, &["brainpoolP256r1"]),
            Self::BrainpoolP384r1 => (384, &rfc5639::BRAINPOOL_P_384_R_1, &["brainpoolP384r1"]),
            Self::BrainpoolP512r1 => (512, &rfc5639::BRAINPOOL_P_512_R_1, &["brainpoolP512r1"]),
        }
    }

    /// The size of its field, bits.
    pub const fn bits(self) -> usize {
        self.row().0
    }

    /// The length of a coordinate of a point, and of each number in a signature, bytes.
    pub const fn coordinate_bytes(self) -> usize {
        self.bits().div_ceil(8)
    }

    /// True for P-256, P-384 and P-521.
    pub const fn is_nist(self) -> bool {
        matches!(self, Self::P256 | Self::P384 | Self::P521)
    }

    pub(super) const fn oid(self) -> &'static ObjectIdentifier {
        self.row().1
    }

    /// keyraft's name, followed by those that other programs use.
    pub(super) const fn names(self) -> &'static [&'static str] {
        self.row().2
    }
}
