//! Moves objects to the current generation, and retires the generations that nothing needs afterwards.

use super::Rotation;
use crate::context::{failpoints, token_failure, unexpected_answer};
use crate::virtual_slot::key_lock;
use keyraft_core::domain::{
    AttributeRecord, ContentKey, Envelope, EnvelopeContent, Generation, KeyLock, LockedSmk, Unlocked,
    WrapAlgorithm, WrappedKey,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_policy::key_owner;
use keyraft_protocol::{ApiError, ApiResult, FailureKind, RotationAnswer, RotationRequest};
use keyraft_state::{RotationChange, State};
use std::time::Duration;
use tracing::info;

/// A batch is proposed once its envelopes have this length, bytes.
const REWRAP_BATCH_BYTES: usize = 256 * 1024;
/// The pause after a batch, in which the token and the log only serve applications.
const REWRAP_PAUSE: Duration = Duration::from_millis(10);

/// The key of an object, if the SMK protects it.
pub(super) fn smk_wrapped_key(content: &EnvelopeContent) -> Option<&WrappedKey> {
    content
        .wrapped
        .as_ref()
        .filter(|key| !matches!(key.algorithm, WrapAlgorithm::InEnvelope | WrapAlgorithm::InToken))
}

impl Rotation {
    /// The same content with its key wrapped under generation `to`, by any member whose token can do that. A locked
    /// generation locks every key that permits it, also if `from` is the same one.
    pub async fn rewrap_content(
        &self,
        content: EnvelopeContent,
        from: Generation,
        to: Generation,
    ) -> ApiResult<EnvelopeContent> {
        let (locked, has_ceremony) = self
            .cx
            .state
            .read(|state| (state.locked_smk(to).map(LockedSmk::id), state.lock().ceremony.is_some()));
        let changes = match content.locked_smk() {
            Some(old) if Some(old) == locked => false,
            Some(old) if !has_ceremony => return Err(key_lock::needs_ceremony(old)),
            Some(_) => true,
            None => {
                from != to
                    || locked.is_some() && key_lock::of(&content) == Some(KeyLock::Unlocked(Unlocked::NotYet))
            }
        };
        let Some(key) = smk_wrapped_key(&content).filter(|_| changes).cloned() else { return Ok(content) };
        let request = RotationRequest::Rewrap { from, to, record: content.record.clone(), key };
        match Box::pin(self.ask_any_member(request)).await? {
            RotationAnswer::Rewrapped(key) => Ok(EnvelopeContent { wrapped: Some(key), ..content }),
            _ => Err(unexpected_answer("a member")),
        }
    }

    /// The same, but a key stays under an old locked SMK that no member has opened. That does for a session object.
    pub async fn rewrap_unless_closed(
        &self,
        content: EnvelopeContent,
        from: Generation,
        to: Generation,
    ) -> ApiResult<EnvelopeContent> {
        let unchanged = content.locked_smk().map(|_| content.clone());
        let rewrapped = self.rewrap_content(content, from, to).await;
        rewrapped.or_else(|failure| unchanged.filter(|_| failure.kind == FailureKind::Refused).ok_or(failure))
    }

    pub async fn rewrap_here(
        &self,
        from: Generation,
        to: Generation,
        record: &AttributeRecord,
        key: &WrappedKey,
    ) -> ApiResult<WrappedKey> {
        if to < from {
            return Err(ApiError::new(
                FailureKind::NotInSync,
                format!("a key of {from} is never wrapped under the older {to}"),
            ));
        }
        // The token would report a missing SMK as its own failure.
        self.keyring.wait_for_generation(|_| Some(to)).await?;
        self.keyring.envelope_key(from)?;
        let mut mode = self.keyring.transfer_mode(to)?;
        if key.algorithm.locked_smk().is_none() && key_owner::is_read_by_release(&record.attributes) {
            mode.locked = None;
        }
        let rewrapped = self.token.rewrap(from, mode, record, key).await;
        rewrapped.map_err(|error| token_failure(self.cx.me, &error))
    }

    /// The envelope of the same version of an object under another generation.
    pub(super) async fn rewrap_envelope(
        &self,
        old: ContentKey,
        content: EnvelopeContent,
        generation: Generation,
    ) -> ApiResult<Envelope> {
        let content = self.rewrap_content(content, old.generation, generation).await?;
        self.keyring.seal_content(ContentKey { generation, ..old }, &content)
    }

    /// Rewraps all objects of older generations. An object that fails does not delay the others.
    pub(super) async fn rewrap_objects(&self) -> ApiResult<()> {
        let Some((generation, mut remaining)) = self.cx.state.read(objects_to_rewrap) else { return Ok(()) };
        let mut result = Ok(());
        while !remaining.is_empty() && self.cx.leads() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for _ in 0..limits::REWRAP_BATCH {
                let Some(old) = remaining.pop_if(|_| bytes < REWRAP_BATCH_BYTES) else { break };
                if !self.cx.state.read(|state| state.has_content(old)) {
                    continue;
                }
                match async { self.rewrap_envelope(old, self.keyring.content(old)?, generation).await }.await
                {
                    Ok(envelope) => {
                        bytes += envelope.sealed.len();
                        batch.push((ContentKey { generation, ..old }, envelope));
                    }
                    Err(failure) => {
                        let is_kept = self.cx.state.read(|state| state.deleted().kept(old.object).is_some());
                        let hint = if is_kept { ". It is deleted: 'keyraft key purge' drops it" } else { "" };
                        let text =
                            format!("no member in sync could rewrap object {}: {failure}{hint}", old.object);
                        result = Err(ApiError { message: text, ..failure });
                    }
                }
            }
            if !batch.is_empty() {
                failpoints::point("rotation.rewrapped").await;
                self.propose_rotation(RotationChange::Rewrap(batch)).await?;
                failpoints::point("rotation.batch_committed").await;
            }
            tokio::time::sleep(REWRAP_PAUSE).await;
        }
        result
    }

    /// Retires the oldest generation that nothing needs.
    pub(super) async fn retire_generation(&self) -> ApiResult<()> {
        let unused = self.cx.state.read(|state| {
            state.smks().map(|smk| smk.generation).find(|generation| state.can_retire(*generation))
        });
        let Some(generation) = unused else { return Ok(()) };
        // A member in conflict may have no newer one, and could not connect any more.
        self.cx.check_no_conflicts()?;
        failpoints::point("rotation.unused").await;
        self.propose_rotation(RotationChange::Retire(generation)).await?;
        info!(code = Event::GenerationRetired.code(), %generation, "a generation of the SMK was retired");
        self.audit.audit_event("smk retire", generation, &[("generation", &generation)]);
        Ok(())
    }
}

/// The current generation, and the objects of older ones. None until all serving members can read the result.
fn objects_to_rewrap(state: &State) -> Option<(Generation, Vec<ContentKey>)> {
    let current = state
        .writable_generation()
        .filter(|_| state.smks().count() > 1 && state.is_generation_distributed())?;
    let mut old: Vec<ContentKey> = state.contents().filter(|content| content.generation < current).collect();
    // The oldest are taken first, from the end, so that generations retire even if the next rotation comes early.
    old.sort_by_key(|content| std::cmp::Reverse(content.generation));
    Some((current, old))
}
