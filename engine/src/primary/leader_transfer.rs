//! Selects the leader: the primary transfers the leadership to the best candidate. If the primary's process
//! ends, the best candidate starts an election first.

use super::Primary;
use crate::context::{calls, consensus_failure, in_sync_domains, ticks};
use crate::leadership;
use crate::leadership::election::CandidateContext;
use crate::leadership::transfer_policy::LeadershipView;
use crate::leadership::{Rule, TransferPolicy};
use keyraft_core::domain::{MemberId, ServingRole};
use keyraft_core::events::{Event, describe_leader_changes};
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind, TokenHealth};
use keyraft_state::SyncState;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::{debug, info, warn};

impl Primary {
    /// The candidates for primary, best first, as the primary sees them.
    fn rank_candidates(&self, now: Instant) -> Vec<MemberId> {
        let voters = self.cx.consensus.voters();
        let voters_with_healthy_token: BTreeSet<MemberId> = {
            let reports = self.reports.lock();
            let has_healthy_token = |m: &MemberId| {
                reports.latest.get(m).is_some_and(|report| report.token == TokenHealth::Healthy)
            };
            voters.into_iter().filter(|m| has_healthy_token(m) && !self.cx.links.is_absent(*m)).collect()
        };
        let is_up_to_date = |m: MemberId| {
            m == self.cx.me
                || self.cx.consensus.replication_lag(m).is_some_and(|n| n <= limits::PROMOTE_LAG_MAX_ENTRIES)
        };
        let (candidates, rule) = self.cx.state.read(|state| {
            let domains = in_sync_domains(state);
            let fit = |member: MemberId| {
                let row = state.member(member).filter(|row| row.sync_state == SyncState::InSync)?;
                let serial = row.info.profile.identity.serial.clone();
                let active = row.serving_role == ServingRole::Active;
                let shares_domains = domains.all_share(&row.info.domains);
                let context = CandidateContext { active, shares_domains, priority: row.priority, serial };
                (voters_with_healthy_token.contains(&member) && is_up_to_date(member)).then_some(context)
            };
            let options = state.options();
            let rule = Rule {
                priority_first: options.primary_override,
                uptime_margin: Duration::from_secs(options.uptime_margin_s.into()),
            };
            let mut candidate_table = self.candidates.lock();
            candidate_table.retain(|member| state.member(member).is_some());
            self.leaders.lock().retain(|member| state.member(member).is_some());
            let mut candidates = candidate_table.candidates(now, fit);
            // A primary with a full disk refuses data, so neither its role nor an operator's choice may keep it in place.
            if candidates.iter().any(|candidate| candidate.disk_healthy) {
                candidates.retain(|candidate| candidate.disk_healthy);
            }
            // Two nearly equal members must not transfer the leadership back and forth.
            if let Some(own) = candidates.iter_mut().find(|candidate| candidate.member == self.cx.me) {
                own.uptime += limits::LEADER_TRANSFER_BIAS;
            }
            (candidates, rule)
        });
        self.leaders.lock().postpone(leadership::ranking(&candidates, rule), self.cx.me, now)
    }

    /// The ranking that will apply once this member has stepped down, which frees the one that did so before. A successor
    /// from the present ranking could pass the leadership on at once.
    fn rank_successors(&self) -> Vec<MemberId> {
        let before = self.node_health.note_stepped_down(Some(self.cx.consensus.current_leadership().term));
        self.record_own_report();
        let ranking = self.rank_candidates(self.cx.clock.now());
        self.node_health.note_stepped_down(before);
        self.record_own_report();
        ranking
    }

    /// Records the current leader, and logs a warning if the leader changes often.
    pub fn note_leader(&self) {
        let (leadership, now) = (self.cx.consensus.current_leadership(), self.cx.clock.now());
        let Some(leader) = leadership.leader else { return };
        let transfer = self.cx.consensus.last_transfer();
        let warning = {
            let mut leaders = self.leaders.lock();
            leaders.note(leader, leadership.term, transfer, now);
            leaders.warning(now)
        };
        if let Some(changes) = warning {
            let text = describe_leader_changes(changes);
            warn!(code = Event::LeaderChangesOften.code(), changes, "{text}");
        }
    }

    /// True if every voter whose process runs has reported since this time.
    fn have_all_reported_since(&self, moment: Instant) -> bool {
        let voters = self.cx.consensus.voters();
        let reports = self.reports.lock();
        let has_reported = |m: &MemberId| reports.latest.get(m).is_some_and(|report| report.at >= moment);
        voters.iter().all(|m| has_reported(m) || self.cx.links.is_absent(*m))
    }

    /// Transfers the leadership at an operator's request, which the members remember: the member that steps
    /// down is considered last from now on, and the chosen one first.
    async fn transfer_leadership(&self, to: MemberId, chosen: bool) -> ApiResult<()> {
        let term = self.cx.consensus.current_leadership().term;
        // Recorded before the next primary compares the candidates for the first time.
        let before = self.node_health.note_stepped_down(Some(term));
        if let Err(error) = self.cx.consensus.step_down(to).await {
            self.node_health.note_stepped_down(before);
            return Err(consensus_failure(&error));
        }
        if chosen {
            // A member that does not reach a majority yet loses the election. The winner then gets the request.
            let primary = self.cx.consensus.current_leadership().leader;
            if primary != Some(to) {
                let text =
                    format!("{} was not elected: check that it reaches the other voters", self.cx.named(to));
                return Err(ApiError::new(FailureKind::NotPrimary { primary }, text));
            }

            // Not recorded earlier, so that a failed transfer leaves nothing behind. It cannot be too late
            // either, because a new primary compares the candidates only after it has received a report from
            // every member.
            if let Err(failure) =
                self.cx.call_member(to, calls::selected_as_primary(term), limits::ATTEMPT).await
            {
                debug!(%to, %failure, "the new leader may not know that it was selected by an operator");
            }
        }
        Ok(())
    }

