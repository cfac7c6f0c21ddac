//! The unencrypted messages, and the transcript that binds them together.
//!
//! Both nonces and both transport keys are in the transcript, and every key of the handshake is derived from it. So a
//! proof is valid for one run and one direction, and somebody in between cannot put in a transport key of their own.

use super::{DomainKey, HandshakeError};
use hkdf::Hkdf;
use hmac::{Hmac, KeyInit, Mac};
use keyraft_core::codec;
use keyraft_core::domain::{Fingerprint, GroupId, MemberId};
use keyraft_core::limits::{PUBLIC_KEY_MAX_BYTES, TEXT_MAX_BYTES};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

/// Length of each of the first three messages of the cloning handshake, bytes.
const HANDSHAKE_MESSAGE_MAX_BYTES: usize = 4096;

/// 32 random bytes. Each side generates new ones for each handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nonce(pub [u8; 32]);

/// What the joining member claims to be. Its member record must contain the same keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinerIdentity {
    pub group: GroupId,
    /// Its token's transport key, SubjectPublicKeyInfo in DER.
    pub transport_key: Vec<u8>,
    /// Its TLS key.
    pub tls: Fingerprint,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberIdentity {
    pub group: GroupId,
    pub member: MemberId,
    /// Its token's transport key, SubjectPublicKeyInfo in DER.
    pub transport_key: Vec<u8>,
}

/// The unencrypted messages. The order of the variants is the wire format: add new ones at the end.
#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    Hello { domain: String, identity: JoinerIdentity, nonce: Nonce },
    Challenge { identity: MemberIdentity, nonce: Nonce },
    Proof([u8; 32]),
}

impl Message {
    pub(super) fn encode(&self) -> Result<Vec<u8>, HandshakeError> {
        self.check()?;
        Ok(codec::encode(self)?)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, HandshakeError> {
        let message: Self = codec::decode(bytes, HANDSHAKE_MESSAGE_MAX_BYTES)?;
        message.check()?;
        Ok(message)
    }

    fn check(&self) -> Result<(), HandshakeError> {
        let key = match self {
            Self::Hello { domain, identity, .. } => {
                if domain.is_empty() || domain.len() > TEXT_MAX_BYTES {
                    return Err(HandshakeError::DomainName);
                }
                &identity.transport_key
            }
            Self::Challenge { identity, .. } => &identity.transport_key,
            Self::Proof(_) => return Ok(()),
        };
        if key.is_empty() || key.len() > PUBLIC_KEY_MAX_BYTES {
            return Err(HandshakeError::FieldLength("a transport key"));
        }
        Ok(())
    }
}

/// A hash over all messages so far, each preceded by its length, so that no byte can move from one message to
/// another.
#[derive(Clone)]
pub(super) struct Transcript(Sha256);

impl Transcript {
    pub(super) fn new() -> Self {
        Self(Sha256::new_with_prefix(b"keyraft/handshake/1"))
    }

    pub(super) fn add(&mut self, message: &[u8]) {
        self.0.update((message.len() as u64).to_be_bytes());
        self.0.update(message);
    }

    fn hash(&self) -> [u8; 32] {
        self.0.clone().finalize().into()
    }

    /// Derives a key for one purpose from the domain's secret and the transcript.
    pub(super) fn key(&self, domain: &DomainKey, purpose: Purpose) -> Zeroizing<[u8; 32]> {
        let mut key = Zeroizing::new([0; 32]);
        Hkdf::<Sha256>::new(Some(&self.hash()), domain.key.as_slice())
            .expand(purpose.label(), key.as_mut_slice())
            .expect("32 bytes are far below HKDF's limit");
        key
    }

    /// The proof of one side, to be finished or verified: an HMAC over the transcript.
    pub(super) fn proof(&self, domain: &DomainKey, purpose: Purpose) -> Hmac<Sha256> {
        let key = self.key(domain, purpose);
        let mut mac = Hmac::<Sha256>::new_from_slice(key.as_slice()).expect("HMAC takes keys of any length");
        mac.update(&self.hash());
        mac
    }
}

/// The purpose of a derived key. A proof of one side is never valid for the other.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    JoinerProof,
    MemberProof,
    Delivery,
}

impl Purpose {
    fn label(self) -> &'static [u8] {
        match self {
            Self::JoinerProof => b"keyraft/1/joiner proof",
            Self::MemberProof => b"keyraft/1/member proof",
            Self::Delivery => b"keyraft/1/delivery",
        }
    }
}
