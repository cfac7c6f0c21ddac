//! Handles Raft requests from other members.

use super::ConsensusError;
use super::disk_budget::{Growth, growth_of};
use super::disk_keeper::DiskKeeper;
use super::history_check::{Admission, HistoryCheck, entries_contradict, snapshot_contradicts};
use super::leader_transfers::LeaderTransfers;
use super::message::{
    AppendRequest, AppendResponse, ComparedRequest, ComparedResponse, Outcome, Part, SnapshotChunk,
    SnapshotChunkResponse, TransferRequest, TransferResponse, VoteMessage, VoteReply, decode, encode,
};
use super::rollback_detector::RollbackDetector;
use super::snapshot_store::{SnapshotStore, blocking};
use super::state_machine::{Snapshot, StateMachine};
use super::voter_leases::promised_lease;
use keyraft_core::codec;
use keyraft_core::domain::{ContentKey, Envelope, Feature, MemberId};
use keyraft_core::events::Event;
use keyraft_core::limits::{
    DISK_EXHAUSTED_BYTES, DISK_SPARE_BYTES, ENVELOPE_MAX_BYTES, SNAPSHOT_STATE_MAX_BYTES, TERMS_BEHIND_MAX,
};
use keyraft_protocol::RaftCall;
use keyraft_state::raft::{Entry, LogId, TypeConfig, Vote, command_of};
use keyraft_state::store::{Checkpoint, is_disk_full};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderError, TransferLeaderRequest, VoteRequest};
use openraft::{Instant as _, Raft};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tracing::error;

/// A partly received snapshot is dropped if the next chunk does not arrive within this time.
const SNAPSHOT_IDLE: Duration = Duration::from_secs(30);

type MyRaft = Raft<TypeConfig, StateMachine>;

/// The request handler. It receives one snapshot at a time. A newer snapshot replaces the current one.
#[derive(derive_new::new)]
pub(super) struct RpcServer {
    raft: MyRaft,
    snapshot_store: Arc<SnapshotStore>,
    disk: Arc<DiskKeeper>,
    rollback_detector: Arc<RollbackDetector>,
    history: Arc<HistoryCheck>,
    leader_transfers: Arc<LeaderTransfers>,
    /// For this long after a message from its leader, this member ignores members that it does not know.
    lease: Duration,
    #[new(default)]
    receiving: Arc<tokio::sync::Mutex<Option<IncomingSnapshot>>>,
    /// True after a full disk was reported, until entries or a snapshot were received successfully.
    #[new(default)]
    disk_full_logged: AtomicBool,
    #[new(default)]
    last_contact: Mutex<Option<(MemberId, Instant)>>,
    #[new(default)]
    last_granted_vote: Mutex<Option<Instant>>,
}

/// A partly received snapshot.
#[derive(derive_new::new)]
struct IncomingSnapshot {
    from: MemberId,
    transfer: u64,
    total: usize,
    #[new(default)]
    state: Vec<u8>,
    #[new(default)]
    checkpoint: Option<Arc<Checkpoint>>,
    #[new(default)]
    contents: u64,
    #[new(value = "Instant::now()")]
    last_chunk_at: Instant,
}

fn bad_message(from: MemberId, why: impl ToString) -> ConsensusError {
    ConsensusError::BadMessage { from, why: why.to_string() }
}

fn check_vote_sender(from: MemberId, vote: &Vote) -> Result<(), ConsensusError> {
    let sender = MemberId(vote.leader_id.voted_for);
    if sender == from { Ok(()) } else { Err(bad_message(from, format!("it names {sender} as its sender"))) }
}

