//! What reads of objects wait for, and their content. "Not found" is only answered at the read index.

use super::{Core, consensus_failure};
use crate::envelope;
use keyraft_core::domain::{AttributeRecord, ContentKey, EnvelopeContent, LogIndex, ObjectId};
use keyraft_core::mutant::Mutant;
use keyraft_core::{limits, mutant};
use keyraft_protocol::{Answer, ApiError, FailureKind, MemberAnswer, MemberRequest};
use keyraft_state::{Object, Phase};
use std::time::Duration;

impl Core {
    /// True if this member has contact with a primary, or is the primary and has contact with a quorum.
    pub(super) fn has_primary_contact(&self) -> bool {
        self.consensus.has_leader_contact(limits::MEMBER_DEAD)
    }

    /// Checks whether this member has contact with a primary. Called every [`limits::SELF_CHECK_INTERVAL`].
    /// Only these checks count, so that a process that was stopped for a while does not mistake its own pause
    /// for the silence of others.
    pub(super) fn update_primary_contact(&self) {
        let has_contact = self.has_primary_contact();
        let mut silent_since = self.readiness.silent_since.lock();
        *silent_since = if has_contact { None } else { silent_since.or_else(|| Some(self.clock.now())) };
    }

    /// The remaining time of a wait for a quorum. It ends [`limits::QUORUM_WAIT`] after this member lost
    /// its primary, whenever the request arrived. So while there is no quorum, a new program does not have to
    /// wait again at every step.
    pub(super) fn quorum_patience(&self, patience: Duration) -> Duration {
        if self.has_primary_contact() {
            return patience;
        }
        let silent_for =
            self.readiness.silent_since.lock().map(|since| self.clock.now().saturating_duration_since(since));
        limits::QUORUM_WAIT.saturating_sub(silent_for.unwrap_or_default()).min(patience)
    }

    /// Returns once there has been no quorum for [`limits::QUORUM_WAIT`].
    pub(super) async fn wait_until_quorum_is_lost(&self) {
        while !self.quorum_patience(limits::QUORUM_WAIT).is_zero() {
            tokio::time::sleep(limits::RETRY_PAUSE).await;
        }
    }

    /// Waits until this member has applied an index.
    pub async fn wait_applied(&self, index: LogIndex, limit: Duration) -> Result<(), ApiError> {
        let mut applied = self.state.applied();
        let reached = tokio::time::timeout(limit, applied.wait_for(|at| *at >= index)).await;
        match reached {
            Ok(Ok(_)) => Ok(()),
            _ => Err(ApiError::new(
                FailureKind::Deadline,
                format!("{} did not reach log index {index} in time", self.named(self.me)),
            )),
        }
    }

    /// Waits until this member has applied everything that was acknowledged before this call.
    pub(super) async fn wait_read_index(&self) -> Result<LogIndex, ApiError> {
        let leadership = self.consensus.current_leadership();
        let index = match leadership.leader {
            Some(leader) if leader == self.me => {
                self.consensus.read_index().await.map_err(|e| consensus_failure(&e))?
            }
            Some(leader) => {
                match self.call_primary(leader, MemberRequest::ReadIndex, limits::ATTEMPT).await? {
                    MemberAnswer::ReadIndex(index) => index,
                    _ => {
                        return Err(ApiError::new(
                            FailureKind::Internal,
                            "the primary sent an unexpected answer",
                        ));
                    }
                }
            }
            None => return Err(ApiError::new(FailureKind::NoQuorum, "the group has no primary now")),
        };
        self.wait_applied(index, limits::ATTEMPT).await?;
        // Entries that change no object, such as PIN attempts, do not change the index of objects and do not
        // wake the reconciler.
        let needed = self.state.objects_changed().min(index);
        let mut scanned = self.local.progress.scanned();
        let indexed = tokio::time::timeout(limits::OVERALL, scanned.wait_for(|at| *at >= needed)).await;
        match indexed {
            Ok(Ok(_)) => Ok(index),
            _ => Err(ApiError::new(
                FailureKind::Busy,
                format!("{} is still catching up: try again", self.named(self.me)),
            )),
        }
    }

    /// The same, but retried while the primary changes.
    pub(super) async fn wait_read_index_with_retry(&self) -> Result<LogIndex, ApiError> {
        if mutant::is_on(Mutant::SkipReadBarrier) {
            return Ok(self.state.read(|state| state.applied()));
        }
        self.retry_read_index(limits::OVERALL).await
    }

