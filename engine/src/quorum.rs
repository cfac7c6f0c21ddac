//! What a member learns from a quorum: the read index, and that its state is that of the group.
//!
//! A member's state may lack what the primary has acknowledged. What the state has is safe to use, but what it lacks
//! may exist. So "not found" is only answered at the *read index*: the primary confirms with a quorum that it still
//! leads, names its committed index, and this member waits until it has applied that. Concurrent callers can share one
//! such barrier, but only one that begins after they have arrived.
//!
//! A data directory may also be old or foreign. So a member *confirms* its state once after each start, and destroys
//! nothing in its token before that.
//!
//! Without a quorum, all these waits would take their full time. So the patience counts from the loss of the primary,
//! and not from the request. A program that starts during an outage then does not wait again at every step.

use crate::context::{Context, SharedRuns, calls, consensus_failure};
use crate::reconciler::Progress;
use arc_swap::ArcSwapOption;
use keyraft_core::domain::{LogIndex, ObjectId};
use keyraft_core::events::Event;
use keyraft_core::mutant::Mutant;
use keyraft_core::{limits, mutant};
use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind, RetryAdvice};
use keyraft_state::{Object, Phase};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tracing::info;

/// How long a "not found" answer waits for the deletion to finish in a group with fencing: the longest lease,
/// plus the time that a token may take, plus a margin.
const DELETION_WAIT: Duration = Duration::from_secs(8);

/// A member's contact with a quorum.
#[derive(derive_new::new)]
pub(crate) struct Quorum {
    cx: Arc<Context>,
    progress: Arc<Progress>,
    /// True once a quorum has confirmed the state since this start.
    #[new(default)]
    confirmed: watch::Sender<bool>,
    /// The confirmed index.
    #[new(default)]
    confirmed_to: OnceLock<LogIndex>,
    /// Since when this member has had no contact with a primary. Every use of a key reads it.
    #[new(default)]
    silent_since: ArcSwapOption<Instant>,
    #[new(default)]
    barriers: SharedBarriers,
}

/// A barrier that has begun before a call may miss a change that was acknowledged in between.
type SharedBarriers = SharedRuns<(), ApiResult<LogIndex>>;

/// Repeats a read barrier while the primary changes, for as long as there is time.
async fn retry_barrier<F: Future<Output = ApiResult<LogIndex>>>(
    attempt: impl Fn() -> F,
    has_time: impl Fn() -> bool,
) -> ApiResult<LogIndex> {
    loop {
        match attempt().await {
            Err(failure) if failure.retry_advice() != RetryAdvice::Fail && has_time() => {
                tokio::time::sleep(limits::RETRY_PAUSE).await;
            }
            result => return result,
        }
    }
}

impl Quorum {
    /// Checks whether this member has contact with a primary. Called every [`limits::SELF_CHECK_INTERVAL`].
    /// Only these checks count, so that a process that was stopped for a while does not mistake its own pause
    /// for the silence of others.
    pub fn update_primary_contact(&self) {
        let has_contact = self.cx.has_primary_contact();
        if has_contact == self.has_lost_primary() {
            self.silent_since.store((!has_contact).then(|| self.cx.clock.now().into()));
        }
    }

    fn silent_since(&self) -> Option<Instant> {
        self.silent_since.load().as_deref().copied()
    }

    /// The remaining time of a wait for a quorum. It ends [`limits::QUORUM_WAIT`] after this member lost
    /// its primary, whenever the request arrived. So while there is no quorum, a new program does not have to
    /// wait again at every step.
    pub fn quorum_patience(&self, patience: Duration) -> Duration {
        self.silence().map_or(patience, |silence| limits::QUORUM_WAIT.saturating_sub(silence).min(patience))
    }

    /// For how long this member has been without a primary. None if it has one.
    fn silence(&self) -> Option<Duration> {
        if self.cx.has_primary_contact() {
            return None;
        }
        let since = self.silent_since();
        Some(since.map_or(Duration::ZERO, |since| self.cx.clock.now().saturating_duration_since(since)))
    }

    async fn wait_for_silence(&self, limit: Duration) {
        while self.silence() < Some(limit) {
            tokio::time::sleep(limits::RETRY_PAUSE).await;
        }
    }

    /// Returns once there has been no quorum for [`limits::QUORUM_WAIT`].
    pub async fn wait_until_quorum_is_lost(&self) {
        self.wait_for_silence(limits::QUORUM_WAIT).await;
    }

