//! Makes revocations final: the primary has every member store them, and records who has. The state's module of the same
//! name explains the rules.

use super::member_reports::is_recent;
use super::{Primary, lease};
use crate::blocking::spawn_blocking;
use crate::context::{calls, internal};
use futures::future::{join_all, try_join_all};
use keyraft_core::domain::{Feature, LeaveReason, LogIndex, MemberId};
use keyraft_core::mutant::Mutant;
use keyraft_core::{limits, mutant};
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::{Command, State, SyncState};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::debug;

/// How long an operator waits for members that answer, but have not stored a revocation yet.
const FINALITY_WAIT: Duration = Duration::from_secs(5);

/// While it exists, a member is not readmitted to the in-sync set.
pub(super) struct Leaving<'a>(&'a Primary);

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        self.0.reports.lock().leaving = None;
    }
}

impl Primary {
    /// At any member: returns when a restart, also without a quorum, would apply the log up to this entry.
    pub async fn store_applied(&self, index: LogIndex) -> ApiResult<()> {
        self.cx.check_own_history()?;
        self.cx.wait_applied(index, limits::ATTEMPT).await?;
        let store = self.cx.state.store();
        spawn_blocking(move || store.sync()).await.map_err(internal)?.map_err(internal)
    }

    /// Unless somebody waits, the revocations of one heartbeat share their syncs and their entry.
    pub(super) async fn finality_loop(self: Arc<Self>) {
        let mut changes = self.cx.state.last_non_routine();
        loop {
            changes.mark_unchanged();
            if self.cx.state.read(|state| state.members_lacking(state.last_revocation()).next().is_none()) {
                if changes.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let _ = timeout(limits::MEMBER_HEARTBEAT, self.finality_awaited.notified()).await;
            if self.cx.leads() {
                self.confirm_revocations().await;
            }
        }
    }

    async fn confirm_revocations(&self) {
        let now = self.cx.clock.now();
        let (term, up_to, mut members, lacking) = self.cx.state.read(|state| {
            // Leases are granted under the same lock, and only to required members.
            let (reports, required) = (self.reports.lock(), state.required());
            let leases_have_ended =
                lease::may_acknowledge_deletion(state, &reports.grants, reports.since, &required, now);
            let up_to = state.last_revocation();
            let (fenced, others): (BTreeSet<_>, BTreeSet<_>) =
                state.members_lacking(up_to).partition(|member| {
                    leases_have_ended && state.is_fenced(*member) && !required.contains(member)
                });
            (reports.term, up_to, fenced, others)
        });
        let stored = lacking
            .into_iter()
            .map(|member| async move { self.has_stored(member, up_to).await.then_some(member) });
        members.extend(join_all(stored).await.into_iter().flatten());
        if members.is_empty() {
            return;
        }
        let confirmation = self.cx.consensus.propose_in(term, Command::ConfirmRevocations { members, up_to });
        if let Ok(Err(error)) = timeout(limits::OVERALL, confirmation).await {
            debug!(%error, "the confirmation of revocations is repeated");
        }
    }

    /// Waits until the members in sync have stored what this one has applied, so that whichever of them survives has it.
    /// One that does not answer is passed over.
    pub async fn store_at_members_in_sync(&self) {
        let (members, index) = self.cx.state.read(|state| (state.in_sync(), state.applied()));
        let stored = join_all(members.into_iter().map(|member| self.has_stored(member, index)));
        let _ = timeout(limits::MEMBER_DEAD, stored).await;
    }

    /// A silent member is not asked, because the confirmations of the others would wait for its timeout.
    pub(super) async fn has_stored(&self, member: MemberId, index: LogIndex) -> bool {
        if member == self.cx.me {
            return self.store_applied(index).await.is_ok();
        }
        if mutant::is_on(Mutant::ConfirmForSilentMember) && !self.is_heard(member) {
            return true;
        }
        let term = self.reports.lock().term;
        self.is_heard(member)
            && self.cx.call_member(member, calls::store_applied(index), limits::ATTEMPT).await.is_ok()
            // A member with another history may have reached the same index.
            && self.cx.consensus.shares_history_with(member, term)
    }

    fn is_heard(&self, member: MemberId) -> bool {
        let now = self.cx.clock.now();
        self.reports
            .lock()
            .latest
            .get(&member)
            .is_some_and(|report| is_recent(report, now) && !report.has_ended)
    }

    /// A new primary has not heard from anybody yet.
    fn is_new(&self) -> bool {
        let since = self.reports.lock().since;
        since.is_none_or(|since| self.cx.clock.now().saturating_duration_since(since) < limits::MEMBER_DEAD)
    }

    /// Succeeds when the revocations after this entry are final. False if there are none.
    pub async fn await_finality(&self, after: LogIndex) -> ApiResult<bool> {
        // A deposed primary would not know the revocation.
        self.quorum.wait_confirmed_index().await?;
        let last = self.cx.state.read(State::last_revocation);
        if last > after {
            self.wait_for_finality(last, "the change was made, but it").await?;
        }
        Ok(last > after)
    }

    /// Waits until the revocations up to an entry are final, as long as that can be expected. `what` begins the error.
    pub async fn wait_for_finality(&self, up_to: LogIndex, what: &str) -> ApiResult<()> {
        let (start, mut applied) = (self.cx.clock.now(), self.cx.state.applied());
        self.finality_awaited.notify_one();
        loop {
            applied.mark_unchanged();
            let (state, now) = (self.cx.state.read(State::clone), self.cx.clock.now());
            let lacking = Vec::from_iter(state.members_lacking(up_to));
            if lacking.is_empty() {
                return Ok(());
            }
            self.check_still_primary()?;
            let may_confirm = |member: &MemberId| {
                *member == self.cx.me || self.is_heard(*member) || state.is_fenced(*member)
            };
            if now.saturating_duration_since(start) >= FINALITY_WAIT
                || !(self.is_new() || lacking.iter().any(may_confirm))
            {
                let named = |member| (member, state.machine_name(member).unwrap_or_default().to_string());
                return Err(ApiError::not_final(what, lacking.into_iter().map(named).collect()));
            }
            tokio::select! {
                Ok(()) = applied.changed() => {}
                () = sleep(limits::RETRY_PAUSE) => {}
            }
        }
    }

    /// Precedes the retirement of a key ring's versions: a member that lacks the rotation would encrypt with one while it is
    /// cut off.
    pub async fn await_members(&self) -> ApiResult<()> {
        let index = self.quorum.share_confirmed_index(limits::QUORUM_WAIT).await?;
        let state = self.cx.state.read(State::clone);
        // One that was never in sync has never served. With fencing, a member that is behind gets no lease.
        let listed = state.members().filter(|(_, row)| row.sync_state != SyncState::OutOfSync(None));
        let removed = state.members_lacking(index).filter(|member| state.member(*member).is_none());
        let may_serve = listed.map(|(id, _)| id).chain(removed).filter(|member| !state.is_fenced(*member));
        let confirm = async |member| {
            let has_stored = state.member(member).is_some() && self.has_stored(member, index).await;
            has_stored.then_some(()).ok_or(member)
        };
        // A member that is away fails at once, so the error names it, and not one whose disk is slow.
        let Err(member) = try_join_all(may_serve.map(confirm)).await else { return Ok(()) };
        let text = format!(
            "{member} ('{}') may lack the latest changes, and uses keys without them while it is cut off: bring it \
             back, or state with 'keyraft member remove' that its machine is off",
            state.machine_name(member).unwrap_or_default()
        );
        Err(ApiError::new(FailureKind::NoQuorum, text))
    }

    /// Prepares a removal. Afterwards the member gets no more entries, so it has to learn now that it may not serve. Some
    /// if it has stored that. A member that has ended has not, and may be started again where nobody can tell it.
    pub(super) async fn stop_member(&self, member: MemberId) -> Option<Leaving<'_>> {
        if !self.cx.supports(Feature::Finality) {
            return None;
        }
        // A primary that leaves has only just handed over.
        while self.is_new() && self.cx.leads() && !self.is_heard(member) {
            sleep(limits::RETRY_PAUSE).await;
        }
        if !self.is_heard(member) {
            return None;
        }
        self.reports.lock().leaving = Some(member);
        let leaving = Leaving(self);
        let stop = async {
            // It is rejected if the member has left the in-sync set already.
            let leave = Command::LeaveInSync { member, reason: LeaveReason::Stopped };
            let (index, _) = self.cx.consensus.propose(leave).await.ok()?;
            self.has_stored(member, index).await.then_some(leaving)
        };
        timeout(limits::ATTEMPT, stop).await.ok()?
    }
}
