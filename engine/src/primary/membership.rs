//! Removes members, and adapts Raft's membership and the feature level to the member list.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keyraft_core::domain::{MemberId, Release};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, FailureKind};
use keyraft_state::{Command, RequestContext};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use super::Primary;
use crate::context::{consensus_failure, rejection_failure, ticks};
use crate::leadership::{ClusterView, Step, next_step};
use crate::raft::ConsensusError;

/// How long a member must have been silent before an empty one may take its name.
const NAMESAKE_SILENCE: Duration = Duration::from_secs(5);

/// Whether a voter is removed although the others are no quorum. The group then needs `force-quorum`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    /// It is, because an operator has decided to end its access.
    Always,
    /// It is not.
    KeepingQuorum,
}

impl Primary {
    pub async fn remove_member(
        &self,
        member: MemberId,
        id: Option<RequestContext>,
    ) -> Result<Answer, ApiError> {
        self.cx.check_takes_no_recovery_key(member)?;
        self.remove_member_if(member, Removal::Always, id).await
    }

    /// Removes a member without an operator's decision, so only a silent one, and only if the others are a quorum.
    pub async fn remove_dead_member(&self, member: MemberId) -> Result<Answer, ApiError> {
        self.cx.check_no_conflicts()?;
        let is_silent =
            self.cluster_view().silence.get(&member).is_some_and(|time| *time >= NAMESAKE_SILENCE);
        if !is_silent || member == self.cx.me {
            let (named, seconds) = (self.cx.named(member), NAMESAKE_SILENCE.as_secs());
            let text = format!("{named} has this name, and has not been silent for {seconds} s");
            return Err(ApiError::new(FailureKind::Busy, text));
        }
        self.remove_member_if(member, Removal::KeepingQuorum, None).await
    }

    pub(super) async fn remove_member_if(
        &self,
        member: MemberId,
        removal: Removal,
        id: Option<RequestContext>,
    ) -> Result<Answer, ApiError> {
        // A member that has not yet learned of a transfer forwards the request to the former leader.
        self.cx.consensus.check_leader().map_err(|e| consensus_failure(&e))?;
        if member == self.cx.me {
            let first = match self.cx.members().len() {
                1 => ". It is the group's only member, so first add another one with 'keyraft invite'",
                _ => "",
            };
            let text = format!(
                "{} is the primary: transfer leadership with 'keyraft step-down' before you remove it{first}",
                self.cx.named(member)
            );
            return Err(ApiError::new(FailureKind::Refused, text));
        }
        if let Some(answer) = self.cx.earlier_answer(id) {
            return answer;
        }
        // Before it stops serving, and loses its vote.
        let removable = self.cx.state.read(|state| state.check_removal(member));
        removable.map_err(|rejection| rejection_failure(&rejection))?;
        let _voter_change = self.voter_change.lock().await;
        self.cx.record_formed().await?;
        let stopped = if removal == Removal::Always { self.stop_member(member).await } else { None };
        Box::pin(self.audit.take_last_records(member, stopped.is_some())).await;
        // Members that were removed a moment ago may still be voters. Together with this one, they could leave the
        // others without a quorum.
        let view = self.cluster_view();
        for removed in view.voters.difference(&view.roster) {
            self.cx.consensus.demote(*removed).await.map_err(|e| consensus_failure(&e))?;
        }
        // Taking its vote can need its own acknowledgement, which is no longer accepted once it has left the member
        // list. If the removal fails after this, it gets its vote back. If the others are no quorum, only one of the
        // two steps can be committed, and that must be the one that ends its access.
        if view.voters.contains(&member) {
            if self.confirm_quorum_without(member).await {
                self.cx.consensus.demote(member).await.map_err(|e| consensus_failure(&e))?;
            } else if removal == Removal::KeepingQuorum {
                return Err(ApiError::new(FailureKind::NoQuorum, "the other voters are no quorum"));
            }
        }
        let join_secret = self.cx.formation.as_ref().map(|formation| formation.secret.check_value());
        let remove = Command::EndMembership { member, has_stopped: stopped.is_some(), join_secret };
        let answer = self.cx.propose_simple(remove.once(id)).await?;
        self.cx.log_domain_warnings();
        // The next change of the voters closes the connections to it, which could overtake the notice of this commit. It
        // would then never learn that it was removed. It has stopped serving, so the removal stands without its answer.
        if stopped.is_some() {
            self.has_stored(member, self.cx.state.read(keyraft_state::State::applied)).await;
        }
        self.audit.keep_log_of_removed_member().await;
        Ok(answer)
    }

