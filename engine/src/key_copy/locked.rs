//! The copy of a locked key. No token of its group can export it, so the holder of the recovery key does, for a one-time
//! transport key in the target group.

use super::{KeyCopies, no_common_domain, refuse_copy};
use crate::context::{internal, rejection_failure, token_failure, unexpected_answer};
use crate::objects::Destination;
use crate::transport::random_bytes;
use keyraft_core::domain::{
    EnvelopeContent, Generation, Name, ObjectId, RecoveryCopies, WrapAlgorithm, WrappedKey,
};
use keyraft_core::events::Event;
use keyraft_core::limits::OBJECTS_PER_REQUEST_MAX;
use keyraft_custody::key_copy::{self, LockedExport};
use keyraft_protocol::{
    ApiError, ApiResult, Change, CopyAnswer, CopyCeremony, CopyRecipient, CopyRequest, CopySummary,
    FailureKind, KeyCopyAnswer, KeyCopyRequest,
};
use keyraft_state::{LockRejection, State};
use std::time::Instant;
use tracing::info;

impl KeyCopies {
    pub(super) async fn prepare_locked(&self) -> ApiResult<CopyRecipient> {
        let group = self.cx.group;
        let domains = self.admission.domain_keys(group).await?;
        let (receiver, expires) = self.ceremonies.begin_copy().await?;
        let running = self.ceremonies.copy_delivery(&receiver.transport_key);
        let (id, _) = running.ok_or_else(|| refused("the ceremony was cancelled: run the command again"))?;
        let target =
            CopyCeremony { group, is_locked: self.cx.state.read(State::keeps_locked_keys), id, expires };
        let proofs = key_copy::proofs(&(&target, &receiver), &domains).map_err(internal)?;
        Ok(CopyRecipient { target, receiver, proofs })
    }

    pub(super) async fn export_locked(
        &self,
        CopyRecipient { target, receiver, proofs }: CopyRecipient,
        objects: &[ObjectId],
        partition: Name,
        protected: bool,
    ) -> ApiResult<CopyRequest> {
        let domains = self.admission.domain_keys(target.group).await?;
        let domain = key_copy::domain_of_proofs(&(&target, &receiver), &proofs, &domains)
            .ok_or_else(|| no_common_domain(&self.cx, target.group))?;
        if objects.len() > CopySummary::OBJECTS_MAX {
            return Err(refused("the key has too many certificates: copy it and them by their ids"));
        }
        self.quorum.wait_read_index_with_retry().await?;
        let contents = objects.iter().map(|object| Ok(self.copyable_content(*object)?.1));
        let contents = contents.collect::<ApiResult<Vec<_>>>()?;
        let id = locked_key(&contents)?.algorithm.locked_smk();
        let generation = self.keyring.writable_generation().await?;
        let stored = self.cx.state.read(|state| {
            let recovery =
                RecoveryCopies(state.smks().find(|smk| smk.generation == generation)?.recovery.clone());
            Some((state.locked_smks().find(|smk| Some(smk.id()) == id)?.clone(), recovery))
        });
        let (smk, recovery) =
            stored.ok_or_else(|| refused("the SMK was just rotated: run the command again"))?;
        let (source, described) = (self.cx.group, key_copy::describe_contents(&contents));
        let summary = CopySummary { source, target, receiver, objects: described, partition, protected };
        let export = LockedExport::new(domain, &summary, smk, contents).map_err(internal)?;
        let sealed = export
            .seal(&self.keyring.envelope_key(generation)?, &summary, random_bytes().map_err(internal)?)
            .map_err(|error| ApiError::new(FailureKind::Refused, error))?;
        info!(code = Event::ObjectsExported.code(), ?objects, to = %target.group, "a copy of a locked key was requested");
        Ok(CopyRequest { summary, recovery, objects: sealed })
    }

