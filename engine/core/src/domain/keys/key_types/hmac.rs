//! The key types for HMAC with one hash. Tokens hold such keys as generic secrets.

use super::KeyAlgorithm;
use cryptoki_sys::*;
use serde::{Deserialize, Serialize};

/// The hash of an HMAC key. The order of the variants is the log format: add new ones at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum HmacHash {
    /// CKK_MD5_HMAC
    Md5,
    /// CKK_SHA_1_HMAC
    Sha1,
    /// CKK_SHA224_HMAC
    Sha224,
    /// CKK_SHA256_HMAC
    Sha256,
    /// CKK_SHA384_HMAC
    Sha384,
    /// CKK_SHA512_HMAC
    Sha512,
    /// CKK_SHA512_224_HMAC
    Sha512_224,
    /// CKK_SHA512_256_HMAC
    Sha512_256,
    /// CKK_SHA3_224_HMAC
    Sha3_224,
    /// CKK_SHA3_256_HMAC
    Sha3_256,
    /// CKK_SHA3_384_HMAC
    Sha3_384,
    /// CKK_SHA3_512_HMAC
    Sha3_512,
}

impl HmacHash {
    pub const ALL: [Self; 12] = [
        Self::Md5,
        Self::Sha1,
        Self::Sha224,
        Self::Sha256,
        Self::Sha384,
        Self::Sha512,
        Self::Sha512_224,
        Self::Sha512_256,
        Self::Sha3_224,
        Self::Sha3_256,
        Self::Sha3_384,
        Self::Sha3_512,
    ];

    const fn row(self) -> (&'static str, u16, u64, u64) {
        match self {
            Self::Md5 => ("md5", 16, CKK_MD5_HMAC, CKM_MD5_HMAC),
            Self::Sha1 => ("sha1", 20, CKK_SHA_1_HMAC, CKM_SHA_1_HMAC),
            Self::Sha224 => ("sha224", 28, CKK_SHA224_HMAC, CKM_SHA224_HMAC),
            Self::Sha256 => ("sha256", 32, CKK_SHA256_HMAC, CKM_SHA256_HMAC),
            Self::Sha384 => ("sha384", 48, CKK_SHA384_HMAC, CKM_SHA384_HMAC),
            Self::Sha512 => ("sha512", 64, CKK_SHA512_HMAC, CKM_SHA512_HMAC),
            Self::Sha512_224 => ("sha512-224", 28, CKK_SHA512_224_HMAC, CKM_SHA512_224_HMAC),
            Self::Sha512_256 => ("sha512-256", 32, CKK_SHA512_256_HMAC, CKM_SHA512_256_HMAC),
            Self::Sha3_224 => ("sha3-224", 28, CKK_SHA3_224_HMAC, CKM_SHA3_224_HMAC),
            Self::Sha3_256 => ("sha3-256", 32, CKK_SHA3_256_HMAC, CKM_SHA3_256_HMAC),
            Self::Sha3_384 => ("sha3-384", 48, CKK_SHA3_384_HMAC, CKM_SHA3_384_HMAC),
            Self::Sha3_512 => ("sha3-512", 64, CKK_SHA3_512_HMAC, CKM_SHA3_512_HMAC),
        }
    }

    pub(super) const fn name(self) -> &'static str {
        self.row().0
    }

    /// The length of the hash, bytes.
    pub const fn bytes(self) -> u16 {
        self.row().1
    }

    /// HMAC replaces a longer key by its digest (RFC 2104), bytes.
    pub const fn block_bytes(self) -> u16 {
        match self {
            Self::Md5 | Self::Sha1 | Self::Sha224 | Self::Sha256 => 64,
            Self::Sha384 | Self::Sha512 | Self::Sha512_224 | Self::Sha512_256 => 128,
            Self::Sha3_224 | Self::Sha3_256 | Self::Sha3_384 | Self::Sha3_512 => 200 - 2 * self.bytes(),
        }
    }

    /// The hash of a CKM_ constant that derives a key by digesting another.
    pub fn of_derivation(mechanism: u64) -> Option<Self> {
        Some(match mechanism {
            CKM_MD5_KEY_DERIVATION => Self::Md5,
            CKM_SHA1_KEY_DERIVATION => Self::Sha1,
            CKM_SHA224_KEY_DERIVATION => Self::Sha224,
            CKM_SHA256_KEY_DERIVATION => Self::Sha256,
            CKM_SHA384_KEY_DERIVATION => Self::Sha384,
            CKM_SHA512_KEY_DERIVATION => Self::Sha512,
            CKM_SHA512_224_KEY_DERIVATION => Self::Sha512_224,
            CKM_SHA512_256_KEY_DERIVATION => Self::Sha512_256,
            CKM_SHA3_224_KEY_DERIVATION => Self::Sha3_224,
            CKM_SHA3_256_KEY_DERIVATION => Self::Sha3_256,
            CKM_SHA3_384_KEY_DERIVATION => Self::Sha3_384,
            CKM_SHA3_512_KEY_DERIVATION => Self::Sha3_512,
            _ => return None,
        })
    }

    /// The CKK_ constant.
    pub const fn key_type(self) -> u64 {
        self.row().2
    }

    /// The CKM_ constant of its HMAC.
    pub const fn mechanism(self) -> u64 {
        self.row().3
    }

    /// The hash of a CKK_ constant. None for other key types.
    pub fn of_type(key_type: u64) -> Option<Self> {
        Self::ALL.into_iter().find(|hash| hash.key_type() == key_type)
    }
}

impl KeyAlgorithm {
    /// True if the digest of a key with this hash computes the key's own MACs.
    pub fn equals_its_digest(self, by: HmacHash) -> bool {
        match self {
            Self::GenericSecret { bytes } => bytes > by.block_bytes(),
            Self::Hmac { hash, bytes } => hash == by && bytes > by.block_bytes(),
            _ => false,
        }
    }

    /// The same for any hash.
    pub fn equals_a_digest(self) -> bool {
        HmacHash::ALL.into_iter().any(|hash| self.equals_its_digest(hash))
    }
}
