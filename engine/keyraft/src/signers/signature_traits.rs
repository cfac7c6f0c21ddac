//! The traits of the crates `signature` and `spki`, with which x509-cert and its relatives sign.

use super::signing_key::SigningKey;
use signature::Keypair;
use spki::der::asn1::{AnyRef, BitString};
use spki::der::{self, Tag};
use spki::{AlgorithmIdentifierOwned, Document, DynSignatureAlgorithmIdentifier};

/// A signature, as [`Key::sign`](crate::Key::sign) returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature(Vec<u8>);

impl From<Signature> for Vec<u8> {
    fn from(signature: Signature) -> Self {
        signature.0
    }
}

impl TryFrom<&[u8]> for Signature {
    type Error = signature::Error;

    fn try_from(bytes: &[u8]) -> Result<Self, signature::Error> {
        Ok(Self(bytes.to_vec()))
    }
}

impl signature::SignatureEncoding for Signature {
    type Repr = Vec<u8>;
}

impl spki::SignatureBitStringEncoding for Signature {
    fn to_bitstring(&self) -> der::Result<BitString> {
        BitString::from_bytes(&self.0)
    }
}

impl signature::Signer<Signature> for SigningKey {
    fn try_sign(&self, message: &[u8]) -> Result<Signature, signature::Error> {
        self.key.sign(message).map(Signature).map_err(signature::Error::from_source)
    }
}

/// RSA takes SHA-256, SHA-384 or SHA-512, by the length of the digest. ECDSA takes only the hash of its curve's size.
impl signature::hazmat::PrehashSigner<Signature> for SigningKey {
    fn sign_prehash(&self, digest: &[u8]) -> Result<Signature, signature::Error> {
        let mechanisms = self.kind.schemes.iter().map(|(_, mechanism)| *mechanism);
        let mechanism = mechanisms.into_iter().find(|mechanism| mechanism.for_digest(digest).is_some());
        let mechanism = mechanism.ok_or_else(signature::Error::new)?;
        self.key.sign_digest(mechanism, digest).map(Signature).map_err(signature::Error::from_source)
    }
}

impl signature::Verifier<Signature> for SigningKey {
    fn verify(&self, message: &[u8], signature: &Signature) -> Result<(), signature::Error> {
        self.key.verify(message, &signature.0).map_err(signature::Error::from_source)
    }
}

impl Keypair for SigningKey {
    type VerifyingKey = VerifyingKey;

    fn verifying_key(&self) -> VerifyingKey {
        VerifyingKey(self.clone())
    }
}

impl DynSignatureAlgorithmIdentifier for SigningKey {
    fn signature_algorithm_identifier(&self) -> spki::Result<AlgorithmIdentifierOwned> {
        Ok(AnyRef::new(Tag::Sequence, &self.kind.identifier)?.decode_as()?)
    }
}

/// The public half of a [`SigningKey`]. Encoding it needs no member. A token verifies, so verifying blocks the thread.
///
/// ```
/// # use keyraft::{KeySpec, SigningKey};
/// use signature::{Keypair, Signer, Verifier};
/// use spki::EncodePublicKey;
///
/// # doc_group::blocking(|group| {
/// let key = SigningKey::try_from(group.generate(KeySpec::ed25519())?)?;
/// let public = key.verifying_key();
/// public.verify(b"message", &key.try_sign(b"message")?)?;
/// assert_eq!(public.to_public_key_der()?.as_bytes().len(), 44);
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct VerifyingKey(SigningKey);

impl spki::EncodePublicKey for VerifyingKey {
    fn to_public_key_der(&self) -> spki::Result<Document> {
        Ok(Document::try_from(self.0.spki.as_slice())?)
    }
}

impl signature::Verifier<Signature> for VerifyingKey {
    fn verify(&self, message: &[u8], signature: &Signature) -> Result<(), signature::Error> {
        self.0.verify(message, signature)
    }
}

/// A [`SigningKey`] whose [`signature::AsyncSigner`] does not block the thread. It is a type of its own, because that
/// crate gives each `Signer` an `AsyncSigner` that blocks.
///
/// ```
/// # use keyraft::{AsyncSigningKey, KeySpec, SigningKey};
/// use x509_cert::{builder::AsyncBuilder, request::RequestBuilder};
///
/// # doc_group::run(async |group| {
/// let key = SigningKey::try_from(group.generate(KeySpec::ec_p256()).await?)?;
/// let builder = RequestBuilder::new("CN=www.example.com".parse()?)?;
/// let request = builder.build_async(&AsyncSigningKey::from(key)).await?;
/// assert_eq!(request.info.subject.to_string(), "CN=www.example.com");
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct AsyncSigningKey(SigningKey);

impl From<SigningKey> for AsyncSigningKey {
    fn from(key: SigningKey) -> Self {
        Self(key)
    }
}

impl signature::AsyncSigner<Signature> for AsyncSigningKey {
    async fn sign_async(&self, message: &[u8]) -> Result<Signature, signature::Error> {
        crate::Key(self.0.key.clone())
            .sign(message)
            .await
            .map(Signature)
            .map_err(signature::Error::from_source)
    }
}

impl Keypair for AsyncSigningKey {
    type VerifyingKey = VerifyingKey;

    fn verifying_key(&self) -> VerifyingKey {
        self.0.verifying_key()
    }
}

impl DynSignatureAlgorithmIdentifier for AsyncSigningKey {
    fn signature_algorithm_identifier(&self) -> spki::Result<AlgorithmIdentifierOwned> {
        self.0.signature_algorithm_identifier()
    }
}
