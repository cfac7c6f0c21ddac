//! SHA-2 in one call, for fingerprints, hash chains and the data of signatures.

use aws_lc_rs::digest::{SHA256, SHA384, SHA512, digest};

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
