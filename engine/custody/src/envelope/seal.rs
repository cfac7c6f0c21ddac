//! Encryption and decryption. The caller provides the nonce: 12 random bytes, new for each encryption.
//!
//! A repeated nonce would let an attacker forge envelopes. Members encrypt under the same key without a common counter,
//! so nonces are random, which is safe for 2^32 envelopes of one generation. The group rotates after half as many. The
//! associated data of objects and of other secrets begin with different labels, so neither opens as the other.

use std::array::TryFromSliceError;
use std::fmt;
use std::sync::Arc;

use aes_gcm::Aes256Gcm;
use aes_gcm::aead::{Aead, Payload};
use hkdf::Hkdf;
use hmac::{Hmac, KeyInit, Mac};
use keyraft_core::codec;
use keyraft_core::domain::{AttributeValue, Attributes, ContentKey, Envelope, EnvelopeContent, GroupId};
use keyraft_core::limits::{
    ATTRIBUTE_MAX_BYTES, ATTRIBUTES_MAX, ENVELOPE_MAX_BYTES, TEXT_MAX_BYTES, WRAPPED_KEY_MAX_BYTES,
};
use keyraft_token::{Token, TokenError};
use sha2::Sha256;
use zeroize::Zeroizing;

use super::EnvelopeError;

/// Length of the GCM tag after the ciphertext, bytes.
const TAG_BYTES: usize = 16;
/// The first bytes of the associated data of an object's envelope. As long as [`SECRET_LABEL`], so that
/// neither is a prefix of the other.
const OBJECT_LABEL: &[u8; 16] = b"keyraft/object/1";
/// The first bytes of the associated data of any other encrypted secret.
const SECRET_LABEL: &[u8; 16] = b"keyraft/secret/1";

/// Encrypts an object's content under its name. `nonce` must be fresh and random.
pub fn seal(
    key: &EnvelopeKey,
    group: GroupId,
    name: ContentKey,
    content: &EnvelopeContent,
    nonce: [u8; 12],
) -> Result<Envelope, EnvelopeError> {
    check(content)?;
    if content.wrapped.is_some() {
        // A rewrap can make the wrapped key longer. It must still fit, or the key would block every rotation.
        let record = 1 + codec::encoded_len(&content.record)?;
        within("the record of a key", record, ENVELOPE_MAX_BYTES - WRAPPED_KEY_MAX_BYTES)?;
    }
    let clear = codec::encode_secret(content)?;
    encrypt(key, &associated(group, name), &clear, nonce)
}

/// Decrypts an object's envelope. Fails unless the key and the full name are the same as for encryption.
pub fn open(
    key: &EnvelopeKey,
    group: GroupId,
    name: ContentKey,
    envelope: &Envelope,
) -> Result<EnvelopeContent, EnvelopeError> {
    let clear = decrypt(key, &associated(group, name), envelope)?;
    let content = codec::decode(&clear, ENVELOPE_MAX_BYTES)?;
    check(&content)?;
    Ok(content)
}

/// Encrypts a secret that is not an object. `context` describes its purpose and owner, at most
/// `limits::TEXT_MAX_BYTES`. The same context is needed for decryption. `nonce` must be fresh and random.
pub fn seal_bytes(
    key: &EnvelopeKey,
    context: &[u8],
    clear: &[u8],
    nonce: [u8; 12],
) -> Result<Envelope, EnvelopeError> {
    encrypt(key, &secret_context(context)?, clear, nonce)
}

/// Decrypts what [`seal_bytes`] encrypted with the same context.
pub fn open_bytes(
    key: &EnvelopeKey,
    context: &[u8],
    envelope: &Envelope,
) -> Result<Zeroizing<Vec<u8>>, EnvelopeError> {
    decrypt(key, &secret_context(context)?, envelope)
}

/// Label, group, object, version, generation: 16 + 8 + 8 + 4 + 4 bytes, numbers in big-endian order.
fn associated(group: GroupId, name: ContentKey) -> [u8; 40] {
    let mut data = [0; 40];
    data[..16].copy_from_slice(OBJECT_LABEL);
    data[16..24].copy_from_slice(&group.0);
    data[24..32].copy_from_slice(&name.object.0.to_be_bytes());
    data[32..36].copy_from_slice(&name.version.0.to_be_bytes());
    data[36..].copy_from_slice(&name.generation.0.to_be_bytes());
    data
}

fn secret_context(context: &[u8]) -> Result<Vec<u8>, EnvelopeError> {
    within("a secret's context", context.len(), TEXT_MAX_BYTES)?;
    Ok([SECRET_LABEL.as_slice(), context].concat())
}