    /// The first part has the key, and ends the ceremony.
    pub(super) async fn import_locked(
        &self,
        change: Change,
        answer: &CopyAnswer,
        part: u8,
        to: &Destination<'_>,
        until: Instant,
    ) -> ApiResult<Vec<ObjectId>> {
        let _importing = self.importing.lock().await;
        let contents = self.open_answer(answer).await?;
        let contents = contents.chunks(OBJECTS_PER_REQUEST_MAX).nth(part.into());
        let contents = contents.ok_or_else(|| refused("the answer has no such part"))?;
        let context = self.keyring.request_context(change.request, change.watermark, &(answer, part))?;
        let objects = if let Some(state) = self.cx.repeated(&context)? {
            self.objects.creation.created(context.id, state).await?
        } else {
            let generation = self.keyring.writable_generation().await?;
            let mut received = Vec::new();
            for EnvelopeContent { record, wrapped } in contents {
                let bare = EnvelopeContent { record: record.clone(), wrapped: None };
                let mut content = self.receive_object(change, bare, generation).await?;
                if wrapped.is_some() {
                    content.wrapped = Some(self.ask_receiver(answer, generation).await?);
                }
                received.push((generation, content));
            }
            self.create_copies(context, answer.summary.source, received, to, until).await?
        };
        if part == 0 {
            self.ceremonies.end(answer.summary.target.id, "the key was copied").await?;
        }
        Ok(objects)
    }

    /// The receiver need not be the primary any more.
    async fn ask_receiver(&self, answer: &CopyAnswer, generation: Generation) -> ApiResult<WrappedKey> {
        let (id, member) = (answer.summary.target.id, answer.summary.receiver.member);
        self.cx
            .state
            .read(|state| state.lock().awaiting(id).map(drop))
            .map_err(|why| rejection_failure(&why))?;
        if member == self.cx.me {
            return self.receive_locked(answer, generation).await;
        }
        match self.step_at(member, KeyCopyRequest::ReceiveLocked(answer.clone().into(), generation)).await? {
            KeyCopyAnswer::Received(key) => Ok(key),
            _ => Err(unexpected_answer(member)),
        }
    }

    pub(super) async fn receive_locked(&self, answer: &CopyAnswer, to: Generation) -> ApiResult<WrappedKey> {
        let contents = self.open_answer(answer).await?;
        let (sent, CopySummary { target, receiver, .. }) = (locked_key(&contents)?, &answer.summary);
        let (_, delivery) = (self.ceremonies.copy_delivery(&receiver.transport_key))
            .filter(|(id, _)| *id == target.id)
            .ok_or_else(|| rejection_failure(&LockRejection::NotRunning(target.id).into()))?;
        // An older generation may be unlocked, or known to a former member.
        self.keyring
            .wait_for_generation(|state| state.writable_generation().filter(|now| *now == to))
            .await?;
        let mode = self.keyring.transfer_mode(to)?;
        if target.is_locked && mode.locked.is_none() {
            return Err(refuse_copy("the answer is for a locked group, and this one is not locked".into()));
        }
        let key = self.token.receive_key(&delivery, mode, &contents[0].record, &sent.bytes).await;
        let mut key = key.map_err(|error| token_failure(self.cx.me, &error))?;
        if let WrapAlgorithm::Locked { was_unlocked, .. } = &mut key.algorithm {
            *was_unlocked = !matches!(sent.algorithm, WrapAlgorithm::Locked { was_unlocked: false, .. });
        }
        Ok(key)
    }

    async fn open_answer(&self, answer: &CopyAnswer) -> ApiResult<Vec<EnvelopeContent>> {
        let domains = self.admission.domain_keys(self.cx.group).await?;
        let copied = key_copy::open_for(&domains, &answer.summary, &answer.objects).map_err(|_| {
            refuse_copy("the answer was altered, or its source has no cloning domain of this member".into())
        })?;
        locked_key(&copied.contents)?;
        Ok(copied.contents)
    }
}

/// The key of the first object, if it is locked and no other object has a key.
fn locked_key(contents: &[EnvelopeContent]) -> ApiResult<&WrappedKey> {
    let first = contents.split_first().filter(|(first, others)| {
        first.locked_smk().is_some() && others.iter().all(|other| other.wrapped.is_none())
    });
    first
        .and_then(|(first, _)| first.wrapped.as_ref())
        .ok_or_else(|| refused("a ceremony copies one locked key, with its public key and its certificates"))
}

fn refused(text: &str) -> ApiError {
    ApiError::new(FailureKind::Refused, text)
}
