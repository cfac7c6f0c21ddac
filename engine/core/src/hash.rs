//! SHA-2 for fingerprints, hash chains and the data of signatures.

use aws_lc_rs::digest::{Context, SHA256, SHA384, SHA512, digest};

/// The SHA-256 of these bytes.
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// The SHA-384 of these bytes.
pub fn sha384(bytes: &[u8]) -> [u8; 48] {
    digest(&SHA384, bytes).as_ref().try_into().expect("SHA-384 has 48 bytes")
}

/// The SHA-512 of these bytes.
pub fn sha512(bytes: &[u8]) -> [u8; 64] {
    digest(&SHA512, bytes).as_ref().try_into().expect("SHA-512 has 64 bytes")
}

/// SHA-2 of data that arrives in parts.
pub struct Sha2(Context);

impl Sha2 {
    /// The function whose digest has this many bytes. None unless that is 32, 48 or 64.
    pub fn with_digest_bytes(bytes: usize) -> Option<Self> {
        let function = [&SHA256, &SHA384, &SHA512].into_iter().find(|it| it.output_len() == bytes)?;
        Some(Self(Context::new(function)))
    }

    pub fn update(&mut self, part: &[u8]) {
        self.0.update(part);
    }

    /// The digest of all parts.
    pub fn finish(self) -> Vec<u8> {
        self.0.finish().as_ref().to_vec()
    }
}