fn encrypt(key: &EnvelopeKey, aad: &[u8], clear: &[u8], nonce: [u8; 12]) -> Result<Envelope, EnvelopeError> {
    within("an encrypted content", clear.len().saturating_add(TAG_BYTES), ENVELOPE_MAX_BYTES)?;
    let sealed = key
        .cipher()
        .encrypt(&nonce.into(), Payload { msg: clear, aad })
        .expect("GCM takes 64 GiB; the content is far smaller");
    Ok(Envelope { nonce, sealed })
}

fn decrypt(key: &EnvelopeKey, aad: &[u8], envelope: &Envelope) -> Result<Zeroizing<Vec<u8>>, EnvelopeError> {
    within("an envelope", envelope.sealed.len(), ENVELOPE_MAX_BYTES)?;
    key.cipher()
        .decrypt(&envelope.nonce.into(), Payload { msg: &envelope.sealed, aad })
        .map(Zeroizing::new)
        .map_err(|_| EnvelopeError::DoesNotOpen)
}

/// Limits are checked on both sides, because a member must not trust the sender to have checked them.
fn check(content: &EnvelopeContent) -> Result<(), EnvelopeError> {
    if let Some(wrapped) = &content.wrapped {
        within("a wrapped key", wrapped.bytes.len(), WRAPPED_KEY_MAX_BYTES)?;
    }
    check_attributes(&content.record.attributes, true)
}

fn check_attributes(attributes: &Attributes, templates: bool) -> Result<(), EnvelopeError> {
    within("an attribute list", attributes.len(), ATTRIBUTES_MAX)?;
    attributes.values().try_for_each(|value| match value {
        AttributeValue::Bytes(bytes) => within("an attribute", bytes.len(), ATTRIBUTE_MAX_BYTES),
        AttributeValue::Template(inner) if templates => check_attributes(inner, false),
        AttributeValue::Template(_) => Err(EnvelopeError::TooDeep),
        AttributeValue::Bool(_) | AttributeValue::Number(_) => Ok(()),
    })
}

fn within(what: &'static str, len: usize, limit: usize) -> Result<(), EnvelopeError> {
    if len > limit { Err(EnvelopeError::TooLong { what, len, limit }) } else { Ok(()) }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;

// Envelope keys: one per generation, never printed, wiped on drop.
//
// Whoever has one can forge the envelopes and records of its generation, and pass as a member together with a TLS key.
// So the type does not show its bytes, and it is stored only encrypted to a token or to the recovery key. `mac`
// derives a key for each purpose and puts the length before each field, so that no two uses share an input.

/// The key that encrypts and decrypts the envelopes of one generation: 32 random bytes, wiped on drop.
#[derive(Clone)]
pub struct EnvelopeKey(Arc<(Zeroizing<[u8; 32]>, Aes256Gcm)>);

impl EnvelopeKey {
    /// Creates a key from random bytes. The caller must wipe its own copy.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(Arc::new((Zeroizing::new(bytes), Aes256Gcm::new((&bytes).into()))))
    }

    pub fn generate() -> Result<Self, getrandom::Error> {
        let mut bytes = Zeroizing::new([0; 32]);
        getrandom::fill(bytes.as_mut_slice())?;
        Ok(Self::from_bytes(*bytes))
    }

    /// The key that a token has decrypted from the result of [`Self::encrypt_to`].
    pub fn from_decrypted(bytes: Zeroizing<Vec<u8>>) -> Result<Self, TryFromSliceError> {
        bytes.as_slice().try_into().map(Self::from_bytes)
    }

    /// Encrypts it to an RSA public key, with the form of OAEP that `token` uses.
    pub fn encrypt_to(&self, token: &Token, recipient: &[u8]) -> Result<Vec<u8>, TokenError> {
        token.encrypt_to(recipient, self.expose())
    }

    /// The expanded key, which is wiped on drop too.
    pub(super) fn cipher(&self) -> &Aes256Gcm {
        &self.0.1
    }

    /// The bytes, which other crates cannot read.
    pub(crate) fn expose(&self) -> &[u8; 32] {
        &self.0.0
    }

    /// HMAC-SHA256 of fields, each preceded by its length, with a key that is derived for one purpose.
    pub fn mac(&self, purpose: &[u8], fields: &[&[u8]]) -> [u8; 32] {
        let mut derived = Zeroizing::new([0; 32]);
        Hkdf::<Sha256>::new(None, self.expose())
            .expand(purpose, derived.as_mut_slice())
            .expect("HKDF-SHA256 gives up to 8,160 bytes");
        let mut mac =
            Hmac::<Sha256>::new_from_slice(derived.as_slice()).expect("HMAC takes keys of every length");
        for field in fields {
            mac.update(&(field.len() as u64).to_be_bytes());
            mac.update(field);
        }
        mac.finalize().into_bytes().into()
    }
}

impl fmt::Debug for EnvelopeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EnvelopeKey(..)")
    }
}
