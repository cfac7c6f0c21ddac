//! Decides whether this member may use its keys now. Uses need no quorum, so that applications survive the loss of most
//! members. But a member must not serve keys that the group has deleted or replaced without it, and has to find that
//! out by itself.
//!
//! A member does not serve while its token fails, while it is out of sync, or while it is a copy or has another
//! history. After a start it waits for a quorum to confirm its state, but only for a grace period, because it may be
//! the last survivor. There are three further rules:
//!
//! - In a group with fencing, it needs a lease from the primary. That is checked before and after each
//!   use.
//! - A member that was removed while it was away never receives that entry. It tells this from isolation
//!   because it reaches the others, and most of them refuse it.
//! - A standby member serves only while no active one does (`standby`).
//!
//! Each refusal has a kind of error that sends the caller to another member.

mod standby; // serves while no active member does

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use keyraft_core::domain::{LogIndex, MemberId, ObjectId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{
    ApiError, ApiResult, Channel, FailureKind, MemberAnswer, MemberRequest, Request, Response, TokenHealth,
};
use keyraft_state::SyncState;
use parking_lot::Mutex;
use tracing::{debug, info, warn};

use crate::context::{Context, Tasks};
use crate::discovery::Processes;
use crate::primary::{Lease, Primary};
use crate::quorum::Quorum;
use crate::reconciler::Progress;

/// Whether a member may use its keys.
#[derive(derive_new::new)]
pub(crate) struct Serving {
    cx: Arc<Context>,
    progress: Arc<Progress>,
    quorum: Arc<Quorum>,
    processes: Arc<Processes>,
    primary: Arc<Primary>,
    /// When this member started, which is the start of the isolation grace period.
    started: Instant,
    /// Its lease, in a group with fencing.
    #[new(default)]
    lease: Lease,
    /// The entry that enabled fencing, once this is stored on this member's disk.
    #[new(default)]
    fenced_since: Mutex<Option<LogIndex>>,
    /// True while this standby member serves, because no active one does.
    #[new(default)]
    standby_serves: AtomicBool,
    /// In active-passive mode: the other member that was last heard to serve.
    #[new(default)]
    serving_member: Mutex<Option<MemberId>>,
}

impl Serving {
    pub fn spawn_tasks(self: &Arc<Self>, tasks: &mut Tasks) {
        tasks.spawn(self.clone().lease_loop());
        tasks.spawn(self.clone().persist_fence_loop());
        tasks.spawn(self.clone().run_standby());
    }

    /// Checks whether this member may use keys now.
    pub fn check_may_use_keys(&self) -> ApiResult<()> {
        self.processes.check_not_copy()?;
        self.cx.check_own_history()?;
        self.cx.check_upgraded()?;
        self.check_token_works()?;
        self.check_lease()?;
        self.check_not_evicted()?;
        if self.awaiting_quorum() {
            let grace = limits::ISOLATION_GRACE.as_secs();
            let me = self.cx.named(self.cx.me);
            let text = format!("{me} has just started and waits up to {grace} s to hear from a quorum");
            return Err(ApiError::new(FailureKind::NotInSync, text));
        }
        let row = self.cx.state.read(|state| {
            let row = state.member(self.cx.me)?;
            Some((row.sync_state == SyncState::InSync, self.current_role(state, self.cx.me, row)))
        });
        match row {
            // The last of the checks, which `check_may_answer` leaves out.
            Some((true, serving_role)) => self.check_standby(serving_role),
            _ if self.cx.state.read(|state| state.lacks_locked_smk(self.cx.me)) => Err(ApiError::new(
                FailureKind::NotInSync,
                format!("{} waits for a ceremony: run 'keyraft ceremony request'", self.cx.named(self.cx.me)),
            )),
            _ => Err(ApiError::new(
                FailureKind::NotInSync,
                format!("{} is not in sync yet", self.cx.named(self.cx.me)),
            )),
        }
    }

    /// Checks whether this member may answer requests that need no key of the group. Standby members may too.
    pub fn check_may_answer(&self) -> ApiResult<()> {
        match self.check_may_use_keys() {
            Err(failure) if failure.kind == FailureKind::Standby => Ok(()),
            other => other,
        }
    }

    /// Why this member does not have a key although it may be in sync.
    pub fn exclusion_from(&self, object: ObjectId) -> Option<String> {
        let logged = self.cx.state.read(|state| state.object(object)?.excluded.get(&self.cx.me).cloned());
        logged.map(|refusal| refusal.reason).or_else(|| self.progress.refusal(object))
    }

    /// Fails from a failed health check of this member's token until one passes.
    pub fn check_token_works(&self) -> ApiResult<()> {
        if self.progress.token() == TokenHealth::Healthy {
            return Ok(());
        }
        Err(ApiError::new(
            FailureKind::TokenFailed,
            format!("the token of {} failed", self.cx.named(self.cx.me)),
        ))
    }

    /// True if an error means that this member does not serve at all now, and not only that it cannot execute
    /// this call.
    pub fn does_not_serve(&self, failure: &ApiError) -> bool {
        match failure.kind {
            FailureKind::Stopping => true,
            FailureKind::NotInSync | FailureKind::Standby | FailureKind::TokenFailed => {
                self.check_may_use_keys().is_err()
            }
            _ => false,
        }
    }

    /// True after a start until a quorum has confirmed this member's state, but not longer than the isolation
    /// grace period, unless this process may be a copy.
    pub fn awaiting_quorum(&self) -> bool {
        !self.quorum.is_confirmed() && (self.is_new() || self.processes.may_be_copy())
    }

    /// True after a start until this member has compared its token with the confirmed state, but not longer
    /// than the isolation grace period. It has all its keys, but a key counts only after it was checked.
    pub fn is_starting(&self) -> bool {
        self.is_new() && !self.quorum.is_token_compared()
    }

    /// True while `status` calls this member starting. What it knows of the group is then from before its start.
    pub fn awaits_confirmation(&self) -> bool {
        !self.quorum.is_confirmed()
            && self.cx.clock.now().saturating_duration_since(self.started) < limits::STARTING_MAX
            && self.check_not_evicted().is_ok()
    }

    fn is_new(&self) -> bool {
        self.cx.clock.now().saturating_duration_since(self.started) < limits::ISOLATION_GRACE
    }
}

// Recognizes that this member was removed, although it has never received that entry.

impl Serving {
    /// A member that was rolled back or away never receives the entry that removes it, and would serve deleted keys
    /// as if it were isolated. It recognizes that it is not: it reaches the others, and most of them refuse it.
    pub fn check_not_evicted(&self) -> ApiResult<()> {
        let is_confirmed = self.quorum.is_confirmed();
        let refuses = |id: &MemberId| counts_as_refusal(self.cx.links.refusal_age(*id), is_confirmed);
        let is_refused = |state: &keyraft_state::State| {
            let others = || state.members().map(|(id, _)| id).filter(|id| *id != self.cx.me);
            others().filter(refuses).count() * 2 > others().count()
        };
        let has_primary = is_confirmed && !self.quorum.has_lost_primary();
        if has_primary || !self.cx.state.read(is_refused) {
            return Ok(());
        }
        let text = format!(
            "the other members refuse {}, so its keys may be outdated. If it was removed, let it join \
             again. If its release is too old, upgrade it. If the others were restored from snapshots, it may have \
             the only copy of some keys: first run 'keyraft backup create' on its machine",
            self.cx.named(self.cx.me)
        );
        Err(ApiError::new(FailureKind::NotInSync, text))
    }
}

/// A member that lags refuses a new one too. So a process that a primary has confirmed counts only refusals that go on,
/// and still serves as the last survivor.
fn counts_as_refusal(age: Option<Duration>, is_confirmed: bool) -> bool {
    age.is_some_and(|age| !is_confirmed || age < limits::REFUSAL_LIFETIME)
}

// Fencing at a member: it requests leases, and uses keys only while it has one.

/// Timeout of one lease request.
const LEASE_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

impl Serving {
    /// Refuses operations that need a lease while this member has none. It is fast, because it is called
    /// before and after every use of a key.
    pub fn check_lease(&self) -> ApiResult<()> {
        if !self.cx.needs_lease()
            || mutant::is_on(Mutant::ServeWithoutALease)
            || self.lease.is_valid(self.cx.clock.boot())
        {
            return Ok(());
        }
        let me = self.cx.named(self.cx.me);
        let text = format!(
            "{me} is isolated: no primary with a quorum has answered it for {} ms, and the option \
             isolated_service is fence",
            limits::LEASE.as_millis()
        );
        Err(ApiError::new(FailureKind::NotInSync, text))
    }

    /// Sends one lease request. The lease starts now.
    async fn request_lease(&self, leader: Option<MemberId>) {
        // After a restart, this member's state may be older than what it had applied before.
        if !self.quorum.is_confirmed() {
            return;
        }
        let Some(leader) = leader else { return };
        let fenced_since = *self.fenced_since.lock();
        let sent = self.cx.clock.boot();
        let applied = self.cx.state.read(|state| state.applied());
        let granted = if leader == self.cx.me {
            let granted = self.primary.grant(self.cx.me, applied, fenced_since);
            matches!(tokio::time::timeout(LEASE_REQUEST_TIMEOUT, granted).await, Ok(Ok(())))
        } else {
            let request = Request::Member(MemberRequest::Lease { applied, fenced_since });
            let answer = self.cx.links.call(leader, Channel::Heartbeat, request, LEASE_REQUEST_TIMEOUT).await;
            matches!(answer, Ok(Response::Member(MemberAnswer::Acknowledged)))
        };
        if granted {
            self.lease.extend(sent);
        } else {
            debug!(%leader, "no lease was granted");
        }
    }

    /// Requests leases while fencing is enabled. Runs on every member, including the primary.
    async fn lease_loop(self: Arc<Self>) {
        let mut applied = self.cx.state.last_non_routine();
        let mut leadership = self.cx.consensus.leadership();
        loop {
            applied.borrow_and_update();
            if self.cx.needs_lease() {
                let leader = leadership.borrow_and_update().leader;
                self.request_lease(leader).await;
                tokio::select! {
                    () = tokio::time::sleep(limits::LEASE_REQUEST_INTERVAL) => {}
                    Ok(()) = leadership.changed() => {}
                }
            } else if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Stores on this member's disk that fencing is enabled, so that it is still known after a restart.
    async fn persist_fence_loop(self: Arc<Self>) {
        let mut applied = self.cx.state.last_non_routine();
        loop {
            applied.borrow_and_update();
            let since = self.cx.state.read(|state| state.fence().map(|fence| fence.since));
            let persisted = *self.fenced_since.lock();
            if let Some(since) = since.filter(|since| persisted != Some(*since)) {
                info!(
                    code = Event::FencingEnabled.code(), member = %self.cx.me,
                    "isolated_service is fence: this member uses keys only while it holds a lease"
                );
                match self.cx.consensus.persist_applied(since).await {
                    Ok(()) => *self.fenced_since.lock() = Some(since),
                    Err(error) => {
                        warn!(
                            code = Event::FencingNotSaved.code(), %error,
                            "this member has not saved yet that isolated_service is fence"
                        )
                    }
                }
                tokio::time::sleep(limits::RETRY_PAUSE).await;
                continue;
            }
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// In a group with fencing: waits for the read index, so that reads of an object's attributes are
    /// linearizable. A member without a lease refuses immediately.
    pub async fn wait_read_index_if_fenced(&self) -> ApiResult<()> {
        if !self.cx.needs_lease() {
            return Ok(());
        }
        self.check_lease()?;
        let Ok(result) =
            tokio::time::timeout(limits::FIND_WAIT, self.quorum.wait_read_index_with_retry()).await
        else {
            self.check_lease()?;
            return Err(ApiError::new(FailureKind::NoQuorum, "no quorum of members is reachable"));
        };
        result.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_refusal_counts_only_for_a_process_that_no_primary_has_confirmed() {
        let ages = [None, Some(limits::RECONNECT_MAX * 2), Some(limits::REFUSAL_LIFETIME)];
        assert_eq!(ages.map(|age| counts_as_refusal(age, true)), [false, true, false]);
        assert_eq!(ages.map(|age| counts_as_refusal(age, false)), [false, true, true]);
    }
}
