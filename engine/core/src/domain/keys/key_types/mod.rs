//! The supported key types, and everything that depends only on the type and size of a key. Their mechanisms
//! are in [`mechanism_table`](crate::domain::mechanism_table).
//!
//! # Adding a type
//!
//! 1. Describe its parameter sets as `post_quantum.rs` does. Add a variant at the end of [`KeyAlgorithm`], and an example
//!    of each size to `supported`. Members test at their start whether their token supports it.
//! 2. Give it a feature in `engine/core/src/compat/features.rs`. Until the group has that feature, members must neither
//!    announce the type (`TokenCapabilities::at_level`) nor create its keys.
//! 3. Add its mechanisms to the table, which determines the usages that a key can have. Add the lengths of their inputs to
//!    `engine/core/src/domain/tokens/input_lengths.rs`.
//! 4. Build the workspace. The compiler reports the other places that need the new variant.
//! 5. Run the contract tests on both kinds of token: `cargo test --workspace --test token_contract`.

mod curve; // the curves of ECDSA and ECDH
mod hmac; // secrets for one HMAC
mod post_quantum; // ML-DSA, ML-KEM and SLH-DSA

pub use curve::Curve;
pub use hmac::HmacHash;
pub use post_quantum::{MlDsa, MlKem, ParameterSet, SlhDsa};

use crate::domain::attribute::{AttributeType as A, AttributeValue as V, ObjectClass};
use crate::limits::SECRET_MAX_BYTES;
use const_oid::ObjectIdentifier;
use const_oid::db::{rfc5912, rfc8410};
use cryptoki_sys::{
    CKK_AES, CKK_EC, CKK_EC_EDWARDS, CKK_EC_MONTGOMERY, CKK_GENERIC_SECRET, CKK_ML_DSA, CKK_ML_KEM, CKK_RSA,
    CKK_SLH_DSA, CKM_AES_KEY_GEN, CKM_EC_EDWARDS_KEY_PAIR_GEN, CKM_EC_KEY_PAIR_GEN,
    CKM_EC_MONTGOMERY_KEY_PAIR_GEN, CKM_GENERIC_SECRET_KEY_GEN, CKM_ML_DSA_KEY_PAIR_GEN,
    CKM_ML_KEM_KEY_PAIR_GEN, CKM_RSA_PKCS_KEY_PAIR_GEN, CKM_SLH_DSA_KEY_PAIR_GEN,
};
use serde::{Deserialize, Serialize};
use spki::AlgorithmIdentifierRef;
use spki::der::{
    Decode, Encode,
    asn1::{AnyRef, PrintableStringRef},
};
use std::{fmt, str::FromStr};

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
        /// Modulus length, bits: from [`WEAK_RSA_BITS`] to [`RSA_MAX_BITS`].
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
    /// An Ed448 key pair (RFC 8032).
    Ed448,
    /// An X25519 key pair (RFC 7748).
    X25519,
    /// An X448 key pair (RFC 7748).
    X448,
    /// A secret for HMAC with one hash.
    Hmac {
        hash: HmacHash,
        /// Length, bytes.
        bytes: u16,
    },
}