    /// Before this member stops: transfers the leadership if another member can take it.
    pub async fn step_down_before_stop(&self) {
        if !self.cx.leads() {
            return;
        }
        let best = self.rank_candidates(self.cx.clock.now()).into_iter().find(|member| *member != self.cx.me);
        let Some(to) = best else { return };
        match self.cx.consensus.step_down(to).await {
            Ok(()) => info!(
                code = Event::LeadershipTransferred.code(), %to,
                "transferred leadership before stopping"
            ),
            Err(error) => debug!(%error, "could not transfer leadership before stopping"),
        }
    }

    /// Transfers the leadership to the best candidate, as long as this member is the leader.
    pub(super) async fn leader_transfer_loop(self: Arc<Self>) {
        let mut tick = ticks(limits::MEMBER_HEARTBEAT);
        let mut leading: Option<(Instant, TransferPolicy)> = None;
        loop {
            tick.tick().await;
            if !self.cx.leads() {
                leading = None;
                continue;
            }
            let now = self.cx.clock.now();
            self.note_leader();
            self.record_own_report();
            let ranking = self.rank_candidates(now);
            let best = ranking.first().copied();
            let lacks_space =
                self.cx.consensus.is_disk_full() == Some(true) && !ranking.contains(&self.cx.me);
            *self.ranking.lock() = ranking;
            let (elected, policy) = leading.get_or_insert_with(|| (now, TransferPolicy::new(now)));
            let fit = self.progress.token() == TokenHealth::Healthy && !lacks_space;
            let all_reported = self.have_all_reported_since(*elected);
            let Some(to) = policy.decide(LeadershipView { me: self.cx.me, fit, best, all_reported }, now)
            else {
                continue;
            };
            let reason = match (fit, lacks_space) {
                (true, _) => "a better candidate for primary",
                (false, true) => "a candidate whose disk has room",
                (false, false) => "a candidate whose token works",
            };
            info!(code = Event::LeadershipTransferred.code(), %to, "transferring leadership to {reason}");
            if let Err(error) = self.cx.consensus.step_down(to).await {
                debug!(%to, %error, "the leadership transfer did not succeed");
            }
        }
    }

    /// Starts an election when the primary's process has ended, without waiting for Raft's timers. Each candidate
    /// waits a little longer than the one before it.
    pub(super) async fn fast_election_loop(self: Arc<Self>) {
        let mut absences = self.cx.links.absences();
        loop {
            if absences.changed().await.is_err() {
                return;
            }
            let leadership = self.cx.consensus.current_leadership();
            let Some(lost) = leadership.leader.filter(|leader| *leader != self.cx.me) else { continue };
            let voters = self.cx.consensus.voters();
            if !voters.contains(&self.cx.me) || !self.cx.links.is_absent(lost) {
                continue;
            }
            let position = {
                let ranking = self.ranking.lock();
                let unranked = voters.iter().filter(|m| !ranking.contains(m));
                let order = ranking.iter().chain(unranked).filter(|member| **member != lost);
                order.take_while(|member| **member != self.cx.me).count()
            };
            debug!(%lost, position, "the primary's process is gone");
            let delay = limits::FAST_ELECTION_STEP * u32::try_from(position).unwrap_or(u32::MAX);
            self.cx.consensus.campaign_after_lease(lost, delay).await;
        }
    }

    pub async fn step_down(&self, to: Option<MemberId>) -> ApiResult<Answer> {
        // A member that has not yet learned of a transfer forwards the request to the former leader.
        self.cx.consensus.check_leader().map_err(|e| consensus_failure(&e))?;
        let voters = self.cx.consensus.voters();
        let in_sync = self.cx.state.read(|state| state.in_sync());
        let fit = |m: &MemberId| *m != self.cx.me && voters.contains(m) && in_sync.contains(m);
        let ranked = self.rank_successors().into_iter();
        let running = voters.iter().copied().filter(|member| !self.cx.links.is_absent(*member));
        let target = match to {
            Some(member) if member == self.cx.me => return Ok(Answer::Done),
            Some(member) if fit(&member) => member,
            Some(member) => {
                let text = format!("{} is not a voter in sync: see 'keyraft status'", self.cx.named(member));
                return Err(ApiError::new(FailureKind::Refused, text));
            }
            // A newly elected primary has no reports about fitness yet. Then any voter whose process runs is
            // accepted.
            None => ranked.chain(running).find(fit).ok_or_else(|| {
                ApiError::new(
                    FailureKind::Refused,
                    "no other voter is in sync: no member can take over as primary",
                )
            })?,
        };
        self.transfer_leadership(target, to.is_some()).await?;
        Ok(Answer::Done)
    }

    /// An operator has chosen this member as the primary of a term.
    pub fn note_selected(&self, term: u64) {
        self.node_health.note_chosen(term);
        self.latest_report.send_replace(Some(self.progress.report()));
    }
}
