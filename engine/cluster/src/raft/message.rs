//! Raft messages between members. The order of variants and fields is the wire format: add new ones at the
//! end.

use keyraft_core::codec;
use keyraft_core::codec::CodecError;
pub(super) use keyraft_core::codec::encode;
use keyraft_core::domain::Position;
use keyraft_core::domain::{ContentKey, Envelope, MemberId};
use keyraft_core::limits::FRAME_MAX_BYTES;
use keyraft_protocol::RaftCall;
use keyraft_state::Relation;
use keyraft_state::raft::{Entry, LogId, TypeConfig, Vote};
use openraft::raft::{AppendError, AppendResult, VoteRequest, VoteResponse};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::time::Duration;

/// Decodes a message that fits in one frame.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    codec::decode(bytes, FRAME_MAX_BYTES)
}

/// An entry that is encoded separately, so that its length is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EncodedEntry(#[serde(with = "keyraft_core::codec::bytes")] pub(super) Vec<u8>);

/// AppendEntries. A heartbeat has no entries.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct AppendRequest {
    pub(super) vote: Vote,
    pub(super) previous: Option<LogId>,
    pub(super) committed: Option<LogId>,
    pub(super) entries: Vec<EncodedEntry>,
}

impl AppendRequest {
    /// The entries. They must follow `previous` without a gap.
    pub(super) fn decode_entries(&self) -> Result<Vec<Entry>, CodecError> {
        let first = self.previous.map_or(0, |previous| previous.index + 1);
        let mut entries = Vec::with_capacity(self.entries.len());
        for (index, EncodedEntry(bytes)) in (first..).zip(&self.entries) {
            let entry: Entry = decode(bytes)?;
            if entry.log_id.index != index {
                let found = entry.log_id.index;
                return Err(CodecError::Decode(format!("entry {found} where {index} was expected")));
            }
            entries.push(entry);
        }
        Ok(entries)
    }
}

/// The answer to [`AppendRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum AppendResponse {
    Success,
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl AppendResponse {
    /// The answer to a request whose entries follow `previous` and end with `last`. None for a conflict at the start of
    /// the log, which no correct member reports.
    pub(super) fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(last.or(previous)),
            Self::PartialSuccess(matched) => Ok(matched),
            Self::Conflict => Err(AppendError::Conflict { log_id: previous?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// A vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct VoteMessage {
    pub(super) vote: Vote,
    pub(super) last: Option<LogId>,
    /// True if the candidate claims that the leader has chosen it as its successor.
    pub(super) transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for VoteMessage {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        let transfer = request.leadership_transfer_from.is_some();
        Self { vote: request.vote, last: request.last_log_id, transfer }
    }
}

/// The answer to [`VoteMessage`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct VoteReply {
    pub(super) vote: Vote,
    pub(super) granted: bool,
    pub(super) last: Option<LogId>,
}

impl From<VoteResponse<TypeConfig>> for VoteReply {
    fn from(response: VoteResponse<TypeConfig>) -> Self {
        Self { vote: response.vote, granted: response.vote_granted, last: response.last_log_id }
    }
}

impl From<VoteReply> for VoteResponse<TypeConfig> {
    fn from(response: VoteReply) -> Self {
        Self::new(response.vote, response.last, response.granted)
    }
}

/// The leader transfers its leadership to `to`, which needs all entries up to `last`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TransferRequest {
    pub(super) from: Vote,
    pub(super) to: MemberId,
    pub(super) last: Option<LogId>,
}

/// The answer to [`TransferRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum TransferResponse {
    Accepted,
    VoteChanged { actual: Vote },
    LogNotFlushed { actual: Option<LogId> },
}

/// A part of a snapshot: first the state, then its envelopes, then the end.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SnapshotChunk {
    /// Identifies this transfer among those of its sender.
    pub(super) transfer: u64,
    /// The leader's vote.
    pub(super) vote: Vote,
    pub(super) part: Part,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Part {
    /// Bytes of the encoded checkpoint at an offset. `total` is its length. Offset 0 starts a new transfer.
    State { total: u64, offset: u64, bytes: EncodedEntry },
    /// Envelopes. `offset` is the number of envelopes before these.
    Contents { offset: u64, contents: Vec<(ContentKey, Envelope)> },
    /// Everything was sent: this number of envelopes.
    End { contents: u64 },
}

/// The answer to [`SnapshotChunk`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum SnapshotChunkResponse {
    /// Accepted: send the next one.
    Accepted,
    /// The snapshot was installed, or was not needed. Contains the receiver's vote.
    Ended(Vote),
    /// Refused: start again later.
    Refused(String),
}

/// Another request, with a comparison of the two members' histories.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ComparedRequest {
    pub(super) call: RaftCall,
    /// The sender's vote.
    pub(super) vote: Vote,
    pub(super) position: Position,
    /// The position in the receiver's last answer in this term, and how it relates to the sender's history.
    pub(super) verdict: Option<(Position, Relation)>,
    /// True if the sender is a leader whose lease is valid.
    pub(super) has_quorum: bool,
    /// True if the sender is no leader, or no quorum has answered it for much longer than its lease.
    pub(super) is_cut_off: bool,
    #[serde(with = "keyraft_core::codec::bytes")]
    pub(super) body: Vec<u8>,
}

/// The answer to [`ComparedRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ComparedResponse {
    pub(super) position: Position,
    pub(super) outcome: Outcome,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    /// The answer to the request.
    Executed(#[serde(with = "keyraft_core::codec::bytes")] Vec<u8>),
    /// Not executed: send it again, with a verdict on this position.
    NotCompared,
    /// Not executed: the histories differ.
    Diverged,
    /// The answer to the request, and for how long after it the sender elects no other leader. From feature level 9.
    ExecutedWithLease(#[serde(with = "keyraft_core::codec::bytes")] Vec<u8>, Duration),
}

/// True if the bytes are one of the messages above, decoded in the way of its receiver.
#[cfg(feature = "test-hooks")]
pub fn accepts(bytes: &[u8]) -> bool {
    let append = decode::<AppendRequest>(bytes).is_ok_and(|append| append.decode_entries().is_ok());
    let is_request = append
        | decode::<ComparedRequest>(bytes).is_ok()
        | decode::<VoteMessage>(bytes).is_ok()
        | decode::<TransferRequest>(bytes).is_ok()
        | decode::<SnapshotChunk>(bytes).is_ok();
    let is_response = decode::<AppendResponse>(bytes).is_ok()
        | decode::<ComparedResponse>(bytes).is_ok()
        | decode::<VoteReply>(bytes).is_ok()
        | decode::<TransferResponse>(bytes).is_ok()
        | decode::<SnapshotChunkResponse>(bytes).is_ok();
    is_request | is_response
}
