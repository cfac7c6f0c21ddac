//! The supported key types, and everything that depends only on the type and size of a key. Their mechanisms
//! are in [`mechanism_table`](super::mechanism_table). To add a type, see CONTRIBUTING.md.

mod ml_dsa; // ML-DSA
mod ml_kem; // ML-KEM
mod parameter_set; // what these types have in common
mod slh_dsa; // SLH-DSA

pub use ml_dsa::MlDsa;
pub use ml_kem::MlKem;
pub use parameter_set::ParameterSet;
pub use slh_dsa::SlhDsa;

use super::attribute::{AttributeType as A, AttributeValue as V, ObjectClass};
use super::release::FeatureLevel;
use crate::limits::SECRET_MAX_BYTES;
use const_oid::ObjectIdentifier;
use const_oid::db::{rfc5912, rfc8410};
use cryptoki_sys::{
    CKK_AES, CKK_EC, CKK_EC_EDWARDS, CKK_GENERIC_SECRET, CKK_ML_DSA, CKK_ML_KEM, CKK_RSA, CKK_SLH_DSA,
    CKM_AES_KEY_GEN, CKM_EC_EDWARDS_KEY_PAIR_GEN, CKM_EC_KEY_PAIR_GEN, CKM_GENERIC_SECRET_KEY_GEN,
    CKM_ML_DSA_KEY_PAIR_GEN, CKM_ML_KEM_KEY_PAIR_GEN, CKM_RSA_PKCS_KEY_PAIR_GEN, CKM_SLH_DSA_KEY_PAIR_GEN,
};
use serde::{Deserialize, Serialize};
use spki::AlgorithmIdentifierRef;
use spki::der::{Encode, asn1::AnyRef};
use std::{fmt, str::FromStr};

/// A named elliptic curve (FIPS 186-5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Curve {
    /// secp256r1
    P256,
    /// secp384r1
    P384,
    /// secp521r1
    P521,
}

impl Curve {
    /// The length of a coordinate of a point, and of each number in a signature, bytes.
    pub const fn coordinate_bytes(self) -> usize {
        match self {
            Self::P256 => 32,
            Self::P384 => 48,
            Self::P521 => 66,
        }
    }
}

/// A key type with its size. The order of the variants is the log format: add new ones at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum KeyAlgorithm {
    /// AES with a key of 128, 192 or 256 bits.
    Aes {
        /// Key size, bits.
        bits: u16,
    },
    /// A secret for HMAC and key derivation.
    GenericSecret {
        /// Length, bytes.
        bytes: u16,
    },
    /// An RSA key pair.
    Rsa {
        /// Modulus length, bits: one of [`RSA_BITS`], or [`WEAK_RSA_BITS`].
        bits: u16,
    },
    /// An EC key pair.
    Ec(Curve),
    /// An Ed25519 key pair (RFC 8032).
    Ed25519,
    /// An ML-DSA key pair.
    MlDsa(MlDsa),
    /// An ML-KEM key pair.
    MlKem(MlKem),
    /// An SLH-DSA key pair.
    SlhDsa(SlhDsa),
}

/// The lengths of an RSA modulus, bits.
pub const RSA_BITS: [u16; 3] = [2048, 3072, 4096];
/// An additional length, if the group's option `weak_keys` allows it.
pub const WEAK_RSA_BITS: u16 = 1024;
/// The public exponent of generated RSA keys: 65537.
pub const RSA_EXPONENT: [u8; 3] = [1, 0, 1];
/// The attributes of an RSA private key, in the order of PKCS#1.
pub const RSA_NUMBERS: [A; 8] = [
    A::MODULUS,
    A::PUBLIC_EXPONENT,
    A::PRIVATE_EXPONENT,
    A::PRIME_1,
    A::PRIME_2,
    A::EXPONENT_1,
    A::EXPONENT_2,
    A::COEFFICIENT,
];

