//! Encrypts, decrypts and encapsulates with a key.

use super::key::Key;
use crate::Mechanism;
use crate::calls::Call;
use crate::error::Error;
use keyraft_client::limits;
use keyraft_client::objects::{Cipher, NamedMechanism, Purpose};
use keyraft_macros::interface;
use zeroize::Zeroizing;

/// # Encryption
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{Error, KeySpec, Mechanism::AesGcm};
///
/// let key = group.generate(KeySpec::aes(256)).await?;
/// let mut ciphertext = key.encrypt(b"2 apples".to_vec()).await?;
/// assert_eq!(*key.decrypt(ciphertext.clone()).await?, b"2 apples");
/// ciphertext[20] ^= 1;
/// assert!(matches!(key.decrypt(ciphertext).await, Err(Error::InvalidCiphertext(_))));
///
/// // Associated data ties a ciphertext to its place.
/// let ciphertext = key.encrypt_with(AesGcm, "2 apples", "order 1").await?;
/// assert_eq!(*key.decrypt_with(AesGcm, &ciphertext, "order 1").await?, b"2 apples");
/// assert!(matches!(key.decrypt_with(AesGcm, &ciphertext, "order 2").await, Err(Error::InvalidCiphertext(_))));
///
/// let kem = group.generate(KeySpec::ml_kem_768()).await?;
/// let (ciphertext, secret) = kem.encapsulate().await?;
/// assert_eq!((ciphertext.len(), secret.len()), (1088, 32));
/// assert_eq!(kem.decapsulate(ciphertext).await?, secret);
/// # Ok(()) });
/// ```
#[interface]
impl Key {
    /// Encrypts data with AES-GCM, or with RSA-OAEP and SHA-1. AES encrypts up to 128 MiB, with a random nonce in front
    /// of the result, so one key may encrypt at most 2³² messages. RSA encrypts a short value such as another key.
    /// The formats are in `docs/reference/formats.md`.
    ///
    /// [`Key::encrypt_with`] also takes associated data. Use a [`KeyRing`] for a key that rotates.
    pub async fn encrypt(&self, call: &Call, #[secret] data: &[u8]) -> Result<Vec<u8>, Error> {
        self.encrypt_by(call, self.mechanism(Purpose::Encrypt)?, data, &[]).await
    }

    /// Decrypts what [`Key::encrypt`] returned. The result is wiped from memory when it is dropped.
    ///
    /// # Errors
    /// [`Error::InvalidCiphertext`] if it was changed, or is for another key.
    pub async fn decrypt(&self, call: &Call, data: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.decrypt_by(call, self.mechanism(Purpose::Encrypt)?, data, &[]).await
    }

    /// Encrypts data with this mechanism and associated data. The associated data says what the ciphertext belongs to,
    /// such as a row's primary key. It is neither secret nor stored, and decryption needs the same bytes.
    ///
    /// Only [`Mechanism::AesGcm`] has associated data, of up to 64 KiB: pass `b""` to the others.
    /// [`Mechanism::AesCbcPad`] is for existing formats only, because it does not notice a changed ciphertext.
    ///
    /// # Errors
    /// [`Error::Refused`] if the mechanism does not encrypt, or does not fit the key, the data or the associated data.
    pub async fn encrypt_with(
        &self,
        call: &Call,
        mechanism: Mechanism,
        #[copied] data: &[u8],
        #[copied] associated_data: &[u8],
    ) -> Result<Vec<u8>, Error> {
        self.encrypt_by(call, mechanism.named(), data, associated_data).await
    }

    /// Decrypts what [`Key::encrypt_with`] returned. The result is wiped from memory when it is dropped.
    ///
    /// # Errors
    /// [`Error::InvalidCiphertext`] if it was changed, or is for another key or other associated data.
    pub async fn decrypt_with(
        &self,
        call: &Call,
        mechanism: Mechanism,
        #[copied] ciphertext: &[u8],
        #[copied] associated_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.decrypt_by(call, mechanism.named(), ciphertext, associated_data).await
    }

    /// Creates a secret of 32 bytes with an ML-KEM key. Returns the ciphertext for [`Key::decapsulate`], and the secret,
    /// which is wiped from memory when it is dropped. The group stores neither.
    pub async fn encapsulate(&self, call: &Call) -> Result<(Vec<u8>, Zeroizing<Vec<u8>>), Error> {
        let shared =
            call.objects().await?.encapsulate(self.public_object()?, Some(self.data.key_type)).await?;
        Ok((shared.ciphertext, shared.secret.into_inner()))
    }

    /// Recovers the secret that a sender has encapsulated with the public key. A ciphertext that was changed, or is for
    /// another key of the same type, is not an error: ML-KEM then returns another secret.
    ///
    /// # Errors
    /// [`Error::Refused`] if the ciphertext has another length, or see [`Error`].
    pub async fn decapsulate(&self, call: &Call, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        let (object, key_type) = (self.data.object, Some(self.data.key_type));
        Ok(call.objects().await?.decapsulate(object, key_type, ciphertext).await?.secret.into_inner())
    }

    async fn encrypt_by(
        &self,
        call: &Call,
        mechanism: NamedMechanism,
        data: &[u8],
        associated_data: &[u8],
    ) -> Result<Vec<u8>, Error> {
        check_cipher(mechanism, associated_data)?;
        let cipher =
            Cipher::encryption(self.public_object()?, mechanism, data.to_vec().into(), associated_data)?;
        let (mut output, _) = cipher.run(&call.objects().await?).await?;
        Ok(std::mem::take(&mut *output.0))
    }

    async fn decrypt_by(
        &self,
        call: &Call,
        mechanism: NamedMechanism,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        check_cipher(mechanism, associated_data)?;
        let cipher =
            Cipher::decryption(self.data.object, mechanism, ciphertext.to_vec().into(), associated_data);
        let cipher = cipher.ok_or_else(|| Error::InvalidCiphertext("it is too short".into()))?;
        Ok(cipher.run(&call.objects().await?).await.map_err(Error::of_decryption)?.0.into_inner())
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
    let max = limits::PARAMETER_MAX_BYTES;
    if associated_data.len() > max {
        return Err(Error::Refused(format!("the associated data has more than {max} bytes: pass its hash")));
    }
    Ok(())
}