    /// Makes a change, unless this member has been without a primary for longer than two elections can explain.
    pub async fn fail_after_lost_quorum<T>(
        &self,
        change: impl Future<Output = ApiResult<T>>,
    ) -> ApiResult<T> {
        let limit = limits::QUORUM_WAIT + 2 * self.cx.consensus.election_time();
        let (kind, outcome) = if self.silence() >= Some(limit) {
            (FailureKind::NoQuorum, "was not made")
        } else {
            tokio::select! {
                biased;
                result = change => return result,
                () = self.wait_for_silence(limit) => (FailureKind::Deadline, "may still happen"),
            }
        };
        let member = self.cx.named(self.cx.me);
        let text = format!(
            "{member} has reached no quorum for {limit:?}, and the change {outcome}: see 'keyraft status'"
        );
        Err(ApiError::new(kind, text))
    }

    /// Waits until this member's state has everything that was acknowledged before this call.
    pub async fn wait_confirmed_index(&self) -> ApiResult<LogIndex> {
        self.cx.check_own_history()?;
        let Some(leader) = self.cx.consensus.current_leadership().leader else {
            return Err(ApiError::new(FailureKind::NoQuorum, "the group has no primary now"));
        };
        let index = match leader == self.cx.me {
            true => self.cx.consensus.read_index().await.map_err(|e| consensus_failure(&e))?,
            false => self.cx.call_primary(leader, calls::read_index(), limits::ATTEMPT).await?,
        };
        let deadline = tokio::time::Instant::now() + limits::ATTEMPT;
        self.cx.wait_applied(index, limits::ATTEMPT).await?;
        // A member with another history may have reached the same index.
        tokio::time::timeout_at(deadline, self.cx.consensus.wait_compared_by(leader)).await.map_err(
            |_| {
                let text = format!(
                    "the primary {leader} has not compared its history with that of {}",
                    self.cx.named(self.cx.me)
                );
                ApiError::new(FailureKind::Deadline, text)
            },
        )?;
        Ok(index)
    }

    /// The same, with one request to the primary for all concurrent callers. It is repeated while the primary changes, for
    /// at most `patience`.
    pub async fn share_confirmed_index(&self, patience: Duration) -> ApiResult<LogIndex> {
        let attempt = || async {
            let barrier = Box::pin(self.wait_confirmed_index());
            // With its lease the primary sends nothing, so sharing would only add a wait.
            match self.cx.consensus.current_leadership().is_me {
                true => barrier.await,
                false => self.barriers.join((), |_| barrier).await,
            }
        };
        let attempts = retry_barrier(attempt, || true);
        let no_quorum = |_| Err(ApiError::new(FailureKind::NoQuorum, "no quorum of members is reachable"));
        tokio::time::timeout(self.quorum_patience(patience), attempts).await.unwrap_or_else(no_quorum)
    }

    /// Waits until this member has applied an entry that a caller has seen. If that takes a moment, it asks the primary,
    /// which is in no hurry with a follower that has no callers.
    pub async fn wait_seen_index(&self, seen: LogIndex) -> ApiResult<()> {
        let ask = async {
            tokio::time::sleep(limits::COMMIT_NOTICE_DELAY * 2).await;
            let _ = self.share_confirmed_index(limits::SEEN_WAIT).await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            applied = self.cx.wait_applied(seen, limits::SEEN_WAIT) => applied,
            never = ask => never,
        }
    }

    /// Like [`Self::wait_confirmed_index`], and until the index of objects has them too.
    pub async fn wait_read_index(&self) -> ApiResult<LogIndex> {
        let index = self.wait_confirmed_index().await?;
        // The reconciler has not started, and no request that passes the gate needs its index.
        if self.cx.awaits_upgrade() {
            return Ok(index);
        }
        // Entries that change no object, such as PIN attempts, do not change the index of objects and do not
        // wake the reconciler.
        let needed = self.cx.state.objects_changed().min(index);
        self.cx.state.hurry_changes();
        let mut scanned = self.progress.scanned();
        let indexed = tokio::time::timeout(limits::OVERALL, scanned.wait_for(|at| *at >= needed)).await;
        match indexed {
            Ok(Ok(_)) => Ok(index),
            _ => Err(ApiError::new(
                FailureKind::Busy,
                format!("{} is still catching up: try again", self.cx.named(self.cx.me)),
            )),
        }
    }

    /// The same, but retried while the primary changes.
    pub async fn wait_read_index_with_retry(&self) -> ApiResult<LogIndex> {
        if mutant::is_on(Mutant::SkipReadBarrier) {
            return Ok(self.cx.state.read(|state| state.applied()));
        }
        self.retry_read_index(limits::OVERALL).await
    }