impl KeyAlgorithm {
    /// What all keys of a type have in common: the CKK_ constant, the CKM_ constant of the mechanism that
    /// generates them, and their class in a token.
    const fn pkcs11_constants(self) -> (u64, u64, ObjectClass) {
        use ObjectClass::{PrivateKey, SecretKey};
        match self {
            Self::Aes { .. } => (CKK_AES, CKM_AES_KEY_GEN, SecretKey),
            Self::GenericSecret { .. } => (CKK_GENERIC_SECRET, CKM_GENERIC_SECRET_KEY_GEN, SecretKey),
            Self::Rsa { .. } => (CKK_RSA, CKM_RSA_PKCS_KEY_PAIR_GEN, PrivateKey),
            Self::Ec(_) => (CKK_EC, CKM_EC_KEY_PAIR_GEN, PrivateKey),
            Self::Ed25519 => (CKK_EC_EDWARDS, CKM_EC_EDWARDS_KEY_PAIR_GEN, PrivateKey),
            Self::MlDsa(_) => (CKK_ML_DSA, CKM_ML_DSA_KEY_PAIR_GEN, PrivateKey),
            Self::MlKem(_) => (CKK_ML_KEM, CKM_ML_KEM_KEY_PAIR_GEN, PrivateKey),
            Self::SlhDsa(_) => (CKK_SLH_DSA, CKM_SLH_DSA_KEY_PAIR_GEN, PrivateKey),
        }
    }

    /// The CKK_ constant.
    pub const fn key_type(self) -> u64 {
        self.pkcs11_constants().0
    }

    /// The CKM_ constant of the mechanism that generates the key.
    pub const fn generator(self) -> u64 {
        self.pkcs11_constants().1
    }

    /// The class of the key in a token: a secret key, or the private key of a pair.
    pub const fn resident_class(self) -> ObjectClass {
        self.pkcs11_constants().2
    }

    /// True for key pairs.
    pub const fn is_pair(self) -> bool {
        matches!(self.resident_class(), ObjectClass::PrivateKey)
    }

    /// The parameter set of a post-quantum key. None for all other keys.
    pub const fn parameter_set(self) -> Option<ParameterSet> {
        match self {
            Self::Aes { .. }
            | Self::GenericSecret { .. }
            | Self::Rsa { .. }
            | Self::Ec(_)
            | Self::Ed25519 => None,
            Self::MlDsa(set) => Some(set.parameter_set()),
            Self::MlKem(set) => Some(set.parameter_set()),
            Self::SlhDsa(set) => Some(set.parameter_set()),
        }
    }

    /// True for ML-DSA, ML-KEM and SLH-DSA.
    pub const fn is_post_quantum(self) -> bool {
        self.parameter_set().is_some()
    }

    /// The level from which members and clients can decode this type.
    pub const fn feature_level(self) -> FeatureLevel {
        if self.is_post_quantum() { FeatureLevel::POST_QUANTUM } else { FeatureLevel::FIRST }
    }

    /// All supported types and sizes.
    pub fn supported() -> impl Iterator<Item = Self> {
        Self::classical().into_iter().chain(Self::post_quantum())
    }

    /// The post-quantum types, with all their parameter sets.
    pub fn post_quantum() -> impl Iterator<Item = Self> {
        let signing = MlDsa::ALL.map(Self::MlDsa).into_iter();
        signing.chain(MlKem::ALL.map(Self::MlKem)).chain(SlhDsa::ALL.map(Self::SlhDsa))
    }

    /// All other types and sizes.
    pub fn classical() -> [Self; 11] {
        let [rsa_2048, rsa_3072, rsa_4096] = RSA_BITS.map(|bits| Self::Rsa { bits });
        [
            Self::Aes { bits: 128 },
            Self::Aes { bits: 192 },
            Self::Aes { bits: 256 },
            Self::GenericSecret { bytes: 32 },
            rsa_2048,
            rsa_3072,
            rsa_4096,
            Self::Ec(Curve::P256),
            Self::Ec(Curve::P384),
            Self::Ec(Curve::P521),
            Self::Ed25519,
        ]
    }

    /// Some key of a CKK_ type, for what does not depend on the size. None if the type is not supported.
    pub fn of_type(key_type: u64) -> Option<Self> {
        Self::supported().find(|key| key.key_type() == key_type)
    }

    /// The type of a secret key by its CKK_ constant and its length in bytes. None if keys cannot have this
    /// length.
    pub fn of_secret(key_type: u64, bytes: u64) -> Option<Self> {
        let bytes = u16::try_from(bytes).ok()?;
        match Self::of_type(key_type)? {
            Self::Aes { .. } => {
                Self::supported().find(|key| *key == Self::Aes { bits: bytes.saturating_mul(8) })
            }
            Self::GenericSecret { .. } => {
                (1..=SECRET_MAX_BYTES).contains(&bytes.into()).then_some(Self::GenericSecret { bytes })
            }
            _ => None,
        }
    }

