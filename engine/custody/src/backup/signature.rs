//! The signature of a backup. The file names its own signer, so a valid signature only shows that the file is undamaged.
//! To know its origin, the caller compares the signer with a key that it trusts.

use super::format::{BackupError, Header, check_end, read_frame};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use sha2::{Digest, Sha256};
use std::io::{self, Read};

/// A member's TLS key.
pub trait Signer: Send + Sync {
    /// Its SubjectPublicKeyInfo, DER.
    fn public_key(&self) -> Option<Vec<u8>>;
    /// Signs by ECDSA with P-256 and SHA-256.
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>>;
}

/// What is signed. It cannot be mistaken for a TLS handshake or a topology, which the same key signs.
pub(super) fn message(file: Sha256) -> Vec<u8> {
    [&b"keyraft backup 1\0"[..], &file.finalize()[..]].concat()
}

struct Hashing<F>(F, Sha256);

impl<F: Read> Read for Hashing<F> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(bytes)?;
        self.1.update(&bytes[..count]);
        Ok(count)
    }
}

/// Reads the header. If that has an origin, checks that the whole file is what its signer wrote.
pub fn check_signature(file: impl Read) -> Result<Header, BackupError> {
    let mut file = Hashing(file, Sha256::new());
    let header = Header::read(&mut file)?;
    if let Some(origin) = &header.origin {
        (0..origin.records).try_for_each(|_| read_frame(&mut file).map(drop))?;
        let (signed, key) =
            (message(file.1.clone()), UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &origin.signer));
        key.verify(&signed, &read_frame(&mut file)?).map_err(|_| BackupError::Altered)?;
        check_end(&mut file)?;
    }
    Ok(header)
}
