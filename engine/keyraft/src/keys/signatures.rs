//! Signs and verifies with a key, and gives its public half.

use super::Key;
use crate::jose::{self, Jwk};
use crate::{Error, KeyType, Mechanism};
use keyraft_client::domain::{KeyAlgorithm, Mechanism as TokenMechanism, UseKind};
use keyraft_client::objects::{Purpose, ecdsa};
use keyraft_client::text::to_pem;

impl Key {
    /// Its type and size, as a value that a program can match. [`Key::algorithm`] has them as a text.
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::rsa(2048))?;
    /// assert!(matches!(key.key_type(), keyraft::KeyType::Rsa { bits: 2048.. }));
    /// # Ok(()) });
    /// ```
    pub fn key_type(&self) -> KeyType {
        KeyType::of(self.data.key_type)
    }

    /// The `alg` of a JWS or JWT that [`Key::sign_fixed`] signs. None if JOSE has no such algorithm, or forbids so short
    /// a key.
    ///
    /// | key | `alg` |
    /// | --- | --- |
    /// | P-256, P-384, P-521, secp256k1 | `ES256`, `ES384`, `ES512`, `ES256K` |
    /// | Ed25519, Ed448 | `EdDSA` |
    /// | RSA | `PS256`. For `RS256`, use [`Key::sign_with`] and [`Mechanism::RsaPkcsSha256`] |
    /// | a secret for HMAC | `HS256`, or `HS384` or `HS512` if it is bound to that hash function |
    /// | ML-DSA | `ML-DSA-44`, `ML-DSA-65`, `ML-DSA-87` |
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ec_p256())?;
    /// assert_eq!(key.jose_algorithm(), Some("ES256"));
    /// # Ok(()) });
    /// ```
    pub fn jose_algorithm(&self) -> Option<&'static str> {
        jose::algorithm(self.data.key_type)
    }

    /// The public key of a pair, SubjectPublicKeyInfo in DER (RFC 5280). None for secret keys.
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ed25519())?;
    /// let der = key.public_key().ok_or("a secret key")?;
    /// assert_eq!(der.len(), 44);
    /// # Ok(()) });
    /// ```
    pub fn public_key(&self) -> Option<&[u8]> {
        self.data.spki.as_deref()
    }

    /// The public key of a pair in PEM, as OpenSSL reads it. None for secret keys.
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ec_p256())?;
    /// let pem = key.public_pem().ok_or("a secret key")?;
    /// assert!(pem.starts_with("-----BEGIN PUBLIC KEY-----\n"));
    /// # Ok(()) });
    /// ```
    pub fn public_pem(&self) -> Option<String> {
        Some(to_pem("PUBLIC KEY", self.public_key()?))
    }

    /// The public key of a pair as a JSON Web Key (RFC 7517). It has the members that its type requires, and
    /// [`Key::jwk_thumbprint`] as `kid`. Only ML-DSA requires `alg`, so the JWK of an RSA key serves for both `PS256`
    /// and `RS256`. None for secret keys, Brainpool curves, ML-KEM and SLH-DSA.
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ec_p256())?;
    /// let jwk = key.public_jwk().ok_or("no JWK")?;
    /// let key_set = format!(r#"{{"keys":[{jwk}]}}"#);
    /// assert!(key_set.contains(r#""crv":"P-256""#));
    /// # Ok(()) });
    /// ```
    pub fn public_jwk(&self) -> Option<String> {
        Some(Jwk::of(self.public_key()?)?.json_with_key_id())
    }

    /// The SHA-256 thumbprint of [`Key::public_jwk`] (RFC 7638), for the `kid` of a JWT. It depends on the public key
    /// alone, so all copies of a service get the same one. None if the key has no JWK.
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ec_p256())?;
    /// let (alg, kid) = key.jose_algorithm().zip(key.jwk_thumbprint()).ok_or("no JWK")?;
    /// println!(r#"{{"alg":"{alg}","kid":"{kid}","typ":"JWT"}}"#);
    /// assert!(key.public_jwk().is_some_and(|jwk| jwk.contains(&kid)));
    /// # Ok(()) });
    /// ```
    pub fn jwk_thumbprint(&self) -> Option<String> {
        Some(Jwk::of(self.public_key()?)?.thumbprint())
    }

    /// Signs a message of at most 1 MiB, or of any length by HMAC, with the usual mechanism of its type: ECDSA with the
    /// hash of the curve's size, EdDSA, RSA-PSS with SHA-256, HMAC with the key's own hash or else SHA-256, or ML-DSA or
    /// SLH-DSA with an empty context. ECDSA signatures are in DER, as X.509 and TLS use them. JOSE needs
    /// [`Key::sign_fixed`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ed25519())?;
    /// let signature = key.sign(b"message")?;
    /// assert_eq!(signature.len(), 64);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.sign_with_context(&[], message)
    }

    /// Signs a message with this mechanism.
    ///
    /// ```
    /// # use keyraft::{KeySpec, Mechanism};
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::rsa(2048))?;
    /// let signature = key.sign_with(Mechanism::RsaPkcsSha256, b"message")?;
    /// assert_eq!(signature.len(), 256);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn sign_with(&self, mechanism: Mechanism, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.sign_input(mechanism.mechanism(&[], &[]), mechanism.token_input(message.to_vec()))
    }

    /// Checks a signature of [`Key::sign`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ec_p256())?;
    /// let signature = key.sign(b"message")?;
    /// key.verify(b"message", &signature)?;
    /// assert!(matches!(key.verify(b"another", &signature), Err(keyraft::Error::InvalidSignature)));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::InvalidSignature`] if it does not belong to this message and key.
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> Result<(), Error> {
        self.verify_with_context(&[], message, signature)
    }

    /// Checks a signature of [`Key::sign_with`].
    ///
    /// ```
    /// # use keyraft::{KeySpec, Mechanism};
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ec_p256())?;
    /// let signature = key.sign_with(Mechanism::EcdsaSha384, b"message")?;
    /// key.verify_with(Mechanism::EcdsaSha384, b"message", &signature)?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub fn verify_with(&self, mechanism: Mechanism, message: &[u8], signature: &[u8]) -> Result<(), Error> {
        self.verify_input(mechanism.mechanism(&[], &[]), mechanism.token_input(message.to_vec()), signature)
    }

    /// Signs like [`Key::sign`], but an ECDSA signature has the fixed size that JOSE, COSE and WebCrypto use: r and s side
    /// by side, each as long as a coordinate of the curve (IEEE P1363). Other signatures have only one form, so this
    /// function signs a JWT with any key that has a [`Key::jose_algorithm`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ec_p256())?;
    /// let signature = key.sign_fixed(b"header.claims")?;
    /// assert_eq!(signature.len(), 64);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn sign_fixed(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = self.sign(message)?;
        let KeyAlgorithm::Ec(curve) = self.data.key_type else { return Ok(signature) };
        ecdsa::from_der(&signature, curve).ok_or_else(|| {
            Error::Refused(format!("the token's signature with '{}' is too long for its curve", self.label()))
        })
    }

    /// Checks a signature of [`Key::sign_fixed`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ec_p256())?;
    /// let signature = key.sign_fixed(b"header.claims")?;
    /// key.verify_fixed(b"header.claims", &signature)?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub fn verify_fixed(&self, message: &[u8], signature: &[u8]) -> Result<(), Error> {
        match self.data.key_type {
            KeyAlgorithm::Ec(curve) if signature.len() == 2 * curve.coordinate_bytes() => {
                self.verify(message, &ecdsa::to_der(signature))
            }
            KeyAlgorithm::Ec(_) => Err(Error::InvalidSignature),
            _ => self.verify(message, signature),
        }
    }

    /// Signs a message with an ML-DSA or SLH-DSA key, for one purpose: the signature is valid only with the same
    /// `context`, which has at most 255 bytes.
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ml_dsa_65())?;
    /// let signature = key.sign_with_context(b"invoices", b"message")?;
    /// assert!(key.verify_with_context(b"orders", b"message", &signature).is_err());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn sign_with_context(&self, context: &[u8], message: &[u8]) -> Result<Vec<u8>, Error> {
        let mechanism = self.mechanism(Purpose::Sign)?;
        let token_mechanism = mechanism.with_context(Some(self.data.key_type), context)?;
        self.sign_input(token_mechanism, mechanism.token_input(message.to_vec()))
    }

    /// Checks a signature of [`Key::sign_with_context`].
    ///
    /// ```
    /// # use keyraft::KeySpec;
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ml_dsa_65())?;
    /// let signature = key.sign_with_context(b"invoices", b"message")?;
    /// key.verify_with_context(b"invoices", b"message", &signature)?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub fn verify_with_context(&self, context: &[u8], message: &[u8], signature: &[u8]) -> Result<(), Error> {
        let mechanism = self.mechanism(Purpose::Sign)?;
        let token_mechanism = mechanism.with_context(Some(self.data.key_type), context)?;
        self.verify_input(token_mechanism, mechanism.token_input(message.to_vec()), signature)
    }

    /// Signs the digest of a message that is too large for [`Key::sign`]. `mechanism` names the hash function of the
    /// digest, and its length must fit. Only ECDSA and RSA keys can do this.
    ///
    /// ```
    /// # use keyraft::{KeySpec, Mechanism};
    /// # use sha2::{Digest, Sha256};
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ec_p256())?;
    /// let digest = Sha256::digest("a large file").to_vec();
    /// let signature = key.sign_digest(Mechanism::EcdsaSha256, &digest)?;
    /// key.verify(b"a large file", &signature)?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn sign_digest(&self, mechanism: Mechanism, digest: &[u8]) -> Result<Vec<u8>, Error> {
        let (token_mechanism, input) = digest_operation(mechanism, digest)?;
        self.sign_input(token_mechanism, input)
    }

    /// Checks a signature with the digest of the message.
    ///
    /// ```
    /// # use keyraft::{KeySpec, Mechanism};
    /// # use sha2::{Digest, Sha256};
    /// # doc_group::blocking(|group| {
    /// let key = group.generate(KeySpec::ec_p256())?;
    /// let signature = key.sign(b"message")?;
    /// let digest = Sha256::digest("message").to_vec();
    /// key.verify_digest(Mechanism::EcdsaSha256, &digest, &signature)?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`Key::verify`] and [`Key::sign_digest`].
    pub fn verify_digest(&self, mechanism: Mechanism, digest: &[u8], signature: &[u8]) -> Result<(), Error> {
        let (token_mechanism, input) = digest_operation(mechanism, digest)?;
        self.verify_input(token_mechanism, input, signature)
    }

    fn sign_input(&self, mechanism: TokenMechanism, input: Vec<u8>) -> Result<Vec<u8>, Error> {
        let signature = self.operate(self.data.object, UseKind::Sign, mechanism, input)?;
        Ok(match self.data.key_type {
            KeyAlgorithm::Ec(_) => ecdsa::to_der(&signature),
            _ => signature.to_vec(),
        })
    }

    fn verify_input(&self, mechanism: TokenMechanism, input: Vec<u8>, signature: &[u8]) -> Result<(), Error> {
        let signature = match self.data.key_type {
            KeyAlgorithm::Ec(curve) => ecdsa::from_der(signature, curve).ok_or(Error::InvalidSignature)?,
            _ => signature.to_vec(),
        };
        self.operate(self.public_object()?, UseKind::Verify(signature), mechanism, input).map(drop)
    }
}

fn digest_operation(mechanism: Mechanism, digest: &[u8]) -> Result<(TokenMechanism, Vec<u8>), Error> {
    mechanism.for_digest(digest).ok_or_else(|| {
        let (name, length) = (mechanism.name(), digest.len());
        Error::Refused(format!("{name} cannot sign a digest of {length} bytes"))
    })
}
