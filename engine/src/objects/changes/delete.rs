//! Deletes objects.

use crate::blocking::spawn_blocking;
use crate::context::{failpoints, internal, rejection_failure, unexpected};
use crate::objects::{Objects, SlotResult};
use crate::transport::random_bytes;
use cryptoki_sys::{CKR_FUNCTION_REJECTED, CKR_OBJECT_HANDLE_INVALID};
use futures::{StreamExt, stream};
use keyraft_core::domain::{AttributeType as A, ClientId, ObjectId, RequestId};
use keyraft_core::limits;
use keyraft_policy::Permit;
use keyraft_policy::key_uses::may_touch;
use keyraft_protocol::{ApiError, ApiResult, Change, FailureKind, SlotAnswer};
use keyraft_state::{Command, CommandResult, DeletionKind, ObjectChange, Rejection, RequestState, State};
use std::time::Instant;

impl Objects {
    /// Deletes an object. Runs at the primary.
    pub(crate) async fn delete(
        &self,
        change: Change,
        object: ObjectId,
        permit: &Permit<'_>,
        kind: DeletionKind,
    ) -> SlotResult {
        self.prevent_fallback(permit, object, kind == DeletionKind::Forced).await?;
        let objects = vec![object];
        let request = self.keyring.request_context(change.request, change.watermark, &objects)?;
        let removal = match self.new_tombstone(object, permit) {
            Some(tombstone) => ObjectChange::Destroy(object, kind, tombstone),
            None => ObjectChange::Remove { objects, at: self.cx.clock.unix(), kind },
        };
        let remove = Command::of_objects(request, permit.author(), removal);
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
        failpoints::point("delete.removed").await;
        let state = self.wait_finished(request.id, state).await?;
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
    pub(crate) async fn delete_everything(&self, permit: &Permit<'_>) -> ApiResult<()> {
        if let Some(object) =
            self.cx.state.read(|state| state.protected_after(permit.partition(), None).next())
        {
            let text = format!(
                "nothing was deleted, because object {object} is protected: see 'keyraft key unprotect'"
            );
            return Err(ApiError::pkcs11(CKR_FUNCTION_REJECTED, text));
        }
        let nonce = random_bytes().map_err(internal)?;
        let (objects, client) = self.cx.state.read(|state| {
            let active =
                state.objects().filter(|(id, _)| state.content_in(permit.partition(), *id).is_some());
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
            let watermark = sequence.saturating_sub(limits::CLEARING_DELETIONS_MAX as u64);
            let change = Change { request: RequestId { client, sequence }, watermark };
            self.delete(change, object, permit, DeletionKind::Ordinary)
        });
        let mut ends = stream::iter(deletions).buffered(limits::CLEARING_DELETIONS_MAX);
        while let Some(end) = ends.next().await {
            match end {
                Err(failure) if !failure.is_not_found() => return Err(failure),
                _ => {}
            }
        }
        Ok(())
    }

    /// Deletes an object. Runs at the primary.
    pub(crate) async fn slot_destroy(
        &self,
        change: Change,
        object: ObjectId,
        permit: &Permit<'_>,
        kind: DeletionKind,
        until: Instant,
    ) -> SlotResult {
        if self.cx.state.read(|state| state.request(change.request)).is_none() {
            let found =
                Box::pin(self.linearizable_lookup(permit.partition(), object, CKR_OBJECT_HANDLE_INVALID));
            let name = self.cx.run_until(until, found).await?;
            let (traits, _) = self.known_key(object, name)?;
            may_touch(&traits, A::DESTROYABLE, permit)?;
        }
        self.delete(change, object, permit, kind).await
    }
}
