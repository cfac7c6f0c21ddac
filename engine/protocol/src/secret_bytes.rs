//! Secrets in requests.

use keyraft_core::codec;
pub use keyraft_core::codec::wipe;
use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;
use zeroize::Zeroizing;

/// Secret bytes. Never printed, wiped on drop.
#[derive(Clone, Default, Serialize, PartialEq, Eq)]
pub struct SecretBytes(#[serde(with = "codec::bytes")] pub Zeroizing<Vec<u8>>);

/// Reads all bytes at once. A vector that grows byte by byte is slow, and leaves copies that are not wiped.
impl<'de> Deserialize<'de> for SecretBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        codec::bytes::deserialize(deserializer).map(|bytes| Self(bytes.into()))
    }
}

impl fmt::Debug for SecretBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretBytes({})", self.0.len())
    }
}

impl SecretBytes {
    /// Its bytes, without a copy.
    pub fn into_inner(mut self) -> Zeroizing<Vec<u8>> {
        std::mem::take(&mut self.0)
    }
}

impl AsRef<[u8]> for SecretBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// `Zeroizing` alone would wipe byte by byte, and a large request has several copies of its data.
impl Drop for SecretBytes {
    fn drop(&mut self) {
        wipe(&mut self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_that_of_a_vector_and_is_read_without_growing() {
        for length in [0, 250, 251, (1 << 20) + 16] {
            let secret = SecretBytes(vec![0xFF; length].into());
            let encoded = codec::encode(&secret).expect("encodes");
            assert!(encoded == codec::encode(&*secret.0).expect("encodes"), "{length} bytes");
            let decoded: SecretBytes = codec::decode(&encoded, encoded.len()).expect("decodes");
            assert_eq!((decoded.0.capacity(), decoded), (length, secret));
        }
    }
}
