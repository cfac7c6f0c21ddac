use super::ConsensusError;
use super::applied_state::AppliedState;
use super::disk_budget::growth_of;
use super::disk_keeper::DiskKeeper;
use super::force_new_cluster::check_no_gap;
use super::history_check::HistoryCheck;
use super::leader_transfers::LeaderTransfer;
use super::leader_transfers::LeaderTransfers;
use super::leadership::{Leadership, has_quorum, watch_metrics};
use super::pacing::Pacing;
use super::proposals::{ExpectedProposal, Proposal, Proposals, TermMarker};
use super::rollback_detector::RollbackDetector;
use super::rpc_client::{NetworkFactory, RaftTransport};
use super::rpc_server::RpcServer;
use super::settings::{Timings, config};
use super::snapshot_store::{SnapshotStore, blocking};
use super::state_machine::StateMachine;
use futures::FutureExt;
use futures::future::BoxFuture;
use keyraft_core::codec;
use keyraft_core::domain::{LogIndex, MemberId};
use keyraft_core::events::Event;
use keyraft_core::limits::{APPEND_MAX_BYTES, OVERALL, RETRY_PAUSE};
use keyraft_protocol::RaftCall;
use keyraft_state::log::RaftLog;
use keyraft_state::raft::TypeConfig;
use keyraft_state::store::Store;
use keyraft_state::{Bootstrap, Command, CommandResult, ObjectChange, Rejection};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::metrics::WaitError;
use openraft::{EmptyNode, Instant, LinearizerOption, Raft, RaftMetrics, ReadPolicy};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// A member's Raft node. Clones refer to the same node.
#[derive(Clone)]
pub struct Consensus {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) me: MemberId,
    pub(super) raft: Raft<TypeConfig, StateMachine>,
    proposals: Proposals,
    pub(super) snapshot_store: Arc<SnapshotStore>,
    pub(super) disk: Arc<DiskKeeper>,
    /// The entries up to this one are not sent any more, because their purge is overdue.
    pub(super) withheld: Arc<AtomicU64>,
    pacing: Arc<Pacing>,
    pub(super) rpc_server: RpcServer,
    rollback_detector: Arc<RollbackDetector>,
    pub(super) history: Arc<HistoryCheck>,
    leader_transfers: Arc<LeaderTransfers>,
    /// See [`Consensus::erased_up_to`].
    erased: AtomicU64,
    /// For this long after a message from the leader, this member votes for no other.
    pub(super) lease: Duration,
    heartbeat: Duration,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) fatal: watch::Receiver<Option<String>>,
    /// The voters are changed by one caller at a time.
    pub(super) changing: tokio::sync::Mutex<()>,
    is_shut_down: AtomicBool,
}

impl Inner {
    /// When the leader was last heard, and which member it was.
    pub(super) fn last_leader_contact(&self) -> Option<(MemberId, tokio::time::Instant)> {
        self.rpc_server.last_leader_contact()
    }
}

