//! The async interface to signatures and public keys.

#[cfg(doc)]
use crate::blocking;
use crate::runtime::call;
use crate::{Error, Key, KeyType, Mechanism};

impl Key {
    /// Its type and size, as a value that a program can match. See [`blocking::Key::key_type`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::rsa(2048)).await?;
    /// assert!(matches!(key.key_type(), keyraft::KeyType::Rsa { bits: 2048.. }));
    /// # Ok(()) });
    /// ```
    pub fn key_type(&self) -> KeyType {
        self.0.key_type()
    }

    /// The `alg` of a JWT that [`Key::sign_fixed`] signs. See [`blocking::Key::jose_algorithm`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ec_p256()).await?;
    /// assert_eq!(key.jose_algorithm(), Some("ES256"));
    /// # Ok(()) });
    /// ```
    pub fn jose_algorithm(&self) -> Option<&'static str> {
        self.0.jose_algorithm()
    }

    /// The public key of a pair, SubjectPublicKeyInfo in DER. See [`blocking::Key::public_key`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ed25519()).await?;
    /// let der = key.public_key().ok_or("a secret key")?;
    /// assert_eq!(der.len(), 44);
    /// # Ok(()) });
    /// ```
    pub fn public_key(&self) -> Option<&[u8]> {
        self.0.public_key()
    }

    /// The public key of a pair in PEM. See [`blocking::Key::public_pem`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ec_p256()).await?;
    /// let pem = key.public_pem().ok_or("a secret key")?;
    /// assert!(pem.starts_with("-----BEGIN PUBLIC KEY-----\n"));
    /// # Ok(()) });
    /// ```
    pub fn public_pem(&self) -> Option<String> {
        self.0.public_pem()
    }

    /// The public key of a pair as a JSON Web Key. See [`blocking::Key::public_jwk`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ec_p256()).await?;
    /// let jwk = key.public_jwk().ok_or("no JWK")?;
    /// let key_set = format!(r#"{{"keys":[{jwk}]}}"#);
    /// assert!(key_set.contains(r#""crv":"P-256""#));
    /// # Ok(()) });
    /// ```
    pub fn public_jwk(&self) -> Option<String> {
        self.0.public_jwk()
    }

    /// The `kid` of its JSON Web Key. See [`blocking::Key::jwk_thumbprint`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ec_p256()).await?;
    /// let (alg, kid) = key.jose_algorithm().zip(key.jwk_thumbprint()).ok_or("no JWK")?;
    /// println!(r#"{{"alg":"{alg}","kid":"{kid}","typ":"JWT"}}"#);
    /// assert!(key.public_jwk().is_some_and(|jwk| jwk.contains(&kid)));
    /// # Ok(()) });
    /// ```
    pub fn jwk_thumbprint(&self) -> Option<String> {
        self.0.jwk_thumbprint()
    }

    /// Signs a message with the usual mechanism of the key's type. See [`blocking::Key::sign`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ed25519()).await?;
    /// let signature = key.sign("message").await?;
    /// assert_eq!(signature.len(), 64);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn sign(&self, message: impl Into<Vec<u8>>) -> Result<Vec<u8>, Error> {
        let message = message.into();
        call(&self.0, move |key| key.sign(&message)).await
    }

    /// Signs a message with this mechanism. See [`blocking::Key::sign_with`].
    ///
    /// ```
    /// # use keyraft::{KeySpec, Mechanism};
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::rsa(2048)).await?;
    /// let signature = key.sign_with(Mechanism::RsaPkcsSha256, "message").await?;
    /// assert_eq!(signature.len(), 256);
    /// # Ok(()) });
    /// ```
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

    /// Checks a signature of [`Key::sign`]. See [`blocking::Key::verify`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ec_p256()).await?;
    /// let signature = key.sign("message").await?;
    /// key.verify("message", signature.clone()).await?;
    /// assert!(matches!(key.verify("another", signature).await, Err(keyraft::Error::InvalidSignature)));
    /// # Ok(()) });
    /// ```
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

    /// Checks a signature of [`Key::sign_with`]. See [`blocking::Key::verify_with`].
    ///
    /// ```
    /// # use keyraft::{KeySpec, Mechanism};
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ec_p256()).await?;
    /// let signature = key.sign_with(Mechanism::EcdsaSha384, "message").await?;
    /// key.verify_with(Mechanism::EcdsaSha384, "message", signature).await?;
    /// # Ok(()) });
    /// ```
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

    /// Signs a message, with ECDSA in the fixed size that JOSE uses. See [`blocking::Key::sign_fixed`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ec_p256()).await?;
    /// let signature = key.sign_fixed("header.claims").await?;
    /// assert_eq!(signature.len(), 64);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn sign_fixed(&self, message: impl Into<Vec<u8>>) -> Result<Vec<u8>, Error> {
        let message = message.into();
        call(&self.0, move |key| key.sign_fixed(&message)).await
    }

    /// Checks a signature of [`Key::sign_fixed`]. See [`blocking::Key::verify_fixed`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ec_p256()).await?;
    /// let signature = key.sign_fixed("header.claims").await?;
    /// key.verify_fixed("header.claims", signature).await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub async fn verify_fixed(
        &self,
        message: impl Into<Vec<u8>>,
        signature: impl Into<Vec<u8>>,
    ) -> Result<(), Error> {
        let (message, signature) = (message.into(), signature.into());
        call(&self.0, move |key| key.verify_fixed(&message, &signature)).await
    }

    /// Signs a message for one purpose, with ML-DSA or SLH-DSA. See [`blocking::Key::sign_with_context`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ml_dsa_65()).await?;
    /// let signature = key.sign_with_context("invoices", "message").await?;
    /// assert!(key.verify_with_context("orders", "message", signature).await.is_err());
    /// # Ok(()) });
    /// ```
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

    /// Checks a signature of [`Key::sign_with_context`]. See [`blocking::Key::verify_with_context`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ml_dsa_65()).await?;
    /// let signature = key.sign_with_context("invoices", "message").await?;
    /// key.verify_with_context("invoices", "message", signature).await?;
    /// # Ok(()) });
    /// ```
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

    /// Signs the digest of a message. See [`blocking::Key::sign_digest`].
    ///
    /// ```
    /// # use keyraft::{KeySpec, Mechanism};
    /// # use sha2::{Digest, Sha256};
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ec_p256()).await?;
    /// let digest = Sha256::digest("a large file").to_vec();
    /// let signature = key.sign_digest(Mechanism::EcdsaSha256, digest).await?;
    /// key.verify("a large file", signature).await?;
    /// # Ok(()) });
    /// ```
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

    /// Checks a signature with the digest of the message. See [`blocking::Key::verify_digest`].
    ///
    /// ```
    /// # use keyraft::{KeySpec, Mechanism};
    /// # use sha2::{Digest, Sha256};
    /// # doc_group::run(async |group| {
    /// let key = group.generate(KeySpec::ec_p256()).await?;
    /// let signature = key.sign("message").await?;
    /// let digest = Sha256::digest("message").to_vec();
    /// key.verify_digest(Mechanism::EcdsaSha256, digest, signature).await?;
    /// # Ok(()) });
    /// ```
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
