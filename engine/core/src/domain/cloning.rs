//! Replication without a shared SMK: each key is wrapped under an object key of its own (docs/reference/cloning.md).

use super::object::{WrapAlgorithm, WrappedKey};
use crate::codec::{self, CodecError};
use crate::limits::WRAPPED_KEY_MAX_BYTES;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// How the keys of a group get from one token to the others. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum Replication {
    /// Wrapped by an SMK that all tokens have.
    #[default]
    Smk,
    /// As a [`ClonedKey`]. The tokens have no wrapping key in common.
    Cloning,
}

impl FromStr for Replication {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Smk, Self::Cloning].into_iter().find(|way| way.to_string() == text).ok_or("use smk or cloning")
    }
}

/// The public key with which a token takes part in key agreements: the coordinates of a point on P-256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CloningKey(pub [[u8; 32]; 2]);

/// The first byte of a point with both coordinates (SEC 1).
const UNCOMPRESSED: u8 = 4;

impl CloningKey {
    /// Reads an uncompressed point. It is not checked that it lies on the curve.
    pub fn from_point(point: &[u8]) -> Option<Self> {
        let (x, y) = point.strip_prefix(&[UNCOMPRESSED])?.split_first_chunk()?;
        Some(Self([*x, y.try_into().ok()?]))
    }

    /// The uncompressed point.
    pub fn point(&self) -> Vec<u8> {
        [&[UNCOMPRESSED], self.0.as_flattened()].concat()
    }
}

/// The keys that can unwrap a [`ClonedKey`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloneRecipients {
    /// The cloning keys of tokens.
    pub tokens: Vec<CloningKey>,
    /// The offline recovery keys, SubjectPublicKeyInfo in DER.
    pub recovery: Vec<Vec<u8>>,
}

/// The bytes of a key in the format [`WrapAlgorithm::Cloned`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClonedKey {
    /// The key, wrapped (RFC 5649) under its object key: an AES-256 key that wraps nothing else.
    pub wrapped: Vec<u8>,
    /// The sender's side of the key agreements. Its private key was destroyed afterwards.
    pub ephemeral: CloningKey,
    /// For each recipient, the object key wrapped (RFC 5649) under the key that was agreed with it.
    pub object_keys: BTreeMap<CloningKey, Vec<u8>>,
    /// The object key wrapped (RSA-OAEP) for each recovery key.
    pub recovery: Vec<Vec<u8>>,
}

impl ClonedKey {
    /// Reads the bytes of a [`WrappedKey`].
    ///
    /// # Errors
    /// They are damaged or too long.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(bytes, WRAPPED_KEY_MAX_BYTES)
    }

    /// The form that an envelope contains.
    ///
    /// # Errors
    /// It cannot be encoded.
    pub fn encode(&self) -> Result<WrappedKey, CodecError> {
        Ok(WrappedKey { algorithm: WrapAlgorithm::Cloned, bytes: codec::encode(self)? })
    }
}

impl fmt::Debug for ClonedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClonedKey({} recipients)", self.object_keys.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MEMBERS_MAX;

    #[test]
    fn only_uncompressed_points_are_read() {
        let key = CloningKey([[1; 32], [2; 32]]);
        let point = key.point();
        assert_eq!(CloningKey::from_point(&point), Some(key));
        for invalid in [&point[1..], &point[..64], &[4; 66], &[]] {
            assert_eq!(CloningKey::from_point(invalid), None);
        }
    }

    #[test]
    fn rsa_4096_key_for_the_largest_group_is_within_the_limit() {
        let object_keys = (0..u8::MAX).take(MEMBERS_MAX).map(|n| (CloningKey([[n; 32]; 2]), vec![n; 40]));
        let key = ClonedKey {
            wrapped: vec![1; 2400],
            ephemeral: CloningKey([[2; 32]; 2]),
            object_keys: object_keys.collect(),
            recovery: vec![vec![3; 512]; 2],
        };
        assert_eq!(ClonedKey::decode(&key.encode().expect("encodes").bytes), Ok(key));
    }
}
