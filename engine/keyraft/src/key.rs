//! The async interface to a key.

use crate::runtime::call;
use crate::{Error, blocking};

/// A secret key or a key pair of a group. It stays in the tokens.
#[derive(Clone, Debug)]
pub struct Key(pub(crate) blocking::Key);

impl Key {
    /// The same key for blocking code, which [`SigningKey`](crate::SigningKey) needs.
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.generate(keyraft::KeySpec::ec_p256()).await?;
    /// key.verify("message", key.blocking().sign(b"message")?).await?;
    /// # Ok(()) });
    /// ```
    pub fn blocking(&self) -> &blocking::Key {
        &self.0
    }

    /// Its CKA_ID.
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.generate(keyraft::KeySpec::aes(256).id([1, 2])).await?;
    /// assert_eq!(key.id(), [1, 2]);
    /// # Ok(()) });
    /// ```
    pub fn id(&self) -> &[u8] {
        self.0.id()
    }

    /// Its label.
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.generate(keyraft::KeySpec::ec_p256().label("web")).await?;
    /// assert_eq!(key.label(), "web");
    /// # Ok(()) });
    /// ```
    pub fn label(&self) -> &str {
        self.0.label()
    }

    /// Its type and size. See [`blocking::Key::algorithm`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.generate(keyraft::KeySpec::ec_p256()).await?;
    /// assert_eq!(key.algorithm(), "ec:p256");
    /// # Ok(()) });
    /// ```
    pub fn algorithm(&self) -> String {
        self.0.algorithm()
    }

    /// Makes the key sensitive and not extractable for good. See [`blocking::Key::restrict`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.generate(keyraft::KeySpec::aes(256).extractable()).await?;
    /// key.restrict().await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn restrict(&self) -> Result<(), Error> {
        call(&self.0, |key| key.restrict()).await
    }

    /// Deletes the key in all tokens. See [`blocking::Key::delete`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.generate(keyraft::KeySpec::aes(256)).await?;
    /// key.delete().await?;
    /// assert!(group.keys().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete(self) -> Result<(), Error> {
        call(&self.0, blocking::Key::delete).await
    }
}
