//! Messages that a member refuses, even from a peer that the transport has authenticated.

use super::group::{Group, M1, M2, M3, SLOW_TIMINGS};
use super::samples;
use crate::raft::message::{AppendRequest, VoteMessage, VoteReply, decode, encode};
use crate::raft::{Consensus, ConsensusError};
use keyraft_core::domain::MemberId;
use keyraft_core::limits::TERMS_BEHIND_MAX;
use keyraft_protocol::RaftCall;
use keyraft_state::raft::Vote;

/// Requests a vote for a candidate with a long log, which claims to be the designated successor.
async fn request_vote(
    member: &Consensus,
    candidate: MemberId,
    term: u64,
) -> Result<VoteReply, ConsensusError> {
    let vote_request = VoteMessage {
        vote: Vote::new(term, candidate.0),
        last: Some(samples::log_id(term - 1, 1 << 40)),
        transfer: true,
    };
    let answer = member.handle(candidate, RaftCall::Vote, encode(&vote_request).expect("encodes")).await?;
    Ok(decode(&answer).expect("is an answer"))
}

async fn append(member: &Consensus, leader: MemberId, term: u64) -> Result<Vec<u8>, ConsensusError> {
    let vote = Vote::new_committed(term, leader.0);
    let append = AppendRequest { vote, previous: None, committed: None, entries: Vec::new() };
    member.handle(leader, RaftCall::Append, encode(&append).expect("encodes")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reachable_leader_cannot_be_deposed() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    let before = *group.members[&M1].leadership().borrow();
    let term = before.term + 1;
    for member_id in [M1, M2] {
        let member = &group.members[&member_id];
        let unknown = MemberId(1000);
        let refused = [
            request_vote(member, unknown, term).await.map(drop),
            append(member, unknown, term).await.map(drop),
        ];
        for refused in refused {
            assert!(matches!(refused, Err(ConsensusError::BadMessage { .. })), "{member_id}: {refused:?}");
        }
        // A member that the leader has not designated is treated like any other candidate.
        let answer = request_vote(member, M3, term).await.expect("gets an answer");
        assert!(!answer.granted, "{member_id}: {answer:?}");
        // A single message cannot use up the terms.
        for distant_term in [before.term + TERMS_BEHIND_MAX + 1, u64::MAX] {
            let refused = append(member, M3, distant_term).await;
            assert!(matches!(refused, Err(ConsensusError::BadMessage { .. })), "{member_id}: {refused:?}");
        }
    }
    assert_eq!(*group.members[&M1].leadership().borrow(), before);
    group.assert_equal().await;
}
