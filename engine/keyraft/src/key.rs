//! The async interface to a key.

use crate::runtime::call;
use crate::{Error, blocking};

/// A secret key or a key pair of a group. It stays in the tokens. [`blocking::Key`] shows the use of all functions.
///
/// ```no_run
/// # async fn example(group: &keyraft::Group) -> Result<(), keyraft::Error> {
/// let key = group.find("orders").await?;
/// let encrypted = key.encrypt(b"order 1".to_vec()).await?;
/// let decrypted = key.decrypt(encrypted).await?;
/// # let _ = decrypted;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Key(pub(crate) blocking::Key);

impl Key {
    /// The same key for blocking code, which [`SigningKey`](crate::SigningKey) needs.
    pub fn blocking(&self) -> &blocking::Key {
        &self.0
    }

    /// Its CKA_ID.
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

    /// See [`blocking::Key::algorithm`].
    pub fn algorithm(&self) -> String {
        self.0.algorithm()
    }

    /// See [`blocking::Key::delete`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete(self) -> Result<(), Error> {
        call(&self.0, blocking::Key::delete).await
    }
}
