//! `backup restore --key` at the primary: creates objects that the holder of the recovery key has wrapped for the
//! current generation.
//!
//! The objects arrive encrypted under the current envelope key, which outside of members only the recovery key gives.
//! An older generation is refused, because a removed member may know it. Ids and origins only say where to look for a
//! key that exists already: another history of the group may have given them to other keys, so the keys themselves are
//! compared. One lock is held from that search to the creation, so that two restores do not both find a key missing.

use crate::context::Context;
use crate::keyring::{Keyring, may_pass_by_value};
use crate::objects::{Destination, ObjectSource, Objects};
use crate::quorum::Quorum;
use crate::virtual_slot::key_lock;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Envelope, EnvelopeContent, Generation, KeyLock, ObjectId,
    PartitionId, RecoveryCopies, Unlocked, WrapAlgorithm,
};
use keyraft_core::limits;
use keyraft_custody::key_restore::{RestoredObjects, TO_CREATE, TO_FIND};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, BackupAnswer, Change, FailureKind, KeyRestoreRequest, RestoreTarget,
};
use keyraft_state::{Command, State};
use std::sync::Arc;
use std::time::Instant;

/// The group's side of a restore of chosen objects.
#[derive(derive_new::new)]
pub(crate) struct KeyRestores {
    cx: Arc<Context>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    objects: Arc<Objects>,
}

impl KeyRestores {
    pub async fn execute(&self, request: KeyRestoreRequest, until: Instant) -> ApiResult<Answer> {
        self.quorum.wait_read_index_with_retry().await?;
        Ok(Answer::Backup(match request {
            KeyRestoreRequest::Prepare(origins) => {
                BackupAnswer::Prepared(self.prepare(&origins).await?.into())
            }
            KeyRestoreRequest::Create { change, partition, generation, objects, source } => {
                let is_recorded = source.is_some_and(|source| source.is_recorded);
                BackupAnswer::Restored(
                    self.create(change, partition, generation, &objects, is_recorded, until).await?,
                )
            }
            KeyRestoreRequest::Find { partition, generation, objects } => {
                let objects = self.open(generation, TO_FIND, &objects)?;
                BackupAnswer::Found(
                    self.cx.run_until(until, Box::pin(self.find(partition, generation, &objects))).await?,
                )
            }
            KeyRestoreRequest::LockedSmk(generation) => {
                BackupAnswer::LockedSmk(self.cx.state.read(|state| state.locked_smk(generation).cloned()))
            }
        }))
    }

    async fn prepare(&self, origins: &[ObjectId]) -> ApiResult<RestoreTarget> {
        check_count(origins.len())?;
        let generation = self.keyring.writable_generation().await?;
        let smk = self.cx.state.read(|state| state.smks().find(|smk| smk.generation == generation).cloned());
        let smk = smk.ok_or_else(rotated)?;
        Ok(RestoreTarget {
            generation,
            recovery: Some(RecoveryCopies(smk.recovery))
                .filter(|copies| !copies.0.is_empty())
                .ok_or_else(|| refused("this group has no recovery key, and so no backups"))?,
            self_blob: smk.self_blob,
            cloning: self.keyring.transfer_mode(generation)?.cloning,
            // The commands of 0.3.0 read this field, and would take any object with the origin for the key.
            existing: vec![None; origins.len()],
        })
    }

    fn open(&self, generation: Generation, purpose: &[u8], sealed: &Envelope) -> ApiResult<RestoredObjects> {
        let key = self.keyring.envelope_key(generation).map_err(|_| rotated())?;
        let opened = RestoredObjects::open(&key, purpose, sealed)
            .map_err(|_| refused("the sender has not proved that it has the group's recovery key"))?;
        check_count(opened.objects.len()).map(|()| opened)
    }

    /// For each object, the one of the group that is the same key.
    async fn find(
        &self,
        partition: Option<PartitionId>,
        generation: Generation,
        sent: &RestoredObjects,
    ) -> ApiResult<Vec<Option<(ObjectId, PartitionId)>>> {
        // A removed member may know the envelope key of an older generation.
        if generation != self.keyring.writable_generation().await? {
            return Err(rotated());
        }
        let mut found = Vec::new();
        for (origin, content) in &sent.objects {
            found.push(
                self.objects.identities.find_same_key((generation, content), *origin, partition).await?,
            );
        }
        Ok(found)
    }

