//! Lists, restores and expires the deleted objects that are kept.

use super::{Destination, ObjectSource, Objects, SlotResult};
use crate::context::{Tasks, rejection_failure};
use crate::timer::next_tick;
use crate::virtual_slot::visible;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ContentKey, EnvelopeContent, LogIndex, ObjectId, PartitionId};
use keyraft_core::{codec, limits};
use keyraft_policy::Permit;
use keyraft_policy::key_values::remove_secret_value;
use keyraft_policy::names::Origin;
use keyraft_protocol::{
    ApiError, ApiResult, Change, CreatedObject, DeletedObject, FailureKind, KeyRef, SlotAnswer,
};
use keyraft_state::{Command, State};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;
use tokio::time::timeout;
use tracing::debug;

impl Objects {
    /// Without a quorum, this member answers from its own state.
    pub(super) async fn list_deleted(&self, permit: &Permit<'_>, after: Option<ObjectId>) -> SlotResult {
        let partition = permit.partition();
        self.quorum.catch_up(limits::FIND_WAIT).await;
        let pinned = self.cx.consensus.pin_applied();
        let (mut objects, mut bytes) = (Vec::new(), 0);
        for row in pinned.state.kept_after(after).filter(|row| row.partition == partition) {
            if bytes >= limits::KEPT_PAGE_BYTES {
                return Ok(SlotAnswer::Deleted { objects, more: true });
            }
            let mut record = visible(&self.keyring.record(row.content)?);
            remove_secret_value(&mut record);
            // The time may have begun late. The timer steps rarely, so the date from it is used only if it is clearly later.
            let step = 2 * limits::KEPT_AGING_INTERVAL.as_millis() as u64;
            let slack = if row.awaits_finality.is_some() { step.min(row.keep_ms / 2) } else { step };
            let left = pinned.state.kept_for_ms(row).saturating_sub(slack);
            let by_timer = if left > 0 { self.cx.clock.unix().0.saturating_add(left) } else { 0 };
            let until = UnixMillis(row.deleted.0.saturating_add(row.keep_ms).max(by_timer));
            let listed = DeletedObject {
                object: row.content.object,
                record,
                by: row.by.clone(),
                deleted: row.deleted,
                until,
            };
            bytes += codec::encoded_len(&listed).unwrap_or(limits::KEPT_PAGE_BYTES);
            objects.push(listed);
        }
        Ok(SlotAnswer::Deleted { objects, more: false })
    }

    /// Creates new objects from kept ones. Runs at the primary.
    pub(super) async fn restore_deleted(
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
            .run_until(until, Box::pin(async { Ok::<_, ApiError>(self.lock_restores().await) }))
            .await?;
        // Read first: if an earlier attempt has used the objects up, the request table then has its result.
        let kept = self.open_kept(partition, deleted);
        let ids = match self.cx.repeated(&context)? {
            Some(state) => self.created(self.wait_finished(context.id, state).await?)?,
            None => {
                let kept = kept?;
                self.cx.run_until(until, Box::pin(self.check_not_restored(&kept))).await?;
                let to = Destination { origin: Origin::Kept, ..Destination::new(permit) };
                self.create_and_replicate(context, &ObjectSource::Kept(kept), &to, until).await?
            }
        };
        let created = |id| CreatedObject {
            key: KeyRef::Object(id),
            record: None,
            warnings: self.exclusion_warnings(id),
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
            let name = pinned.state.kept_in(partition, *id).map_err(|why| rejection_failure(&why))?.content;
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

    pub fn spawn_tasks(self: &Arc<Self>, tasks: &mut Tasks) {
        tasks.spawn(self.clone().age_kept_objects());
        tasks.spawn(self.clone().erase_unused_envelopes());
        tasks.spawn(self.clone().expire_streams());
        tasks.spawn(self.clone().report_uses());
        tasks.spawn(self.clone().maintain_values());
    }

    /// Every member measures the time since the timer's last step, so a change of the primary loses none.
    async fn age_kept_objects(self: Arc<Self>) {
        let last_step = || self.cx.state.read(State::kept_marks).aged;
        loop {
            let (since, start) = (last_step(), self.cx.clock.now());
            while last_step() == since {
                next_tick(limits::KEPT_CHECK_INTERVAL).await;
                let elapsed = self.cx.clock.now().saturating_duration_since(start);
                if self.cx.leads()
                    && self.cx.state.read(State::next_aging).is_some_and(|due| due <= elapsed)
                    && self.cx.check_no_conflicts().is_ok()
                {
                    self.step_timer(since, elapsed.as_millis() as u64).await;
                }
            }
        }
    }

    async fn step_timer(&self, since: LogIndex, elapsed_ms: u64) {
        let mut due = self.cx.state.read(|state| {
            Vec::from_iter(state.expiring(elapsed_ms).map(|row| (row.partition, row.content.object)))
        });
        let step = Command::AgeKept { since, elapsed_ms };
        if let Ok(Err(failure)) = timeout(limits::OVERALL, self.cx.propose(step)).await {
            debug!(%failure, "the expiry of deleted objects is repeated");
        }
        self.cx.state.read(|state| due.retain(|(_, id)| state.kept(*id).is_none()));
        self.audit.audit_expiry(due);
    }
}

fn not_a_pair() -> ApiError {
    ApiError::new(
        FailureKind::BadRequest,
        "a restore names one deleted object or a key pair: restore others separately",
    )
}
