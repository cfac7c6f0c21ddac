//! Deletes objects, and restores and expires the deleted objects that a partition keeps.

use crate::blocking::spawn_blocking;
use crate::context::{failpoints, internal, rejection_failure, unexpected};
use crate::objects::Objects;
use crate::objects::call::SlotResult;
use crate::objects::creation::Destination;
use crate::objects::creation::plan::ObjectSource;
use crate::timer::next_tick;
use crate::transport::random_bytes;
use cryptoki_sys::{CKR_FUNCTION_REJECTED, CKR_OBJECT_HANDLE_INVALID};
use futures::{StreamExt, stream};
use keyraft_core::domain::{
    AttributeType as A, ClientId, ContentKey, EnvelopeContent, LogIndex, ObjectId, PartitionId, RequestId,
};
use keyraft_core::limits;
use keyraft_policy::Permit;
use keyraft_policy::key_uses::may_touch;
use keyraft_policy::names::{Origin, version_of};
use keyraft_protocol::{ApiError, ApiResult, Change, CreatedObject, FailureKind, KeyRef, SlotAnswer};
use keyraft_state::{Command, CommandResult, DeletionKind, ObjectChange, Rejection, RequestState, State};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;
use tokio::time::timeout;
use tracing::debug;

/// Parallel deletions while the virtual token is cleared.
const CLEARING_DELETIONS_MAX: usize = 32;

impl Objects {
    /// Deletes an object. Runs at the primary.
    pub async fn slot_destroy(
        &self,
        change: Change,
        object: ObjectId,
        permit: &Permit<'_>,
        kind: DeletionKind,
        until: Instant,
    ) -> SlotResult {
        // A repetition finds its object gone. The id of another request must not lead past the checks.
        let is_repeated = self.cx.state.read(|state| {
            state.request(change.request).is_some()
                && (!permit.is_scoped() || state.content_in(permit.partition(), object).is_none())
        });
        if !is_repeated {
            let found = Box::pin(self.lookup.linearizable_lookup(
                permit.partition(),
                object,
                CKR_OBJECT_HANDLE_INVALID,
            ));
            let name = self.cx.run_until(until, found).await?;
            let (traits, _) = self.lookup.known_key(object, name)?;
            may_touch(&traits, A::DESTROYABLE, permit)?;
        }
        self.delete(change, object, permit, kind).await
    }

    /// Deletes an object. Runs at the primary.
    pub async fn delete(
        &self,
        change: Change,
        object: ObjectId,
        permit: &Permit<'_>,
        kind: DeletionKind,
    ) -> SlotResult {
        let is_forced = kind == DeletionKind::Forced;
        let record = self.record_if_changeable(permit.partition(), object, is_forced);
        // No change of a ring's settings may reach a version between their hand-over and its deletion.
        let mut turn = None;
        if let Some(record) = record.filter(|record| version_of(record).is_some()) {
            turn = Some(Box::pin(self.names.lock()).await?);
            self.prevent_fallback(permit, object, &record).await?;
        }
        let objects = vec![object];
        let request = self.keyring.request_context(change.request, change.watermark, &objects)?;
        let removal = match self.reads.new_tombstone(object, permit) {
            Some(tombstone) => ObjectChange::Destroy(object, kind, tombstone),
            None => ObjectChange::Remove { objects, at: self.cx.clock.unix(), kind },
        };
        let remove = permit.command(request, removal);
        Box::pin(self.keyring.retire_labels(permit.author(), &[object])).await?;
        failpoints::point("delete.checked").await;
        let state = match self.cx.repeated(&request)? {
            Some(state) => state,
            None => match self.cx.propose(remove).await? {
                CommandResult::Request(state) => state,
                CommandResult::Rejected(rejection) => return Err(rejection_failure(&rejection)),
                other => return Err(unexpected(&other)),
            },
        };
        drop(turn);
        failpoints::point("delete.removed").await;
        let state = self.primary.wait_finished(request.id, state).await?;
        failpoints::point("delete.finalized").await;
        match state {
            RequestState::Removed(_) => Ok(SlotAnswer::Done),
            RequestState::Rejected(gone @ Rejection::NoSuchObject(_)) => {
                Err(ApiError::pkcs11(CKR_OBJECT_HANDLE_INVALID, gone))
            }
            RequestState::Rejected(rejection) => Err(rejection_failure(&rejection)),
            _ => Err(ApiError::new(FailureKind::Expired, "the request id was used for a creation")),
        }
    }

