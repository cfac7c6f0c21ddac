//! Computes the fingerprints of keys. They are never stored, so keys of every age have one. Operators keep them in
//! their records, so the formulas in docs/reference/formats.md must never change.
//!
//! A secret's fingerprint is a hash of what it makes of a fixed message, never that result itself, which would be a
//! valid MAC. Short secrets have none, and those that a person may have chosen are marked, because a fingerprint
//! confirms a guess.

use super::keys::KeyMaterial;
use super::{key_check, key_wrap};
use crate::backend::{Handle, Operation};
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::workers::watchdog::Work;
use crate::{Result, Token, TokenError, UsedKey, key_math};
use aws_lc_rs::{cipher, hmac};
use cryptoki_sys::{CKM_AES_ECB, CKM_SHA_1_HMAC, CKM_SHA256, CKM_SHA256_HMAC};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, EnvelopeContent, Fingerprint, Generation,
    KeyAlgorithm, KeyFingerprint, Mechanism, NoFingerprint, ObjectClass, WrapAlgorithm, WrappedKey,
};
use parking_lot::RwLockWriteGuard;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

/// A shorter secret has no fingerprint, because trying all values would find it.
const FINGERPRINT_SECRET_MIN_BYTES: u16 = 16;
/// What a secret encrypts or authenticates. Nothing uses the secret's own hash, which is a working HMAC key if the
/// secret is longer than a block.
const MESSAGE: &[u8; 32] = b"keyraft fingerprint of a key, v1";

/// The fingerprint of an object. None for a wrapped secret key, which only a token can use.
pub fn fingerprint_without_token(content: &EnvelopeContent) -> Option<KeyFingerprint> {
    let record = &content.record;
    let of_public = |bytes: &[u8]| match bytes {
        [] => KeyFingerprint::Absent(NoFingerprint::NoValue),
        _ => KeyFingerprint::Public(Fingerprint(Sha256::digest(bytes).into())),
    };
    Some(match record.class {
        ObjectClass::Data => KeyFingerprint::Absent(NoFingerprint::Data),
        // Its CKA_PUBLIC_KEY_INFO is whatever the application has set.
        ObjectClass::Certificate => of_public(record.bytes(A::VALUE)),
        ObjectClass::PublicKey => of_public(record.bytes(A::PUBLIC_KEY_INFO)),
        ObjectClass::PrivateKey => {
            of_public(computed_public_key(record).as_deref().unwrap_or(record.bytes(A::PUBLIC_KEY_INFO)))
        }
        ObjectClass::SecretKey => match (Secret::of(record), clear_secret(content)) {
            (Err(reason), _) => KeyFingerprint::Absent(reason),
            (Ok(secret), Some(value)) => {
                secret.compute(value).unwrap_or(KeyFingerprint::Absent(NoFingerprint::NoValue))
            }
            (Ok(_), None) => return None,
        },
    })
}

/// The value of a secret key that is readable, or is replicated by value.
pub fn clear_secret(content: &EnvelopeContent) -> Option<&[u8]> {
    match &content.wrapped {
        None => Some(content.record.bytes(A::VALUE)),
        Some(WrappedKey { algorithm: WrapAlgorithm::InEnvelope, bytes }) => Some(bytes),
        Some(_) => None,
    }
}

/// An application can name the public key of a curve's key that it unwraps. That is verified unless the key is readable.
fn computed_public_key(record: &AttributeRecord) -> Option<Vec<u8>> {
    let algorithm = record.algorithm.filter(|key| matches!(key, KeyAlgorithm::Ec(_)) || key.is_rfc8410())?;
    let value = Some(record.bytes(A::VALUE)).filter(|value| !value.is_empty())?;
    Some(key_math::public_of(&key_wrap::standard_value(algorithm, value).ok()?)?.spki().to_vec())
}

impl Token {
    /// The SHA-256 hash of a secret key's value. The caller decides who may know it.
    ///
    /// # Errors
    /// The token lacks the key or C_DigestKey, or fails.
    pub async fn digest_key(&self, key: UsedKey) -> Result<Vec<u8>> {
        self.with_session(Work::Use, move |inner, session| {
            inner.with_keys([&key], |[key]| Ok(session.digest_key(&Mechanism::plain(CKM_SHA256), key)?))
        })
        .await
    }

    /// The fingerprint of an object of a generation. A wrapped secret is unwrapped for it once more, with the one usage
    /// that is needed, so the usages of the key do not matter.
    ///
    /// # Errors
    /// The token does not support the key, lacks its SMK, or fails.
    pub async fn fingerprint(
        &self,
        generation: Generation,
        content: EnvelopeContent,
    ) -> Result<KeyFingerprint> {
        if let Some(known) = fingerprint_without_token(&content) {
            return Ok(known);
        }
        self.with_session(Work::Write, move |inner, session| {
            let secret = Secret::of_wrapped(&content.record)?;
            let record = AttributeRecord {
                class: ObjectClass::SecretKey,
                algorithm: Some(secret.used_as),
                attributes: [(key_check::usage(secret.used_as), V::Bool(true))].into(),
            };
            let exclusive = inner.object_lock.write();
            let result =
                KeyMaterial::new(inner, generation, &record, content.wrapped.as_ref()).and_then(|key| {
                    let mut temporary = TempObjects::new(&inner.owner_session);
                    secret.compute_in_token(session, temporary.add(key.make_copy(inner)?))
                });
            // Waiting operations come before the next key.
            RwLockWriteGuard::unlock_fair(exclusive);
            result
        })
        .await
    }
}

/// A secret key that is long enough for a fingerprint.
pub(crate) struct Secret {
    /// The type as which it computes its fingerprint.
    pub used_as: KeyAlgorithm,
    bytes: u16,
    may_be_guessed: bool,
}

