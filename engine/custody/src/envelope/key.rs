//! Envelope keys: one per generation, never printed, wiped on drop.
//!
//! Whoever has one can forge the envelopes and records of its generation, and pass as a member together with a TLS key.
//! So the type does not show its bytes, and it is stored only encrypted to a token or to the recovery key. `mac`
//! derives a key for each purpose and puts the length before each field, so that no two uses share an input.

use aes_gcm::Aes256Gcm;
use hkdf::Hkdf;
use hmac::{Hmac, KeyInit, Mac};
use keyraft_token::{Token, TokenError};
use sha2::Sha256;
use std::array::TryFromSliceError;
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The key that encrypts and decrypts the envelopes of one generation: 32 random bytes, wiped on drop.
#[derive(Clone)]
pub struct EnvelopeKey(Arc<(Zeroizing<[u8; 32]>, Aes256Gcm)>);

impl EnvelopeKey {
    /// Creates a key from random bytes. The caller must wipe its own copy.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(Arc::new((Zeroizing::new(bytes), Aes256Gcm::new((&bytes).into()))))
    }

    pub fn generate() -> Result<Self, getrandom::Error> {
        let mut bytes = Zeroizing::new([0; 32]);
        getrandom::fill(bytes.as_mut_slice())?;
        Ok(Self::from_bytes(*bytes))
    }

    /// The key that a token has decrypted from the result of [`Self::encrypt_to`].
    pub fn from_decrypted(bytes: Zeroizing<Vec<u8>>) -> Result<Self, TryFromSliceError> {
        bytes.as_slice().try_into().map(Self::from_bytes)
    }

    /// Encrypts it to an RSA public key, with the form of OAEP that `token` uses.
    pub fn encrypt_to(&self, token: &Token, recipient: &[u8]) -> Result<Vec<u8>, TokenError> {
        token.encrypt_to(recipient, self.expose())
    }

    /// The expanded key, which is wiped on drop too.
    pub(super) fn cipher(&self) -> &Aes256Gcm {
        &self.0.1
    }

    /// The bytes, which other crates cannot read.
    pub(crate) fn expose(&self) -> &[u8; 32] {
        &self.0.0
    }

    /// HMAC-SHA256 of fields, each preceded by its length, with a key that is derived for one purpose.
    pub fn mac(&self, purpose: &[u8], fields: &[&[u8]]) -> [u8; 32] {
        let mut derived = Zeroizing::new([0; 32]);
        Hkdf::<Sha256>::new(None, self.expose())
            .expand(purpose, derived.as_mut_slice())
            .expect("HKDF-SHA256 gives up to 8,160 bytes");
        let mut mac =
            Hmac::<Sha256>::new_from_slice(derived.as_slice()).expect("HMAC takes keys of every length");
        for field in fields {
            mac.update(&(field.len() as u64).to_be_bytes());
            mac.update(field);
        }
        mac.finalize().into_bytes().into()
    }
}

impl fmt::Debug for EnvelopeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EnvelopeKey(..)")
    }
}