    /// The type of a post-quantum key by its CKK_ constant and its CKA_PARAMETER_SET.
    pub fn of_parameter_set(key_type: u64, number: u64) -> Option<Self> {
        Self::post_quantum().find(|key| {
            key.key_type() == key_type && key.parameter_set().is_some_and(|set| set.number == number)
        })
    }

    /// The type of an RSA key by its length in bits. None if keys cannot have this length.
    pub fn of_rsa(bits: u64) -> Option<Self> {
        let known = RSA_BITS.into_iter().chain([WEAK_RSA_BITS]).find(|known| u64::from(*known) == bits);
        known.map(|bits| Self::Rsa { bits })
    }

    /// The type of a key pair by its CKA_EC_PARAMS: an OID in DER, or the name of Ed25519 in PKCS#11 v3.0.
    pub fn of_ec_params(params: &[u8]) -> Option<Self> {
        /// PrintableString "edwards25519".
        const EDWARDS25519: &[u8] = b"\x13\x0Cedwards25519";
        if params == EDWARDS25519 {
            return Some(Self::Ed25519);
        }
        Self::supported().find(|key| key.ec_params().is_some_and(|known| known == params))
    }

    fn curve(self) -> Option<&'static ObjectIdentifier> {
        match self {
            Self::Aes { .. } | Self::GenericSecret { .. } | Self::Rsa { .. } => None,
            Self::MlDsa(_) | Self::MlKem(_) | Self::SlhDsa(_) => None,
            Self::Ec(Curve::P256) => Some(&rfc5912::SECP_256_R_1),
            Self::Ec(Curve::P384) => Some(&rfc5912::SECP_384_R_1),
            Self::Ec(Curve::P521) => Some(&rfc5912::SECP_521_R_1),
            Self::Ed25519 => Some(&rfc8410::ID_ED_25519),
        }
    }

    /// CKA_EC_PARAMS: the OID of the curve in DER. None for types without a curve.
    pub fn ec_params(self) -> Option<Vec<u8>> {
        self.curve().map(|oid| oid.to_der().expect("an OID is short enough for DER"))
    }

    /// The length of a point on the curve, uncompressed, bytes. None for types without a curve.
    pub fn point_bytes(self) -> Option<usize> {
        match self {
            Self::Aes { .. } | Self::GenericSecret { .. } | Self::Rsa { .. } => None,
            Self::MlDsa(_) | Self::MlKem(_) | Self::SlhDsa(_) => None,
            Self::Ec(curve) => Some(1 + 2 * curve.coordinate_bytes()),
            Self::Ed25519 => Some(32),
        }
    }

    /// How SubjectPublicKeyInfo and PKCS#8 name the type of a key pair. None for secret keys.
    pub fn identifier(self) -> Option<AlgorithmIdentifierRef<'static>> {
        let (oid, parameters) = match self {
            Self::Aes { .. } | Self::GenericSecret { .. } => return None,
            Self::Rsa { .. } => (rfc5912::RSA_ENCRYPTION, Some(AnyRef::NULL)),
            Self::Ec(_) => (rfc5912::ID_EC_PUBLIC_KEY, self.curve().map(AnyRef::from)),
            Self::Ed25519 => (rfc8410::ID_ED_25519, None),
            Self::MlDsa(_) | Self::MlKem(_) | Self::SlhDsa(_) => (self.parameter_set()?.oid, None),
        };
        Some(AlgorithmIdentifierRef { oid, parameters })
    }

    /// The type of a key pair by that name. The size of an RSA key is not part of it.
    pub fn of_identifier(identifier: &AlgorithmIdentifierRef<'_>) -> Option<Self> {
        Self::supported().find(|key| key.identifier().as_ref() == Some(identifier))
    }

    /// The attributes that hold the value of a secret or private key. Of CKA_SEED and CKA_VALUE, one is enough.
    pub fn value_attributes(self) -> &'static [A] {
        match self {
            Self::Aes { .. } | Self::GenericSecret { .. } | Self::Ec(_) | Self::Ed25519 | Self::SlhDsa(_) => {
                &[A::VALUE]
            }
            Self::MlDsa(_) | Self::MlKem(_) => &[A::SEED, A::VALUE],
            Self::Rsa { .. } => &RSA_NUMBERS,
        }
    }

    /// The attributes that choose the size when a token generates a key. They belong into the template of the
    /// secret key, or of the public key of a pair.
    pub fn size_attributes(self) -> Vec<(A, V)> {
        match self {
            Self::Aes { bits } => vec![(A::VALUE_LEN, V::Number((bits / 8).into()))],
            Self::GenericSecret { bytes } => vec![(A::VALUE_LEN, V::Number(bytes.into()))],
            Self::Rsa { bits } => vec![
                (A::MODULUS_BITS, V::Number(bits.into())),
                (A::PUBLIC_EXPONENT, V::Bytes(RSA_EXPONENT.into())),
            ],
            Self::Ec(_) | Self::Ed25519 | Self::MlDsa(_) | Self::MlKem(_) | Self::SlhDsa(_) => {
                self.parameters_attribute().into_iter().collect()
            }
        }
    }

    /// CKA_EC_PARAMS or CKA_PARAMETER_SET. None for types whose size follows from their value.
    pub fn parameters_attribute(self) -> Option<(A, V)> {
        let curve = self.ec_params().map(|params| (A::EC_PARAMS, V::Bytes(params)));
        curve.or_else(|| self.parameter_set().map(|set| (A::PARAMETER_SET, V::Number(set.number))))
    }

    /// Represents all secrets whose length is not a multiple of 8 bytes.
    pub const ODD_SECRET: Self = Self::GenericSecret { bytes: 21 };

    /// The key type that represents this one in the results of the capability probe. For secrets it only
    /// matters whether the length is a multiple of 8 bytes. Every other type represents itself.
    pub fn representative(self) -> Self {
        match self {
            Self::GenericSecret { bytes } if bytes % 8 == 0 => Self::GenericSecret { bytes: 32 },
            Self::GenericSecret { .. } => Self::ODD_SECRET,
            other => other,
        }
    }

    /// True for keys that are only created if the group's option `weak_keys` allows it.
    pub fn is_weak(self) -> bool {
        matches!(self, Self::Rsa { bits } if bits < RSA_BITS[0])
    }

    /// True if generating a key can take a second or more.
    pub fn is_slow_to_generate(self) -> bool {
        matches!(self, Self::Rsa { .. } | Self::SlhDsa(_))
    }
}

