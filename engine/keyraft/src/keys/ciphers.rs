//! Encrypts, decrypts and encapsulates with a key.

use super::Key;
use crate::Mechanism;
use crate::error::{Error, fill_random};
use crate::requests::Call;
use keyraft_client::domain::UseKind;
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_client::protocol::SecretBytes;
use keyraft_client::{limits, run_blocking};
use zeroize::Zeroizing;

impl Key {
    /// Encrypts data with AES-GCM, or with RSA-OAEP and SHA-1. AES encrypts up to 128 MiB, with a random nonce in front
    /// of the result, so one key may encrypt at most 2³² messages. RSA encrypts a short value such as another key.
    /// The formats are in `docs/reference/ciphertexts.md`.
    ///
    /// [`Key::encrypt_with`] also takes associated data. Use a [`KeyRing`](crate::KeyRing) for a key that rotates.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(keyraft::KeySpec::aes(256))?;
    /// let ciphertext = key.encrypt(b"order 1")?;
    /// assert_eq!(*key.decrypt(&ciphertext)?, b"order 1");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn encrypt(&self, data: &[u8]) -> Result<Vec<u8>, Error> {
        self.encrypt_by(self.mechanism(Purpose::Encrypt)?, data, &[])
    }

    /// Decrypts what [`Key::encrypt`] returned. The result is wiped from memory when it is dropped.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(keyraft::KeySpec::aes(256))?;
    /// let mut ciphertext = key.encrypt(b"order 1")?;
    /// ciphertext[20] ^= 1;
    /// assert!(matches!(key.decrypt(&ciphertext), Err(keyraft::Error::InvalidCiphertext(_))));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::InvalidCiphertext`] if it was changed, or is for another key.
    pub fn decrypt(&self, data: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.decrypt_by(self.mechanism(Purpose::Encrypt)?, data, &[])
    }

    /// Encrypts data with this mechanism and associated data. The associated data says what the ciphertext belongs to,
    /// such as a row's primary key. It is neither secret nor stored, and decryption needs the same bytes.
    ///
    /// Only [`Mechanism::AesGcm`] has associated data, of up to 64 KiB: pass `b""` to the others.
    /// [`Mechanism::AesCbcPad`] is for existing formats only, because it does not notice a changed ciphertext.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// use keyraft::Mechanism::AesGcm;
    /// let key = group.generate(keyraft::KeySpec::aes(256))?;
    /// let ciphertext = key.encrypt_with(AesGcm, b"2 apples", b"order 1")?;
    /// assert_eq!(*key.decrypt_with(AesGcm, &ciphertext, b"order 1")?, b"2 apples");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] if the mechanism does not encrypt, or does not fit the key, the data or the associated data.
    pub fn encrypt_with(
        &self,
        mechanism: Mechanism,
        data: &[u8],
        associated_data: &[u8],
    ) -> Result<Vec<u8>, Error> {
        self.encrypt_by(mechanism.named(), data, associated_data)
    }

    /// Decrypts what [`Key::encrypt_with`] returned. The result is wiped from memory when it is dropped.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// use keyraft::Mechanism::AesGcm;
    /// let key = group.generate(keyraft::KeySpec::aes(256))?;
    /// let ciphertext = key.encrypt_with(AesGcm, b"2 apples", b"order 1")?;
    /// let swapped = key.decrypt_with(AesGcm, &ciphertext, b"order 2");
    /// assert!(matches!(swapped, Err(keyraft::Error::InvalidCiphertext(_))));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::InvalidCiphertext`] if it was changed, or is for another key or other associated data.
    pub fn decrypt_with(
        &self,
        mechanism: Mechanism,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.decrypt_by(mechanism.named(), ciphertext, associated_data)
    }

    /// Creates a secret of 32 bytes with an ML-KEM key. Returns the ciphertext for [`Key::decapsulate`], and the secret,
    /// which is wiped from memory when it is dropped. The group stores neither.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(keyraft::KeySpec::ml_kem_768())?;
    /// let (ciphertext, secret) = key.encapsulate()?;
    /// assert_eq!((ciphertext.len(), secret.len()), (1088, 32));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn encapsulate(&self) -> Result<(Vec<u8>, Zeroizing<Vec<u8>>), Error> {
        let _call = Call::begin();
        let shared = run_blocking(
            self.partition.objects()?.encapsulate(self.public_object()?, Some(self.data.key_type)),
        )?;
        Ok((shared.ciphertext, shared.secret.0))
    }

    /// Recovers the secret that a sender has encapsulated with the public key. A ciphertext that was changed, or is for
    /// another key of the same type, is not an error: ML-KEM then returns another secret.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(keyraft::KeySpec::ml_kem_768())?;
    /// let (ciphertext, secret) = key.encapsulate()?;
    /// assert_eq!(key.decapsulate(&ciphertext)?, secret);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] if the ciphertext has another length, or see [`Error`].
    pub fn decapsulate(&self, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        let _call = Call::begin();
        let (object, key_type) = (self.data.object, Some(self.data.key_type));
        Ok(run_blocking(self.partition.objects()?.decapsulate(object, key_type, ciphertext))?.secret.0)
    }

    fn encrypt_by(
        &self,
        mechanism: NamedMechanism,
        data: &[u8],
        associated_data: &[u8],
    ) -> Result<Vec<u8>, Error> {
        let _call = Call::begin();
        check_cipher(mechanism, associated_data)?;
        let mut output = vec![0; mechanism.prefix_bytes()];
        fill_random(&mut output)?;
        let token_mechanism = mechanism.mechanism(&output, associated_data);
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

    fn decrypt_by(
        &self,
        mechanism: NamedMechanism,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let _call = Call::begin();
        check_cipher(mechanism, associated_data)?;
        let parts = ciphertext.split_at_checked(mechanism.prefix_bytes());
        let (prefix, data) = parts.ok_or_else(|| Error::InvalidCiphertext("it is too short".into()))?;
        let (mechanism, data) =
            (mechanism.mechanism(prefix, associated_data), SecretBytes(data.to_vec().into()));
        let used = run_blocking(self.partition.objects()?.use_key(
            self.data.object,
            UseKind::Decrypt,
            mechanism,
            data,
        ));
        Ok(used.map_err(Error::of_decryption)?.0.0)
    }
}

/// Associated data that a mechanism ignored would look protected without being so.
fn check_cipher(mechanism: NamedMechanism, associated_data: &[u8]) -> Result<(), Error> {
    let name = mechanism.name();
    if mechanism.purpose() != Purpose::Encrypt {
        return Err(Error::Refused(format!("{name} signs, and does not encrypt")));
    }
    if mechanism != NamedMechanism::AesGcm && !associated_data.is_empty() {
        return Err(Error::Refused(format!("{name} has no associated data: pass none, or use aes-gcm")));
    }
    check_associated_data(associated_data, limits::PARAMETER_MAX_BYTES)
}

pub(super) fn check_associated_data(associated_data: &[u8], max: usize) -> Result<(), Error> {
    if associated_data.len() > max {
        return Err(Error::Refused(format!("the associated data has more than {max} bytes: pass its hash")));
    }
    Ok(())
}