/// The usual lengths of an RSA modulus, bits.
pub const RSA_BITS: [u16; 3] = [2048, 3072, 4096];
/// The largest length.
pub const RSA_MAX_BITS: u16 = 8192;
/// The smallest length, if the group's option `weak_keys` allows it.
pub const WEAK_RSA_BITS: u16 = 1024;
/// The default public exponent of generated RSA keys: 65537.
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
            Self::Hmac { hash, .. } => (hash.key_type(), CKM_GENERIC_SECRET_KEY_GEN, SecretKey),
            Self::X25519 | Self::X448 => (CKK_EC_MONTGOMERY, CKM_EC_MONTGOMERY_KEY_PAIR_GEN, PrivateKey),
            Self::Ed25519 | Self::Ed448 => (CKK_EC_EDWARDS, CKM_EC_EDWARDS_KEY_PAIR_GEN, PrivateKey),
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
            | Self::Hmac { .. } => None,
            Self::Ed25519 | Self::Ed448 | Self::X25519 | Self::X448 => None,
            Self::MlDsa(set) => Some(set.parameter_set()),
            Self::MlKem(set) => Some(set.parameter_set()),
            Self::SlhDsa(set) => Some(set.parameter_set()),
        }
    }

    /// True for ML-DSA, ML-KEM and SLH-DSA.
    pub const fn is_post_quantum(self) -> bool {
        self.parameter_set().is_some()
    }

    /// True for Ed25519, Ed448, X25519 and X448, whose private and public keys are byte strings of one length.
    pub const fn is_rfc8410(self) -> bool {
        matches!(self.key_type(), CKK_EC_EDWARDS | CKK_EC_MONTGOMERY)
    }

    /// True for X25519 and X448, which only agree on keys.
    pub const fn is_montgomery(self) -> bool {
        self.key_type() == CKK_EC_MONTGOMERY
    }

    /// The length of a secret key, bytes. None for a pair.
    pub const fn secret_bytes(self) -> Option<u16> {
        match self {
            Self::Aes { bits } => Some(bits / 8),
            Self::GenericSecret { bytes } | Self::Hmac { bytes, .. } => Some(bytes),
            _ => None,
        }
    }

    /// The type as which tokens hold the key.
    #[must_use]
    pub const fn in_token(self) -> Self {
        if let Self::Hmac { bytes, .. } = self { Self::GenericSecret { bytes } } else { self }
    }

    /// All types that tokens hold, with their usual sizes.
    pub fn supported() -> impl Iterator<Item = Self> {
        Self::classical().into_iter().chain(Self::optional_curves()).chain(Self::post_quantum())
    }

    /// The curves that many tokens lack.
    pub fn optional_curves() -> impl Iterator<Item = Self> {
        let weierstrass = Curve::ALL.into_iter().filter(|curve| !curve.is_nist()).map(Self::Ec);
        weierstrass.chain([Self::Ed448, Self::X25519, Self::X448])
    }

    /// True for one of the [`KeyAlgorithm::optional_curves`].
    pub fn is_optional_curve(self) -> bool {
        Self::optional_curves().any(|curve| curve == self)
    }

    /// The tested tokens that have this type, for messages.
    pub const fn known_tokens(self) -> &'static str {
        match self {
            Self::Ec(curve) if !curve.is_nist() => "SoftHSM",
            Self::Hmac { hash: HmacHash::Md5, .. } => "SoftHSM",
            Self::Hmac { .. } => "the embedded token",
            _ if self.is_post_quantum() || self.is_rfc8410() => "the embedded token",
            _ => "the embedded token or SoftHSM",
        }
    }

    /// The HMAC key of the usual length: that of the hash, rounded up so that every token can unwrap it.
    pub const fn hmac(hash: HmacHash) -> Self {
        Self::Hmac { hash, bytes: hash.bytes().next_multiple_of(8) }
    }

    /// The post-quantum types, with all their parameter sets.
    pub fn post_quantum() -> impl Iterator<Item = Self> {
        let signing = MlDsa::ALL.map(Self::MlDsa).into_iter();
        signing.chain(MlKem::ALL.map(Self::MlKem)).chain(SlhDsa::ALL.map(Self::SlhDsa))
    }

    /// The types and sizes that a token is expected to have.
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
        Self::supported().chain(HmacHash::ALL.map(Self::hmac)).find(|key| key.key_type() == key_type)
    }

    /// The type of a secret key by its CKK_ constant and its length in bytes. None if keys cannot have this
    /// length.
    pub fn of_secret(key_type: u64, bytes: u64) -> Option<Self> {
        let bytes = u16::try_from(bytes)
            .ok()
            .filter(|bytes| (1..=SECRET_MAX_BYTES).contains(&usize::from(*bytes)))?;
        match Self::of_type(key_type)? {
            Self::Aes { .. } => {
                Self::supported().find(|key| *key == Self::Aes { bits: bytes.saturating_mul(8) })
            }
            Self::GenericSecret { .. } => Some(Self::GenericSecret { bytes }),
            Self::Hmac { hash, .. } => Some(Self::Hmac { hash, bytes }),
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
        let bits = u16::try_from(bits).ok()?;
        (WEAK_RSA_BITS..=RSA_MAX_BITS).contains(&bits).then_some(Self::Rsa { bits })
    }

    /// The type of a key pair by its CKA_EC_PARAMS: an OID or a name in DER.
    pub fn of_ec_params(params: &[u8]) -> Option<Self> {
        if let Ok(name) = PrintableStringRef::from_der(params) {
            return Self::of_curve_name(name.as_str());
        }
        Self::supported().find(|key| key.ec_params().is_some_and(|known| known == params))
    }

    fn of_curve_name(name: &str) -> Option<Self> {
        Self::supported().find(|key| key.curve_names().iter().any(|known| known.eq_ignore_ascii_case(name)))
    }

    /// The names of its curve. The first is keyraft's, and the last is the one for CKA_EC_PARAMS.
    pub const fn curve_names(self) -> &'static [&'static str] {
        match self {
            Self::Ec(curve) => curve.names(),
            Self::Ed25519 => &["ed25519", "edwards25519"],
            Self::Ed448 => &["ed448", "edwards448"],
            Self::X25519 => &["x25519", "curve25519"],
            Self::X448 => &["x448", "curve448"],
            _ => &[],
        }
    }

    fn curve(self) -> Option<&'static ObjectIdentifier> {
        match self {
            Self::Aes { .. } | Self::GenericSecret { .. } | Self::Hmac { .. } | Self::Rsa { .. } => None,
            Self::MlDsa(_) | Self::MlKem(_) | Self::SlhDsa(_) => None,
            Self::Ec(curve) => Some(curve.oid()),
            Self::Ed25519 => Some(&rfc8410::ID_ED_25519),
            Self::Ed448 => Some(&rfc8410::ID_ED_448),
            Self::X25519 => Some(&rfc8410::ID_X_25519),
            Self::X448 => Some(&rfc8410::ID_X_448),
        }
    }

    /// CKA_EC_PARAMS: the OID of the curve in DER. None for types without a curve.
    pub fn ec_params(self) -> Option<Vec<u8>> {
        self.curve().map(|oid| oid.to_der().expect("an OID is short enough for DER"))
    }

    /// The length of a point on the curve, uncompressed, bytes. None for types without a curve.
    pub fn point_bytes(self) -> Option<usize> {
        match self {
            Self::Aes { .. } | Self::GenericSecret { .. } | Self::Hmac { .. } | Self::Rsa { .. } => None,
            Self::MlDsa(_) | Self::MlKem(_) | Self::SlhDsa(_) => None,
            Self::Ec(curve) => Some(1 + 2 * curve.coordinate_bytes()),
            Self::Ed25519 | Self::X25519 => Some(32),
            Self::Ed448 => Some(57),
            Self::X448 => Some(56),
        }
    }

    /// How SubjectPublicKeyInfo and PKCS#8 name the type of a key pair. None for secret keys.
    pub fn identifier(self) -> Option<AlgorithmIdentifierRef<'static>> {
        let (oid, parameters) = match self {
            Self::Aes { .. } | Self::GenericSecret { .. } | Self::Hmac { .. } => return None,
            Self::Rsa { .. } => (rfc5912::RSA_ENCRYPTION, Some(AnyRef::NULL)),
            Self::Ec(_) => (rfc5912::ID_EC_PUBLIC_KEY, self.curve().map(AnyRef::from)),
            Self::Ed25519 | Self::Ed448 | Self::X25519 | Self::X448 => (*self.curve()?, None),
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
            Self::MlDsa(_) | Self::MlKem(_) => &[A::SEED, A::VALUE],
            Self::Rsa { .. } => &RSA_NUMBERS,
            _ => &[A::VALUE],
        }
    }

    /// The attributes that choose the size when a token generates a key. They belong into the template of the
    /// secret key, or of the public key of a pair.
    pub fn size_attributes(self) -> Vec<(A, V)> {
        match self {
            Self::Aes { bits } => vec![(A::VALUE_LEN, V::Number((bits / 8).into()))],
            Self::GenericSecret { bytes } | Self::Hmac { bytes, .. } => {
                vec![(A::VALUE_LEN, V::Number(bytes.into()))]
            }
            Self::Rsa { bits } => vec![
                (A::MODULUS_BITS, V::Number(bits.into())),
                (A::PUBLIC_EXPONENT, V::Bytes(RSA_EXPONENT.into())),
            ],
            _ => self.parameters_attribute().into_iter().collect(),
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
    /// matters whether the length is a multiple of 8 bytes. An RSA key is represented by the next usual size.
    pub fn representative(self) -> Self {
        match self.in_token() {
            Self::Rsa { .. } if self.is_weak() => Self::Rsa { bits: WEAK_RSA_BITS },
            Self::Rsa { bits } => {
                Self::Rsa { bits: RSA_BITS.into_iter().find(|usual| *usual >= bits).unwrap_or(RSA_MAX_BITS) }
            }
            Self::GenericSecret { bytes } if bytes % 8 == 0 => Self::GenericSecret { bytes: 32 },
            Self::GenericSecret { .. } => Self::ODD_SECRET,
            other => other,
        }
    }

    /// True for keys that are only created if the group's option `weak_keys` allows it.
    pub fn is_weak(self) -> bool {
        matches!(self, Self::Rsa { bits } if bits < RSA_BITS[0])
    }

    /// True if generating a key can take minutes.
    pub const fn is_large_rsa(self) -> bool {
        matches!(self, Self::Rsa { bits: 4097.. })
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
            Self::Hmac { hash, bytes } => write!(f, "hmac-{}:{bytes}", hash.name()),
            Self::Ec(curve) => write!(f, "ec:{}", curve.names()[0]),
            Self::Ed25519 | Self::Ed448 | Self::X25519 | Self::X448 => f.write_str(self.curve_names()[0]),
            Self::MlDsa(set) => f.write_str(set.parameter_set().name),
            Self::MlKem(set) => f.write_str(set.parameter_set().name),
            Self::SlhDsa(set) => f.write_str(set.parameter_set().name),
        }
    }
}

