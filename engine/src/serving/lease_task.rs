//! Fencing: a member requests leases, a primary grants them, and a deletion waits until the leases it granted
//! have expired.

use super::lease::{self, Lease};
use super::{Core, consensus_failure};
use keyraft_core::clock::BootTime;
use keyraft_core::domain::{GroupOption, IsolatedService, LogIndex, MemberId};
use keyraft_core::events::Event;
use keyraft_core::mutant::Mutant;
use keyraft_core::{limits, mutant};
use keyraft_protocol::{
    Answer, ApiError, Channel, FailureKind, MemberAnswer, MemberRequest, Request, Response,
};
use keyraft_state::Command;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;
use tracing::{debug, info, warn};

/// What a member of a group with fencing keeps in memory.
#[derive(Default)]
pub struct FencingState {
    /// Its own lease.
    lease: Lease,
    /// The entry that enabled fencing, once this is stored on this member's disk.
    fenced_since: Mutex<Option<LogIndex>>,
    /// The start of the last confirmation of this member's leadership by a quorum, and its term. Simultaneous
    /// lease requests share one confirmation.
    confirmed: tokio::sync::Mutex<Option<(BootTime, u64)>>,
}

impl Core {
    /// Refuses operations that need a lease while this member has none. It is fast, because it is called
    /// before and after every use of a key.
    pub(super) fn check_lease(&self) -> Result<(), ApiError> {
        if !self.needs_lease()
            || mutant::is_on(Mutant::ServeWithoutALease)
            || self.readiness.fencing.lease.is_valid(self.clock.boot())
        {
            return Ok(());
        }
        let me = self.named(self.me);
        let text = format!(
            "{me} is isolated: no primary with a quorum has answered it for {} ms, and the option \
             isolated_service is fence",
            limits::LEASE.as_millis()
        );
        Err(ApiError::new(FailureKind::NotInSync, text))
    }

    /// True if members need a lease to use keys.
    pub(super) fn needs_lease(&self) -> bool {
        self.state.read(|state| state.fence().is_some())
    }

    /// Answers a member's lease request, after a quorum has confirmed that this member is still the leader.
    /// Any later primary is elected after that, and assumes that leases were granted until its election.
    pub(super) async fn grant(
        &self,
        to: MemberId,
        applied: LogIndex,
        fenced_since: Option<LogIndex>,
    ) -> Result<(), ApiError> {
        let received = self.clock.now();
        self.confirm_leadership().await?;
        // Deletions are finalized under the same lock: either that decision takes this lease into account, or
        // the lease is granted with the state after the deletion.
        let mut reports = self.primary.reports.lock();
        let (granted, is_unconfirmed) = self.state.read(|state| {
            let is_unconfirmed = state.fence().is_some_and(|fence| fence.unconfirmed.contains(&to));
            (lease::may_grant(state.member(to), applied), is_unconfirmed)
        });
        if let Some(fenced_since) = fenced_since.filter(|_| is_unconfirmed) {
            reports.grants.fenced_since.insert(to, fenced_since);
            self.primary.work_available.notify_one();
        }
        if granted {
            reports.grants.note(to, received);
            return Ok(());
        }
        drop(reports);
        Err(ApiError::new(FailureKind::NotInSync, format!("{} is not in sync", self.named(to))))
    }

    /// Lets a quorum confirm, after this call, that this member is the leader. Returns the term.
    pub(super) async fn confirm_leadership(&self) -> Result<u64, ApiError> {
        let requested = self.clock.boot();
        let mut confirmed = self.readiness.fencing.confirmed.lock().await;
        if let Some((_, term)) = confirmed.filter(|(started, _)| *started >= requested) {
            return Ok(term);
        }
        let started = self.clock.boot();
        let term = self.consensus.confirm_leadership().await.map_err(|e| consensus_failure(&e))?;
        *confirmed = Some((started, term));
        Ok(term)
    }

    /// At the primary: waits until no member other than those that changes wait for can have a valid lease.
    /// Returns immediately if fencing is disabled.
    pub(super) async fn wait_until_leases_expire(&self) -> Result<(), ApiError> {
        loop {
            let now = self.clock.now();
            let (is_fenced, expired, term) = self.state.read(|state| {
                let reports = self.primary.reports.lock();
                let expired = lease::may_acknowledge_deletion(
                    state,
                    &reports.grants,
                    reports.since,
                    &state.required(),
                    now,
                );
                (state.fence().is_some(), expired, reports.term)
            });
            // The known leases belong to one term. Another primary may have granted others in between.
            if !is_fenced || (expired && self.confirm_leadership().await? == term) {
                return Ok(());
            }
            tokio::time::sleep(limits::RETRY_PAUSE).await;
        }
    }

