//! Signs and verifies with a key, and gives its public half.

use super::key::Key;
use crate::calls::Call;
use crate::{Error, KeyType, Mechanism};
use keyraft_client::domain::{KeyAlgorithm, Mechanism as TokenMechanism, UseKind};
use keyraft_client::objects::jose::{Jwk, jose_name};
use keyraft_client::objects::{Purpose, ecdsa};
use keyraft_client::text::to_pem;
use keyraft_macros::interface;

/// # Signatures and public keys
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{Error, KeySpec, KeyType, Mechanism};
/// use sha2::{Digest, Sha256};
///
/// let key = group.generate(KeySpec::ec_p256()).await?;
/// assert_eq!(key.key_type(), KeyType::EcP256);
/// assert!(key.public_pem().ok_or("a secret key")?.starts_with("-----BEGIN PUBLIC KEY-----\n"));
///
/// let signature = key.sign("message").await?;
/// key.verify("message", signature.clone()).await?;
/// assert!(matches!(key.verify("another", signature).await, Err(Error::InvalidSignature)));
///
/// let signature = key.sign_with(Mechanism::EcdsaSha384, "message").await?;
/// key.verify_with(Mechanism::EcdsaSha384, "message", signature).await?;
///
/// let digest = Sha256::digest("a large file").to_vec();
/// let signature = key.sign_digest(Mechanism::EcdsaSha256, digest.clone()).await?;
/// key.verify("a large file", signature.clone()).await?;
/// key.verify_digest(Mechanism::EcdsaSha256, digest, signature).await?;
///
/// // What a JWT needs.
/// let (alg, kid) = key.jose_algorithm().zip(key.jwk_thumbprint()).ok_or("no JWK")?;
/// assert!(key.public_jwk().is_some_and(|jwk| jwk.contains(&kid) && jwk.contains(r#""crv":"P-256""#)));
/// let signature = key.sign_fixed("header.claims").await?;
/// assert_eq!((alg, signature.len()), ("ES256", 64));
/// key.verify_fixed("header.claims", signature).await?;
///
/// let key = group.generate(KeySpec::ml_dsa_65()).await?;
/// let signature = key.sign_with_context("invoices", "message").await?;
/// key.verify_with_context("invoices", "message", signature.clone()).await?;
/// assert!(key.verify_with_context("orders", "message", signature).await.is_err());
/// # Ok(()) });
/// ```
#[interface]
impl Key {
    /// Its type and size, as a value that a program can match. [`Key::algorithm`] has them as a text.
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
    pub fn jose_algorithm(&self) -> Option<&'static str> {
        jose_name(self.data.key_type)
    }

    /// The public key of a pair, SubjectPublicKeyInfo in DER (RFC 5280). None for secret keys.
    pub fn public_key(&self) -> Option<&[u8]> {
        self.data.spki.as_deref()
    }

    /// The public key of a pair in PEM, as OpenSSL reads it. None for secret keys.
    pub fn public_pem(&self) -> Option<String> {
        Some(to_pem("PUBLIC KEY", self.public_key()?))
    }

    /// The public key of a pair as a JSON Web Key (RFC 7517). It has the members that its type requires, and
    /// [`Key::jwk_thumbprint`] as `kid`. Only ML-DSA requires `alg`, so the JWK of an RSA key serves for both `PS256`
    /// and `RS256`. None for secret keys, Brainpool curves, ML-KEM and SLH-DSA.
    pub fn public_jwk(&self) -> Option<String> {
        Some(Jwk::of(self.public_key()?)?.json_with_key_id())
    }

    /// The SHA-256 thumbprint of [`Key::public_jwk`] (RFC 7638), for the `kid` of a JWT. It depends on the public key
    /// alone, so all copies of a service get the same one. None if the key has no JWK.
    pub fn jwk_thumbprint(&self) -> Option<String> {
        Some(Jwk::of(self.public_key()?)?.thumbprint())
    }

    /// Signs a message of at most 1 MiB, or of any length by HMAC, with the usual mechanism of its type: ECDSA with the
    /// hash of the curve's size, EdDSA, RSA-PSS with SHA-256, HMAC with the key's own hash or else SHA-256, or ML-DSA or
    /// SLH-DSA with an empty context. ECDSA signatures are in DER, as X.509 and TLS use them. JOSE needs
    /// [`Key::sign_fixed`].
    pub async fn sign(&self, call: &Call, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.sign_with_context(call, &[], message).await
    }

    /// Signs a message with this mechanism.
    pub async fn sign_with(
        &self,
        call: &Call,
        mechanism: Mechanism,
        message: &[u8],
    ) -> Result<Vec<u8>, Error> {
        self.sign_input(call, mechanism.mechanism(&[], &[]), mechanism.token_input(message.to_vec())).await
    }

    /// Checks a signature of [`Key::sign`].
    ///
    /// # Errors
    /// [`Error::InvalidSignature`] if it does not belong to this message and key.
    pub async fn verify(&self, call: &Call, message: &[u8], signature: &[u8]) -> Result<(), Error> {
        self.verify_with_context(call, &[], message, signature).await
    }

    /// Checks a signature of [`Key::sign_with`].
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub async fn verify_with(
        &self,
        call: &Call,
        mechanism: Mechanism,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), Error> {
        self.verify_input(
            call,
            mechanism.mechanism(&[], &[]),
            mechanism.token_input(message.to_vec()),
            signature,
        )
        .await
    }

    /// Signs like [`Key::sign`], but an ECDSA signature has the fixed size that JOSE, COSE and WebCrypto use: r and s side
    /// by side, each as long as a coordinate of the curve (IEEE P1363). Other signatures have only one form, so this
    /// function signs a JWT with any key that has a [`Key::jose_algorithm`].
    pub async fn sign_fixed(&self, call: &Call, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = self.sign(call, message).await?;
        let KeyAlgorithm::Ec(curve) = self.data.key_type else { return Ok(signature) };
        ecdsa::from_der(&signature, curve).ok_or_else(|| {
            Error::Refused(format!("the token's signature with '{}' is too long for its curve", self.label()))
        })
    }

    /// Checks a signature of [`Key::sign_fixed`].
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub async fn verify_fixed(&self, call: &Call, message: &[u8], signature: &[u8]) -> Result<(), Error> {
        match self.data.key_type {
            KeyAlgorithm::Ec(curve) if signature.len() == 2 * curve.coordinate_bytes() => {
                self.verify(call, message, &ecdsa::to_der(signature)).await
            }
            KeyAlgorithm::Ec(_) => Err(Error::InvalidSignature),
            _ => self.verify(call, message, signature).await,
        }
    }

    /// Signs a message with an ML-DSA or SLH-DSA key, for one purpose: the signature is valid only with the same
    /// `context`, which has at most 255 bytes.
    pub async fn sign_with_context(
        &self,
        call: &Call,
        context: &[u8],
        message: &[u8],
    ) -> Result<Vec<u8>, Error> {
        let mechanism = self.mechanism(Purpose::Sign)?;
        let token_mechanism = mechanism.with_context(Some(self.data.key_type), context)?;
        self.sign_input(call, token_mechanism, mechanism.token_input(message.to_vec())).await
    }

    /// Checks a signature of [`Key::sign_with_context`].
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub async fn verify_with_context(
        &self,
        call: &Call,
        context: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), Error> {
        let mechanism = self.mechanism(Purpose::Sign)?;
        let token_mechanism = mechanism.with_context(Some(self.data.key_type), context)?;
        self.verify_input(call, token_mechanism, mechanism.token_input(message.to_vec()), signature).await
    }

    /// Signs the digest of a message that is too large for [`Key::sign`]. `mechanism` names the hash function of the
    /// digest, and its length must fit. Only ECDSA and RSA keys can do this.
    pub async fn sign_digest(
        &self,
        call: &Call,
        mechanism: Mechanism,
        digest: &[u8],
    ) -> Result<Vec<u8>, Error> {
        let (token_mechanism, input) = digest_operation(mechanism, digest)?;
        self.sign_input(call, token_mechanism, input).await
    }

    /// Checks a signature with the digest of the message.
    ///
    /// # Errors
    /// Like [`Key::verify`] and [`Key::sign_digest`].
    pub async fn verify_digest(
        &self,
        call: &Call,
        mechanism: Mechanism,
        digest: &[u8],
        signature: &[u8],
    ) -> Result<(), Error> {
        let (token_mechanism, input) = digest_operation(mechanism, digest)?;
        self.verify_input(call, token_mechanism, input, signature).await
    }

    async fn sign_input(
        &self,
        call: &Call,
        mechanism: TokenMechanism,
        input: Vec<u8>,
    ) -> Result<Vec<u8>, Error> {
        let signature = self.operate(call, self.data.object, UseKind::Sign, mechanism, input).await?;
        Ok(match self.data.key_type {
            KeyAlgorithm::Ec(_) => ecdsa::to_der(&signature),
            _ => signature.to_vec(),
        })
    }

    async fn verify_input(
        &self,
        call: &Call,
        mechanism: TokenMechanism,
        input: Vec<u8>,
        signature: &[u8],
    ) -> Result<(), Error> {
        let signature = match self.data.key_type {
            KeyAlgorithm::Ec(curve) => ecdsa::from_der(signature, curve).ok_or(Error::InvalidSignature)?,
            _ => signature.to_vec(),
        };
        self.operate(call, self.public_object()?, UseKind::Verify(signature), mechanism, input)
            .await
            .map(drop)
    }
}

fn digest_operation(mechanism: Mechanism, digest: &[u8]) -> Result<(TokenMechanism, Vec<u8>), Error> {
    mechanism.for_digest(digest).ok_or_else(|| {
        let (name, length) = (mechanism.name(), digest.len());
        Error::Refused(format!("{name} cannot sign a digest of {length} bytes"))
    })
}
