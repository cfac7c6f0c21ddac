//! The async interface to wrapping and derivations.

#[cfg(doc)]
use crate::blocking;
use crate::runtime::call;
use crate::{Derivation, Error, Key, KeySpec, KeyWrap};
use zeroize::Zeroizing;

impl Key {
    /// Encrypts another key with this one, without revealing it to the program.
    /// See [`blocking::Key::wrap_key`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// use keyraft::{KeySpec, KeyWrap};
    /// let wrapping = group.generate(KeySpec::aes(256)).await?;
    /// let key = group.generate(KeySpec::aes(128).extractable()).await?;
    /// let wrapped = wrapping.wrap_key(KeyWrap::AesKwp, &key).await?;
    /// assert_eq!(wrapped.len(), 24);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn wrap_key(&self, mechanism: KeyWrap, key: &Key) -> Result<Vec<u8>, Error> {
        let key = key.0.clone();
        call(&self.0, move |wrapping| wrapping.wrap_key(mechanism, &key)).await
    }

    /// Adds a wrapped key to the group, without revealing it to the program.
    /// See [`blocking::Key::unwrap_key`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// use keyraft::{KeySpec, KeyWrap};
    /// let wrapping = group.generate(KeySpec::aes(256)).await?;
    /// let key = group.generate(KeySpec::ec_p256().extractable()).await?;
    /// let wrapped = wrapping.wrap_key(KeyWrap::AesKwp, &key).await?;
    /// let copy = wrapping.unwrap_key(KeyWrap::AesKwp, wrapped, KeySpec::ec_p256().label("copy")).await?;
    /// assert_eq!(copy.public_key(), key.public_key());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn unwrap_key(
        &self,
        mechanism: KeyWrap,
        wrapped: impl AsRef<[u8]>,
        spec: KeySpec,
    ) -> Result<Key, Error> {
        let wrapped = wrapped.as_ref().to_vec();
        call(&self.0, move |key| key.unwrap_key(mechanism, &wrapped, spec)).await.map(Key)
    }

    /// Derives a secret key from this one, and adds it to the group.
    /// See [`blocking::Key::derive_key`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// use keyraft::{Derivation, KeySpec};
    /// let master = group.generate(KeySpec::hmac(32).derives()).await?;
    /// let tenant = || Derivation::hkdf_sha256("salt", "tenant 7");
    /// let ciphertext = master.derive_key(tenant(), KeySpec::aes(256)).await?.encrypt(b"order 1".to_vec()).await?;
    /// let again = master.derive_key(tenant(), KeySpec::aes(256)).await?;
    /// assert_eq!(*again.decrypt(ciphertext).await?, b"order 1");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn derive_key(&self, derivation: Derivation, spec: KeySpec) -> Result<Key, Error> {
        call(&self.0, move |key| key.derive_key(derivation, spec)).await.map(Key)
    }

    /// Derives a secret of this many bytes for the program.
    /// See [`blocking::Key::derive_secret`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// use keyraft::{Derivation, KeySpec};
    /// let alice = group.generate(KeySpec::ec_p256().derives()).await?;
    /// let bob = group.generate(KeySpec::ec_p256().derives()).await?;
    /// let with_alice = Derivation::ecdh(alice.public_key().ok_or("no pair")?);
    /// let with_bob = Derivation::ecdh(bob.public_key().ok_or("no pair")?);
    /// assert_eq!(alice.derive_secret(with_bob, 32).await?, bob.derive_secret(with_alice, 32).await?);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn derive_secret(
        &self,
        derivation: Derivation,
        bytes: usize,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        call(&self.0, move |key| key.derive_secret(derivation, bytes)).await
    }
}