/// The text does not name a key type.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error(
    "'{0}' is not a key type: use {names}, or rsa:{WEAK_RSA_BITS} where the group allows weak keys. DES and \
     DSA are not supported",
    names = names()
)]
pub struct UnknownAlgorithm(pub String);

fn names() -> String {
    let name = |key| match key {
        KeyAlgorithm::GenericSecret { .. } => {
            format!("secret:N (1 to {SECRET_MAX_BYTES} bytes), hmac-HASH[:N] (such as hmac-sha256)")
        }
        KeyAlgorithm::Rsa { bits: 4096 } => format!("{key}, rsa:N (2048 to {RSA_MAX_BITS} bits)"),
        other => other.to_string(),
    };
    KeyAlgorithm::supported().map(name).collect::<Vec<_>>().join(", ")
}

impl FromStr for KeyAlgorithm {
    type Err = UnknownAlgorithm;

    fn from_str(text: &str) -> Result<Self, UnknownAlgorithm> {
        let lower = text.to_ascii_lowercase();
        let hash = |name: &str| {
            HmacHash::ALL.into_iter().find(|hash| name.strip_prefix("hmac-") == Some(hash.name()))
        };
        let secret = |key_type, bytes: &str| Self::of_secret(key_type, bytes.parse().ok()?);
        let found =
            Self::supported().find(|key| key.to_string() == lower).or_else(|| match lower.split_once(':') {
                Some(("secret", bytes)) => secret(CKK_GENERIC_SECRET, bytes),
                Some(("rsa", bits)) => Self::of_rsa(bits.parse().ok()?),
                Some(("ec", name)) => Self::of_curve_name(name),
                Some((name, bytes)) => secret(hash(name)?.key_type(), bytes),
                None => hash(&lower).map(Self::hmac).or_else(|| Self::of_curve_name(&lower)),
            });
        found.ok_or_else(|| UnknownAlgorithm(text.chars().take(64).collect()))
    }
}

#[cfg(test)]
#[path = "../../tests/key_types.rs"]
mod tests;
