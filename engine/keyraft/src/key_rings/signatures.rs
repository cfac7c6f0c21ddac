//! Signs and verifies with a key ring, and gives its public keys.

use super::ring::KeyRing;
use crate::calls::Call;
use crate::{Error, Mechanism};
use data_encoding::BASE64URL_NOPAD;
use keyraft_client::clock::Clock;
use keyraft_client::domain::KeyAlgorithm;
use keyraft_client::objects::jose::jose_name;
use keyraft_client::objects::rings::{Versioned, key_id};
use keyraft_client::objects::{NamedMechanism, Purpose, ecdsa};
use keyraft_macros::interface;

/// # Signatures
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{Error, KeyRingChange, KeySpec, Mechanism};
///
/// let tokens = group.key_ring("tokens", KeySpec::ec_p256()).await?;
/// let signature = tokens.sign("message").await?;
/// assert!(signature.starts_with("vault:v1:"));
///
/// tokens.configure(KeyRingChange::new().publish_jwks(true).hmac_keys(true)).await?;
/// tokens.rotate().await?;
/// tokens.verify("message", signature.clone()).await?;
/// assert!(matches!(tokens.verify("another", signature).await, Err(Error::InvalidSignature)));
///
/// // Verifiers get time to fetch the new version, unless the old one has to stop at once.
/// assert!(tokens.jwks().await?.contains(r#""kid":"tokens:v2""#));
/// assert_eq!(tokens.current().await?.number(), 1);
/// tokens.configure(KeyRingChange::new().min_encryption_version(2)).await?;
/// assert_eq!(tokens.sign_jwt(r#"{"sub":"alice"}"#).await?.split('.').count(), 3);
///
/// let mac = tokens.sign_with(Mechanism::HmacSha256, "message").await?;
/// tokens.verify_with(Mechanism::HmacSha256, "message", mac).await?;
/// # Ok(()) });
/// ```
#[interface]
impl KeyRing {
    /// Signs with the [current](KeyRing::current) version, as [`Key::sign`] does. The result is a text that names the
    /// version, and that the HTTP port verifies: `vault:v3:` and base64.
    pub async fn sign(&self, call: &Call, message: &[u8]) -> Result<String, Error> {
        self.sign_by(call, usual_mechanism(self.key_type(call).await?)?, message).await
    }

    /// The same with this mechanism. An HMAC in a ring of AES keys or pairs needs
    /// [HMAC keys](crate::KeyRingChange::hmac_keys).
    pub async fn sign_with(
        &self,
        call: &Call,
        mechanism: Mechanism,
        message: &[u8],
    ) -> Result<String, Error> {
        self.sign_by(call, mechanism.named(), message).await
    }

    /// Checks a signature of [`KeyRing::sign`]. One without the text around it, as [`Key::sign`] makes it, is tried with
    /// each version.
    ///
    /// # Errors
    /// [`Error::InvalidSignature`] if it does not belong to this message and ring. [`Error::Refused`] if its version is
    /// below the [minimum](crate::KeyRingChange::min_decryption_version).
    pub async fn verify(&self, call: &Call, message: &[u8], signature: &[u8]) -> Result<(), Error> {
        self.verify_by(call, usual_mechanism(self.key_type(call).await?)?, message, signature).await
    }

    /// Checks a signature of [`KeyRing::sign_with`].
    ///
    /// # Errors
    /// Like [`KeyRing::verify`].
    pub async fn verify_with(
        &self,
        call: &Call,
        mechanism: Mechanism,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), Error> {
        self.verify_by(call, mechanism.named(), message, signature).await
    }

    /// Signs claims, which are a JSON object, and returns the JWT. Its header has the `kid` that the current version has in
    /// [`KeyRing::jwks`], and the usual `alg` of its type, which for RSA is `PS256`.
    pub async fn sign_jwt(&self, call: &Call, claims: &str) -> Result<String, Error> {
        let objects = call.objects().await?;
        let listing = self.ring.open(&objects).await.map_err(Error::of_ring)?;
        let current = listing.current(Clock.unix()).map_err(Error::of_ring)?;
        let unknown =
            || Error::Refused(format!("JOSE has no signatures with a key of type {}", current.algorithm));
        let (alg, kid) = (jose_name(current.algorithm).ok_or_else(unknown)?, key_id(&current.name));
        let header = format!(r#"{{"alg":"{alg}","kid":"{kid}","typ":"JWT"}}"#);
        let signed = [header.as_str(), claims].map(|part| BASE64URL_NOPAD.encode(part.as_bytes())).join(".");
        let named = usual_mechanism(current.algorithm)?;
        let (mechanism, input) = (named.mechanism(&[], &[]), named.token_input(signed.clone().into()));
        let signature = self
            .ring
            .sign(&objects, Some(current.name.number), &mechanism, &input)
            .await
            .map_err(Error::of_ring)?;
        Ok(format!("{signed}.{}", BASE64URL_NOPAD.encode(&signature.bytes)))
    }

    /// Asks the group for the public keys of the versions that verify, as a JSON Web Key Set (RFC 7517).
    ///
    /// # Errors
    /// [`Error::Refused`] for a ring of secret keys, or of a type that JOSE lacks.
    pub async fn jwks(&self, call: &Call) -> Result<String, Error> {
        let listing = self.ring.describe(&call.objects().await?).await;
        listing.and_then(|listing| listing.jwks()).map_err(Error::of_ring)
    }

    async fn key_type(&self, call: &Call) -> Result<KeyAlgorithm, Error> {
        self.ring.key_type(&call.objects().await?).await.map_err(Error::of_ring)
    }

    async fn sign_by(&self, call: &Call, named: NamedMechanism, message: &[u8]) -> Result<String, Error> {
        let (mechanism, input) = (named.mechanism(&[], &[]), named.token_input(message.to_vec()));
        let mut signature =
            self.ring.sign(&call.objects().await?, None, &mechanism, &input).await.map_err(Error::of_ring)?;
        if named.is_ecdsa() {
            signature.bytes = ecdsa::to_der(&signature.bytes);
        }
        Ok(signature.to_string())
    }

    async fn verify_by(
        &self,
        call: &Call,
        named: NamedMechanism,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), Error> {
        let (number, mut signature) = match Versioned::parse(signature) {
            Ok(Versioned { number, bytes }) => (Some(number), bytes),
            Err(_) => (None, signature.to_vec()),
        };
        if let (true, KeyAlgorithm::Ec(curve)) = (named.is_ecdsa(), self.key_type(call).await?) {
            signature = ecdsa::from_der(&signature, curve).ok_or(Error::InvalidSignature)?;
        }
        let (mechanism, input) = (named.mechanism(&[], &[]), named.token_input(message.to_vec()));
        let signer = self
            .ring
            .verify(&call.objects().await?, number, &mechanism, &input, &signature)
            .await
            .map_err(Error::of_ring)?;
        signer.map(drop).ok_or(Error::InvalidSignature)
    }
}

fn usual_mechanism(key: KeyAlgorithm) -> Result<NamedMechanism, Error> {
    let found = NamedMechanism::default_for(key, Purpose::Sign);
    found.ok_or_else(|| Error::Refused(format!("a key ring of type {key} does not sign")))
}
