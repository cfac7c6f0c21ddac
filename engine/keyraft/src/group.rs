//! The async interface to the keys of a group.

use crate::runtime::call;
use crate::{ConnectOptions, Error, Key, KeySpec, blocking};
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