    /// Only new reports count: a voter may have failed a moment ago, and a new primary has none yet.
    async fn confirm_quorum_without(&self, member: MemberId) -> bool {
        let start = self.cx.clock.now();
        loop {
            let waited = self.cx.clock.now().saturating_duration_since(start);
            let is_confirmed = self.cluster_view().has_quorum_without(member, waited);
            if is_confirmed || waited >= limits::MEMBER_DEAD {
                return is_confirmed;
            }
            tokio::time::sleep(limits::RETRY_PAUSE).await;
        }
    }

    /// Adapts voters and learners to the member list, and finishes changes that an earlier primary started.
    pub(super) async fn membership_loop(self: Arc<Self>) {
        let mut tick = ticks(limits::MEMBER_HEARTBEAT);
        loop {
            tick.tick().await;
            while self.cx.leads() {
                match self.membership_step().await {
                    // A member may have been waiting for its vote before it can be in sync.
                    Ok(true) => self.work_available.notify_one(),
                    Ok(false) => break,
                    Err(error) => {
                        debug!(%error, "the membership could not be changed now; it will be tried again");
                        break;
                    }
                }
            }
            if self.cx.leads()
                && let Err(error) = self.cx.record_formed().await
            {
                debug!(%error, "the end of the formation could not be recorded now; it will be tried again");
            }
        }
    }

    /// Raises the group's feature level when all members support a higher one.
    pub(super) async fn upgrade_loop(self: Arc<Self>) {
        let (mut changes, mut leadership) =
            (self.cx.state.last_non_routine(), self.cx.consensus.leadership());
        loop {
            changes.mark_unchanged();
            leadership.mark_unchanged();
            let due = self.cx.state.read(|state| state.upgrade_due(Release::current()));
            if let Some(upgrade) = due.filter(|_| self.cx.leads()) {
                if let Err(error) = self.cx.propose_simple(upgrade).await {
                    debug!(%error, "the feature level could not be raised now; it will be tried again");
                    tokio::time::sleep(limits::MEMBER_HEARTBEAT).await;
                }
                continue;
            }
            tokio::select! {
                Ok(()) = changes.changed() => {}
                Ok(()) = leadership.changed() => {}
                else => return,
            }
        }
    }

    /// Makes one change. Returns false if there is nothing to change.
    async fn membership_step(&self) -> Result<bool, ConsensusError> {
        let _voter_change = self.voter_change.lock().await;
        let Some(step) = next_step(&self.cluster_view()) else { return Ok(false) };
        match step {
            Step::Finish => {
                info!(
                    code = Event::VoterChangeFinished.code(),
                    "finishing a change of the voters that an earlier primary began"
                );
                self.cx.consensus.resume_change().await?;
            }
            Step::Remove(removed) => {
                warn!(
                    code = Event::LogMemberRemoved.code(), member = %removed,
                    "removing a member from the Raft group"
                );
                self.cx.links.forget(removed);
                self.cx.consensus.remove(removed).await?;
            }
            Step::AddLearner(added) => {
                info!(code = Event::LogMemberAdded.code(), member = %added, "adding a member to the Raft group");
                self.cx.consensus.add_learner(added).await?;
            }
            Step::Promote(learner) => {
                self.cx.consensus.promote(learner).await?;
                info!(code = Event::VoterPromoted.code(), member = %learner, "a member is now a voter");
            }
            Step::Demote(lost) => {
                warn!(
                    code = Event::VoterDemoted.code(), member = %lost,
                    "a voter has been unreachable for long: another member becomes a voter in its place"
                );
                self.cx.consensus.demote(lost).await?;
            }
        }
        Ok(true)
    }

