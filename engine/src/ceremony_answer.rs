//! Answers the request of a ceremony with the private recovery key. The request may come from a stolen host, which knows
//! the envelope key. So the caller must have had the operator confirm every receiver.

use crate::transport::random_bytes;
use keyraft_core::codec::CodecError;
use keyraft_core::domain::{Fingerprint, Receiver, RecoveryCopy, Unlocked};
use keyraft_custody::envelope::{EnvelopeError, EnvelopeKey, tags};
use keyraft_custody::key_copy::{CopiedObjects, LockedExport, describe_contents};
use keyraft_protocol::{CeremonyAnswer, CeremonyRequest, CopyAnswer, CopyRequest};
use keyraft_token::{OaepHash, RecoveryKey, Token, TokenError};
use std::sync::Arc;

/// Why a request gets no answer.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    /// The group has the recovery key with this fingerprint.
    #[error("the request is for another recovery key, with the fingerprint {0}")]
    OtherRecoveryKey(Fingerprint),
    /// It exceeds a limit, or has a wrong MAC.
    #[error("the request was altered, and nothing was handed on: make a new one")]
    Altered,
    /// The token refuses or fails.
    #[error("the request cannot be answered with the recovery key: {0}")]
    Token(#[from] TokenError),
    /// The answer is too long.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// The answer cannot be encoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The system has no random bytes.
    #[error("the system has no random bytes")]
    Random,
}

/// Wraps the locked SMKs of a request, and a new one if it asks for that, for all its receivers. `scratch` does the work
/// unless the recovery key's own token can.
pub async fn answer(
    request: &CeremonyRequest,
    recovery: Arc<RecoveryKey>,
    scratch: &Token,
) -> Result<CeremonyAnswer, AnswerError> {
    unaltered(request.is_well_formed())?;
    let key = envelope_key(&request.recovery, &recovery)?;
    unaltered(tags::is_equal(&request.tag, &tags::request_tag(&key, request)?))?;
    let mut answer =
        CeremonyAnswer { request: request.clone(), new: None, wrapped: Vec::new(), tag: [0; 32] };
    let answer = scratch.with_recovery_key(recovery, move |session| {
        let receivers = answer.request.receivers.clone();
        if answer.request.purpose.creates_smk() {
            // After a disaster, a token like the members' has to unwrap it.
            answer.new = Some(session.generate_locked_smk(hash_of(&receivers[0]))?);
        }
        for receiver in &receivers {
            let row =
                answer.smks().map(|smk| session.deliver(smk, &receiver.transport_key, hash_of(receiver)));
            let row = row.collect::<Result<_, _>>()?;
            answer.wrapped.push(row);
        }
        Ok(answer)
    });
    let answer = answer.await?;
    Ok(CeremonyAnswer { tag: tags::answer_tag(&key, &answer)?, ..answer })
}

/// Wraps one locked key for a member of another group, which gets no SMK. Also returns that key's fingerprint.
pub async fn answer_copy(
    request: &CopyRequest,
    recovery: Arc<RecoveryKey>,
    scratch: &Token,
) -> Result<(CopyAnswer, keyraft_core::domain::KeyFingerprint), AnswerError> {
    unaltered(request.is_well_formed())?;
    let (summary, key) = (request.summary.clone(), envelope_key(&request.recovery, &recovery)?);
    let LockedExport { answer_key, smk, mut contents } =
        LockedExport::open(&key, &summary, &request.objects).map_err(|_| AnswerError::Altered)?;
    unaltered(describe_contents(&contents) == summary.objects)?;
    let locked = contents.first_mut().filter(|first| first.locked_smk() == Some(smk.id()));
    let locked = locked.ok_or(AnswerError::Altered)?;
    let (record, receiver) = (locked.record.clone(), summary.receiver.clone());
    // With other attributes, the target would give the key away.
    unaltered(
        record.algorithm.is_some_and(|kind| Unlocked::by_attributes(kind, &record.attributes).is_none()),
    )?;
    let key = locked.clone();
    let exported = scratch.with_recovery_key(recovery, move |session| {
        session.export(&smk, (&receiver.transport_key, hash_of(&receiver)), &key)
    });
    let fingerprint;
    (locked.wrapped.as_mut().ok_or(AnswerError::Altered)?.bytes, fingerprint) = exported.await?;
    let nonce = random_bytes().map_err(|_| AnswerError::Random)?;
    let objects = CopiedObjects { source: summary.source, contents }.seal(answer_key, nonce)?;
    Ok((CopyAnswer { summary, objects }, fingerprint))
}

/// Decrypts an envelope key. Its MAC shows that the author knew it, and has not put an SMK in its place.
pub(crate) fn envelope_key(copy: &RecoveryCopy, recovery: &RecoveryKey) -> Result<EnvelopeKey, AnswerError> {
    if copy.recipient != recovery.public() {
        return Err(AnswerError::OtherRecoveryKey(Fingerprint::of(&copy.recipient)));
    }
    let decrypted = recovery.decrypt(&copy.envelope_key)?;
    let key = EnvelopeKey::from_bytes(decrypted.as_slice().try_into().map_err(|_| AnswerError::Altered)?);
    unaltered(tags::is_equal(&copy.tag, &tags::recovery_tag(&key, &copy.recipient))).map(|()| key)
}

fn unaltered(holds: bool) -> Result<(), AnswerError> {
    holds.then_some(()).ok_or(AnswerError::Altered)
}

fn hash_of(receiver: &Receiver) -> OaepHash {
    if receiver.oaep_sha256 { OaepHash::Sha256 } else { OaepHash::Sha1 }
}
