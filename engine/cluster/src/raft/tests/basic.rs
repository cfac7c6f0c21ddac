use super::group::{Group, M1, M2, M3, SLOW_TIMINGS, TIMEOUT};
use super::samples;
use crate::raft::message::{VoteMessage, VoteReply, decode, encode};
use crate::raft::{ChangeSet, ConsensusError};
use keyraft_core::domain::{GroupId, MemberId, ObjectId};
use keyraft_core::limits::APPEND_MAX_BYTES;
use keyraft_protocol::RaftCall;
use keyraft_state::raft::Vote;
use keyraft_state::{CommandResult, State};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_forms_and_replicates_entries() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    let leader = &group.members[&M1];
    assert_eq!(leader.voters(), BTreeSet::from([M1, M2, M3]));
    let (index, outcome) = leader.propose(samples::reserve(8)).await.expect("applies");
    assert_eq!(outcome, CommandResult::Reserved { first: ObjectId(1), count: 8 });
    assert!(leader.state().read(State::applied) >= index);
    leader.propose(samples::put(1, 1000)).await.expect("applies");
    group.assert_equal().await;

    let follower = &group.members[&M2];
    assert_eq!(follower.leadership().borrow().leader, Some(M1));
    let refused = follower.propose(samples::reserve_one()).await;
    assert!(matches!(refused, Err(ConsensusError::NotLeader { leader: Some(M1) })), "{refused:?}");
    let refused = follower.read_index().await;
    assert!(matches!(refused, Err(ConsensusError::NotLeader { leader: Some(M1) })), "{refused:?}");
    assert!(leader.last_contact(M3).expect("it answered") < TIMEOUT);
    assert!(follower.last_contact(M1).expect("it was heard") < TIMEOUT);
    assert_eq!(follower.last_contact(M3), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_barrier_covers_all_acknowledged_changes() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    for _ in 0..20 {
        let (acknowledged, _) = group.propose(samples::reserve_one()).await;
        let barrier = group.members[&M1].read_index().await.expect("confirmed");
        assert!(barrier >= acknowledged, "{barrier} {acknowledged}");
        group.members[&M3].wait_applied(barrier, TIMEOUT).await.expect("applies");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_can_be_repeated_for_the_same_group() {
    let group = Group::of_one(SLOW_TIMINGS).await;
    group.members[&M1].bootstrap(samples::bootstrap()).await.expect("the same group");
    let mut other = samples::bootstrap();
    other.group = GroupId([8; 8]);
    assert!(matches!(group.members[&M1].bootstrap(other).await, Err(ConsensusError::OtherGroup)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_objects_are_reported_once() {
    let group = Group::of_one(SLOW_TIMINGS).await;
    let state = group.members[&M1].state();
    state.changed().await;
    assert_eq!(
        state.take_changes().0,
        ChangeSet { all: true, objects: BTreeSet::new(), group_data_changed: true }
    );
    assert!(state.take_changes().0.is_empty());
    group.propose(samples::reserve(2)).await;
    group.propose(samples::put(1, 10)).await;
    group.propose(samples::put(2, 10)).await;
    state.changed().await;
    let objects = BTreeSet::from([ObjectId(1), ObjectId(2)]);
    assert_eq!(state.take_changes().0, ChangeSet { all: false, objects, group_data_changed: false });
    group.propose(samples::invite(1)).await;
    assert_eq!(
        state.take_changes().0,
        ChangeSet { all: false, objects: BTreeSet::new(), group_data_changed: true }
    );
    let result = tokio::time::timeout(Duration::from_millis(50), state.changed()).await;
    assert!(result.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_large_command_is_refused() {
    let group = Group::of_one(SLOW_TIMINGS).await;
    let refused = group.members[&M1].propose(samples::put(1, APPEND_MAX_BYTES)).await;
    assert!(matches!(refused, Err(ConsensusError::TooLarge { .. })), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_messages_and_false_senders_are_refused() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    let follower = &group.members[&M2];
    let calls = [RaftCall::Append, RaftCall::Vote, RaftCall::PreVote, RaftCall::Transfer, RaftCall::Snapshot];
    for call in calls {
        for body in [vec![], vec![1], vec![2, 0, 0], vec![0xff; 100]] {
            let refused = follower.handle(M3, call, body).await;
            assert!(matches!(refused, Err(ConsensusError::BadMessage { from: M3, .. })), "{refused:?}");
        }
    }
    let vote = super::format::append().vote;
    let body = super::format::encoded_vote_request(vote);
    let refused = follower.handle(M3, RaftCall::Vote, body).await;
    assert!(matches!(refused, Err(ConsensusError::BadMessage { from: M3, .. })), "{refused:?}");
    group.assert_equal().await;
}

/// With openraft's default leader ids, a later candidate could replace the earlier one in the same term.
#[tokio::test(start_paused = true)]
async fn member_votes_once_per_term() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    for member in [M1, M2, M3] {
        group.network.isolate(member);
    }
    // The members have just heard the leader, and vote for no other until its lease has expired. A message
    // that was already delivered may still renew the lease.
    tokio::time::sleep(SLOW_TIMINGS.election_max + SLOW_TIMINGS.election_min / 2).await;
    let vote_request = async |candidate: MemberId, term| {
        let last = Some(samples::log_id(term - 1, 1000));
        let vote_request = VoteMessage { vote: Vote::new(term, candidate.0), last, transfer: false };
        let body = encode(&vote_request).expect("encodes");
        let answer = group.members[&M2].handle(candidate, RaftCall::Vote, body).await.expect("answers");
        decode::<VoteReply>(&answer).expect("decodes").granted
    };
    assert!(vote_request(M1, 100).await);
    assert!(!vote_request(M3, 100).await, "a second vote in one term");
    assert!(vote_request(M3, 101).await);
    assert!(!vote_request(M1, 101).await, "a second vote in one term");
}

/// The leader sends a new commit index immediately, and not with the next heartbeat.
#[tokio::test(start_paused = true)]
async fn followers_apply_promptly() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    let mut lags = Vec::new();
    for _ in 0..200 {
        let (index, _) = group.propose(samples::reserve_one()).await;
        let acknowledged_at = Instant::now();
        for follower in [M2, M3] {
            group.members[&follower].wait_applied(index, TIMEOUT).await.expect("applies");
        }
        lags.push(acknowledged_at.elapsed());
        // So that the proposals are not synchronous with the heartbeats.
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    lags.sort();
    assert!(lags[100] < SLOW_TIMINGS.heartbeat / 5, "{:?}", lags[100]);
}