impl RpcServer {
    /// Refuses messages that no correct member sends: a vote in another member's name, a term that cannot
    /// have been reached by elections, or a message from a member that is not in the member list while there
    /// is contact with the leader. A member that joined while this one was away is accepted once the old
    /// leader is silent.
    fn check_sender(&self, from: MemberId, vote: &Vote) -> Result<(), ConsensusError> {
        check_vote_sender(from, vote)?;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (own_term, sender_term) = (metrics.vote.leader_id.term, vote.leader_id.term);
        // A member that has never voted does not know the current term.
        if own_term > 0 && sender_term.saturating_sub(own_term) > TERMS_BEHIND_MAX {
            return Err(bad_message(
                from,
                format!("it is of term {sender_term}, and this member knows term {own_term}"),
            ));
        }
        let group = metrics.membership_config.membership();
        let is_member = |member: MemberId| group.get_node(&member.0).is_some();
        let has_other_leader = self.last_leader_contact().is_some_and(|(leader, last_contact)| {
            leader != from && is_member(leader) && last_contact.elapsed() < self.lease
        });
        let is_leader = metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() < self.lease);
        if !is_member(from) && (has_other_leader || is_leader) {
            return Err(bad_message(
                from,
                "its sender is not a member of the group that this member knows, and that group has a leader",
            ));
        }
        Ok(())
    }

    /// When the leader was last heard, and which member it was.
    pub(super) fn last_leader_contact(&self) -> Option<(MemberId, Instant)> {
        *self.last_contact.lock()
    }

    /// True if this member has granted a vote or a pre-vote at this time or later.
    pub(super) fn has_voted_since(&self, moment: Instant) -> bool {
        *self.last_granted_vote.lock() >= Some(moment)
    }

    pub(super) async fn handle(
        &self,
        from: MemberId,
        call: RaftCall,
        body: &[u8],
    ) -> Result<Vec<u8>, ConsensusError> {
        if call != RaftCall::Compared {
            return self.execute(from, call, body, None).await;
        }
        let request: ComparedRequest = decode(body).map_err(|e| bad_message(from, e))?;
        self.check_sender(from, &request.vote)?;
        let outcome = match self.history.admit(from, &request) {
            Admission::NotCompared => Outcome::NotCompared,
            Admission::Diverged => Outcome::Diverged,
            Admission::Execute => {
                match self.execute(from, request.call, &request.body, Some(request.has_quorum)).await {
                    Err(ConsensusError::Diverged(_)) => Outcome::Diverged,
                    result if self.snapshot_store.state().read(|state| state.supports(Feature::Leases)) => {
                        Outcome::ExecutedWithLease(result?, promised_lease(self.lease))
                    }
                    result => Outcome::Executed(result?),
                }
            }
        };
        Ok(encode(&ComparedResponse { position: self.history.position(), outcome })?)
    }

    /// `has_quorum` is None if the sender does not say whether it is a leader with a quorum.
    async fn execute(
        &self,
        from: MemberId,
        call: RaftCall,
        body: &[u8],
        has_quorum: Option<bool>,
    ) -> Result<Vec<u8>, ConsensusError> {
        if self.rollback_detector.is_rolled_back(from) {
            return Err(ConsensusError::RolledBack(from));
        }
        let answer = match call {
            RaftCall::Compared => return Err(bad_message(from, "it contains itself")),
            RaftCall::Append => encode(&self.append(from, body, has_quorum).await?),
            RaftCall::Vote | RaftCall::PreVote => encode(&self.vote(from, call, body).await?),
            RaftCall::Transfer => encode(&self.transfer(from, body).await?),
            RaftCall::Snapshot => encode(&self.chunk(from, body, has_quorum.unwrap_or(true)).await?),
        };
        Ok(answer?)
    }

    async fn append(
        &self,
        from: MemberId,
        body: &[u8],
        has_quorum: Option<bool>,
    ) -> Result<AppendResponse, ConsensusError> {
        let mut append: AppendRequest = decode(body).map_err(|e| bad_message(from, e))?;
        self.check_sender(from, &append.vote)?;
        let entries = append.decode_entries().map_err(|e| bad_message(from, e))?;
        if entries_contradict(&self.snapshot_store.state().live(), append.previous, &entries) {
            // The vote in the metrics may be older than the applied state.
            let own_vote = self
                .raft
                .with_raft_state(|state| *state.vote_ref())
                .await
                .map_err(ConsensusError::stopped)?;
            if own_vote > append.vote {
                return Ok(AppendResponse::HigherVote(own_vote));
            }
            let has_committed =
                append.committed.is_some_and(|id| id.leader_id.term == append.vote.leader_id.term);
            self.history.record_divergence(from, has_quorum.unwrap_or(has_committed));
            return Err(ConsensusError::Diverged(from));
        }
        if let Some(vote) = self.vote_above_second_leader(&append.vote) {
            return Ok(AppendResponse::HigherVote(vote));
        }
        let commands = entries.iter().filter_map(command_of);
        if let Some(growth) =
            self.snapshot_store.state().read(|state| commands.map(|c| growth_of(c, state)).max())
        {
            // Entries are stored twice: in the log, and as envelopes.
            self.check_space(growth, DISK_EXHAUSTED_BYTES + 2 * body.len() as u64).await?;
            self.note_stored();
        }
        if !self.history.may_apply(&append.vote) {
            append.committed = None;
        }
        append.committed = self.limit_commit(&append, &entries).await?;
        let request = AppendEntriesRequest {
            vote: append.vote,
            prev_log_id: append.previous,
            entries,
            leader_commit: append.committed,
        };
        let answer =
            AppendResponse::from(self.raft.append_entries(request).await.map_err(ConsensusError::stopped)?);
        if !matches!(answer, AppendResponse::HigherVote(_)) {
            *self.last_contact.lock() = Some((from, Instant::now()));
        }
        Ok(answer)
    }

    /// The part of a leader's commit that this member's log will have. Raft remembers the rest, even from a request that it
    /// refuses. After a rollback, the next leader may lack those entries, and its own would then count as committed.
    async fn limit_commit(
        &self,
        append: &AppendRequest,
        entries: &[Entry],
    ) -> Result<Option<LogId>, ConsensusError> {
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let mut last = self.raft.metrics().borrow_watched().last_log_index;
        if index(append.committed) <= last {
            return Ok(append.committed);
        }
        // The metrics may be older than the log.
        if index(append.previous) > last {
            let read = self.raft.with_raft_state(|state| state.log_ids.last().map(|id| id.index));
            last = read.await.map_err(ConsensusError::stopped)?;
        }
        let sent = entries.last().map(|entry| entry.log_id).or(append.previous);
        Ok(append.committed.min(sent).filter(|_| index(append.previous) <= last))
    }

    /// After a rollback, a term can have a second leader, which a follower of the first one would never accept. This vote
    /// makes it begin a later term. It is for the id 0, which no member has, because openraft stops at a vote for itself
    /// that it has not cast.
    fn vote_above_second_leader(&self, leader: &Vote) -> Option<Vote> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let follows_other = metrics.vote.committed && !metrics.state.is_leader();
        (follows_other && metrics.vote.partial_cmp(leader).is_none())
            .then(|| Vote::new(leader.leader_id.term.saturating_add(1), 0))
    }

    async fn vote(&self, from: MemberId, call: RaftCall, body: &[u8]) -> Result<VoteReply, ConsensusError> {
        let vote_request: VoteMessage = decode(body).map_err(|e| bad_message(from, e))?;
        self.check_sender(from, &vote_request.vote)?;
        let mut request = VoteRequest::new(vote_request.vote, vote_request.last);
        if vote_request.transfer {
            request.leadership_transfer_from =
                self.leader_transfers.announced_by(from, vote_request.vote.leader_id.term).await;
        }
        // A pre-vote changes nothing, and may be based on old data.
        let is_vote = call == RaftCall::Vote;
        if is_vote
            && !self.rollback_detector.check_last_entry(
                from,
                self.rollback_detector.required_log_at_vote(from, &vote_request.vote),
                vote_request.last,
            )
        {
            return Err(ConsensusError::RolledBack(from));
        }
        let answer = match call {
            RaftCall::PreVote => self.raft.pre_vote(request).await,
            _ => self.raft.vote(request).await,
        };
        let reply = VoteReply::from(answer.map_err(ConsensusError::stopped)?);
        if reply.granted {
            *self.last_granted_vote.lock() = Some(Instant::now());
        }
        Ok(reply)
    }

    async fn transfer(&self, from: MemberId, body: &[u8]) -> Result<TransferResponse, ConsensusError> {
        let transfer: TransferRequest = decode(body).map_err(|e| bad_message(from, e))?;
        self.check_sender(from, &transfer.from)?;
        if transfer.from >= self.raft.metrics().borrow_watched().vote {
            self.leader_transfers.announce(transfer.from, transfer.to);
        }
        let request = TransferLeaderRequest::new(transfer.from, transfer.to.0, transfer.last);
        let answer = self.raft.handle_transfer_leader(request).await.map_err(ConsensusError::stopped)?;
        Ok(match answer {
            Ok(()) => TransferResponse::Accepted,
            Err(TransferLeaderError::VoteChanged { actual, .. }) => TransferResponse::VoteChanged { actual },
            Err(TransferLeaderError::LogNotFlushed { actual, .. }) => {
                TransferResponse::LogNotFlushed { actual }
            }
        })
    }

    async fn chunk(
        &self,
        from: MemberId,
        body: &[u8],
        has_quorum: bool,
    ) -> Result<SnapshotChunkResponse, ConsensusError> {
        let chunk: SnapshotChunk = decode(body).map_err(|e| bad_message(from, e))?;
        self.check_sender(from, &chunk.vote)?;
        let own_vote = self.raft.metrics().borrow_watched().vote;
        if own_vote > chunk.vote {
            return Ok(SnapshotChunkResponse::Ended(own_vote));
        }
        let mut slot = self.receiving.lock().await;
        let needed = self.space_for_chunk(slot.as_ref(), &chunk.part, body.len());
        self.check_space(Growth::Adds, needed).await.inspect_err(|_| *slot = None)?;
        if let Part::State { total, offset: 0, .. } = &chunk.part {
            let total = usize::try_from(*total).unwrap_or(usize::MAX);
            if total > SNAPSHOT_STATE_MAX_BYTES {
                return Ok(SnapshotChunkResponse::Refused(format!(
                    "a state of {total} bytes exceeds the limit"
                )));
            }
            *slot = Some(IncomingSnapshot::new(from, chunk.transfer, total));
            self.expire_when_idle();
        }
        let Some(receiving) = slot.as_mut().filter(|r| r.from == from && r.transfer == chunk.transfer) else {
            return Ok(SnapshotChunkResponse::Refused("another snapshot has begun since".into()));
        };
        receiving.last_chunk_at = Instant::now();
        let result = match chunk.part {
            Part::State { offset, bytes, .. } => {
                receiving.take_state(offset, bytes.0, &self.snapshot_store).await
            }
            Part::Contents { offset, contents } => {
                receiving.take_contents(offset, contents, &self.snapshot_store).await
            }
            Part::End { contents } => match receiving.finish(contents) {
                Ok(checkpoint) => {
                    // openraft installs the snapshot in the background. The slot is free for the next
                    // transfer.
                    *slot = None;
                    drop(slot);
                    return self.install(from, chunk.vote, checkpoint).await;
                }
                Err(refusal) => Err(refusal),
            },
        };
        match result {
            Ok(()) => Ok(SnapshotChunkResponse::Accepted),
            Err(Refusal::Sender(why)) => {
                *slot = None;
                Ok(SnapshotChunkResponse::Refused(why))
            }
            Err(Refusal::Diverged) => {
                *slot = None;
                self.history.record_divergence(from, has_quorum);
                Err(ConsensusError::Diverged(from))
            }
            Err(Refusal::Disk(error)) => {
                *slot = None;
                self.log_disk_full(&error);
                Err(error.into())
            }
        }
    }

    async fn install(
        &self,
        from: MemberId,
        vote: Vote,
        checkpoint: Arc<Checkpoint>,
    ) -> Result<SnapshotChunkResponse, ConsensusError> {
        // openraft stops if it receives a snapshot from a later term. A message must not be able to cause
        // that.
        if checkpoint.last.is_some_and(|last| last.leader_id.term > vote.leader_id.term) {
            return Err(bad_message(from, "its snapshot is of a later term than the message"));
        }
        let snapshot = Snapshot::new(checkpoint, self.snapshot_store.clone()).with_metadata();
        let response =
            self.raft.install_full_snapshot(vote, snapshot).await.map_err(ConsensusError::stopped)?;
        self.note_stored();
        Ok(SnapshotChunkResponse::Ended(response.vote))
    }

    /// A snapshot with less data may use nearly all space: it is how deletions reach a member that has fallen behind for
    /// lack of space. The envelopes that this member has already are not stored again.
    fn space_for_chunk(&self, receiving: Option<&IncomingSnapshot>, part: &Part, bytes: usize) -> u64 {
        let own_bytes = self.snapshot_store.state().read(|state| state.live_bytes());
        let checkpoint = receiving.and_then(|receiving| receiving.checkpoint.as_ref());
        let grows = checkpoint.is_some_and(|checkpoint| checkpoint.state.live_bytes() >= own_bytes);
        // The last part makes Raft write the state.
        let written = receiving.filter(|_| matches!(part, Part::End { .. })).map_or(bytes, |r| r.total);
        written as u64 + if grows { DISK_EXHAUSTED_BYTES } else { 2 * DISK_SPARE_BYTES }
    }

    async fn check_space(&self, growth: Growth, needed: u64) -> io::Result<()> {
        self.disk.admit_from_leader(growth, needed).await.inspect_err(|error| _ = self.log_disk_full(error))
    }

    fn note_stored(&self) {
        self.disk.note_stored();
        self.disk_full_logged.store(false, Ordering::Relaxed);
    }

    /// Reports that the disk has no space for the group's state. Only once, because the leader keeps sending
    /// the snapshot. True if it was reported now.
    pub(super) fn log_disk_full(&self, error: &io::Error) -> bool {
        let is_new = is_disk_full(error.kind()) && !self.disk_full_logged.swap(true, Ordering::Relaxed);
        if is_new {
            error!(
                code = Event::DiskFull.code(),
                "there is not enough free space for the group's state, which this member needs to catch \
                 up: {error}"
            );
        }
        is_new
    }

    /// Frees the slot if the sender has disappeared.
    fn expire_when_idle(&self) {
        let slot = Arc::downgrade(&self.receiving);
        tokio::spawn(async move {
            let mut deadline = Instant::now() + SNAPSHOT_IDLE;
            loop {
                tokio::time::sleep_until(deadline).await;
                let Some(slot) = slot.upgrade() else { return };
                let mut slot = slot.lock().await;
                match &*slot {
                    Some(receiving) if receiving.last_chunk_at.elapsed() < SNAPSHOT_IDLE => {
                        deadline = receiving.last_chunk_at + SNAPSHOT_IDLE;
                    }
                    _ => {
                        *slot = None;
                        return;
                    }
                }
            }
        });
    }
}

