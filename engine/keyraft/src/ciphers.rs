//! The async interface to encryption and encapsulation.

#[cfg(doc)]
use crate::blocking;
use crate::runtime::call;
use crate::{Error, Key, Mechanism};
use zeroize::Zeroizing;

impl Key {
    /// Encrypts data with AES-GCM, or with RSA-OAEP and SHA-1.
    /// See [`blocking::Key::encrypt`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.generate(keyraft::KeySpec::aes(256)).await?;
    /// let ciphertext = key.encrypt(b"order 1".to_vec()).await?;
    /// assert_eq!(*key.decrypt(ciphertext).await?, b"order 1");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn encrypt(&self, data: impl Into<Zeroizing<Vec<u8>>>) -> Result<Vec<u8>, Error> {
        let data = data.into();
        call(&self.0, move |key| key.encrypt(&data)).await
    }

    /// Decrypts what [`Key::encrypt`] returned.
    /// See [`blocking::Key::decrypt`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.generate(keyraft::KeySpec::aes(256)).await?;
    /// let mut ciphertext = key.encrypt(b"order 1".to_vec()).await?;
    /// ciphertext[20] ^= 1;
    /// assert!(matches!(key.decrypt(ciphertext).await, Err(keyraft::Error::InvalidCiphertext(_))));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn decrypt(&self, data: impl Into<Vec<u8>>) -> Result<Zeroizing<Vec<u8>>, Error> {
        let data = data.into();
        call(&self.0, move |key| key.decrypt(&data)).await
    }

    /// Encrypts data with this mechanism and associated data.
    /// See [`blocking::Key::encrypt_with`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// use keyraft::Mechanism::AesGcm;
    /// let key = group.generate(keyraft::KeySpec::aes(256)).await?;
    /// let ciphertext = key.encrypt_with(AesGcm, b"2 apples", b"order 1").await?;
    /// assert_eq!(*key.decrypt_with(AesGcm, ciphertext, b"order 1").await?, b"2 apples");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn encrypt_with(
        &self,
        mechanism: Mechanism,
        data: impl AsRef<[u8]>,
        associated_data: impl AsRef<[u8]>,
    ) -> Result<Vec<u8>, Error> {
        let (data, associated_data) =
            (Zeroizing::new(data.as_ref().to_vec()), associated_data.as_ref().to_vec());
        call(&self.0, move |key| key.encrypt_with(mechanism, &data, &associated_data)).await
    }

    /// Decrypts what [`Key::encrypt_with`] returned.
    /// See [`blocking::Key::decrypt_with`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// use keyraft::Mechanism::AesGcm;
    /// let key = group.generate(keyraft::KeySpec::aes(256)).await?;
    /// let ciphertext = key.encrypt_with(AesGcm, b"2 apples", b"order 1").await?;
    /// let swapped = key.decrypt_with(AesGcm, ciphertext, b"order 2").await;
    /// assert!(matches!(swapped, Err(keyraft::Error::InvalidCiphertext(_))));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn decrypt_with(
        &self,
        mechanism: Mechanism,
        ciphertext: impl AsRef<[u8]>,
        associated_data: impl AsRef<[u8]>,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let (ciphertext, associated_data) = (ciphertext.as_ref().to_vec(), associated_data.as_ref().to_vec());
        call(&self.0, move |key| key.decrypt_with(mechanism, &ciphertext, &associated_data)).await
    }

    /// Creates a secret of 32 bytes with an ML-KEM key.
    /// See [`blocking::Key::encapsulate`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.generate(keyraft::KeySpec::ml_kem_768()).await?;
    /// let (ciphertext, secret) = key.encapsulate().await?;
    /// assert_eq!((ciphertext.len(), secret.len()), (1088, 32));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn encapsulate(&self) -> Result<(Vec<u8>, Zeroizing<Vec<u8>>), Error> {
        call(&self.0, move |key| key.encapsulate()).await
    }

    /// Recovers the secret that a sender has encapsulated with the public key.
    /// See [`blocking::Key::decapsulate`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.generate(keyraft::KeySpec::ml_kem_768()).await?;
    /// let (ciphertext, secret) = key.encapsulate().await?;
    /// assert_eq!(key.decapsulate(ciphertext).await?, secret);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn decapsulate(&self, ciphertext: impl Into<Vec<u8>>) -> Result<Zeroizing<Vec<u8>>, Error> {
        let ciphertext = ciphertext.into();
        call(&self.0, move |key| key.decapsulate(&ciphertext)).await
    }
}