    /// Waits for the read index unless that takes long, or the quorum is known to be lost. True if it was reached.
    pub async fn catch_up(&self, patience: Duration) -> bool {
        let reached = tokio::time::timeout(self.quorum_patience(patience), self.wait_read_index_with_retry());
        matches!(reached.await, Ok(Ok(_)))
    }

    /// Repeats [`Self::wait_read_index`] while the primary changes, but begins no attempt after `time`.
    pub async fn retry_read_index(&self, time: Duration) -> ApiResult<LogIndex> {
        let deadline = self.cx.clock.now() + time;
        retry_barrier(|| self.wait_read_index(), || self.cx.clock.now() < deadline).await
    }

    /// In a group with fencing: waits until all deletions that this member has applied are complete. Before
    /// that, another member may still use the key, and a caller that knows that it is deleted must not
    /// observe that. While some member has not confirmed fencing, no deletion completes, and this is not
    /// guaranteed.
    pub async fn wait_deletions_finished(&self) -> ApiResult<()> {
        let is_deleting = |row: &Object| matches!(row.phase, Phase::Deleting(_));
        let mut applied = self.cx.state.applied();
        let mut deletions: Vec<ObjectId> = self.cx.state.read(|state| {
            state.pending_objects().filter(|(_, row)| is_deleting(row)).map(|(id, _)| id).collect()
        });
        let finished = async {
            loop {
                // Marked as seen before the check, so that an entry applied after it wakes this task again.
                applied.borrow_and_update();
                let fence_confirmed = self.cx.state.read(|state| {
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
        match tokio::time::timeout(DELETION_WAIT, finished).await {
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
    pub async fn wait_for_deletions(&self, result: ApiResult<Answer>) -> ApiResult<Answer> {
        if result.as_ref().is_err_and(ApiError::is_not_found) {
            self.wait_deletions_finished().await?;
        }
        result
    }

    /// Confirms once after a start that this member's state is that of the group.
    pub async fn confirm_loop(self: Arc<Self>, mut has_checked_own_address: watch::Receiver<bool>) {
        // A copy of the only voter would be its own quorum.
        if self.cx.consensus.voters().len() == 1
            && has_checked_own_address.wait_for(|checked| *checked).await.is_err()
        {
            return;
        }
        loop {
            if let Ok(index) = self.wait_read_index().await {
                self.confirmed_to.get_or_init(|| index);
                info!(
                    code = Event::StateConfirmed.code(), member = %self.cx.me,
                    "a quorum has confirmed this member's state"
                );
                self.confirmed.send_replace(true);
                return;
            }
            tokio::time::sleep(limits::RETRY_PAUSE).await;
        }
    }

    pub fn is_confirmed(&self) -> bool {
        self.confirmed_to.get().is_some()
    }

    pub fn confirmation(&self) -> watch::Receiver<bool> {
        self.confirmed.subscribe()
    }

    /// True once the token was compared with the confirmed state.
    pub fn is_token_compared(&self) -> bool {
        self.confirmed_to.get().is_some_and(|to| self.progress.reached() >= *to)
    }

    /// True if the last regular check has found no primary.
    pub fn has_lost_primary(&self) -> bool {
        self.silent_since().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep, timeout};

    /// Each caller has its arrival and its patience, in ms. Returns when the barrier of each began, which takes 10 ms.
    async fn beginnings<const N: usize>(callers: [(u64, u64); N]) -> Vec<Option<u64>> {
        let (barriers, start) = (&SharedBarriers::default(), Instant::now());
        let call = |(arrival, patience)| async move {
            sleep(Duration::from_millis(arrival)).await;
            let barrier = async {
                let began = start.elapsed().as_millis() as u64;
                sleep(Duration::from_millis(10)).await;
                Ok(LogIndex(began))
            };
            Some(timeout(Duration::from_millis(patience), barriers.join((), |_| barrier)).await.ok()?.ok()?.0)
        };
        futures::future::join_all(callers.map(call)).await
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_only_a_barrier_that_begins_after_their_arrival() {
        assert_eq!(beginnings([(0, 99), (2, 99), (4, 99), (12, 99)]).await, [0, 10, 10, 20].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn another_caller_takes_over_a_cancelled_barrier() {
        assert_eq!(beginnings([(0, 99), (2, 3), (4, 99)]).await, [Some(0), None, Some(10)]);
        assert_eq!(beginnings([(0, 99), (2, 13), (4, 99)]).await, [Some(0), None, Some(15)]);
    }
}
