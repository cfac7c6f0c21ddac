//! What the primary does for the group, and how the members select it. The tasks run on every member. Most of them act
//! only while it is the leader.

mod evict; // removes members whose data was rolled back
mod fencing; // grants leases, and waits until they expire
mod finality; // makes revocations final
mod in_sync_set; // finalizes changes, and updates the in-sync set (pure)
mod leader_transfer; // transfers the leadership to the best candidate
mod lease; // the rules for leases (pure)
mod member_reports; // what the primary knows about the members
mod membership; // removes members, and adapts the voters and the feature level
mod node_health; // this member's fitness to lead
mod rejoin; // decides when members are readmitted to the in-sync set (pure)
mod reporting; // sends and receives reports
mod task; // proposes what `in_sync_set` decides

pub(crate) use lease::Lease;
pub(crate) use node_health::NodeHealth;

use crate::audit::AuditLog;
use crate::context::{Context, Tasks, unexpected};
use crate::leadership::{CandidateTable, LeaderHistory};
use crate::quorum::Quorum;
use crate::reconciler::Progress;
use keyraft_core::clock::BootTime;
use keyraft_core::domain::{GroupOption, LogIndex, MemberId, ObjectId, RequestId};
use keyraft_core::mutant::Mutant;
use keyraft_core::{limits, mutant};
use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind, Report};
use keyraft_state::{Command, CommandResult, RequestContext, RequestState};
use member_reports::MemberReports;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{Notify, watch};

/// What a member needs while it is the primary, and to select the next one.
#[derive(derive_new::new)]
pub(crate) struct Primary {
    cx: Arc<Context>,
    progress: Arc<Progress>,
    quorum: Arc<Quorum>,
    audit: Arc<AuditLog>,
    /// The reports of the members.
    #[new(default)]
    reports: Mutex<MemberReports>,
    /// The members' reports about their fitness to lead.
    #[new(default)]
    candidates: Mutex<CandidateTable>,
    /// The candidates for primary, best first, as last published by the primary.
    #[new(default)]
    ranking: Mutex<Vec<MemberId>>,
    /// The history of leaders that this member has seen.
    #[new(default)]
    leaders: Mutex<LeaderHistory>,
    /// Notified when the primary's task may have something to do.
    #[new(default)]
    work_available: Notify,
    /// Notified when somebody waits for a revocation to become final.
    #[new(default)]
    finality_awaited: Notify,
    /// Held while a change of the voters is chosen and made, so that a member that is being removed gets no vote.
    #[new(default)]
    voter_change: tokio::sync::Mutex<()>,
    /// The unused ids of this primary's block.
    #[new(default)]
    ids: tokio::sync::Mutex<std::ops::Range<u64>>,
    /// The start of the last confirmation of this member's leadership by a quorum, and its term. Simultaneous
    /// lease requests share one confirmation.
    #[new(default)]
    confirmed: tokio::sync::Mutex<Option<(BootTime, u64)>>,
    /// The latest report of the reconciler, to be sent to the primary.
    #[new(default)]
    latest_report: watch::Sender<Option<Report>>,
    node_health: NodeHealth,
}

impl Primary {
    pub fn spawn_tasks(self: &Arc<Self>, tasks: &mut Tasks) {
        tasks.spawn(self.clone().finalize_loop());
        tasks.spawn(self.clone().finality_loop());
        tasks.spawn_at_once(self.clone().membership_loop());
        tasks.spawn_at_once(self.clone().upgrade_loop());
        tasks.spawn(self.clone().node_health_loop());
        tasks.spawn(self.clone().leader_transfer_loop());
        tasks.spawn(self.clone().fast_election_loop());
        tasks.spawn(self.clone().report_loop());
        tasks.spawn_graceful(|stop| self.clone().evict_rolled_back_members(stop));
    }

    /// Returns object ids from this primary's block, and reserves a new block if necessary. Gaps are
    /// harmless.
    pub async fn take_ids(&self, count: u64) -> ApiResult<Vec<ObjectId>> {
        let mut block = self.ids.lock().await;
        if block.is_empty() && mutant::is_on(Mutant::ReuseAReservedBlock) {
            let newest = self.cx.state.read(|s| s.objects().last().map_or(0, |(id, _)| id.0));
            *block = newest..newest.next_multiple_of(limits::ID_BLOCK_COUNT);
        }
        if block.end.saturating_sub(block.start) < count {
            let reserve = Command::ReserveIds { member: self.cx.me, count: limits::ID_BLOCK_COUNT };
            match self.cx.propose(reserve).await? {
                CommandResult::Reserved { first, count } => *block = first.0..first.0 + count,
                other => return Err(unexpected(&other)),
            }
        }
        let first = block.start;
        block.start += count;
        Ok((first..first + count).map(ObjectId).collect())
    }

    /// Sets an option.
    pub async fn set_option(&self, option: GroupOption, id: Option<RequestContext>) -> ApiResult<Answer> {
        match option {
            GroupOption::IsolatedService(value) => self.set_isolated_service(value, id).await,
            _ => self.cx.propose_simple(Command::SetOption(option).once(id)).await,
        }
    }

    /// Waits until a request is neither being created nor being deleted.
    pub async fn wait_finished(&self, id: RequestId, mut state: RequestState) -> ApiResult<RequestState> {
        self.wake();
        if let RequestState::Creating(ids) = &state
            && mutant::is_on(Mutant::AcknowledgeBeforeFinalize)
        {
            return Ok(RequestState::Created(ids.clone()));
        }
        let mut applied = self.cx.state.applied();
        let result = tokio::time::timeout(self.cx.timeouts.change(), async {
            while matches!(state, RequestState::Creating(_) | RequestState::Removing(_)) {
                // Marked as seen before the check, so that an entry applied after it wakes this task again.
                applied.borrow_and_update();
                if let Some(now) = self.cx.state.read(|s| s.request(id)) {
                    state = now;
                }
                let is_unfinished = matches!(state, RequestState::Creating(_) | RequestState::Removing(_));
                if is_unfinished && applied.changed().await.is_err() {
                    break;
                }
            }
            state
        });
        result.await.map_err(|_| {
            let text = "the members did not finish the change in time. It may still happen";
            ApiError::new(FailureKind::Deadline, text)
        })
    }

    /// There may be a request to finalize.
    pub fn wake(&self) {
        self.work_available.notify_one();
    }

    /// When the last report of each member arrived, and the log index that its reconciler had reached.
    pub fn last_reports(&self) -> BTreeMap<MemberId, (Instant, LogIndex)> {
        self.reports
            .lock()
            .latest
            .iter()
            .map(|(member, report)| (*member, (report.at, report.reached)))
            .collect()
    }

    pub fn ranking(&self) -> Vec<MemberId> {
        self.ranking.lock().clone()
    }

    /// How often the leader has changed recently.
    pub fn leader_changes(&self) -> u32 {
        self.leaders.lock().changes(self.cx.clock.now()).try_into().unwrap_or(u32::MAX)
    }

    pub fn disk_finding(&self) -> Option<String> {
        self.full_disk_finding().or_else(|| self.node_health.disk_finding())
    }
}