impl Consensus {
    /// Starts with the content of log and store. Both are empty for a new member, which the leader will
    /// contact. The future is boxed, so that openraft is compiled only in this crate.
    pub fn start(
        me: MemberId,
        mut log: RaftLog,
        store: Arc<dyn Store>,
        links: Arc<dyn RaftTransport>,
        timings: Timings,
    ) -> BoxFuture<'static, Result<Self, ConsensusError>> {
        Box::pin(async move {
            let config = Arc::new(config(timings)?);
            let (disk, withheld) = (Arc::new(DiskKeeper::new(store.clone())), Arc::<AtomicU64>::default());
            let snapshot_store = Arc::new(blocking(move || SnapshotStore::open(store)).await?);
            check_no_gap(&mut log, snapshot_store.state().live().last).await?;
            let rollback_detector = Arc::new(RollbackDetector::default());
            let leader_transfers = Arc::new(LeaderTransfers::default());
            let (lease, pacing) = (timings.election_max, Arc::<Pacing>::default());
            let history = Arc::new(HistoryCheck::new(Arc::downgrade(snapshot_store.state()), lease));
            let networks = NetworkFactory::new(
                me,
                links,
                rollback_detector.clone(),
                history.clone(),
                leader_transfers.clone(),
                withheld.clone(),
                pacing.clone(),
            );
            let machine = StateMachine::new(snapshot_store.clone());
            let raft =
                Raft::new(me.0, config, networks, log, machine).await.map_err(ConsensusError::stopped)?;
            let (leadership, fatal) = watch_metrics(me, raft.metrics());
            let metrics = raft.metrics();
            history
                .has_quorum
                .get_or_init(|| Box::new(move |time| has_quorum(&metrics.borrow_watched(), time)));
            let rpc_server = RpcServer::new(
                raft.clone(),
                snapshot_store.clone(),
                disk.clone(),
                rollback_detector.clone(),
                history.clone(),
                leader_transfers.clone(),
                lease,
            );
            let changing = tokio::sync::Mutex::new(());
            let inner = Arc::new(Inner {
                me,
                erased: AtomicU64::new(0),
                proposals: Proposals::start(
                    raft.clone(),
                    TermMarker::new(Arc::downgrade(snapshot_store.state()), leadership.clone()),
                ),
                raft,
                snapshot_store,
                disk,
                withheld,
                pacing,
                rpc_server,
                rollback_detector,
                history,
                leader_transfers,
                lease,
                heartbeat: timings.heartbeat,
                leadership,
                fatal,
                changing,
                is_shut_down: AtomicBool::new(false),
            });
            Ok(Self { inner })
        })
    }

    /// Creates a group with this member as its only voter. After a crash, the same call completes the
    /// creation.
    pub async fn bootstrap(&self, bootstrap: Bootstrap) -> Result<(), ConsensusError> {
        let group = bootstrap.group;
        if !self.inner.raft.is_initialized().await.map_err(ConsensusError::stopped)? {
            let first = BTreeMap::from([(self.inner.me.0, EmptyNode {})]);
            self.inner.raft.initialize(first).await.map_err(ConsensusError::stopped)?;
        }
        let mut leadership = self.leadership();
        let ready = leadership.wait_for(|leadership| leadership.ready);
        match tokio::time::timeout(OVERALL, ready).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return Err(ConsensusError::stopped("Raft stopped")),
            Err(_) => return Err(ConsensusError::Deadline("the first election")),
        }
        match self.propose(Command::Bootstrap(Box::new(bootstrap))).await?.1 {
            CommandResult::Rejected(Rejection::AlreadyBootstrapped)
                if self.state().read(|state| state.group().is_some_and(|existing| existing.id == group)) =>
            {
                Ok(())
            }
            CommandResult::Rejected(_) => Err(ConsensusError::OtherGroup),
            _ => Ok(()),
        }
    }

    /// About how long the replacement of a silent leader takes at most, if no vote is split.
    pub fn election_time(&self) -> Duration {
        2 * self.inner.lease
    }

    /// The replicated state.
    pub fn state(&self) -> &Arc<AppliedState> {
        self.inner.snapshot_store.state()
    }

    /// Proposes a command at the leader, and returns its result once it is applied here. There is no timeout:
    /// the caller sets one. A proposal that the caller stops waiting for may still be applied.
    pub async fn propose(&self, command: Command) -> Result<(LogIndex, CommandResult), ConsensusError> {
        self.submit(None, command).await
    }

    /// Like [`Consensus::propose`], but only if this member is the leader in this term: what it knew about
    /// other members in another term may be outdated.
    pub async fn propose_in(
        &self,
        term: u64,
        command: Command,
    ) -> Result<(LogIndex, CommandResult), ConsensusError> {
        self.submit(Some(term), command).await
    }

    /// Notes that a follower has asked on behalf of a caller, who may wait for what that follower applies.
    pub fn note_caller_at(&self, member: MemberId) {
        self.inner.pacing.note_caller_at(member);
    }

    /// Lets other proposals wait briefly for one that is about to be made.
    pub fn expect_proposal(&self) -> ExpectedProposal {
        self.inner.proposals.expect()
    }

    async fn submit(
        &self,
        term: Option<u64>,
        command: Command,
    ) -> Result<(LogIndex, CommandResult), ConsensusError> {
        self.check_not_shut_down()?;
        if let Some(why) = self.inner.fatal.borrow().clone() {
            return Err(ConsensusError::Stopped(why));
        }
        let command =
            self.state().read(|state| state.decodable(command)).map_err(ConsensusError::MissingFeature)?;
        let bytes = codec::encoded_len(&command)?;
        if bytes > APPEND_MAX_BYTES {
            return Err(ConsensusError::TooLarge { bytes, limit: APPEND_MAX_BYTES });
        }
        let growth = self.state().read(|state| growth_of(&command, state));
        let _admitted = self.admit_proposal(growth, bytes).await?;
        self.inner.pacing.note_proposal(&command);
        let (responder, committed, written) = ProgressResponder::<TypeConfig, _>::new();
        // This handle is kept until the result is there, because openraft warns if nobody listens.
        let committed = committed.map(drop).shared();
        let (_waiting, answered) = oneshot::channel::<()>();
        let settled = match command {
            // The proposer's thread may be scheduled late, and has no second entry that could join the next batch.
            Command::ChangeObjects {
                change:
                    ObjectChange::Value(_)
                    | ObjectChange::Transact(_)
                    | ObjectChange::Lease(_)
                    | ObjectChange::CreatePrepared { .. },
                ..
            }
            | Command::RenewLease(..) => committed.clone().boxed(),
            _ => answered.map(drop).boxed(),
        };
        let queued = self.inner.proposals.queue.send(Proposal { command, term, responder, settled }).await;
        queued.map_err(|_| ConsensusError::stopped("Raft stopped"))?;
        let Ok(written) = written.await else {
            self.check_not_shut_down()
                .map_err(|_| ConsensusError::StoppedMeanwhile("it shuts down".into()))?;
            // Any call shows whether Raft has stopped, and why. Its metrics may not say so yet.
            self.inner.raft.is_initialized().await.map_err(|fatal| write_error(RaftError::Fatal(fatal)))?;
            return Err(ConsensusError::Unknown);
        };
        let written = written.map_err(|error| write_error(RaftError::APIError(error)))?;
        Ok((LogIndex(written.log_id.index), written.data))
    }

    /// At the leader: lets a quorum confirm, after this call, that this member is the leader, and returns the
    /// term. Does not depend on clocks.
    pub async fn confirm_leadership(&self) -> Result<u64, ConsensusError> {
        let read = self.inner.raft.get_read_log_id(ReadPolicy::ReadIndex).await;
        read.map(|(read, _)| read.committed_leader_id().term).map_err(read_error)
    }

    /// Waits until an applied entry is part of the state on disk, so that a restart never returns to an
    /// earlier state.
    pub async fn persist_applied(&self, index: LogIndex) -> Result<(), ConsensusError> {
        let is_persisted =
            |metrics: &RaftMetrics<TypeConfig>| metrics.snapshot.is_some_and(|last| last.index >= index.0);
        let persisted = tokio::time::timeout(OVERALL, async {
            // openraft ignores the trigger while it is busy with an older checkpoint.
            while !is_persisted(&self.metrics()) {
                self.inner.snapshot_store.request(index);
                self.inner.raft.trigger().snapshot().await.map_err(ConsensusError::stopped)?;
                let wait = self.inner.raft.wait(Some(RETRY_PAUSE));
                match wait.metrics(is_persisted, "the checkpoint is written").await {
                    Ok(_) | Err(WaitError::Timeout(..)) => {}
                    Err(error @ WaitError::ShuttingDown) => return Err(ConsensusError::stopped(error)),
                }
            }
            Ok(())
        });
        persisted.await.map_err(|_| ConsensusError::Deadline("writing a checkpoint"))?
    }

    /// Removes the log up to an applied entry from this member's files, and all envelopes that were unused by then. False
    /// if a backup or a snapshot still reads them.
    pub async fn erase_up_to(&self, index: LogIndex) -> Result<bool, ConsensusError> {
        self.check_not_shut_down()?;
        self.persist_applied(index).await?;
        self.purge_log(index).await?;
        let snapshot_store = self.inner.snapshot_store.clone();
        let is_erased = blocking(move || snapshot_store.erase_up_to(index)).await?;
        self.inner.erased.fetch_max(if is_erased { index.0 } else { 0 }, Ordering::Relaxed);
        Ok(is_erased)
    }

    /// The entry up to which this process has erased.
    pub fn erased_up_to(&self) -> LogIndex {
        LogIndex(self.inner.erased.load(Ordering::Relaxed))
    }

    /// The applied state. The store keeps its envelopes until the last handle is dropped.
    pub fn pin_applied(&self) -> Arc<keyraft_state::store::Checkpoint> {
        self.inner.snapshot_store.use_live()
    }

    /// Takes a snapshot of the applied state and purges the log entries before it.
    #[cfg(feature = "test-hooks")]
    pub async fn compact(&self) -> Result<(), ConsensusError> {
        let Some(last) = self.metrics().last_applied else { return Ok(()) };
        self.persist_applied(LogIndex(last.index)).await?;
        self.inner.raft.trigger().purge_log(last.index).await.map_err(ConsensusError::stopped)
    }

    /// At the leader: the read index. Any member that has applied this index can answer reads without
    /// returning stale data. Uses the shortest lease of the voters, or asks a quorum if that has expired or is unknown.
    pub async fn read_index(&self) -> Result<LogIndex, ConsensusError> {
        let shortest = || self.inner.history.voter_leases.shortest().unwrap_or_default();
        let lease = shortest();
        let raft = &self.inner.raft;
        let mut read = raft.get_local_read_linearizer(LinearizerOption::new(Some(lease), true)).await;
        // Raft may have counted an answer that has arrived meanwhile.
        if read.is_ok() && shortest() < lease {
            read = raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
        }
        read.map(|read| LogIndex(read.read_log_id().index())).map_err(read_error)
    }

    /// Waits until this member has applied an index.
    pub async fn wait_applied(&self, index: LogIndex, deadline: Duration) -> Result<(), ConsensusError> {
        let mut applied = self.state().applied();
        let reached = applied.wait_for(|applied| *applied >= index);
        match tokio::time::timeout(deadline, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ConsensusError::stopped("Raft stopped")),
            Err(_) => Err(ConsensusError::Deadline("applying the log")),
        }
    }

    /// Handles a Raft request of another member, which has authenticated as `from`.
    pub async fn handle(
        &self,
        from: MemberId,
        call: RaftCall,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, ConsensusError> {
        self.inner.rpc_server.handle(from, call, &body).await
    }

    /// The current leader.
    pub fn current_leadership(&self) -> Leadership {
        *self.inner.leadership.borrow()
    }

    /// The current leader, with updates. A borrowed value holds a lock: reading the leadership again before it is
    /// dropped deadlocks with the next update.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// The last leadership transfer that this member knows about.
    pub fn last_transfer(&self) -> Option<LeaderTransfer> {
        self.inner.leader_transfers.last()
    }

    /// At the leader: the time since the member answered. At a follower: the time since the member was heard
    /// as the leader. None if that never happened or is unknown here.
    pub fn last_contact(&self, member: MemberId) -> Option<Duration> {
        if let Some(contacts) = &self.inner.raft.metrics().borrow_watched().heartbeat {
            return contacts.get(&member.0).copied().flatten().map(|last_answer| last_answer.elapsed());
        }
        let (leader, heard_at) = self.inner.rpc_server.last_leader_contact()?;
        (leader == member).then(|| heard_at.elapsed())
    }

    /// True if there was contact with a leader within this time: with another member as the leader, unless
    /// that has lost its quorum, or, if this member is the leader, with a majority of the voters.
    /// [`Leadership::leader`] alone may be outdated.
    pub fn has_leader_contact(&self, within: Duration) -> bool {
        // An operator may have set long heartbeats, of which every second is left out.
        let within = within.max(3 * self.inner.heartbeat);
        let leadership = *self.inner.leadership.borrow();
        let is_recent = |member| self.last_contact(member).is_some_and(|ago| ago < within);
        if leadership.is_me {
            let voters = self.voters();
            let recent = voters.iter().filter(|voter| **voter == self.inner.me || is_recent(**voter));
            return recent.count() > voters.len() / 2;
        }
        // A member that has no space for its leader's entries misses changes, like one that is cut off.
        leadership.leader.is_some_and(is_recent)
            && !self.inner.disk.is_behind()
            && !self.inner.history.is_leader_cut_off_for(within)
    }

    /// Members whose data is older than what they have acknowledged, as found by this member. Their answers
    /// are ignored here. The primary should remove them from the group.
    pub fn rolled_back_members(&self) -> watch::Receiver<BTreeSet<MemberId>> {
        self.inner.rollback_detector.rolled_back()
    }

    /// Takes a member off that list.
    pub fn forget_rollback(&self, member: MemberId) {
        self.inner.rollback_detector.forget(member);
    }

    /// The reason, if Raft stopped because of an error. The process must exit, because it cannot recover.
    pub fn fatal(&self) -> watch::Receiver<Option<String>> {
        self.inner.fatal.clone()
    }

    /// Stops this node. All waiting calls return an error.
    pub async fn shutdown(&self) {
        self.inner.is_shut_down.store(true, Ordering::SeqCst);
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(code = Event::RaftStopFailed.code(), ?error, "Raft did not stop cleanly");
        }
    }

    /// openraft logs an error for a call after its shutdown, although nobody has to act.
    pub(super) fn check_not_shut_down(&self) -> Result<(), ConsensusError> {
        if self.inner.is_shut_down.load(Ordering::SeqCst) {
            return Err(ConsensusError::stopped("Raft stopped"));
        }
        Ok(())
    }

    pub(super) fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.inner.raft.metrics().borrow_watched().clone()
    }
}

fn read_error(error: RaftError<TypeConfig, LinearizableReadError<TypeConfig>>) -> ConsensusError {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => forwarded(&forward),
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => ConsensusError::NoQuorum,
        RaftError::Fatal(fatal) => ConsensusError::stopped(fatal),
    }
}

fn forwarded(forward: &ForwardToLeader<TypeConfig>) -> ConsensusError {
    match forward.reason {
        ForwardReason::LeaseExpired => ConsensusError::NoQuorum,
        ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
            ConsensusError::NotLeader { leader: forward.leader_id.map(MemberId) }
        }
    }
}

pub(super) fn write_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> ConsensusError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => forwarded(&forward),
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => ConsensusError::Unknown,
        RaftError::APIError(
            ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_),
        ) => ConsensusError::ChangeInProgress,
        RaftError::Fatal(fatal) => ConsensusError::StoppedMeanwhile(fatal.to_string()),
    }
}
