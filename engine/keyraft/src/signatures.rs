//! The async interface to signatures and public keys.

#[cfg(doc)]
use crate::blocking;
use crate::runtime::call;
use crate::{Error, Key, Mechanism};

impl Key {
    /// See [`blocking::Key::public_key`].
    pub fn public_key(&self) -> Option<&[u8]> {
        self.0.public_key()
    }

    /// See [`blocking::Key::sign`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn sign(&self, message: impl Into<Vec<u8>>) -> Result<Vec<u8>, Error> {
        let message = message.into();
        call(&self.0, move |key| key.sign(&message)).await
    }

    /// See [`blocking::Key::sign_with`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn sign_with(
        &self,
        mechanism: Mechanism,
        message: impl Into<Vec<u8>>,
    ) -> Result<Vec<u8>, Error> {
        let message = message.into();
        call(&self.0, move |key| key.sign_with(mechanism, &message)).await
    }

    /// See [`blocking::Key::verify`].
    ///
    /// # Errors
    /// [`Error::InvalidSignature`] if the signature does not belong to this message and key.
    pub async fn verify(
        &self,
        message: impl Into<Vec<u8>>,
        signature: impl Into<Vec<u8>>,
    ) -> Result<(), Error> {
        let (message, signature) = (message.into(), signature.into());
        call(&self.0, move |key| key.verify(&message, &signature)).await
    }

    /// See [`blocking::Key::verify_with`].
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub async fn verify_with(
        &self,
        mechanism: Mechanism,
        message: impl Into<Vec<u8>>,
        signature: impl Into<Vec<u8>>,
    ) -> Result<(), Error> {
        let (message, signature) = (message.into(), signature.into());
        call(&self.0, move |key| key.verify_with(mechanism, &message, &signature)).await
    }

    /// See [`blocking::Key::sign_with_context`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn sign_with_context(
        &self,
        context: impl Into<Vec<u8>>,
        message: impl Into<Vec<u8>>,
    ) -> Result<Vec<u8>, Error> {
        let (context, message) = (context.into(), message.into());
        call(&self.0, move |key| key.sign_with_context(&context, &message)).await
    }

    /// See [`blocking::Key::verify_with_context`].
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub async fn verify_with_context(
        &self,
        context: impl Into<Vec<u8>>,
        message: impl Into<Vec<u8>>,
        signature: impl Into<Vec<u8>>,
    ) -> Result<(), Error> {
        let (context, message, signature) = (context.into(), message.into(), signature.into());
        call(&self.0, move |key| key.verify_with_context(&context, &message, &signature)).await
    }

    /// See [`blocking::Key::sign_digest`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn sign_digest(
        &self,
        mechanism: Mechanism,
        digest: impl Into<Vec<u8>>,
    ) -> Result<Vec<u8>, Error> {
        let digest = digest.into();
        call(&self.0, move |key| key.sign_digest(mechanism, &digest)).await
    }

    /// See [`blocking::Key::verify_digest`].
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub async fn verify_digest(
        &self,
        mechanism: Mechanism,
        digest: impl Into<Vec<u8>>,
        signature: impl Into<Vec<u8>>,
    ) -> Result<(), Error> {
        let (digest, signature) = (digest.into(), signature.into());
        call(&self.0, move |key| key.verify_digest(mechanism, &digest, &signature)).await
    }
}