    /// Deletes all finalized objects of a partition. Repeating it continues with the remaining ones.
    pub async fn delete_everything(&self, permit: &Permit<'_>) -> ApiResult<()> {
        if let Some(object) =
            self.cx.state.read(|state| state.partitions().protected_after(permit.partition(), None).next())
        {
            let text = format!(
                "nothing was deleted, because object {object} is protected: see 'keyraft key unprotect'"
            );
            return Err(ApiError::pkcs11(CKR_FUNCTION_REJECTED, text));
        }
        let nonce = random_bytes().map_err(internal)?;
        let (objects, client) = self.cx.state.read(|state| {
            let active = state.objects().filter(|(id, _)| state.stored_in(permit.partition(), *id).is_some());
            let objects: Vec<ObjectId> = active.map(|(id, _)| id).collect();
            (objects, ClientId { born: state.applied(), nonce: u64::from_be_bytes(nonce) })
        });
        // A token must not end up half empty because the rest cannot be kept.
        let (state, by, all) = (self.cx.state.read(State::clone), permit.author(), objects.clone());
        let room = spawn_blocking(move || state.check_room_to_keep(&by, &all)).await.map_err(internal)?;
        room.map_err(|rejection| rejection_failure(&rejection))?;
        let deletions = objects.into_iter().zip(1u64..).map(|(object, sequence)| {
            // `buffered` yields the results in order, so when a deletion starts, the one that lies a full
            // window before it is complete.
            let watermark = sequence.saturating_sub(CLEARING_DELETIONS_MAX as u64);
            let change = Change { request: RequestId { client, sequence }, watermark };
            self.delete(change, object, permit, DeletionKind::Ordinary)
        });
        let mut ends = stream::iter(deletions).buffered(CLEARING_DELETIONS_MAX);
        while let Some(end) = ends.next().await {
            match end {
                Err(failure) if !failure.is_not_found() => return Err(failure),
                _ => {}
            }
        }
        Ok(())
    }

    /// Creates new objects from kept ones. Runs at the primary.
    pub async fn restore_deleted(
        &self,
        change: Change,
        deleted: &[ObjectId],
        permit: &Permit<'_>,
        until: Instant,
    ) -> SlotResult {
        let partition = permit.partition();
        if !(1..=limits::OBJECTS_PER_REQUEST_MAX).contains(&deleted.len()) {
            return Err(not_a_pair());
        }
        let context =
            self.keyring.request_context(change.request, change.watermark, &(partition, deleted))?;
        self.cx.run_until(until, Box::pin(self.quorum.wait_read_index_with_retry())).await?;
        let _restoring = self
            .cx
            .run_until(until, Box::pin(async { Ok::<_, ApiError>(self.identities.lock_restores().await) }))
            .await?;
        // Read first: if an earlier attempt has used the objects up, the request table then has its result.
        let kept = self.open_kept(partition, deleted);
        let ids = match self.cx.repeated(&context)? {
            Some(state) => self.creation.created(context.id, state).await?,
            None => {
                let kept = kept?;
                self.cx.run_until(until, Box::pin(self.identities.check_not_restored(&kept))).await?;
                let to = Destination { origin: Origin::Kept, ..Destination::new(permit) };
                self.creation.create_and_replicate(context, &ObjectSource::Kept(kept), &to, until).await?
            }
        };
        let created = |id| CreatedObject {
            key: KeyRef::Object(id),
            record: None,
            warnings: self.creation.exclusion_warnings(id),
        };
        Ok(SlotAnswer::Created(ids.into_iter().map(created).collect()))
    }

    fn open_kept(
        &self,
        partition: PartitionId,
        deleted: &[ObjectId],
    ) -> ApiResult<Vec<(ContentKey, EnvelopeContent)>> {
        let pinned = self.cx.consensus.pin_applied();
        let open = |id: &ObjectId| {
            let name = pinned
                .state
                .deleted()
                .kept_in(partition, *id)
                .map_err(|why| rejection_failure(&why))?
                .content;
            Ok((name, self.keyring.content(name)?))
        };
        let kept: Vec<(ContentKey, _)> = deleted.iter().map(open).collect::<ApiResult<_>>()?;
        // The members that cannot hold new objects are determined once for a request.
        let keys =
            kept.iter().map(|(_, content)| &content.record).filter(|record| record.class.is_resident());
        if BTreeSet::from_iter(keys.map(|record| record.algorithm)).len() > 1 {
            return Err(not_a_pair());
        }
        Ok(kept)
    }

    /// Every member measures the time since the timer's last step, so a change of the primary loses none.
    pub async fn age_kept_objects(self: Arc<Self>) {
        let last_step = || self.cx.state.read(|state| state.deleted().marks()).aged;
        loop {
            let (since, start) = (last_step(), self.cx.clock.now());
            while last_step() == since {
                next_tick(limits::KEPT_CHECK_INTERVAL).await;
                let elapsed = self.cx.clock.now().saturating_duration_since(start);
                if self.cx.leads()
                    && self.cx.state.read(|state| state.next_aging()).is_some_and(|due| due <= elapsed)
                    && self.cx.check_no_conflicts().is_ok()
                {
                    self.step_timer(since, elapsed.as_millis() as u64).await;
                }
            }
        }
    }

    async fn step_timer(&self, since: LogIndex, elapsed_ms: u64) {
        let mut due = self.cx.state.read(|state| {
            Vec::from_iter(
                state.deleted().expiring(elapsed_ms).map(|row| (row.partition, row.content.object)),
            )
        });
        let step = Command::AgeKept { since, elapsed_ms };
        if let Ok(Err(failure)) = timeout(limits::OVERALL, self.cx.propose(step)).await {
            debug!(%failure, "the expiry of deleted objects is repeated");
        }
        self.cx.state.read(|state| due.retain(|(_, id)| state.deleted().kept(*id).is_none()));
        self.audit.audit_expiry("key expire", due);
    }
}

fn not_a_pair() -> ApiError {
    ApiError::new(
        FailureKind::BadRequest,
        "a restore names one deleted object or a key pair: restore others separately",
    )
}