    /// Sets whether members without a quorum may serve. Enabling fencing is acknowledged once every member
    /// has stored it on disk.
    pub(super) async fn set_isolated_service(&self, value: IsolatedService) -> Result<Answer, ApiError> {
        let result = self.propose_simple(Command::SetOption(GroupOption::IsolatedService(value))).await?;
        let mut applied = self.state.applied();
        let unconfirmed =
            || self.state.read(|s| s.fence().map(|fence| fence.unconfirmed.clone()).unwrap_or_default());
        let confirmed = tokio::time::timeout(limits::FENCE_CONFIRM, async {
            while !unconfirmed().is_empty() && applied.changed().await.is_ok() {}
        });
        if confirmed.await.is_ok() {
            return Ok(result);
        }
        Err(ApiError::new(FailureKind::Refused, self.unconfirmed_text(&unconfirmed())))
    }

    /// The members that have not confirmed fencing, and what to do.
    pub(super) fn unconfirmed_text(&self, members: &BTreeSet<MemberId>) -> String {
        let names: Vec<String> = members.iter().map(|member| self.named(*member)).collect();
        format!(
            "isolated_service is fence, but these members have not confirmed it yet: {}. They may still use \
             keys without a lease. Deletions are not acknowledged until they are back, or were shut down and \
             removed with 'keyraft member remove'",
            names.join(", ")
        )
    }
}

/// Requests leases while fencing is enabled. Runs on every member, including the primary.
pub(super) async fn lease_loop(core: Arc<Core>, mut stop: watch::Receiver<bool>) {
    let mut applied = core.state.last_non_routine();
    let mut leadership = core.consensus.leadership();
    while !*stop.borrow() {
        applied.borrow_and_update();
        if core.needs_lease() {
            let leader = leadership.borrow_and_update().leader;
            request_lease(&core, leader).await;
            tokio::select! {
                () = tokio::time::sleep(limits::LEASE_REQUEST_INTERVAL) => {}
                Ok(()) = leadership.changed() => {}
                _ = stop.changed() => {}
            }
        } else {
            tokio::select! {
                Ok(()) = applied.changed() => {}
                _ = stop.changed() => {}
            }
        }
    }
}

/// Stores on this member's disk that fencing is enabled, so that it is still known after a restart.
pub(super) async fn persist_fence_loop(core: Arc<Core>, mut stop: watch::Receiver<bool>) {
    let mut applied = core.state.last_non_routine();
    while !*stop.borrow() {
        applied.borrow_and_update();
        let since = core.state.read(|state| state.fence().map(|fence| fence.since));
        let persisted = *core.readiness.fencing.fenced_since.lock();
        if let Some(since) = since.filter(|since| persisted != Some(*since)) {
            info!(
                code = Event::FencingEnabled.code(), member = %core.me,
                "isolated_service is fence: this member uses keys only while it holds a lease"
            );
            match core.consensus.persist_applied(since).await {
                Ok(()) => *core.readiness.fencing.fenced_since.lock() = Some(since),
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
        tokio::select! {
            Ok(()) = applied.changed() => {}
            _ = stop.changed() => {}
        }
    }
}

/// Sends one lease request. The lease starts now.
async fn request_lease(core: &Core, leader: Option<MemberId>) {
    // After a restart, this member's state may be older than what it had applied before.
    if !*core.readiness.confirmed.borrow() {
        return;
    }
    let Some(leader) = leader else { return };
    let fenced_since = *core.readiness.fencing.fenced_since.lock();
    let sent = core.clock.boot();
    let applied = core.state.read(|state| state.applied());
    let granted = if leader == core.me {
        let granted = core.grant(core.me, applied, fenced_since);
        matches!(tokio::time::timeout(limits::LEASE_REQUEST_TIMEOUT, granted).await, Ok(Ok(())))
    } else {
        let request = Request::Member(MemberRequest::Lease { applied, fenced_since });
        let answer =
            core.links.call(leader, Channel::Heartbeat, request, limits::LEASE_REQUEST_TIMEOUT).await;
        matches!(answer, Ok(Response::Member(MemberAnswer::Acknowledged)))
    };
    if granted {
        core.readiness.fencing.lease.extend(sent);
    } else {
        debug!(%leader, "no lease was granted");
    }
}
