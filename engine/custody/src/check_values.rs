//! What an object that is being imported computes, to compare it with one in the group.
//!
//! The group's key may be sensitive, so only results can be compared. The imported value is not sent for that.

use aws_lc_rs::{cipher, digest, hmac};
use cryptoki_sys::{CKM_SHA_1_HMAC, CKM_SHA224_HMAC, CKM_SHA256_HMAC, CKM_SHA384_HMAC, CKM_SHA512_HMAC};

/// The block whose first bytes are the CKA_CHECK_VALUE of an AES key.
pub fn encrypt_zeros(key: &[u8]) -> Option<[u8; 16]> {
    let algorithm = match key.len() {
        16 => &cipher::AES_128,
        24 => &cipher::AES_192,
        _ => &cipher::AES_256,
    };
    let mut block = [0; 16];
    cipher::EncryptingKey::ecb(cipher::UnboundCipherKey::new(algorithm, key).ok()?)
        .ok()?
        .encrypt(&mut block)
        .ok()?;
    Some(block)
}

/// The MAC of a message. None unless the mechanism (CKM_) is an HMAC with SHA-1, SHA-224, SHA-256, SHA-384 or SHA-512.
pub fn mac(mechanism: u64, key: &[u8], message: &[u8]) -> Option<Vec<u8>> {
    let hash = match mechanism {
        CKM_SHA_1_HMAC => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        CKM_SHA224_HMAC => hmac::HMAC_SHA224,
        CKM_SHA256_HMAC => hmac::HMAC_SHA256,
        CKM_SHA384_HMAC => hmac::HMAC_SHA384,
        CKM_SHA512_HMAC => hmac::HMAC_SHA512,
        _ => return None,
    };
    Some(hmac::sign(&hmac::Key::new(hash, key), message).as_ref().to_vec())
}

/// SHA-1, with which PKCS#11 and X.509 name certificates and public keys. It proves nothing.
pub fn sha1(bytes: &[u8]) -> Vec<u8> {
    digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref().to_vec()
}
