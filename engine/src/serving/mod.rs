//! Decides whether this member may use its keys now. Uses need no quorum, so that applications survive the loss of most
//! members. But a member must not serve keys that the group has deleted or replaced without it, and has to find that
//! out by itself.
//!
//! A member does not serve while its token fails, while it is out of sync, or while it is a copy or has another
//! history. After a start it waits for a quorum to confirm its state, but only for a grace period, because it may be
//! the last survivor. Three further rules have files of their own:
//!
//! - `lease_task`: in a group with fencing, it needs a lease from the primary. That is checked before and after each
//!   use.
//! - `eviction`: a member that was removed while it was away never receives that entry. It tells this from isolation
//!   because it reaches the others, and most of them refuse it.
//! - `standby`: a standby member serves only while no active one does.
//!
//! Each refusal has a kind of error that sends the caller to another member.

mod eviction; // recognizes that the others refuse this member
mod lease_task; // requests leases
mod standby; // serves while no active member does

use crate::context::{Context, Tasks};
use crate::discovery::Processes;
use crate::primary::{Lease, Primary};
use crate::quorum::Quorum;
use crate::reconciler::Progress;
use keyraft_core::domain::{LogIndex, MemberId, ObjectId};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, FailureKind, TokenHealth};
use keyraft_state::SyncState;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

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

    fn is_new(&self) -> bool {
        self.cx.clock.now().saturating_duration_since(self.started) < limits::ISOLATION_GRACE
    }
}
