//! `backup restore --key` at the primary: creates objects that the holder of the recovery key has wrapped for the
//! current generation.

use crate::context::Context;
use crate::envelope::{EnvelopeError, EnvelopeKey, open_bytes, seal_bytes};
use crate::keyring::{Keyring, may_pass_by_value};
use crate::objects::{Destination, ObjectSource, Objects};
use crate::quorum::Quorum;
use crate::virtual_slot::key_lock;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Envelope, EnvelopeContent, Generation, KeyLock, ObjectId,
    PartitionId, Unlocked, WrapAlgorithm,
};
use keyraft_core::{codec, limits};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, BackupAnswer, Change, FailureKind, KeyRestoreRequest, RestoreTarget,
};
use keyraft_state::{Command, State};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Instant;

const PURPOSE: &[u8] = b"keyraft restored objects";

/// What the holder of the recovery key sends. If it were not authenticated, any operator could give a wrapped key other
/// attributes.
#[derive(Serialize, Deserialize)]
pub(crate) struct RestoredObjects {
    pub protected: bool,
    /// Each with its origin.
    pub objects: Vec<(ObjectId, EnvelopeContent)>,
}

impl RestoredObjects {
    pub fn seal(&self, key: &EnvelopeKey, nonce: [u8; 12]) -> Result<Envelope, EnvelopeError> {
        seal_bytes(key, PURPOSE, &codec::encode_secret(self)?, nonce)
    }

    fn open(key: &EnvelopeKey, sealed: &Envelope) -> Result<Self, EnvelopeError> {
        Ok(codec::decode(&open_bytes(key, PURPOSE, sealed)?, limits::ENVELOPE_MAX_BYTES)?)
    }
}

/// The group's side of a restore of chosen objects.
#[derive(derive_new::new)]
pub(crate) struct KeyRestores {
    cx: Arc<Context>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    objects: Arc<Objects>,
    /// Two restores of the same object must not both find that it is missing.
    #[new(default)]
    running: tokio::sync::Mutex<()>,
}

impl KeyRestores {
    pub async fn execute(&self, request: KeyRestoreRequest, until: Instant) -> ApiResult<Answer> {
        self.quorum.wait_read_index_with_retry().await?;
        Ok(Answer::Backup(match request {
            KeyRestoreRequest::Prepare(origins) => {
                BackupAnswer::Prepared(self.prepare(&origins).await?.into())
            }
            KeyRestoreRequest::Create { change, partition, generation, objects } => {
                BackupAnswer::Restored(self.create(change, partition, generation, &objects, until).await?)
            }
            KeyRestoreRequest::LockedSmk(generation) => {
                BackupAnswer::LockedSmk(self.cx.state.read(|state| state.locked_smk(generation).cloned()))
            }
        }))
    }

    async fn prepare(&self, origins: &[ObjectId]) -> ApiResult<RestoreTarget> {
        let generation = self.keyring.writable_generation().await?;
        let smk = self.cx.state.read(|state| state.smks().find(|smk| smk.generation == generation).cloned());
        let smk = smk.ok_or_else(rotated)?;
        Ok(RestoreTarget {
            generation,
            recovery: smk
                .recovery
                .ok_or_else(|| refused("this group has no recovery key, and so no backups"))?,
            self_blob: smk.self_blob,
            cloning: self.keyring.transfer_mode(generation)?.cloning,
            existing: self.existing(origins)?,
        })
    }

    fn existing(&self, origins: &[ObjectId]) -> ApiResult<Vec<Option<(ObjectId, PartitionId)>>> {
        if !(1..=limits::OBJECTS_PER_REQUEST_MAX).contains(&origins.len()) {
            return Err(ApiError::new(
                FailureKind::BadRequest,
                "a restore names one object, or both keys of a pair",
            ));
        }
        Ok(self.cx.state.read(|state| {
            let found = origins.iter().map(|origin| state.object_with_origin(*origin));
            found.map(|id| id.map(|id| (id, state.placement(id).partition))).collect()
        }))
    }

    async fn create(
        &self,
        change: Change,
        partition: PartitionId,
        generation: Generation,
        sealed: &Envelope,
        until: Instant,
    ) -> ApiResult<Vec<ObjectId>> {
        let _running = self.running.lock().await;
        let context = self.keyring.request_context(change.request, change.watermark, &(partition, sealed))?;
        let key = self.keyring.envelope_key(generation).map_err(|_| rotated())?;
        let RestoredObjects { protected, objects } = RestoredObjects::open(&key, sealed)
            .map_err(|_| refused("the sender has not proved that it has the group's recovery key"))?;
        let (origins, contents): (Vec<_>, Vec<_>) = objects.into_iter().unzip();
        if self.cx.repeated(&context)?.is_none() {
            // A removed member may know the envelope key of an older generation.
            if generation != self.keyring.writable_generation().await? {
                return Err(rotated());
            }
            if let Some((object, _)) = self.existing(&origins)?.into_iter().flatten().next() {
                return Err(refused(&format!("the key already exists as object {object}")));
            }
        }
        let contents = contents.into_iter().map(|content| Ok((generation, self.accept(content)?)));
        let source = ObjectSource::Delegated(contents.collect::<ApiResult<_>>()?);
        let to = Destination { protected, ..Destination::of_operator(partition) };
        let created = self.objects.create_and_replicate(context, &source, &to, until).await?;
        self.cx
            .propose_simple(Command::RecordOrigins(created.iter().copied().zip(origins).collect()))
            .await?;
        Ok(created)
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

fn refused(text: &str) -> ApiError {
    ApiError::new(FailureKind::Refused, text)
}

fn rotated() -> ApiError {
    refused("the group's SMK was rotated during the restore: run the command again")
}
