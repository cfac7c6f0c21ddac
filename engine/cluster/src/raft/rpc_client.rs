//! Sends Raft requests to other members.

use super::history_check::{Admission, HistoryCheck};
use super::leader_transfers::LeaderTransfers;
use super::message::{
    AppendRequest, AppendResponse, ComparedResponse, EncodedEntry, Outcome, Part, SnapshotChunk,
    SnapshotChunkResponse, TransferRequest, TransferResponse, VoteMessage, VoteReply, decode, encode,
};
use super::pacing::Pacing;
use super::rollback_detector::{RequiredLog, RollbackDetector};
use super::state_machine::Snapshot;
use crate::blocking;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream};
use keyraft_core::codec::CodecError;
use keyraft_core::domain::{ContentKey, Envelope, MemberId};
use keyraft_core::limits::{APPEND, APPEND_MAX_BYTES, SNAPSHOT_CHUNK, SNAPSHOT_CHUNK_MAX_BYTES};
use keyraft_core::mutant;
use keyraft_core::mutant::Mutant;
use keyraft_protocol::{Channel, RaftCall};
use keyraft_state::raft::{LogId, TypeConfig, Vote};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{EmptyNode, OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2, StorageError};
use serde::{Serialize, de::DeserializeOwned};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Attempts of a Raft request whose receiver first wants its history to be compared.
const HISTORY_COMPARISONS_MAX: usize = 3;

/// Connections to other members. Each call ends within its deadline, whatever the other side does.
pub trait RaftTransport: Send + Sync + 'static {
    /// Sends a request and returns its answer. If the other side answers with an error, the result is
    /// `Unreachable`.
    fn call(
        &self,
        to: MemberId,
        channel: Channel,
        call: RaftCall,
        body: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, LinkFailure>>;
}

/// Why a request has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkFailure {
    /// The member cannot be reached now. Pause before the next request.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The request timed out.
    #[error("no answer in time")]
    Deadline,
}

/// Creates a [`Network`] for each member and purpose.
#[derive(derive_new::new)]
pub(super) struct NetworkFactory {
    me: MemberId,
    links: Arc<dyn RaftTransport>,
    rollback_detector: Arc<RollbackDetector>,
    history: Arc<HistoryCheck>,
    leader_transfers: Arc<LeaderTransfers>,
    withheld: Arc<AtomicU64>,
    pacing: Arc<Pacing>,
    #[new(default)]
    next_snapshot_id: Arc<AtomicU64>,
}