/// Why a chunk is refused.
enum Refusal {
    /// It does not match the previous chunks: the sender starts again.
    Sender(String),
    /// It cannot be stored.
    Disk(io::Error),
    /// It has another history than this member.
    Diverged,
}

fn invalid_snapshot(why: impl Into<String>) -> Refusal {
    Refusal::Sender(why.into())
}

impl IncomingSnapshot {
    async fn take_state(
        &mut self,
        offset: u64,
        bytes: Vec<u8>,
        snapshot_store: &SnapshotStore,
    ) -> Result<(), Refusal> {
        if self.checkpoint.is_some() || offset != self.state.len() as u64 {
            return Err(invalid_snapshot(format!(
                "state at {offset} where {} was expected",
                self.state.len()
            )));
        }
        if bytes.len() > self.total - self.state.len() {
            return Err(invalid_snapshot("more state than announced"));
        }
        self.state.extend(bytes);
        if self.state.len() < self.total {
            return Ok(());
        }
        let state = std::mem::take(&mut self.state);
        let decode =
            move || codec::decode::<Checkpoint>(&state, SNAPSHOT_STATE_MAX_BYTES).map_err(io::Error::other);
        let checkpoint = blocking(decode)
            .await
            .map_err(|e| invalid_snapshot(format!("the state cannot be decoded: {e}")))?;
        // Its envelopes would replace this member's own ones with the same names.
        if snapshot_contradicts(&snapshot_store.state().live(), &checkpoint) {
            return Err(Refusal::Diverged);
        }
        let checkpoint = Arc::new(checkpoint);
        // Before the first envelope arrives, so that none of them is deleted as unused.
        snapshot_store.use_incoming(&checkpoint);
        self.checkpoint = Some(checkpoint);
        Ok(())
    }

