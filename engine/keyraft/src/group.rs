//! The async interface. It runs in any async runtime.

use crate::runtime::{call, spawn_blocking};
use crate::{ConnectOptions, Error, KeySpec, Mechanism, blocking};
use std::path::PathBuf;
use zeroize::Zeroizing;

/// The keys of a group. Clones share the connections.
///
/// ```no_run
/// # async fn example() -> Result<(), keyraft::Error> {
/// use keyraft::{Group, KeySpec};
///
/// let group = Group::connect(["/run/keyraft/a.sock", "/run/keyraft/b.sock"])?;
/// let key = group.generate(KeySpec::ec_p256().label("web")).await?;
/// let signature = key.sign("message").await?;
/// key.verify("message", signature).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Group(blocking::Group);

impl From<blocking::Group> for Group {
    fn from(group: blocking::Group) -> Self {
        Self(group)
    }
}

impl Group {
    /// See [`blocking::Group::connect`].
    ///
    /// # Errors
    /// No member is named.
    pub fn connect(sockets: impl IntoIterator<Item = impl Into<PathBuf>>) -> Result<Self, Error> {
        blocking::Group::connect(sockets).map(Self)
    }

    /// See [`blocking::Group::connect_with`].
    ///
    /// # Errors
    /// Like [`Group::connect`]. A wrong PIN is reported when a key is used.
    pub fn connect_with(options: ConnectOptions) -> Result<Self, Error> {
        blocking::Group::connect_with(options).map(Self)
    }

    /// The same group for blocking code.
    pub fn blocking(&self) -> &blocking::Group {
        &self.0
    }

    /// See [`blocking::Group::generate`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn generate(&self, spec: KeySpec) -> Result<Key, Error> {
        call(&self.0, move |group| group.generate(spec)).await.map(Key)
    }

    /// See [`blocking::Group::import`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn import(&self, spec: KeySpec, value: impl Into<Zeroizing<Vec<u8>>>) -> Result<Key, Error> {
        let value = value.into();
        call(&self.0, move |group| group.import(spec, &value)).await.map(Key)
    }

    /// See [`blocking::Group::find`].
    ///
    /// # Errors
    /// There is no such key, or there are several.
    pub async fn find(&self, label: impl Into<String>) -> Result<Key, Error> {
        let label = label.into();
        call(&self.0, move |group| group.find(&label)).await.map(Key)
    }

    /// See [`blocking::Group::find_or_generate`].
    ///
    /// # Errors
    /// The existing key differs from `spec`, there are several keys with this label, or see [`Error`].
    pub async fn find_or_generate(&self, label: impl Into<String>, spec: KeySpec) -> Result<Key, Error> {
        let label = label.into();
        call(&self.0, move |group| group.find_or_generate(&label, spec)).await.map(Key)
    }

    /// See [`blocking::Group::keys`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn keys(&self) -> Result<Vec<Key>, Error> {
        Ok(call(&self.0, move |group| group.keys()).await?.into_iter().map(Key).collect())
    }
}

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
pub struct Key(blocking::Key);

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
    pub fn label(&self) -> &str {
        self.0.label()
    }

    /// See [`blocking::Key::algorithm`].
    pub fn algorithm(&self) -> String {
        self.0.algorithm()
    }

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

    /// See [`blocking::Key::delete`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete(self) -> Result<(), Error> {
        spawn_blocking(move || self.0.delete()).await
    }
}