impl Secret {
    fn of(record: &AttributeRecord) -> Result<Self, NoFingerprint> {
        let algorithm = record.algorithm.ok_or(NoFingerprint::NoValue)?;
        let bytes = algorithm.secret_bytes().ok_or(NoFingerprint::NoValue)?;
        if bytes < FINGERPRINT_SECRET_MIN_BYTES {
            return Err(NoFingerprint::ShortSecret);
        }
        // SoftHSM accepts no HMAC key that is shorter than the hash.
        let used_as = if bytes == 16 { KeyAlgorithm::Aes { bits: 128 } } else { algorithm.in_token() };
        // The CKA_CHECK_VALUE of an AES key confirms a guess anyway.
        let may_be_guessed = !record.flag(A::LOCAL) && !matches!(algorithm, KeyAlgorithm::Aes { .. });
        Ok(Self { used_as, bytes, may_be_guessed })
    }

    /// For a key that [`fingerprint_without_token`] has left to a token.
    pub fn of_wrapped(record: &AttributeRecord) -> Result<Self> {
        Self::of(record).map_err(|_| TokenError::BadInput("a key whose fingerprint needs no token"))
    }

    fn mechanism(&self) -> u64 {
        match self.used_as {
            KeyAlgorithm::Aes { .. } => CKM_AES_ECB,
            _ if self.bytes < 32 => CKM_SHA_1_HMAC,
            _ => CKM_SHA256_HMAC,
        }
    }

    pub fn compute_in_token(&self, session: &Session, key: Handle) -> Result<KeyFingerprint> {
        let mechanism = self.mechanism();
        let operation = if mechanism == CKM_AES_ECB { Operation::Encrypt } else { Operation::Sign };
        Ok(self.hash(&session.run(operation, &Mechanism::plain(mechanism), key, MESSAGE)?))
    }

    /// None if the value has another length than the key.
    fn compute(&self, value: &[u8]) -> Option<KeyFingerprint> {
        if value.len() != usize::from(self.bytes) {
            return None;
        }
        let hash = match self.mechanism() {
            CKM_SHA_1_HMAC => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            CKM_SHA256_HMAC => hmac::HMAC_SHA256,
            _ => {
                let aes = [&cipher::AES_128, &cipher::AES_192, &cipher::AES_256];
                let key = cipher::UnboundCipherKey::new(aes.get(value.len() / 8 - 2)?, value).ok()?;
                let mut blocks = Zeroizing::new(*MESSAGE);
                cipher::EncryptingKey::ecb(key).ok()?.encrypt(&mut *blocks).ok()?;
                return Some(self.hash(&*blocks));
            }
        };
        Some(self.hash(hmac::sign(&hmac::Key::new(hash, value), MESSAGE).as_ref()))
    }

    /// The result itself would be a valid MAC, or key stream. HMAC alone ignores zeros at the end of a key, so the
    /// length is included.
    fn hash(&self, result: &[u8]) -> KeyFingerprint {
        let hash =
            Sha256::new().chain_update(MESSAGE).chain_update(self.bytes.to_be_bytes()).chain_update(result);
        let value = Fingerprint(hash.finalize().into());
        if self.may_be_guessed { KeyFingerprint::ConfirmsGuess(value) } else { KeyFingerprint::Public(value) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readable(class: ObjectClass, algorithm: KeyAlgorithm, value: &[u8]) -> EnvelopeContent {
        let attributes = [(A::VALUE, V::Bytes(value.to_vec()))].into();
        EnvelopeContent {
            record: AttributeRecord { class, algorithm: Some(algorithm), attributes },
            wrapped: None,
        }
    }

    fn of_secret(value: &[u8]) -> Option<KeyFingerprint> {
        let algorithm = KeyAlgorithm::GenericSecret { bytes: value.len() as u16 };
        fingerprint_without_token(&readable(ObjectClass::SecretKey, algorithm, value))
    }

    /// The values were computed with OpenSSL, by the formulas in the manual.
    #[test]
    fn fingerprints_of_secrets_never_change() {
        for (bytes, expected) in [
            (16, "67b512e64a2bcf37ddc76539a80bdb18fc45ca00d2a5dbe4a125298b07f4f0a1"),
            (20, "5529ed0ec68dec3c314b3bdd97fa96eed7aecef5a44b9a76f34b446a17059e90"),
            (100, "d6e5452ba8398253780d7b1f468f1e483e7bb4c2f681e2fd840365124a625bf2"),
        ] {
            let Some(KeyFingerprint::ConfirmsGuess(value)) = of_secret(&vec![7; bytes]) else {
                panic!("{bytes}")
            };
            assert_eq!(value.to_string(), expected);
        }
    }

    #[test]
    fn secrets_with_equal_macs_differ_and_short_ones_have_no_fingerprint() {
        assert_ne!(of_secret(&[7; 100]), of_secret(&Sha256::digest([7; 100])));
        assert_ne!(of_secret(&[7; 32]), of_secret(&[&[7; 32][..], &[0]].concat()));
        assert_eq!(of_secret(&[7; 15]), Some(KeyFingerprint::Absent(NoFingerprint::ShortSecret)));
    }

    #[test]
    fn readable_key_cannot_claim_another_public_key() {
        let key = |seed| readable(ObjectClass::PrivateKey, KeyAlgorithm::Ed25519, &[seed; 32]);
        let (other, mut claiming) = (computed_public_key(&key(2).record).expect("is a key"), key(1));
        claiming.record.attributes.insert(A::PUBLIC_KEY_INFO, V::Bytes(other));
        assert_eq!(fingerprint_without_token(&claiming), fingerprint_without_token(&key(1)));
        assert_ne!(fingerprint_without_token(&claiming), fingerprint_without_token(&key(2)));
    }
}