impl fmt::Display for KeyAlgorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Aes { bits } => write!(f, "aes:{bits}"),
            Self::GenericSecret { bytes } => write!(f, "secret:{bytes}"),
            Self::Rsa { bits } => write!(f, "rsa:{bits}"),
            Self::Ec(Curve::P256) => f.write_str("ec:p256"),
            Self::Ec(Curve::P384) => f.write_str("ec:p384"),
            Self::Ec(Curve::P521) => f.write_str("ec:p521"),
            Self::Ed25519 => f.write_str("ed25519"),
            Self::MlDsa(set) => f.write_str(set.parameter_set().name),
            Self::MlKem(set) => f.write_str(set.parameter_set().name),
            Self::SlhDsa(set) => f.write_str(set.parameter_set().name),
        }
    }
}

/// The text does not name a key type.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error(
    "'{0}' is not a key type: use {names}, or rsa:{WEAK_RSA_BITS} where the group allows weak keys",
    names = names()
)]
pub struct UnknownAlgorithm(pub String);

fn names() -> String {
    let name = |key| match key {
        KeyAlgorithm::GenericSecret { .. } => format!("secret:N (1 to {SECRET_MAX_BYTES} bytes)"),
        other => other.to_string(),
    };
    KeyAlgorithm::supported().map(name).collect::<Vec<_>>().join(", ")
}

impl FromStr for KeyAlgorithm {
    type Err = UnknownAlgorithm;

    fn from_str(text: &str) -> Result<Self, UnknownAlgorithm> {
        let found = match text.strip_prefix("secret:") {
            Some(bytes) => bytes.parse().ok().and_then(|bytes| Self::of_secret(CKK_GENERIC_SECRET, bytes)),
            None => {
                let weak = Self::Rsa { bits: WEAK_RSA_BITS };
                Self::supported().chain([weak]).find(|key| key.to_string() == text)
            }
        };
        found.ok_or_else(|| UnknownAlgorithm(text.chars().take(64).collect()))
    }
}

#[cfg(test)]
#[path = "../tests/key_types.rs"]
mod tests;