impl NetworkFactory {
    fn network(&self, target: u64, append_channel: Channel) -> Network {
        Network {
            me: self.me,
            target: MemberId(target),
            append_channel,
            links: self.links.clone(),
            rollback_detector: self.rollback_detector.clone(),
            history: self.history.clone(),
            leader_transfers: self.leader_transfers.clone(),
            withheld: self.withheld.clone(),
            pacing: self.pacing.clone(),
            next_snapshot_id: self.next_snapshot_id.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Network {
        self.network(target, Channel::Bulk)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &EmptyNode) -> Network {
        self.network(target, Channel::Heartbeat)
    }
}

/// The connection to one member.
pub(super) struct Network {
    me: MemberId,
    target: MemberId,
    append_channel: Channel,
    links: Arc<dyn RaftTransport>,
    rollback_detector: Arc<RollbackDetector>,
    history: Arc<HistoryCheck>,
    leader_transfers: Arc<LeaderTransfers>,
    /// Entries before this index are not sent. openraft purges none while it sends them, but does after an error.
    withheld: Arc<AtomicU64>,
    pacing: Arc<Pacing>,
    next_snapshot_id: Arc<AtomicU64>,
}

type Rpc<T> = Result<T, RPCError<TypeConfig>>;

fn codec_error(error: &CodecError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

impl Network {
    /// An answer of a member whose data was rolled back is treated as no answer.
    fn rolled_back_error(&self) -> RPCError<TypeConfig> {
        let why = format!("{} has lost entries that it acknowledged", self.target);
        RPCError::Unreachable(Unreachable::from_string(why))
    }

    async fn call<A: DeserializeOwned>(
        &self,
        channel: Channel,
        (call, vote): (RaftCall, Vote),
        body: &(impl Serialize + Sync),
        deadline: Duration,
    ) -> Rpc<A> {
        if self.rollback_detector.is_rolled_back(self.target) {
            return Err(self.rolled_back_error());
        }
        let body = encode(body).map_err(|e| codec_error(&e))?;
        let (answer, lease) = match self.history.is_active() {
            true => self.send_compared(channel, (call, vote), body, deadline).await?,
            false => (self.send(channel, call, body, deadline).await?, None),
        };
        self.history.voter_leases.record(self.target, lease);
        decode(&answer).map_err(|e| codec_error(&e))
    }

    /// Also returns the lease that the answer names. An answer of a member with another history is treated as no answer.
    async fn send_compared(
        &self,
        channel: Channel,
        (call, vote): (RaftCall, Vote),
        mut body: Vec<u8>,
        deadline: Duration,
    ) -> Rpc<(Vec<u8>, Option<Duration>)> {
        for _ in 0..HISTORY_COMPARISONS_MAX {
            let request = self.history.request(self.target, vote, call, body);
            let bytes = encode(&request).map_err(|e| codec_error(&e))?;
            let answer = self.send(channel, RaftCall::Compared, bytes, deadline).await?;
            let ComparedResponse { position, outcome } = decode(&answer).map_err(|e| codec_error(&e))?;
            let record =
                |admission| self.history.record_answer(self.target, vote.leader_id.term, position, admission);
            match outcome {
                Outcome::Executed(answer) if record(Admission::Execute) => return Ok((answer, None)),
                Outcome::ExecutedWithLease(answer, lease) if record(Admission::Execute) => {
                    return Ok((answer, Some(lease)));
                }
                Outcome::Executed(_) | Outcome::ExecutedWithLease(..) => break,
                Outcome::NotCompared => _ = record(Admission::NotCompared),
                Outcome::Diverged => {
                    record(Admission::Diverged);
                    break;
                }
            }
            body = request.body;
        }
        let why = format!("{} is not known to have this member's history", self.target);
        Err(RPCError::Unreachable(Unreachable::from_string(why)))
    }

    async fn send(
        &self,
        channel: Channel,
        call: RaftCall,
        body: Vec<u8>,
        deadline: Duration,
    ) -> Rpc<Vec<u8>> {
        let sent = self.links.call(self.target, channel, call, body, deadline);
        // The connections enforce the deadline themselves. If one does not, Raft must not be blocked.
        let answer = tokio::time::timeout(deadline, sent).await.unwrap_or(Err(LinkFailure::Deadline));
        match answer {
            Ok(bytes) => Ok(bytes),
            Err(error @ LinkFailure::Unreachable(_)) => Err(RPCError::Unreachable(Unreachable::new(&error))),
            Err(LinkFailure::Deadline) => Err(RPCError::Timeout(Timeout {
                action: match call {
                    RaftCall::Append | RaftCall::Compared => RPCTypes::AppendEntries,
                    RaftCall::Vote | RaftCall::PreVote => RPCTypes::Vote,
                    RaftCall::Transfer => RPCTypes::TransferLeader,
                    RaftCall::Snapshot => RPCTypes::InstallSnapshot,
                },
                id: self.me.0,
                target: self.target.0,
                timeout: deadline,
            })),
        }
    }

    /// Sends entries in as many requests as their size requires.
    async fn append_in_parts(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        deadline: Duration,
    ) -> Rpc<AppendResult<TypeConfig>> {
        let AppendEntriesRequest { vote, mut prev_log_id, entries, leader_commit } = request;
        let mut entries = entries.into_iter().peekable();
        let mut sent_some = false;
        loop {
            if entries.peek().is_some_and(|entry| entry.log_id.index < self.withheld.load(Ordering::Relaxed))
            {
                let why = format!("{} is too slow for the entries that are being purged", self.target);
                return Err(RPCError::Unreachable(Unreachable::from_string(why)));
            }
            let (encoded, last) = next_batch(&mut entries).map_err(|e| codec_error(&e))?;
            let append =
                AppendRequest { vote, previous: prev_log_id, committed: leader_commit, entries: encoded };
            let required_log = self.rollback_detector.required_log(self.target, &vote);
            let answer = self
                .call::<AppendResponse>(self.append_channel, (RaftCall::Append, vote), &append, deadline)
                .await;
            if let Ok(answer) = &answer
                && !self.record_ack(answer, required_log, &append, last)
            {
                return Err(self.rolled_back_error());
            }
            match answer {
                Ok(AppendResponse::Success) if entries.peek().is_some() => {
                    prev_log_id = last;
                    sent_some = true;
                }
                Ok(answer) if !sent_some || matches!(answer, AppendResponse::Success) => {
                    let invalid = || Unreachable::from_string("it reports a conflict before the first entry");
                    return answer
                        .into_result(prev_log_id, last)
                        .ok_or_else(|| RPCError::Unreachable(invalid()));
                }
                Err(error) if !sent_some => return Err(error),
                // The accepted entries count. The next request will reveal the problem.
                Ok(_) | Err(_) => return Ok(Ok(prev_log_id)),
            }
        }
    }

    /// Records what an answer acknowledges. False if the member's data was rolled back.
    fn record_ack(
        &self,
        answer: &AppendResponse,
        required_log: RequiredLog,
        append: &AppendRequest,
        last: Option<LogId>,
    ) -> bool {
        let matched = match answer {
            AppendResponse::Success => last.or(append.previous),
            AppendResponse::PartialSuccess(matched) => *matched,
            AppendResponse::Conflict => {
                let missing = append.previous.map(|previous| previous.index);
                return missing.is_none_or(|index| {
                    self.rollback_detector.check_missing_entry(self.target, required_log, index)
                });
            }
            AppendResponse::HigherVote(_) => return true,
        };
        self.rollback_detector.record_acknowledgement(self.target, append.vote, matched, append.committed);
        true
    }

    async fn vote_request(
        &self,
        call: RaftCall,
        request: VoteRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let vote_request = VoteMessage::from(request);
        let required_log = self.rollback_detector.required_log(self.target, &vote_request.vote);
        let answer: VoteReply = self
            .call(Channel::Heartbeat, (call, vote_request.vote), &vote_request, option.soft_ttl())
            .await?;
        if !self.rollback_detector.check_vote(self.target, required_log, &answer.vote)
            || !self.rollback_detector.check_last_entry(self.target, required_log, answer.last)
        {
            return Err(self.rolled_back_error());
        }
        // Only a granted vote is known to be on disk. Others may still be in the process of being written.
        if answer.granted && matches!(call, RaftCall::Vote) {
            self.rollback_detector.record_vote(self.target, vote_request.vote);
        }
        Ok(answer.into())
    }
}

/// Returns as many entries as fit in one request (at least one, if there are any) and the id of the last one.
fn next_batch(
    entries: &mut std::iter::Peekable<std::vec::IntoIter<keyraft_state::raft::Entry>>,
) -> Result<(Vec<EncodedEntry>, Option<LogId>), CodecError> {
    let mut encoded = Vec::new();
    let mut last = None;
    let mut bytes = 0;
    while let Some(entry) = entries.peek() {
        let entry_bytes = encode(entry)?;
        if !encoded.is_empty() && bytes + entry_bytes.len() > APPEND_MAX_BYTES {
            break;
        }
        bytes += entry_bytes.len();
        last = Some(entry.log_id);
        encoded.push(EncodedEntry(entry_bytes));
        entries.next();
    }
    Ok((encoded, last))
}

type AppendResults<'a> = BoxStream<'a, Rpc<AppendResult<TypeConfig>>>;

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = Snapshot;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<AppendResult<TypeConfig>> {
        // openraft allows one heartbeat interval, which a busy disk exceeds. Heartbeats already detect failed
        // members, so requests with entries may take longer.
        let deadline = match self.append_channel {
            Channel::Heartbeat => option.soft_ttl(),
            Channel::Bulk | Channel::Calls | Channel::Slot | Channel::Recovery | Channel::Comparison => {
                option.soft_ttl().max(APPEND)
            }
        };
        self.append_in_parts(request, deadline).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<AppendResults<'s>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let paced = Box::pin(self.pacing.clone().pace(self.target, input));
        stream_append_sequential(self, paced, option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let vote = request.vote;
        let response = self.vote_request(RaftCall::Vote, request, &option).await?;
        if mutant::is_on(Mutant::VoteTwice) && response.vote.leader_id.term == vote.leader_id.term {
            return Ok(VoteResponse::new(vote, response.last_log_id, true));
        }
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        if mutant::is_on(Mutant::PreVoteGrants) {
            return Ok(VoteResponse::new(request.vote, request.last_log_id, true));
        }
        self.vote_request(RaftCall::PreVote, request, &option).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let transfer = TransferRequest {
            from: *request.from_leader(),
            to: MemberId(*request.to_node_id()),
            last: request.last_log_id().copied(),
        };
        // The successor will ask this member for its vote too.
        self.leader_transfers.announce(transfer.from, transfer.to);
        let answer = self
            .call(Channel::Heartbeat, (RaftCall::Transfer, transfer.from), &transfer, option.soft_ttl())
            .await?;
        Ok(match answer {
            TransferResponse::Accepted => Ok(()),
            TransferResponse::VoteChanged { actual } => {
                Err(TransferLeaderError::VoteChanged { expected: transfer.from, actual })
            }
            TransferResponse::LogNotFlushed { actual } => {
                Err(TransferLeaderError::LogNotFlushed { expected: transfer.last, actual })
            }
        })
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, Snapshot>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sender = SnapshotSender {
            network: self,
            transfer: self.next_snapshot_id.fetch_add(1, Ordering::Relaxed),
            vote,
            install: option.soft_ttl(),
        };
        tokio::select! {
            sent = sender.send(snapshot.snapshot) => sent,
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }
}

type Sent<T> = Result<T, StreamingError<TypeConfig>>;

/// The transfer of one snapshot to one member.
struct SnapshotSender<'a> {
    network: &'a Network,
    transfer: u64,
    vote: Vote,
    install: Duration,
}

/// Upper bound for what an envelope takes in a chunk in addition to its ciphertext, bytes.
const CONTENT_OVERHEAD_BYTES: usize = 64;

impl SnapshotSender<'_> {
    async fn send(&self, snapshot: Snapshot) -> Sent<SnapshotResponse<TypeConfig>> {
        let snapshot = Arc::new(snapshot);
        let read_after = |last| {
            let snapshot = snapshot.clone();
            blocking::spawn_blocking(move || read_chunk(&snapshot, last))
        };
        // Each chunk is read while the previous one is sent.
        let mut reading = read_after(None);
        if let Some(ended) = self.send_state(&snapshot).await? {
            return Ok(ended);
        }
        let mut sent = 0;
        loop {
            let contents = reading.await.map_err(|e| StreamingError::Unreachable(Unreachable::new(&e)))?;
            let contents = contents.map_err(lost_content)?;
            let Some((last, _)) = contents.last() else { break };
            reading = read_after(Some(*last));
            let offset = sent;
            sent += contents.len() as u64;
            if let Some(ended) = self.send_part(Part::Contents { offset, contents }, SNAPSHOT_CHUNK).await? {
                return Ok(ended);
            }
        }
        let ended = self.send_part(Part::End { contents: sent }, self.install).await?;
        ended.ok_or_else(|| refused("the receiver did not finish the snapshot"))
    }

    async fn send_state(&self, snapshot: &Snapshot) -> Sent<Option<SnapshotResponse<TypeConfig>>> {
        let checkpoint = snapshot.checkpoint.clone();
        let encoded = blocking::spawn_blocking(move || encode(&*checkpoint)).await;
        let state = encoded.map_err(|e| Unreachable::new(&e))?.map_err(|e| Unreachable::new(&e))?;
        let total = state.len() as u64;
        let mut offset = 0;
        for bytes in state.chunks(SNAPSHOT_CHUNK_MAX_BYTES) {
            let part = Part::State { total, offset, bytes: EncodedEntry(bytes.to_vec()) };
            offset += bytes.len() as u64;
            // The receiver decodes the complete state before it answers the last part.
            let deadline = if offset == total { self.install } else { SNAPSHOT_CHUNK };
            if let Some(ended) = self.send_part(part, deadline).await? {
                return Ok(Some(ended));
            }
        }
        Ok(None)
    }

    async fn send_part(&self, part: Part, deadline: Duration) -> Sent<Option<SnapshotResponse<TypeConfig>>> {
        let chunk = SnapshotChunk { transfer: self.transfer, vote: self.vote, part };
        match self.network.call(Channel::Bulk, (RaftCall::Snapshot, self.vote), &chunk, deadline).await? {
            SnapshotChunkResponse::Accepted => Ok(None),
            SnapshotChunkResponse::Ended(vote) => Ok(Some(SnapshotResponse::new(vote))),
            SnapshotChunkResponse::Refused(why) => Err(refused(&why)),
        }
    }
}

/// The envelopes after `last` that fit into one chunk. Empty at the end. The error describes the envelope
/// that cannot be read.
fn read_chunk(snapshot: &Snapshot, last: Option<ContentKey>) -> Result<Vec<(ContentKey, Envelope)>, String> {
    let (mut contents, mut bytes) = (Vec::new(), 0);
    let (state, object) = (&snapshot.checkpoint.state, last.map(|last| last.object));
    let of_same_object =
        object.into_iter().flat_map(|object| state.contents_of(object)).filter(|key| Some(*key) > last);
    for key in of_same_object.chain(state.contents_after(object)) {
        let envelope = match snapshot.content(key) {
            Ok(Some(envelope)) => envelope,
            Ok(None) => return Err(format!("the content of object {key} is missing in the store")),
            Err(error) => return Err(format!("the content of object {key} cannot be read: {error}")),
        };
        bytes += envelope.sealed.len() + CONTENT_OVERHEAD_BYTES;
        if !contents.is_empty() && bytes > SNAPSHOT_CHUNK_MAX_BYTES {
            break;
        }
        contents.push((key, envelope));
    }
    Ok(contents)
}

/// A member that has lost an envelope must not be the leader: this error stops it, and another member is elected.
fn lost_content(why: String) -> StreamingError<TypeConfig> {
    StreamingError::StorageError(StorageError::read_snapshot(None, TypeConfig::err_from_string(why)))
}

fn refused(why: &str) -> StreamingError<TypeConfig> {
    StreamingError::Unreachable(Unreachable::from_string(why))
}
