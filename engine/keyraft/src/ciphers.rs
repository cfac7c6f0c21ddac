//! The async interface to encryption and encapsulation.

#[cfg(doc)]
use crate::blocking;
use crate::runtime::call;
use crate::{Error, Key};
use zeroize::Zeroizing;

impl Key {
    /// See [`blocking::Key::encrypt`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn encrypt(&self, data: impl Into<Zeroizing<Vec<u8>>>) -> Result<Vec<u8>, Error> {
        let data = data.into();
        call(&self.0, move |key| key.encrypt(&data)).await
    }

    /// See [`blocking::Key::decrypt`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn decrypt(&self, data: impl Into<Vec<u8>>) -> Result<Zeroizing<Vec<u8>>, Error> {
        let data = data.into();
        call(&self.0, move |key| key.decrypt(&data)).await
    }

    /// See [`blocking::Key::encapsulate`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn encapsulate(&self) -> Result<(Vec<u8>, Zeroizing<Vec<u8>>), Error> {
        call(&self.0, move |key| key.encapsulate()).await
    }

    /// See [`blocking::Key::decapsulate`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn decapsulate(&self, ciphertext: impl Into<Vec<u8>>) -> Result<Zeroizing<Vec<u8>>, Error> {
        let ciphertext = ciphertext.into();
        call(&self.0, move |key| key.decapsulate(&ciphertext)).await
    }
}
