//! The encoding of Raft messages. If a line here changes, the protocol changes, and members of different
//! versions must still understand each other.

use super::samples::{self, log_id};
use crate::raft::message::{
    AppendRequest, AppendResponse, EncodedEntry, Outcome, Part, SnapshotChunk, SnapshotChunkResponse,
    TransferRequest, TransferResponse, VoteMessage, VoteReply, decode, encode,
};
use keyraft_core::domain::MemberId;
use keyraft_state::raft::{Entry, TypeConfig, Vote};
use openraft::EntryPayload;
use openraft::type_config::alias::EntryPayloadOf;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

fn entry(index: u64, payload: EntryPayloadOf<TypeConfig>) -> EncodedEntry {
    EncodedEntry(encode(&Entry { log_id: log_id(3, index), payload }).expect("encodes"))
}

pub(super) fn append() -> AppendRequest {
    let membership = samples::membership(None, vec![BTreeSet::from([1]), BTreeSet::from([1, 2])], [1, 2]);
    AppendRequest {
        vote: Vote::new_committed(3, 1),
        previous: Some(log_id(2, 300)),
        committed: Some(log_id(2, 299)),
        entries: vec![
            entry(301, EntryPayload::Blank),
            entry(302, EntryPayload::Normal(samples::reserve_one())),
            entry(303, EntryPayload::Membership(membership.membership().clone())),
        ],
    }
}

pub(super) fn encoded_vote_request(vote: Vote) -> Vec<u8> {
    encode(&VoteMessage { vote, last: Some(log_id(2, 300)), transfer: false }).expect("encodes")
}

fn hex(value: &impl Serialize) -> String {
    encode(value).expect("encodes").iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn message_encoding_is_unchanged() {
    assert_eq!(
        hex(&append()),
        "01030101010102fb2c010102fb2b0103060103fb2d0100090103fb2e01010801010f0103fb2f0102020101020102020102"
    );
    assert_eq!(hex(&AppendResponse::Success), "0100");
    assert_eq!(hex(&AppendResponse::PartialSuccess(Some(log_id(1, 3)))), "0101010103");
    assert_eq!(hex(&AppendResponse::Conflict), "0102");
    assert_eq!(hex(&AppendResponse::HigherVote(Vote::new(4, 2))), "010304010200");
    assert_eq!(hex(&VoteMessage { vote: Vote::new(4, 2), last: None, transfer: true }), "01040102000001");
    let vote_reply = VoteReply { vote: Vote::new(4, 2), granted: true, last: Some(log_id(1, 3)) };
    assert_eq!(hex(&vote_reply), "010401020001010103");
    let transfer =
        TransferRequest { from: Vote::new_committed(3, 1), to: MemberId(2), last: Some(log_id(3, 9)) };
    assert_eq!(hex(&transfer), "010301010102010309");
    assert_eq!(hex(&TransferResponse::Accepted), "0100");
    let part = Part::State { total: 5, offset: 0, bytes: EncodedEntry(vec![7; 5]) };
    assert_eq!(
        hex(&SnapshotChunk { transfer: 1, vote: Vote::new_committed(3, 1), part }),
        "010103010101000500050707070707"
    );
    let part = Part::End { contents: 600 };
    assert_eq!(
        hex(&SnapshotChunk { transfer: 1, vote: Vote::new_committed(3, 1), part }),
        "01010301010102fb5802"
    );
    assert_eq!(hex(&Outcome::ExecutedWithLease(vec![7], Duration::from_secs(2))), "010301070200");
    assert_eq!(hex(&SnapshotChunkResponse::Accepted), "0100");
    assert_eq!(hex(&SnapshotChunkResponse::Refused("no".into())), "0102026e6f");
}

#[test]
fn append_with_a_gap_between_entries_is_refused() {
    let bytes = encode(&append()).expect("encodes");
    let mut read: AppendRequest = decode(&bytes).expect("decodes");
    let indices: Vec<u64> =
        read.decode_entries().expect("they follow").iter().map(|entry| entry.log_id.index).collect();
    assert_eq!(indices, [301, 302, 303]);
    read.entries.remove(1);
    assert!(read.decode_entries().is_err());
    read.entries.clear();
    assert_eq!(read.decode_entries().expect("a heartbeat").len(), 0);
}
