//! Every member reports its progress and its fitness to the primary.

use super::Primary;
use super::member_reports::{LastReport, MemberReports};
use crate::context::ticks;
use crate::reconciler::Reporter;
use keyraft_core::domain::{LogIndex, MemberId, ObjectId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    ApiError, ApiResult, Channel, FailureKind, MemberAnswer, MemberRequest, Report, Request, Response,
    TokenHealth,
};
use keyraft_state::State;
use std::sync::Arc;
use tracing::{debug, info};

impl Primary {
    /// Sends the latest report to the primary.
    pub(super) async fn report_loop(self: Arc<Self>) {
        let mut outbox = self.latest_report.subscribe();
        // Reports start only when this member may serve, because every in-sync member must be able to use an
        // answered key.
        let mut confirmed = self.quorum.confirmation();
        if confirmed.wait_for(|confirmed| *confirmed).await.is_err() {
            return;
        }
        // They also wait until the token was checked.
        if outbox.wait_for(Option::is_some).await.is_err() {
            return;
        }
        outbox.mark_changed();
        // A round of the reconciler may take long. The member must not count as dead during an import.
        let mut tick = ticks(limits::MEMBER_HEARTBEAT);
        let mut leadership = self.cx.consensus.leadership();
        loop {
            tokio::select! {
                Ok(()) = outbox.changed() => {}
                Ok(()) = leadership.changed() => {}
                _ = tick.tick() => {}
            }
            outbox.mark_unchanged();
            let leader = leadership.borrow_and_update().leader;
            match leader.filter(|_| self.cx.consensus.conflict().is_none()) {
                Some(leader) if leader == self.cx.me => self.record_own_report(),
                // Without reports it leaves the in-sync set, so that no change waits for it.
                Some(_) if self.cx.consensus.is_behind_for_lack_of_space() => {}
                Some(leader) => tokio::select! {
                    () = self.report_to(leader) => {}
                    // A lost primary does not answer, and the new one needs the reports of all members soon.
                    Ok(()) = leadership.changed() => leadership.mark_changed(),
                },
                None => {}
            }
        }
    }

    async fn report_to(&self, leader: MemberId) {
        let request = Request::Member(MemberRequest::Report(self.own_report()));
        match self.cx.links.call(leader, Channel::Calls, request, limits::ATTEMPT).await {
            Ok(Response::Member(MemberAnswer::Ranked(ranking))) => *self.ranking.lock() = ranking,
            Ok(_) | Err(_) => debug!(%leader, "a report did not reach the primary; the next one will"),
        }
    }

    fn own_report(&self) -> Report {
        let fitness = self.node_health.fitness(self.cx.clock.now());
        Report { fitness, ..self.progress.report() }
    }

    /// Stores this member's own report, as its primary.
    pub(super) fn record_own_report(&self) {
        self.record_report(self.cx.me, self.own_report());
    }

    /// Stores a member's report, and wakes the primary's task if the report may change anything.
    pub fn record_report(&self, from: MemberId, report: Report) {
        // The task drops such a report. A primary that has applied its own removal would wake itself without end.
        if self.cx.state.read(|state| state.member(from).is_none()) {
            return;
        }
        let now = self.cx.clock.now();
        self.candidates.lock().note(from, report.fitness.clone(), now);
        let new = LastReport::new(report, now);
        let mut reports = self.reports.lock();
        let is_changed = reports.latest.get(&from).is_none_or(|old| {
            old.has_ended
                || old.objects != new.objects
                || old.token != new.token
                || old.reached != new.reached
        });
        let failed = |report: &LastReport| matches!(report.token, TokenHealth::Failed(_));
        let has_recovered = !failed(&new) && reports.latest.get(&from).is_some_and(failed);
        reports.latest.insert(from, new);
        drop(reports);
        if has_recovered {
            info!(code = Event::TokenRecovered.code(), member = %from, "a member's token works again");
        }
        if is_changed {
            self.work_available.notify_one();
        }
    }

    /// Waits until every in-sync member has applied an object's last change, so that the old version is not
    /// used any more. Returns immediately if the object was deleted.
    pub async fn wait_until_applied(&self, object: ObjectId) -> ApiResult<()> {
        let Some(index) = self.cx.state.read(|s| s.object(object).map(|row| row.index)) else {
            return Ok(());
        };
        self.wait_until_reached(index).await
    }

    /// The same for an entry that has changed objects or the data of the group.
    pub async fn wait_until_reached(&self, index: LogIndex) -> ApiResult<()> {
        let applied = async {
            while !self.reached_by_all(index) {
                self.check_still_primary()?;
                tokio::time::sleep(limits::REPLACED_PAUSE).await;
            }
            ApiResult::Ok(())
        };
        tokio::time::timeout(limits::OVERALL, applied).await.map_err(|_| {
            let text = "the change is committed, but not every member in sync has applied it: repeat it";
            ApiError::new(FailureKind::Deadline, text)
        })??;
        tokio::time::timeout(limits::OVERALL, self.wait_until_leases_expire(index)).await.map_err(|_| {
            let text = "the change is committed, but an isolated member may not have applied it: repeat it";
            ApiError::new(FailureKind::Deadline, text)
        })?
    }

    /// The result of a request that takes access away. With fencing, it is returned only when no member can allow
    /// that access any more. "Not found" waits too, because an earlier attempt may have made the change.
    pub async fn wait_until_final<T>(&self, result: ApiResult<T>) -> ApiResult<T> {
        // In a group that awaits its upgrade, no member reports, and none serves before it has applied a later entry.
        let has_leases = |state: &State| state.fence().is_some() && !state.awaits_upgrade();
        let Some(index) = self.cx.state.read(|state| has_leases(state).then(|| state.applied())) else {
            return result;
        };
        match &result {
            Ok(_) => Box::pin(self.wait_until_reached(index)).await?,
            Err(missing) if missing.kind == FailureKind::NotFound => {
                Box::pin(self.wait_until_reached(index)).await.map_err(|failure| {
                    let text =
                        format!("{}. An isolated member may not know that yet: try again", missing.message);
                    ApiError::new(failure.kind, text)
                })?;
            }
            Err(_) => {}
        }
        result
    }

    /// Ends the wait for a committed change. Reports and requests for leases go to the next primary, at which the
    /// request is repeated.
    pub(super) fn check_still_primary(&self) -> ApiResult<()> {
        if self.cx.consensus.current_leadership().is_me {
            return Ok(());
        }
        let text = "the change is committed, but the primary was replaced before it answered: repeat it";
        Err(ApiError::new(FailureKind::Deadline, text))
    }

    /// True if every in-sync member has applied everything up to an index.
    fn reached_by_all(&self, index: LogIndex) -> bool {
        let members = self.cx.state.read(|state| match state.fence() {
            // A member that is about to be in sync may have a lease.
            Some(_) => state.required(),
            None => state.in_sync(),
        });
        let reports = self.reports.lock();
        members.into_iter().all(|member| self.has_reached(&reports, member, index))
    }

    /// True if a member is known to have applied everything up to an index.
    pub(super) fn has_reached(&self, reports: &MemberReports, member: MemberId, index: LogIndex) -> bool {
        if member == self.cx.me {
            return self.progress.reached() >= index;
        }
        reports.latest.get(&member).is_some_and(|report| report.reached >= index)
    }
}

impl Reporter for Primary {
    fn report(&self, report: Report) {
        self.latest_report.send_replace(Some(report));
    }
}