    /// The voters and learners as the primary sees them.
    fn cluster_view(&self) -> ClusterView {
        let now = self.cx.clock.now();
        let learners = self.cx.consensus.learners();
        let behind =
            learners.iter().filter_map(|m| Some((*m, self.cx.consensus.replication_lag(*m)?))).collect();
        let roster: BTreeSet<MemberId> =
            self.cx.state.read(|state| state.members().map(|(id, _)| id).collect());
        let reports = self.reports.lock();
        let silence = |member: MemberId| {
            let last_report = reports.latest.get(&member).map(|report| report.at);
            // Silence before this member became primary does not count.
            let last = last_report.into_iter().chain(reports.since).max();
            let silence = last.map_or(Duration::ZERO, |last| now.saturating_duration_since(last));
            let is_silent = last_report.is_none() || self.cx.links.is_absent(member);
            (member, if is_silent { silence.max(limits::MEMBER_DEAD) } else { silence })
        };
        ClusterView {
            me: self.cx.me,
            silence: roster.iter().map(|member| silence(*member)).collect(),
            roster,
            voters: self.cx.consensus.voters(),
            learners,
            unfinished: self.cx.consensus.is_change_unfinished(),
            behind,
        }
    }
}

// Removes members whose data was rolled back to an older state. They have lost entries that they had
// acknowledged, so nothing may depend on them. Such a member has to join again as a new one. This task runs
// on every member, and acts only while this member is the primary.

impl Primary {
    /// Returns true if nothing is left to do about the member.
    async fn evict_member(&self, member: MemberId) -> bool {
        if self.cx.state.read(|state| state.member(member).is_none()) {
            return true;
        }
        let named = self.cx.named(member);
        // Another primary knows nothing of the rollback, and lets the member catch up. If this one still ignored its votes,
        // the group would look healthy, and not survive the loss of that primary. An election finds a lasting loss again.
        if !self.cx.consensus.current_leadership().is_me && self.cx.has_primary_contact() {
            self.cx.consensus.forget_rollback(member);
            return true;
        }
        if !self.cx.leads() || self.cx.check_no_conflicts().is_err() {
            return false;
        }
        match self.remove_member_if(member, Removal::KeepingQuorum, None).await {
            Ok(_) => {
                self.audit.audit_event(
                    "member remove",
                    format!("{named}: its data directory was rolled back"),
                    &[("member", &member)],
                );
                error!(
                    code = Event::RolledBackMemberRemoved.code(), %member,
                    "removed {named} from the group: its data directory was older than what it had \
                     acknowledged. To get it back, empty its data directory and let it join as a new member: \
                     'keyraft invite' here, 'keyraft join' there"
                );
                true
            }
            Err(failure) => {
                debug!(
                    %member, %failure,
                    "a member whose data directory was replaced by an older one could not be removed now"
                );
                false
            }
        }
    }

    pub(super) async fn evict_rolled_back_members(self: Arc<Self>, stop: CancellationToken) {
        let mut rolled_back = self.cx.consensus.rolled_back_members();
        loop {
            let members: Vec<MemberId> = rolled_back.borrow_and_update().iter().copied().collect();
            let mut is_unfinished = false;
            for member in members {
                is_unfinished |= !self.evict_member(member).await;
            }
            tokio::select! {
                Ok(()) = rolled_back.changed() => {}
                () = tokio::time::sleep(limits::MEMBER_HEARTBEAT), if is_unfinished => {}
                () = stop.cancelled() => return,
            }
        }
    }
}
