//! Fencing at the primary: it grants leases, and a deletion waits until they have expired.

use super::{Primary, lease};
use crate::context::consensus_failure;
use keyraft_core::domain::{GroupOption, IsolatedService, LogIndex, MemberId};
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind};
use keyraft_state::{Command, RequestContext};
use std::collections::BTreeSet;

impl Primary {
    /// Answers a member's lease request, after a quorum has confirmed that this member is still the leader.
    /// Any later primary is elected after that, and assumes that leases were granted until its election.
    pub async fn grant(
        &self,
        to: MemberId,
        applied: LogIndex,
        fenced_since: Option<LogIndex>,
    ) -> ApiResult<()> {
        let received = self.cx.clock.now();
        self.confirm_leadership().await?;
        // Deletions are finalized under the same lock: either that decision takes this lease into account, or
        // the lease is granted with the state after the deletion.
        let mut reports = self.reports.lock();
        let (granted, is_unconfirmed) = self.cx.state.read(|state| {
            let is_unconfirmed = state.fence().is_some_and(|fence| fence.unconfirmed.contains(&to));
            (lease::may_grant(state.member(to), applied), is_unconfirmed)
        });
        if let Some(fenced_since) = fenced_since.filter(|_| is_unconfirmed) {
            reports.grants.fenced_since.insert(to, fenced_since);
            self.work_available.notify_one();
        }
        if granted {
            reports.grants.note(to, received);
            return Ok(());
        }
        drop(reports);
        Err(ApiError::new(FailureKind::NotInSync, format!("{} is not in sync", self.cx.named(to))))
    }

    /// Lets a quorum confirm, after this call, that this member is the leader. Returns the term.
    pub async fn confirm_leadership(&self) -> ApiResult<u64> {
        let requested = self.cx.clock.boot();
        let mut confirmed = self.confirmed.lock().await;
        if let Some((_, term)) = confirmed.filter(|(started, _)| *started >= requested) {
            return Ok(term);
        }
        let started = self.cx.clock.boot();
        let term = self.cx.consensus.confirm_leadership().await.map_err(|e| consensus_failure(&e))?;
        *confirmed = Some((started, term));
        Ok(term)
    }

    /// At the primary: waits until only members that have reached an index can have a valid lease. Returns
    /// immediately if fencing is disabled.
    pub(super) async fn wait_until_leases_expire(&self, index: LogIndex) -> ApiResult<()> {
        loop {
            let now = self.cx.clock.now();
            let (is_fenced, expired, term) = self.cx.state.read(|state| {
                let reports = self.reports.lock();
                // A member that is readmitted during this wait lacks the entry, and may still have its old lease.
                let mut applied_by = state.required();
                applied_by.retain(|member| self.has_reached(&reports, *member, index));
                let expired =
                    lease::may_acknowledge_deletion(state, &reports.grants, reports.since, &applied_by, now);
                (state.fence().is_some(), expired, reports.term)
            });
            // The known leases belong to one term. Another primary may have granted others in between. The error of a
            // failed confirmation is not returned, because it would say that nothing was changed.
            if !is_fenced || (expired && self.confirm_leadership().await.is_ok_and(|now| now == term)) {
                return Ok(());
            }
            self.check_still_primary()?;
            tokio::time::sleep(limits::RETRY_PAUSE).await;
        }
    }

    /// Sets whether members without a quorum may serve. Enabling fencing is acknowledged once every member
    /// has stored it on disk.
    pub(super) async fn set_isolated_service(
        &self,
        value: IsolatedService,
        id: Option<RequestContext>,
    ) -> ApiResult<Answer> {
        let result =
            self.cx.propose_simple(Command::SetOption(GroupOption::IsolatedService(value)).once(id)).await?;
        let mut applied = self.cx.state.applied();
        let unconfirmed =
            || self.cx.state.read(|s| s.fence().map(|fence| fence.unconfirmed.clone()).unwrap_or_default());
        let confirmed = tokio::time::timeout(limits::FENCE_CONFIRM, async {
            while !unconfirmed().is_empty() && applied.changed().await.is_ok() {}
        });
        if confirmed.await.is_ok() {
            return Ok(result);
        }
        Err(ApiError::new(FailureKind::Refused, self.unconfirmed_text(&unconfirmed())))
    }

    /// The members that have not confirmed fencing, and what to do.
    pub fn unconfirmed_text(&self, members: &BTreeSet<MemberId>) -> String {
        let names: Vec<String> = members.iter().map(|member| self.cx.named(*member)).collect();
        format!(
            "isolated_service is fence, but these members have not confirmed it yet: {}. They may still use \
             keys without a lease. Deletions are not acknowledged until they are back, or were shut down and \
             removed with 'keyraft member remove'",
            names.join(", ")
        )
    }
}
