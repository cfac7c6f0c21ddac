//! The type of a key, for programs that decide by it.

use crate::SlhDsa;
use keyraft_client::domain::{Curve, KeyAlgorithm, MlDsa, MlKem};

/// The type and size of a key, as [`Key::key_type`](crate::Key::key_type) tells them. Later releases can add types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyType {
    /// AES.
    Aes {
        /// The length of the key.
        bits: u16,
    },
    /// A secret for HMAC: a generic secret, or one that is bound to a hash function.
    Hmac {
        /// The length of the secret.
        bytes: u16,
    },
    /// RSA.
    Rsa {
        /// The length of the modulus.
        bits: u16,
    },
    /// ECDSA and ECDH on the curve P-256.
    EcP256,
    /// ECDSA and ECDH on the curve P-384.
    EcP384,
    /// ECDSA and ECDH on the curve P-521.
    EcP521,
    /// ECDSA and ECDH on the curve secp256k1.
    EcSecp256k1,
    /// ECDSA and ECDH on the curve brainpoolP256r1.
    EcBrainpoolP256r1,
    /// ECDSA and ECDH on the curve brainpoolP384r1.
    EcBrainpoolP384r1,
    /// ECDSA and ECDH on the curve brainpoolP512r1.
    EcBrainpoolP512r1,
    /// EdDSA on Curve25519.
    Ed25519,
    /// EdDSA on Curve448.
    Ed448,
    /// Key agreement on Curve25519.
    X25519,
    /// Key agreement on Curve448.
    X448,
    /// ML-DSA-44.
    MlDsa44,
    /// ML-DSA-65.
    MlDsa65,
    /// ML-DSA-87.
    MlDsa87,
    /// ML-KEM-512.
    MlKem512,
    /// ML-KEM-768.
    MlKem768,
    /// ML-KEM-1024.
    MlKem1024,
    /// SLH-DSA with this parameter set.
    SlhDsa(SlhDsa),
}

impl KeyType {
    pub(crate) fn of(algorithm: KeyAlgorithm) -> Self {
        match algorithm {
            KeyAlgorithm::Aes { bits } => Self::Aes { bits },
            KeyAlgorithm::GenericSecret { bytes } | KeyAlgorithm::Hmac { bytes, .. } => Self::Hmac { bytes },
            KeyAlgorithm::Rsa { bits } => Self::Rsa { bits },
            KeyAlgorithm::Ec(Curve::P256) => Self::EcP256,
            KeyAlgorithm::Ec(Curve::P384) => Self::EcP384,
            KeyAlgorithm::Ec(Curve::P521) => Self::EcP521,
            KeyAlgorithm::Ec(Curve::Secp256k1) => Self::EcSecp256k1,
            KeyAlgorithm::Ec(Curve::BrainpoolP256r1) => Self::EcBrainpoolP256r1,
            KeyAlgorithm::Ec(Curve::BrainpoolP384r1) => Self::EcBrainpoolP384r1,
            KeyAlgorithm::Ec(Curve::BrainpoolP512r1) => Self::EcBrainpoolP512r1,
            KeyAlgorithm::Ed25519 => Self::Ed25519,
            KeyAlgorithm::Ed448 => Self::Ed448,
            KeyAlgorithm::X25519 => Self::X25519,
            KeyAlgorithm::X448 => Self::X448,
            KeyAlgorithm::MlDsa(MlDsa::MlDsa44) => Self::MlDsa44,
            KeyAlgorithm::MlDsa(MlDsa::MlDsa65) => Self::MlDsa65,
            KeyAlgorithm::MlDsa(MlDsa::MlDsa87) => Self::MlDsa87,
            KeyAlgorithm::MlKem(MlKem::MlKem512) => Self::MlKem512,
            KeyAlgorithm::MlKem(MlKem::MlKem768) => Self::MlKem768,
            KeyAlgorithm::MlKem(MlKem::MlKem1024) => Self::MlKem1024,
            KeyAlgorithm::SlhDsa(parameter_set) => Self::SlhDsa(parameter_set),
        }
    }
}
