//! Encrypts, decrypts and encapsulates with a key.

use super::Key;
use crate::error::{Error, fill_random};
use keyraft_client::domain::UseKind;
use keyraft_client::objects::Purpose;
use keyraft_client::protocol::SecretBytes;
use keyraft_client::run_blocking;
use zeroize::Zeroizing;

impl Key {
    /// Encrypts data with AES-GCM or RSA-OAEP. AES encrypts up to 128 MiB, with a random nonce in front of the
    /// result. RSA encrypts a short value such as another key.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn encrypt(&self, data: &[u8]) -> Result<Vec<u8>, Error> {
        let mechanism = self.mechanism(Purpose::Encrypt)?;
        let mut output = vec![0; mechanism.prefix_bytes()];
        fill_random(&mut output)?;
        let token_mechanism = mechanism.mechanism(&output, &[]);
        let (key, data) = (self.public_object()?, SecretBytes(data.to_vec().into()));
        let (encrypted, _) = run_blocking(self.partition.objects()?.encrypt_with_any_iv(
            key,
            token_mechanism,
            &mut output,
            data,
        ))?;
        output.extend_from_slice(&encrypted.0);
        Ok(output)
    }

    /// Decrypts what [`Key::encrypt`] returned. The result is wiped from memory when it is dropped.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn decrypt(&self, data: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        let mechanism = self.mechanism(Purpose::Encrypt)?;
        let parts = data.split_at_checked(mechanism.prefix_bytes());
        let (prefix, data) = parts.ok_or_else(|| Error::Refused("the encrypted data is too short".into()))?;
        self.operate(self.data.object, UseKind::Decrypt, mechanism.mechanism(prefix, &[]), data.to_vec())
    }

    /// Creates a secret of 32 bytes with an ML-KEM key. Returns the ciphertext for [`Key::decapsulate`], and the secret,
    /// which is wiped from memory when it is dropped. The group stores neither.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn encapsulate(&self) -> Result<(Vec<u8>, Zeroizing<Vec<u8>>), Error> {
        let shared = run_blocking(
            self.partition.objects()?.encapsulate(self.public_object()?, Some(self.data.key_type)),
        )?;
        Ok((shared.ciphertext, shared.secret.0))
    }

    /// Recovers the secret that a sender has encapsulated with the public key. A ciphertext that was changed, or is for
    /// another key of the same type, is not an error: ML-KEM then returns another secret.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn decapsulate(&self, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        let (object, key_type) = (self.data.object, Some(self.data.key_type));
        Ok(run_blocking(self.partition.objects()?.decapsulate(object, key_type, ciphertext))?.secret.0)
    }
}