    /// Repeats [`Core::wait_read_index`] while the primary changes, but begins no attempt after `time`.
    pub(super) async fn retry_read_index(&self, time: Duration) -> Result<LogIndex, ApiError> {
        let deadline = self.clock.now() + time;
        loop {
            match self.wait_read_index().await {
                Err(failure)
                    if failure.retry_advice() != keyraft_protocol::RetryAdvice::Fail
                        && self.clock.now() < deadline =>
                {
                    tokio::time::sleep(limits::RETRY_PAUSE).await;
                }
                other => return other,
            }
        }
    }

    /// In a group with fencing: waits until all deletions that this member has applied are complete. Before
    /// that, another member may still use the key, and a caller that knows that it is deleted must not
    /// observe that. While some member has not confirmed fencing, no deletion completes, and this is not
    /// guaranteed.
    pub(super) async fn wait_deletions_finished(&self) -> Result<(), ApiError> {
        let is_deleting = |row: &Object| matches!(row.phase, Phase::Deleting(_));
        let mut applied = self.state.applied();
        let mut deletions: Vec<ObjectId> = self.state.read(|state| {
            state.pending_objects().filter(|(_, row)| is_deleting(row)).map(|(id, _)| id).collect()
        });
        let finished = async {
            loop {
                // Marked as seen before the check, so that an entry applied after it wakes this task again.
                applied.borrow_and_update();
                let fence_confirmed = self.state.read(|state| {
                    deletions.retain(|id| state.object(*id).is_some_and(is_deleting));
                    state.fence().is_some_and(|fence| fence.unconfirmed.is_empty())
                });
                if deletions.is_empty() || !fence_confirmed {
                    return true;
                }
                if applied.changed().await.is_err() {
                    return false;
                }
            }
        };
        match tokio::time::timeout(limits::DELETION_WAIT, finished).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(ApiError::new(FailureKind::Stopping, "this member is stopping")),
            Err(_) => {
                let text = "a deletion is in progress, and not every member has finished it in time: try \
                            again";
                Err(ApiError::new(FailureKind::Busy, text))
            }
        }
    }

    /// The result of a request. In a group with fencing, "not found" is answered only when no member can use
    /// the object any more.
    pub(super) async fn wait_for_deletions(
        &self,
        result: Result<Answer, ApiError>,
    ) -> Result<Answer, ApiError> {
        if result.as_ref().is_err_and(ApiError::is_not_found) {
            self.wait_deletions_finished().await?;
        }
        result
    }

    /// In a group with fencing: waits for the read index, so that reads of an object's attributes are
    /// linearizable. A member without a lease refuses immediately.
    pub(super) async fn wait_read_index_if_fenced(&self) -> Result<(), ApiError> {
        if !self.needs_lease() {
            return Ok(());
        }
        self.check_lease()?;
        let Ok(result) = tokio::time::timeout(limits::FIND_WAIT, self.wait_read_index_with_retry()).await
        else {
            self.check_lease()?;
            return Err(ApiError::new(FailureKind::NoQuorum, "no quorum of members is reachable"));
        };
        result.map(drop)
    }

    /// The envelope name of a finalized object.
    pub(super) fn active_content(&self, object: ObjectId) -> Option<ContentKey> {
        self.state.read(|state| {
            state.object(object).filter(|row| row.phase == Phase::Active).map(|row| row.content)
        })
    }

    /// Decrypts an object's record.
    pub(super) fn record(&self, name: ContentKey) -> Result<AttributeRecord, ApiError> {
        Ok(self.content(name)?.record)
    }

    /// Decrypts an object's content.
    pub(super) fn content(&self, name: ContentKey) -> Result<EnvelopeContent, ApiError> {
        let internal = |e: String| ApiError::new(FailureKind::Internal, e);
        let envelope = self
            .state
            .content(name)
            .map_err(|e| internal(format!("the store cannot read object {name}: {e}")))?
            .ok_or_else(|| internal(format!("the store lacks the content of object {name}")))?;
        let key = self.envelope_key(name.generation)?;
        envelope::open(&key, self.group, name, &envelope).map_err(|e| internal(e.to_string()))
    }
}
