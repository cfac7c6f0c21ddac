//! The async interface to key rings.

use crate::runtime::call;
use crate::{Error, Group, KeySpec, KeyVersion, blocking};
use std::time::Duration;
use zeroize::Zeroizing;

/// A named AES key with versions, for envelope encryption. The newest version encrypts, and each ciphertext names the
/// version that decrypts it. [`blocking::KeyRing`] says when to rotate, and how to retire versions without losing data.
///
/// ```
/// # doc_group::run(async |group| {
/// let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
/// let (data_key, wrapped) = orders.data_key("order 1").await?;
/// orders.rotate().await?;
/// assert_eq!(orders.decrypt(wrapped, "order 1").await?, data_key);
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct KeyRing(blocking::KeyRing);

impl Group {
    /// The key ring with this name, or a new one if there is none.
    /// See [`blocking::Group::key_ring`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    /// let ciphertext = orders.encrypt(b"2 apples", b"order 1").await?;
    /// assert_eq!(*orders.decrypt(ciphertext, b"order 1").await?, b"2 apples");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn key_ring(&self, name: impl Into<String>, spec: KeySpec) -> Result<KeyRing, Error> {
        let name = name.into();
        call(self.blocking(), move |group| group.key_ring(&name, spec)).await.map(KeyRing)
    }

    /// The existing key ring with this name.
    /// See [`blocking::Group::find_key_ring`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// assert!(matches!(group.find_key_ring("orders").await, Err(keyraft::Error::NotFound(_))));
    /// group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    /// assert_eq!(group.find_key_ring("orders").await?.name(), "orders");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn find_key_ring(&self, name: impl Into<String>) -> Result<KeyRing, Error> {
        let name = name.into();
        call(self.blocking(), move |group| group.find_key_ring(&name)).await.map(KeyRing)
    }
}

impl KeyRing {
    /// The time after a rotation in which other handles of the ring may still encrypt with an earlier version.
    pub const REFRESH: Duration = blocking::KeyRing::REFRESH;

    /// The same ring for blocking code.
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    /// assert_eq!(orders.blocking().current()?, orders.current().await?);
    /// # Ok(()) });
    /// ```
    pub fn blocking(&self) -> &blocking::KeyRing {
        &self.0
    }

    /// Its name.
    /// See [`blocking::KeyRing::name`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    /// assert_eq!(orders.name(), "orders");
    /// # Ok(()) });
    /// ```
    pub fn name(&self) -> &str {
        self.0.name()
    }

    /// Encrypts up to 128 MiB with the newest version.
    /// See [`blocking::KeyRing::encrypt`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    /// let ciphertext = orders.encrypt(b"2 apples", b"order 1").await?;
    /// assert_eq!(ciphertext.len(), 8 + 44);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn encrypt(
        &self,
        data: impl AsRef<[u8]>,
        associated_data: impl AsRef<[u8]>,
    ) -> Result<Vec<u8>, Error> {
        let (data, associated_data) =
            (Zeroizing::new(data.as_ref().to_vec()), associated_data.as_ref().to_vec());
        call(&self.0, move |ring| ring.encrypt(&data, &associated_data)).await
    }

    /// Decrypts data or a data key with the version that encrypted it.
    /// See [`blocking::KeyRing::decrypt`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    /// let ciphertext = orders.encrypt(b"2 apples", b"order 1").await?;
    /// orders.rotate().await?;
    /// assert_eq!(*orders.decrypt(ciphertext, b"order 1").await?, b"2 apples");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn decrypt(
        &self,
        ciphertext: impl AsRef<[u8]>,
        associated_data: impl AsRef<[u8]>,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let (ciphertext, associated_data) = (ciphertext.as_ref().to_vec(), associated_data.as_ref().to_vec());
        call(&self.0, move |ring| ring.decrypt(&ciphertext, &associated_data)).await
    }

    /// Returns a random key of 32 bytes, and its ciphertext of 76 bytes.
    /// See [`blocking::KeyRing::data_key`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    /// let (data_key, wrapped) = orders.data_key(b"invoice.pdf").await?;
    /// assert_eq!(orders.decrypt(wrapped, b"invoice.pdf").await?, data_key);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn data_key(
        &self,
        associated_data: impl AsRef<[u8]>,
    ) -> Result<(Zeroizing<Vec<u8>>, Vec<u8>), Error> {
        let associated_data = associated_data.as_ref().to_vec();
        call(&self.0, move |ring| ring.data_key(&associated_data)).await
    }

    /// Encrypts the content of a ciphertext again, with the newest version.
    /// See [`blocking::KeyRing::rewrap`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    /// let ciphertext = orders.encrypt(b"2 apples", b"order 1").await?;
    /// let newest = orders.rotate().await?;
    /// assert_eq!(keyraft::KeyVersion::of(&orders.rewrap(ciphertext, b"order 1").await?)?, newest);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn rewrap(
        &self,
        ciphertext: impl AsRef<[u8]>,
        associated_data: impl AsRef<[u8]>,
    ) -> Result<Vec<u8>, Error> {
        let (ciphertext, associated_data) = (ciphertext.as_ref().to_vec(), associated_data.as_ref().to_vec());
        call(&self.0, move |ring| ring.rewrap(&ciphertext, &associated_data)).await
    }

    /// Adds a version, which encrypts from then on.
    /// See [`blocking::KeyRing::rotate`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    /// assert_eq!(orders.rotate().await?.number(), 2);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn rotate(&self) -> Result<KeyVersion, Error> {
        call(&self.0, |ring| ring.rotate()).await
    }

    /// Asks the group for the newest version.
    /// See [`blocking::KeyRing::current`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    /// let rotated = orders.rotate().await?;
    /// assert_eq!(orders.current().await?, rotated);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn current(&self) -> Result<KeyVersion, Error> {
        call(&self.0, |ring| ring.current()).await
    }

    /// Asks the group for the versions that decrypt, the oldest first.
    /// See [`blocking::KeyRing::versions`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    /// let (first, second) = (orders.current().await?, orders.rotate().await?);
    /// assert_eq!(orders.versions().await?, [first, second]);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn versions(&self) -> Result<Vec<KeyVersion>, Error> {
        call(&self.0, |ring| ring.versions()).await
    }

    /// Deletes the versions whose number is lower than this one, so that their ciphertexts cannot be decrypted. It waits
    /// until nobody can still encrypt with them.
    /// See [`blocking::KeyRing::retire_below`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    /// let (first, second) = (orders.current().await?, orders.rotate().await?);
    /// assert_eq!(orders.retire_below(second.number()).await?, [first]);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn retire_below(&self, number: u32) -> Result<Vec<KeyVersion>, Error> {
        call(&self.0, move |ring| ring.retire_below(number)).await
    }
}
