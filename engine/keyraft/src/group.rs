//! The async interface to the keys of a group.

use crate::runtime::call;
use crate::{ConnectOptions, Error, Key, KeySpec, blocking};
use std::path::PathBuf;
use zeroize::Zeroizing;

/// The keys of a group. Clones share the connections.
///
/// # Simultaneous calls
///
/// Async functions work in any runtime, and any number of them may be called at once. Up to 32 threads of the library
/// execute the calls of a `Group`, its clones and its keys, and further calls wait in the order of their arrival. Each
/// [`Group::connect`] and each member has threads of its own, so a group that does not answer delays no other.
///
/// The timeout begins when the future is first polled, and covers the wait and all requests of the call. A call that
/// still waits after nine tenths of it is never sent, and fails with [`Error::Unavailable`].
///
/// # Cancellation
///
/// A call whose future is dropped while it waits is never sent. Once a thread has begun a call, it runs to its end or
/// its timeout, and only the result is discarded. The caller cannot tell which happened, so treat a cancelled change
/// like [`Error::Undecided`]: the key may still be created or deleted. [`Group::find_or_generate`] is safe to repeat.
#[derive(Clone, Debug)]
pub struct Group(blocking::Group);

impl From<blocking::Group> for Group {
    fn from(group: blocking::Group) -> Self {
        Self(group)
    }
}

impl Group {
    /// Uses the members at these Unix sockets. See [`blocking::Group::connect`].
    ///
    /// ```
    /// # doc_group::run(async |_| {
    /// let group = keyraft::Group::connect(["a/keyraft.sock", "b/keyraft.sock"])?;
    /// assert!(group.keys().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// No member is named.
    pub fn connect(sockets: impl IntoIterator<Item = impl Into<PathBuf>>) -> Result<Self, Error> {
        blocking::Group::connect(sockets).map(Self)
    }

    /// Uses a group with a login, a timeout, or members on other machines. See [`blocking::Group::connect_with`].
    ///
    /// ```
    /// # doc_group::run(async |_| {
    /// let options = keyraft::ConnectOptions::new().member("a/keyraft.sock").pin("1234-user");
    /// assert!(keyraft::Group::connect_with(options)?.keys().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`Group::connect`]. A wrong PIN is reported when a key is used.
    pub fn connect_with(options: ConnectOptions) -> Result<Self, Error> {
        blocking::Group::connect_with(options).map(Self)
    }

    /// The same group for blocking code.
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let blocking = group.blocking().clone();
    /// let keys = std::thread::spawn(move || blocking.keys()).join().unwrap()?;
    /// assert!(keys.is_empty());
    /// # Ok(()) });
    /// ```
    pub fn blocking(&self) -> &blocking::Group {
        &self.0
    }

    /// Generates a key in the tokens of all members. See [`blocking::Group::generate`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.generate(keyraft::KeySpec::ec_p256().label("web")).await?;
    /// assert!(key.public_key().is_some());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn generate(&self, spec: KeySpec) -> Result<Key, Error> {
        call(&self.0, move |group| group.generate(spec)).await.map(Key)
    }

    /// Imports a secret or private key. See [`blocking::Group::import`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.import(keyraft::KeySpec::aes(256).label("old"), vec![7; 32]).await?;
    /// assert_eq!(key.algorithm(), "aes:256");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn import(&self, spec: KeySpec, value: impl Into<Zeroizing<Vec<u8>>>) -> Result<Key, Error> {
        let value = value.into();
        call(&self.0, move |group| group.import(spec, &value)).await.map(Key)
    }

    /// The key with this label. See [`blocking::Group::find`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let key = group.generate(keyraft::KeySpec::ec_p256().label("web")).await?;
    /// assert_eq!(group.find("web").await?.public_key(), key.public_key());
    /// assert!(matches!(group.find("mail").await, Err(keyraft::Error::NotFound(_))));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// There is no such key, or there are several.
    pub async fn find(&self, label: impl Into<String>) -> Result<Key, Error> {
        let label = label.into();
        call(&self.0, move |group| group.find(&label)).await.map(Key)
    }

    /// The key with this label, or a new one. See [`blocking::Group::find_or_generate`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let first = group.find_or_generate("web", keyraft::KeySpec::ec_p256()).await?;
    /// let again = group.find_or_generate("web", keyraft::KeySpec::ec_p256()).await?;
    /// assert_eq!(first.public_key(), again.public_key());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The existing key differs from `spec`, there are several keys with this label, or see [`Error`].
    pub async fn find_or_generate(&self, label: impl Into<String>, spec: KeySpec) -> Result<Key, Error> {
        let label = label.into();
        call(&self.0, move |group| group.find_or_generate(&label, spec)).await.map(Key)
    }

    /// All secret and private keys. See [`blocking::Group::keys`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.generate(keyraft::KeySpec::ec_p256().label("web")).await?;
    /// let keys = group.keys().await?;
    /// assert_eq!(keys.iter().map(|key| key.label()).collect::<Vec<_>>(), ["web"]);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn keys(&self) -> Result<Vec<Key>, Error> {
        Ok(call(&self.0, move |group| group.keys()).await?.into_iter().map(Key).collect())
    }
}
