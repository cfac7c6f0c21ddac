//! Signs and verifies with a key, and gives its public half.

use super::Key;
use crate::{Error, Mechanism};
use keyraft_client::domain::{KeyAlgorithm, Mechanism as TokenMechanism, UseKind};
use keyraft_client::objects::{Purpose, ecdsa};

impl Key {
    /// The public key of a pair, SubjectPublicKeyInfo in DER (RFC 5280). None for secret keys.
    pub fn public_key(&self) -> Option<&[u8]> {
        self.data.spki.as_deref()
    }

    /// Signs a message of at most 1 MiB, or of any length by HMAC, with the usual mechanism of its type: ECDSA with the
    /// hash of the curve's size, EdDSA, RSA-PSS with SHA-256, HMAC with the key's own hash or else SHA-256, or ML-DSA or
    /// SLH-DSA with an empty context. ECDSA signatures are in DER, as X.509 and TLS use them.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.sign_with_context(&[], message)
    }

    /// Signs a message with this mechanism.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn sign_with(&self, mechanism: Mechanism, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.sign_input(mechanism.mechanism(&[], &[]), mechanism.token_input(message.to_vec()))
    }

    /// Checks a signature of [`Key::sign`].
    ///
    /// # Errors
    /// [`Error::InvalidSignature`] if it does not belong to this message and key.
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> Result<(), Error> {
        self.verify_with_context(&[], message, signature)
    }

    /// Checks a signature of [`Key::sign_with`].
    ///
    /// # Errors
    /// Like [`Key::verify`].
    pub fn verify_with(&self, mechanism: Mechanism, message: &[u8], signature: &[u8]) -> Result<(), Error> {
        self.verify_input(mechanism.mechanism(&[], &[]), mechanism.token_input(message.to_vec()), signature)
    }

    /// Signs a message with an ML-DSA or SLH-DSA key, for one purpose: the signature is valid only with the same
    /// `context`, which has at most 255 bytes.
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
    /// # Errors
    /// See [`Error`].
    pub fn sign_digest(&self, mechanism: Mechanism, digest: &[u8]) -> Result<Vec<u8>, Error> {
        let (token_mechanism, input) = digest_operation(mechanism, digest)?;
        self.sign_input(token_mechanism, input)
    }

    /// Checks a signature with the digest of the message.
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