    async fn create(
        &self,
        change: Change,
        partition: PartitionId,
        generation: Generation,
        sealed: &Envelope,
        is_recorded: bool,
        until: Instant,
    ) -> ApiResult<Vec<ObjectId>> {
        let _running = self.objects.identities.lock_restores().await;
        let context = self.keyring.request_context(change.request, change.watermark, &(partition, sealed))?;
        let sent = self.open(generation, TO_CREATE, sealed)?;
        let find = || self.cx.run_until(until, Box::pin(self.find(Some(partition), generation, &sent)));
        // A command that cannot ask with Find also sends the objects that exist.
        let found = match self.cx.repeated(&context)? {
            None => find().await?,
            Some(_) => vec![None; sent.objects.len()],
        };
        if let Some((object, _)) = found.iter().flatten().find(|(_, other)| *other != partition) {
            return Err(refused(&format!("the key already exists as object {object}, in another partition")));
        }
        let ids =
            |found: &[Option<(ObjectId, _)>]| found.iter().map(|found| Some(found.as_ref()?.0)).collect();
        if let Some(ids) = ids(&found) {
            return Ok(ids);
        }
        let missing = sent.objects.iter().zip(&found).filter(|(_, found)| found.is_none());
        let (origins, contents): (Vec<_>, Vec<_>) = missing.map(|(object, _)| object.clone()).unzip();
        let contents = contents.into_iter().map(|content| Ok((generation, self.accept(content)?)));
        let source = ObjectSource::Delegated(contents.collect::<ApiResult<_>>()?);
        let permit = self.objects.permits.of_operator(partition)?;
        let to = Destination { is_recorded, ..Destination::of_transfer(&permit, sent.protected) };
        let created = self.objects.creation.create_and_replicate(context, &source, &to, until).await?;
        // The first attempt of a repeated request may have created only one half of a pair.
        if created.len() == origins.len() {
            let record = Command::RecordOrigins(created.iter().copied().zip(origins).collect());
            self.cx.propose_simple(record).await?;
        }
        if created.len() == sent.objects.len() {
            return Ok(created);
        }
        let ids: Option<_> = ids(&find().await?);
        ids.ok_or_else(|| refused("a part of the key was changed during the restore: run the command again"))
    }

    fn accept(&self, mut content: EnvelopeContent) -> ApiResult<EnvelopeContent> {
        // A former member can forge a backup of its time, and would export newer keys with a trusted key in it.
        content.record.attributes.entry(A::TRUSTED).and_modify(|trusted| *trusted = V::Bool(false));
        let by_value = |algorithm| self.cx.state.read(|state| may_pass_by_value(state, algorithm));
        match content.wrapped.as_ref().map(|key| key.algorithm) {
            Some(WrapAlgorithm::InToken) => Err(refused("a key that cannot leave its token is in no backup")),
            Some(WrapAlgorithm::InEnvelope) if !content.record.algorithm.is_some_and(by_value) => {
                Err(refused(
                    "the key was replicated by value: allow that with 'keyraft option set allow_inmemory_import true'",
                ))
            }
            _ if is_lockable(&content) && self.cx.state.read(State::is_locked) => Err(refused(
                "the group is locked, and the key was not wrapped for that: use the members' release of keyraft",
            )),
            _ => Ok(content),
        }
    }
}

/// True for a key that is not locked, and that a locked group would lock.
pub(crate) fn is_lockable(content: &EnvelopeContent) -> bool {
    key_lock::of(content) == Some(KeyLock::Unlocked(Unlocked::NotYet))
}

fn check_count(objects: usize) -> ApiResult<()> {
    if (1..=limits::OBJECTS_PER_REQUEST_MAX).contains(&objects) {
        return Ok(());
    }
    Err(ApiError::new(FailureKind::BadRequest, "a restore names one object, or both keys of a pair"))
}

fn refused(text: &str) -> ApiError {
    ApiError::new(FailureKind::Refused, text)
}

fn rotated() -> ApiError {
    refused("the group's SMK was rotated during the restore: run the command again")
}
