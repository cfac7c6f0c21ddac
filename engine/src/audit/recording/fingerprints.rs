//! The fingerprints of the keys in records. An id always means the same key, so each is computed once.

use crate::context::Context;
use crate::keyring::Keyring;
use data_encoding::HEXLOWER;
use keyraft_core::domain::{
    EnvelopeContent, Fingerprint, Generation, KeyFingerprint, ObjectClass, ObjectId, SessionObjectId,
};
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind, Sealed, SlotAnswer};
use keyraft_token::{Token, fingerprint_without_token};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a record waits for a token to compute the fingerprint of a secret key.
const AUDIT_FINGERPRINT_WAIT: Duration = Duration::from_secs(1);
/// Pause before a token that has not computed a fingerprint is asked for it again.
const AUDIT_FINGERPRINT_PAUSE: Duration = Duration::from_secs(600);

#[derive(Clone, Copy)]
enum Known {
    Value(Fingerprint),
    /// It has none, or one that would let the readers of the log test guesses of a secret.
    Absent,
    /// The token may be asked for it from this time on.
    InToken(Instant),
}

impl From<KeyFingerprint> for Known {
    fn from(fingerprint: KeyFingerprint) -> Self {
        if let KeyFingerprint::Public(value) = fingerprint { Self::Value(value) } else { Self::Absent }
    }
}

/// Why this member cannot tell which key a session object is.
#[derive(Clone, Copy)]
pub(crate) enum UnknownKey {
    NotSent(SessionObjectId),
    DoesNotOpen,
}

impl UnknownKey {
    /// A token may still have had the key. Its signature must not leave with a record that does not name the key.
    pub fn withhold(self, result: &mut ApiResult<Answer>) {
        let Ok(Answer::Slot(reply) | Answer::Operator { reply, .. }) = result else { return };
        match self {
            Self::NotSent(name) => reply.answer = SlotAnswer::SendSealed(name),
            Self::DoesNotOpen => {
                *result = Err(ApiError::new(
                    FailureKind::NotInSync,
                    "this member cannot open the session object for its audit log",
                ))
            }
        }
    }
}

#[derive(derive_new::new)]
pub(crate) struct Fingerprints {
    cx: Arc<Context>,
    keys: Option<(Arc<Keyring>, Token)>,
    #[new(default)]
    known: RwLock<BTreeMap<ObjectId, Known>>,
    #[new(default)]
    of_sessions: RwLock<BTreeMap<SessionObjectId, Option<String>>>,
}

impl Fingerprints {
    pub fn keyring(&self) -> Option<&Keyring> {
        self.keys.as_ref().map(|(keyring, _)| &**keyring)
    }

    /// A key's fingerprint, as far as it is known without a call to the token.
    pub fn get(&self, key: ObjectId) -> Option<String> {
        if let Known::Value(value) = self.look_up(key)? { Some(HEXLOWER.encode(&value.0)) } else { None }
    }

    /// The fingerprint of a private session key. An error if this member has never been able to open it.
    pub fn of_session(
        &self,
        name: SessionObjectId,
        sealed: Option<&Sealed>,
    ) -> Result<Option<String>, UnknownKey> {
        if let Some(known) = self.of_sessions.read().get(&name) {
            return Ok(known.clone());
        }
        let Some(keyring) = self.keyring() else { return Ok(None) };
        let content = keyring.open_sealed(
            name,
            sealed.ok_or(UnknownKey::NotSent(name))?,
            cryptoki_sys::CKR_KEY_HANDLE_INVALID,
        );
        let fingerprint = match fingerprint_without_token(&content.map_err(|_| UnknownKey::DoesNotOpen)?) {
            Some(KeyFingerprint::Public(value)) => Some(value.to_string()),
            _ => None,
        };
        let mut known = self.of_sessions.write();
        if known.len() >= limits::AUDIT_KEYS_MAX {
            known.clear();
        }
        known.insert(name, fingerprint.clone());
        Ok(fingerprint)
    }

    pub fn needs_token(&self, key: ObjectId) -> bool {
        matches!(self.look_up(key), Some(Known::InToken(from)) if from <= self.cx.clock.now())
    }

    pub async fn compute_in_token(&self, key: ObjectId) {
        let (Some((_, token)), Some((generation, content))) = (&self.keys, self.read(key)) else { return };
        let computed = tokio::time::timeout(AUDIT_FINGERPRINT_WAIT, token.fingerprint(generation, content));
        let known = match computed.await {
            Ok(Ok(fingerprint)) => fingerprint.into(),
            // Another member has executed the call, and this token must not delay each one.
            _ => Known::InToken(self.cx.clock.now() + AUDIT_FINGERPRINT_PAUSE),
        };
        self.remember(key, known);
    }

    fn look_up(&self, key: ObjectId) -> Option<Known> {
        if let Some(known) = self.known.read().get(&key) {
            return Some(*known);
        }
        let known = fingerprint_without_token(&self.read(key)?.1)
            .map_or(Known::InToken(self.cx.clock.now()), Known::from);
        self.remember(key, known);
        Some(known)
    }

    fn read(&self, key: ObjectId) -> Option<(Generation, EnvelopeContent)> {
        let (name, class) = self.cx.state.read(|state| {
            let kept = || state.deleted().kept(key).map(|row| (row.content, row.class));
            state.object(key).map(|row| (row.content, row.class)).or_else(kept)
        })?;
        // The value of a certificate or a data object can change.
        let keyring = self.keyring().filter(|_| class.is_resident() || class == ObjectClass::PublicKey)?;
        Some((name.generation, keyring.content(name).ok()?))
    }

    fn remember(&self, key: ObjectId, fingerprint: Known) {
        let mut known = self.known.write();
        if known.len() >= limits::AUDIT_KEYS_MAX {
            known.clear();
        }
        known.insert(key, fingerprint);
    }
}
