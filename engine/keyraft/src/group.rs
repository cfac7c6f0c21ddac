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
