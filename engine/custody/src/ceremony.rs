//! Answers the request of a ceremony with the private recovery key. The request may come from a stolen host, which knows
//! the envelope key. So the caller must have had the operator confirm every receiver, and every other recovery key that
//! gets an SMK.
//!
//! The MAC only keeps out those who never had the envelope key. A request can be answered only after it was checked,
//! and the SMKs are unwrapped and wrapped within a token, which may be a temporary one in this process. A single key is
//! exported only with attributes that keep it locked in the target group.

use crate::envelope::{EnvelopeError, EnvelopeKey, tags};
use crate::key_copy::{CopiedObjects, LockedExport, describe_contents};
use keyraft_core::codec::CodecError;
use keyraft_core::domain::{
    Fingerprint, KeyFingerprint, Receiver, RecoveryCopy, Unlocked, list_recovery_keys,
};
use keyraft_protocol::{CeremonyAnswer, CeremonyRequest, CopyAnswer, CopyRequest, CopySummary};
use keyraft_token::{OaepHash, RecoveryKey, RecoverySession, TokenError};

/// Why a request gets no answer.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    /// The group has these recovery keys.
    #[error("the request is for another recovery key, with the fingerprint {}", list_recovery_keys(.0, "or"))]
    OtherRecoveryKey(Vec<Vec<u8>>),
    /// It exceeds a limit, or has a wrong MAC.
    #[error("the request was altered, and nothing was handed on: make a new one")]
    Altered,
    #[error("the request cannot be answered with the recovery key: {0}")]
    Token(#[from] TokenError),
    /// The answer is too long.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The system has no random bytes.
    #[error("the system has no random bytes")]
    Random,
}

/// A request for locked SMKs whose MAC is right.
pub struct CheckedRequest {
    request: CeremonyRequest,
    key: EnvelopeKey,
}

impl CheckedRequest {
    /// Checks a request.
    pub fn new(request: &CeremonyRequest, recovery: &RecoveryKey) -> Result<Self, AnswerError> {
        unaltered(request.is_well_formed())?;
        let key = envelope_key(&request.recovery.copies.0, recovery)?;
        unaltered(tags::is_equal(&request.tag, &tags::request_tag(&key, request)?))?;
        Ok(Self { request: request.clone(), key })
    }

    /// Wraps its locked SMKs, and a new one if it asks for that, for all its receivers.
    pub fn answer(self, session: &mut RecoverySession<'_>) -> Result<CeremonyAnswer, AnswerError> {
        let mut answer =
            CeremonyAnswer { request: self.request, new: None, wrapped: Vec::new(), tag: [0; 32] };
        let receivers = answer.request.receivers.clone();
        // After a disaster, a token like the members' has to unwrap what the recovery keys get.
        let (recovery, hash) = (answer.request.recovery.clone(), hash_of(&receivers[0]));
        if answer.request.purpose.creates_smk() {
            answer.new = Some(session.generate_locked_smk(hash)?);
        }
        let transport_keys = receivers.iter().map(|receiver| (&receiver.transport_key, hash_of(receiver)));
        for (key, hash) in transport_keys.chain(recovery.new_keys.iter().map(|key| (key, hash))) {
            let row = answer.smks().map(|smk| session.deliver(smk, key, hash)).collect::<Result<_, _>>()?;
            answer.wrapped.push(row);
        }
        // So far it is wrapped for the key that answers, which may be the one that is replaced.
        if let Some(new) = &mut answer.new {
            let keys = recovery.keys_afterwards();
            let second =
                keys.get(1).map(|key| session.deliver(new, key, hash).map(|smk| (Fingerprint::of(key), smk)));
            (new.recovery, new.second) = (session.deliver(new, &keys[0], hash)?, second.transpose()?);
        }
        Ok(CeremonyAnswer { tag: tags::answer_tag(&self.key, &answer)?, ..answer })
    }
}

/// A request for one locked key, whose objects are those that the operator has seen.
pub struct CheckedCopy {
    summary: CopySummary,
    export: LockedExport,
}

impl CheckedCopy {
    /// Checks a request.
    pub fn new(request: &CopyRequest, recovery: &RecoveryKey) -> Result<Self, AnswerError> {
        unaltered(request.is_well_formed())?;
        let (summary, key) = (request.summary.clone(), envelope_key(&request.recovery.0, recovery)?);
        let export =
            LockedExport::open(&key, &summary, &request.objects).map_err(|_| AnswerError::Altered)?;
        unaltered(describe_contents(&export.contents) == summary.objects)?;
        let locked = export.contents.first().filter(|first| first.locked_smk() == Some(export.smk.id()));
        let record = &locked.ok_or(AnswerError::Altered)?.record;
        // With other attributes, the target would give the key away.
        unaltered(
            record.algorithm.is_some_and(|kind| Unlocked::by_attributes(kind, &record.attributes).is_none()),
        )?;
        Ok(Self { summary, export })
    }

    /// Wraps the key for a member of another group, which gets no SMK. Also returns the key's fingerprint.
    pub fn answer(
        self,
        session: &mut RecoverySession<'_>,
    ) -> Result<(CopyAnswer, KeyFingerprint), AnswerError> {
        let Self { summary, export: LockedExport { answer_key, smk, mut contents } } = self;
        let (locked, receiver) = (contents.first_mut().ok_or(AnswerError::Altered)?, &summary.receiver);
        let (bytes, fingerprint) =
            session.export(&smk, (&receiver.transport_key, hash_of(receiver)), locked)?;
        locked.wrapped.as_mut().ok_or(AnswerError::Altered)?.bytes = bytes;
        let mut nonce = [0; 12];
        getrandom::fill(&mut nonce).map_err(|_| AnswerError::Random)?;
        let objects = CopiedObjects { source: summary.source, contents }.seal(answer_key, nonce)?;
        Ok((CopyAnswer { summary, objects }, fingerprint))
    }
}

/// Decrypts an envelope key. Its MAC shows that the author knew it, and has not put an SMK in its place.
pub fn envelope_key(copies: &[RecoveryCopy], recovery: &RecoveryKey) -> Result<EnvelopeKey, AnswerError> {
    let other = || AnswerError::OtherRecoveryKey(copies.iter().map(|copy| copy.recipient.clone()).collect());
    let copy = copies.iter().find(|copy| copy.recipient == recovery.public()).ok_or_else(other)?;
    let decrypted = recovery.decrypt(&copy.envelope_key)?;
    let key = EnvelopeKey::from_decrypted(decrypted).map_err(|_| AnswerError::Altered)?;
    unaltered(tags::is_equal(&copy.tag, &tags::recovery_tag(&key, &copy.recipient))).map(|()| key)
}

fn unaltered(holds: bool) -> Result<(), AnswerError> {
    holds.then_some(()).ok_or(AnswerError::Altered)
}

fn hash_of(receiver: &Receiver) -> OaepHash {
    if receiver.oaep_sha256 { OaepHash::Sha256 } else { OaepHash::Sha1 }
}
