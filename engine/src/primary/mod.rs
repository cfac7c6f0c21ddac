//! What the primary does for the group. The primary is Raft's leader. The tasks here run on every member, and most of
//! them act only while it leads. They decide from the replicated state and from the members' latest reports, so a new
//! primary finishes what its predecessor began, without a handover.
//!
//! # The in-sync set
//!
//! Raft needs a majority of the logs, but a key is usable only at a member whose token has it. So the state has a
//! second set of members, those *in sync*, and a creation or deletion takes two entries. The first one announces it.
//! When every member in sync has reported that its token has followed, the primary commits `Finalize`, and answers. A
//! member that is silent, or whose token fails or takes too long, is taken out of the set by a log entry, so that it
//! delays changes only once. The last member stays in the set.
//!
//! A member returns with two entries. After the first, changes wait for it too. The primary commits the second when the
//! member has imported everything up to the first, and from then on the member serves. With a single entry, it could
//! miss the keys that are created in between.
//!
//! # A creation with one entry
//!
//! If all members that changes wait for keep their keys as session objects, the primary first sends them the envelopes,
//! and they import the keys (`preparation`). That takes one exchange of messages, and no disk. The entry then names these
//! members, and is finalized when it is applied, by the same check as a `Finalize`. If a member refuses or is slow, or the
//! set has changed in between, the creation stays pending and takes its second entry.
//!
//! The answer also waits until each of these members has the entry on disk, so that any of them can continue the group
//! alone with every acknowledged key. The entry is on its way to all of them anyway. A search can find the key
//! during that wait, when a quorum has it.
//!
//! Importing while the entry is written would save a step, but then the entry cannot say who has the key. Either the key
//! would be visible before a token has refused it, or a new primary could abort an acknowledged creation. A deletion
//! always takes two entries, because no token may destroy a key before the first is committed.
//!
//! # Concurrent changes
//!
//! Each step of a creation wakes threads and syncs a disk. This overhead costs more processor time than the step's own
//! work, unless concurrent creates share it.
//!
//! - **Group commit.** A proposal waits up to 2 ms for the commit of the previous proposals, and up to 1 ms for keys
//!   that are being generated. All waiting proposals then share their syncs and Raft requests. So the second entry of
//!   one create (`Finalize`) is sent together with the first entry of the next (`CreateObjects`). A single caller never
//!   waits. The wait ends when the last proposer has its result. A write of a value and a prepared creation have no second
//!   entry, so their commit already ends the wait. Concurrent creations also share the messages of their preparation.
//! - **Fewer messages.** After a creation, the leader delays its notice of the commit by 1 ms, so that the notice can
//!   be sent with the next entries. A member sends its report of an import at once only if the primary may be waiting
//!   for that report.
//! - **Changes go directly to the primary.** A client that makes many changes finds out which member is the primary. So
//!   does one that makes many linearizable reads of values, because every other member has to ask the primary for the
//!   read index.
//! - **Idle members** run without openraft's timer: a follower cannot become a candidate during its leader's lease, and
//!   the leader triggers its own heartbeats. Periodic tasks share their ticks.
//!
//! Under load, a change takes up to 3 ms longer than its steps need, and all changes together take much less. A
//! follower learns of a finished creation up to 2 ms later, and a call that needs the new key there waits until then. A
//! command is encoded more than once: for the log, and for each follower.
//!
//! # Leases and final revocations
//!
//! If the option `isolated_service` is `fence`, a member may use its keys only while it holds a lease from the primary.
//! The rules in `lease` ensure that no member uses a key after its deletion has finished:
//!
//! - The primary grants leases only to the members that changes wait for. A deletion finishes only when all of these
//!   members have destroyed the key.
//! - Any other member may still hold an earlier lease. So the deletion also waits until the last lease of that member
//!   has expired. The primary adds a tenth to the lease's duration, because clocks run at different rates.
//! - The revocation of a role, the removal of a client and a change of a PIN wait in the same way. They are
//!   acknowledged when every member has either applied the change or lost its lease.
//! - A new primary assumes that its predecessor granted leases up to the moment of the election.
//! - After a restart, a member requests a lease only when a leader has confirmed its log index.
//! - When an operator sets the option to `fence`, each member confirms the option once it has stored the option in a
//!   checkpoint. A member that has not confirmed might use keys without a lease, so every deletion waits until that
//!   member has destroyed the key.
//!
//! In both modes, the state records which members may lack a revocation (`engine/state/src/members/finality.rs`). The
//! primary asks each of them to apply the log and to sync its committed index, because a member that restarts alone
//! applies only what it knows to be committed. A log entry then records who has done so, or has lost its lease. Before
//! a removal, the primary takes the member out of the in-sync set in the same way, since a removed member gets no more
//! entries.

mod fencing; // grants leases, and waits until they expire
mod finality; // makes revocations final
mod in_sync_set; // finalizes changes, and updates the in-sync set (pure)
mod leader_transfer; // transfers the leadership to the best candidate
mod lease; // the rules for leases (pure)
mod member_reports; // what the primary knows about the members
mod membership; // removes members, and adapts the voters and the feature level
mod node_health; // this member's fitness to lead
mod preparation; // lets the members import new keys before their entries
mod reporting; // sends and receives reports

pub(crate) use lease::Lease;
pub(crate) use node_health::NodeHealth;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use keyraft_core::clock::BootTime;
use keyraft_core::domain::{GroupOption, LeaveReason, LogIndex, MemberId, ObjectId, RequestId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind, Report};
use keyraft_state::{Command, CommandResult, RequestContext, RequestState};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tracing::{debug, error, info};