    async fn take_contents(
        &mut self,
        offset: u64,
        contents: Vec<(ContentKey, Envelope)>,
        snapshot_store: &SnapshotStore,
    ) -> Result<(), Refusal> {
        let Some(checkpoint) = &self.checkpoint else {
            return Err(invalid_snapshot("contents before the state"));
        };
        if offset != self.contents {
            return Err(invalid_snapshot(format!("content {offset} where {} was expected", self.contents)));
        }
        for (key, envelope) in &contents {
            if !checkpoint.state.has_content(*key) {
                return Err(invalid_snapshot(format!("the state does not name the content of object {key}")));
            }
            if envelope.sealed.len() > ENVELOPE_MAX_BYTES {
                return Err(invalid_snapshot(format!("the content of object {key} exceeds the limit")));
            }
        }
        self.contents += contents.len() as u64;
        snapshot_store.put(contents).await.map_err(Refusal::Disk)?;
        Ok(())
    }

    fn finish(&mut self, contents: u64) -> Result<Arc<Checkpoint>, Refusal> {
        let Some(checkpoint) = self.checkpoint.clone() else {
            return Err(invalid_snapshot("an end before the state"));
        };
        let referenced = checkpoint.state.content_count() as u64;
        if contents != self.contents || referenced != contents {
            return Err(invalid_snapshot(format!(
                "{referenced} contents are referenced and {} arrived",
                self.contents
            )));
        }
        Ok(checkpoint)
    }
}