use crate::audit::AuditLog;
use crate::context::{Context, Tasks, failpoints, ticks, unexpected};
use crate::leadership::{CandidateTable, LeaderHistory};
use crate::quorum::Quorum;
use crate::reconciler::{Preparation, Progress};
use member_reports::MemberReports;

/// What a member needs while it is the primary, and to select the next one.
#[derive(derive_new::new)]
pub(crate) struct Primary {
    cx: Arc<Context>,
    progress: Arc<Progress>,
    quorum: Arc<Quorum>,
    audit: Arc<AuditLog>,
    /// Reaches this member's reconciler.
    preparations: mpsc::Sender<Preparation>,
    #[new(default)]
    shared_preparations: preparation::SharedPreparations,
    /// The last entry of a finalized creation that members must have on disk.
    #[new(default)]
    awaited_entry: AtomicU64,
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

    pub async fn set_option(&self, option: GroupOption, id: Option<RequestContext>) -> ApiResult<Answer> {
        match option {
            GroupOption::IsolatedService(value) => self.set_isolated_service(value, id).await,
            _ => self.cx.propose_simple(Command::SetOption(option).once(id)).await,
        }
    }

    /// Waits until a request is neither being created nor being deleted.
    pub async fn wait_finished(&self, id: RequestId, mut state: RequestState) -> ApiResult<RequestState> {
        if let RequestState::Created(ids) = &state {
            self.wait_until_stored(ids).await?;
            return Ok(state);
        }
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
        result.await.map_err(|_| unfinished_change())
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

fn unfinished_change() -> ApiError {
    ApiError::new(FailureKind::Deadline, "the members did not finish the change in time. It may still happen")
}

// Finalizes pending requests, and updates the in-sync set.

/// The event to log when a command of these tasks is applied.
fn event_of(command: &Command) -> Option<Event> {
    match command {
        Command::EnterInSync { .. } => Some(Event::JoiningInSync),
        Command::ReachInSync { .. } => Some(Event::JoinedInSync),
        Command::LeaveInSync { .. } => Some(Event::LeftInSync),
        _ => None,
    }
}

fn member_in_conflict(command: &Command) -> Option<MemberId> {
    match command {
        Command::LeaveInSync { member, reason: LeaveReason::HistoryDiffers } => Some(*member),
        _ => None,
    }
}

impl Primary {
    async fn finalize_round(&self) {
        self.record_own_report();
        let term = self.reports.lock().term;
        loop {
            let now = self.cx.clock.now();
            let voters = (!self.cx.consensus.is_change_unfinished()).then(|| self.cx.consensus.voters());
            let awaited = LogIndex(self.awaited_entry.load(Ordering::Relaxed));
            let mut stored = self.cx.consensus.stored_indexes();
            // A primary whose own disk hangs steps down.
            stored.retain(|(member, _)| *member != self.cx.me);
            let commands = self.cx.state.read(|state| {
                let mut reports = self.reports.lock();
                if let Some(voters) = voters {
                    reports.voters = voters;
                }
                reports.set_absent(
                    state.members().map(|(id, _)| id).filter(|id| self.cx.links.is_absent(*id)).collect(),
                );
                let members = state.members().map(|(id, _)| id);
                reports.not_compared = members.filter(|id| !self.cx.consensus.shares_history_with(*id, term)).collect();
                reports.diverged = self.cx.consensus.diverged_members();
                if reports.since.is_none() {
                    info!(code = Event::BecamePrimary.code(), member = %self.cx.me, "this member is the primary");
                    reports.since = Some(now);
                }
                reports.update(state, now);
                reports.set_stored(&stored, awaited, now);
                in_sync_set::decide(state, &reports, now)
            });
            if commands.is_empty() {
                return;
            }
            let mut progressed = false;
            for command in commands {
                let text = command.to_string();
                let event = event_of(&command);
                let conflict = member_in_conflict(&command);
                let finalizes = matches!(command, Command::Finalize { .. });
                if finalizes {
                    failpoints::point("finalize.before").await;
                }
                let proposed = self.cx.consensus.propose_in(term, command).await;
                if finalizes {
                    failpoints::point("finalize.after").await;
                }
                match proposed {
                    Ok((_, CommandResult::Applied)) => {
                        if let Some(event) = event {
                            info!(code = event.code(), command = text, "the in-sync set changed");
                        }
                        if let Some(member) = conflict {
                            error!(code = Event::HistoryConflict.code(), %member, "{}", self.cx.conflict_advice(member));
                        }
                        progressed = true;
                    }
                    Ok((_, CommandResult::Finalized(accepted))) => progressed |= accepted.contains(&true),
                    Ok((_, outcome)) => debug!(command = text, ?outcome, "not applied now"),
                    Err(error) => {
                        debug!(command = text, %error, "not committed now");
                        return;
                    }
                }
            }
            if !progressed {
                return;
            }
        }
    }

    async fn finalize_loop(self: Arc<Self>) {
        let mut tick = ticks(limits::MEMBER_HEARTBEAT);
        let mut leadership = self.cx.consensus.leadership();
        let mut absences = self.cx.links.absences();
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                () = self.work_available.notified() => {}
                Ok(()) = absences.changed() => {}
                Ok(()) = leadership.changed() => {}
            }
            let now = *leadership.borrow();
            let leads = now.leader == Some(self.cx.me) && now.ready;
            // What was known in an earlier term says nothing about changes under other leaders since.
            if leads && self.reports.lock().term != now.term {
                *self.reports.lock() =
                    MemberReports { term: now.term, timeouts: self.cx.timeouts, ..MemberReports::default() };
            }
            if !leads {
                *self.reports.lock() = MemberReports::default();
                *self.ids.lock().await = 0..0;
                continue;
            }
            self.finalize_round().await;
        }
    }
}
