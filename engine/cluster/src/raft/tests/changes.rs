use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use keyraft_core::domain::{GroupId, MemberId, ObjectId};
use keyraft_core::limits::APPEND_MAX_BYTES;
use keyraft_protocol::RaftCall;
use keyraft_state::raft::{Entry, Vote};
use keyraft_state::{CommandResult, State};
use openraft::EntryPayload;
use tokio::time::Instant;

use super::fakes::MemoryLog;
use super::group::{Disk, Group, M1, M2, M3, SLOW_TIMINGS, TIMEOUT};
use super::samples;
use crate::raft::message::{VoteMessage, VoteReply, decode, encode};
use crate::raft::{ChangeSet, ConsensusError};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_are_added_and_removed() {
    let mut group = Group::of_three(SLOW_TIMINGS).await;
    let m4 = MemberId(4);
    let leader = group.members[&M1].clone();
    assert!(matches!(leader.promote(m4).await, Err(ConsensusError::NotAMember(id)) if id == m4));
    group.start(m4).await;
    leader.add_learner(m4).await.expect("follows");
    leader.add_learner(m4).await.expect("again");
    assert_eq!(leader.learners(), BTreeSet::from([m4]));
    group.promote(M1, m4).await;
    leader.demote(M3).await.expect("loses its vote");
    leader.demote(M3).await.expect("again");
    assert_eq!(leader.voters(), BTreeSet::from([M1, M2, m4]));
    assert_eq!(leader.learners(), BTreeSet::from([M3]));
    group.assert_equal().await;
    leader.remove(M3).await.expect("is removed");
    leader.remove(m4).await.expect("is removed with its vote");
    leader.remove(m4).await.expect("again");
    assert_eq!((leader.voters(), leader.learners()), (BTreeSet::from([M1, M2]), BTreeSet::new()));
    group.stop(M3).await;
    group.stop(m4).await;
    group.assert_equal().await;
    let refused = group.members[&M2].demote(M1).await;
    assert!(matches!(refused, Err(ConsensusError::NotLeader { leader: Some(M1) })), "{refused:?}");
    leader.remove(M2).await.expect("is removed");
    assert!(matches!(leader.demote(M1).await, Err(ConsensusError::LastVoter(M1))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_removes_itself_transfers_leadership() {
    let mut group = Group::of_three(SLOW_TIMINGS).await;
    group.members[&M1].remove(M1).await.expect("committed");
    let next = group.leader(Some(M1)).await;
    assert_eq!(group.members[&next].voters(), BTreeSet::from([M2, M3]));
    group.stop(M1).await;
    group.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_needs_an_up_to_date_voter() {
    let mut group = Group::of_three(SLOW_TIMINGS).await;
    let leader = group.members[&M1].clone();
    leader.step_down(M1).await.expect("it is the leader already");
    let m9 = MemberId(9);
    assert!(matches!(leader.step_down(m9).await, Err(ConsensusError::NotAVoter(id)) if id == m9));
    group.stop(M3).await;
    group.propose(samples::reserve_one()).await;
    // On a busy machine, another leader may have been elected meanwhile.
    let leader_id = group.leader(None).await;
    let (leader, other) = (group.members[&leader_id].clone(), if leader_id == M1 { M2 } else { M1 });
    let refused = leader.step_down(M3).await;
    assert!(matches!(refused, Err(ConsensusError::Behind { member: M3, .. })), "{refused:?}");
    assert!(leader.leadership().borrow().ready, "it remains the leader");
    leader.step_down(other).await.expect("transfers");
    assert_eq!(group.leader(Some(leader_id)).await, other);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_does_not_wait_forever_for_a_change() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    let leader_id = group.leader(None).await;
    let leader = group.members[&leader_id].clone();
    let change = leader.inner.changing.lock().await;
    let other = if leader_id == M1 { M2 } else { M1 };
    let refused = tokio::time::timeout(TIMEOUT, leader.step_down(other)).await.expect("ends");
    assert!(matches!(refused, Err(ConsensusError::ChangeInProgress)), "{refused:?}");
    drop(change);
    leader.step_down(other).await.expect("transfers");
}

/// Every acknowledged command reserved a different id. An id that was lost would be reserved again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_under_load_loses_nothing() {
    let group = Arc::new(Group::of_three(SLOW_TIMINGS).await);
    let end = Arc::new(AtomicBool::new(false));
    let callers: Vec<_> = (0..8)
        .map(|_| {
            let (group, end) = (group.clone(), end.clone());
            tokio::spawn(async move {
                let mut reserved: Vec<ObjectId> = Vec::new();
                while !end.load(Ordering::Relaxed) {
                    let leader = group.leader(None).await;
                    match group.members[&leader].propose(samples::reserve_one()).await {
                        Ok((_, CommandResult::Reserved { first, .. })) => reserved.push(first),
                        Ok(other) => panic!("{other:?}"),
                        Err(ConsensusError::NotLeader { .. } | ConsensusError::Unknown) => {}
                        // The leader's lease expires during a pause of the machine.
                        Err(ConsensusError::NoQuorum) => {}
                        Err(error) => panic!("{error}"),
                    }
                }
                reserved
            })
        })
        .collect();
    let mut times = Vec::new();
    for round in 0..6 {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let from = group.leader(None).await;
        let to = [M1, M2, M3].into_iter().filter(|id| *id != from).nth(round % 2).expect("two others");
        let began = Instant::now();
        group.members[&from].step_down(to).await.expect("transfers");
        assert_eq!(group.leader(Some(from)).await, to);
        times.push(began.elapsed());
    }
    end.store(true, Ordering::Relaxed);
    let mut reserved = Vec::new();
    for caller in callers {
        reserved.extend(caller.await.expect("reserves ids"));
    }
    let acknowledged = reserved.len();
    reserved.sort();
    reserved.dedup();
    assert_eq!(reserved.len(), acknowledged, "an id was reserved twice");
    times.sort();
    println!(
        "{acknowledged} reserved ids during 6 leadership transfers: median {:?}, worst {:?}",
        times[3], times[5]
    );
    group.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn first_candidate_succeeds_a_lost_leader() {
    let mut group = Group::of_three(SLOW_TIMINGS).await;
    // A member cannot be elected if it lacks a log entry that the other voter has.
    group.assert_equal().await;
    let term = group.members[&M3].leadership().borrow().term;
    // Before the members check when they last heard it.
    group.stop(M1).await;
    let lost_at = Instant::now();
    // The best candidate, and one that starts its election much later.
    let delays = [(M3, Duration::ZERO), (M2, TIMEOUT)];
    for (member, delay) in delays {
        let member = group.members[&member].clone();
        tokio::spawn(async move { member.campaign_after_lease(M1, delay).await });
    }
    assert_eq!(group.leader(Some(M1)).await, M3);
    println!("from the loss of a leader to the next one: {:?}", lost_at.elapsed());
    assert_eq!(group.members[&M3].leadership().borrow().term, term + 1, "there was one election");
    group.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn reachable_leader_is_not_replaced() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    let before = *group.members[&M1].leadership().borrow();
    for member in [M2, M3] {
        tokio::time::timeout(TIMEOUT, group.members[&member].campaign_after_lease(M1, Duration::ZERO))
            .await
            .expect("ends");
    }
    assert_eq!(*group.members[&M1].leadership().borrow(), before);
    assert_eq!(*group.members[&M2].leadership().borrow(), group.members[&M3].leadership().borrow().clone());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_membership_change_is_resumed() {
    let joint = vec![BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 3])];
    let entry = |index, configs, nodes: &[u64]| {
        let membership = samples::membership(None, configs, nodes.iter().copied());
        Entry {
            log_id: samples::log_id(u64::from(index > 0), index),
            payload: EntryPayload::Membership(membership.membership().clone()),
        }
    };
    let log = vec![
        entry(0, vec![BTreeSet::from([1, 2])], &[1, 2]),
        entry(1, vec![BTreeSet::from([1, 2])], &[1, 2, 3]),
        entry(2, joint, &[1, 2, 3]),
    ];
    let mut group = Group::new(SLOW_TIMINGS);
    for member in [M1, M2, M3] {
        let log = MemoryLog::with_entries(log.clone());
        group.disks.insert(member, Disk { log, ..Disk::default() });
        group.start(member).await;
    }
    let leader = group.members[&group.leader(None).await].clone();
    assert!(leader.is_change_unfinished());
    tokio::time::timeout(TIMEOUT, leader.resume_change()).await.expect("in time").expect("resumes");
    assert!(!leader.is_change_unfinished());
    assert_eq!(leader.voters(), BTreeSet::from([M1, M2, M3]));
    leader.resume_change().await.expect("nothing to do");
}

/// With a single thread, the subscriber receives the events of all tasks.
#[tokio::test]
async fn cancelled_and_late_calls_log_no_error() {
    let file = tempfile::NamedTempFile::new().expect("creates a file");
    let writer = Arc::new(file.reopen().expect("opens"));
    let subscriber =
        tracing_subscriber::fmt().with_max_level(tracing::Level::ERROR).with_writer(writer).finish();
    let _default = tracing::subscriber::set_default(subscriber);
    let mut group = Group::of_one(SLOW_TIMINGS).await;
    let leader = group.members[&M1].clone();
    assert!(leader.resume_change().now_or_never().is_none(), "it is cancelled while it waits for Raft");
    leader.resume_change().await.expect("is answered after the cancelled call");
    group.stop(M1).await;
    assert!(matches!(leader.resume_change().await, Err(ConsensusError::Stopped(_))));
    assert!(matches!(leader.propose(samples::reserve_one()).await, Err(ConsensusError::Stopped(_))));
    let log = std::fs::read_to_string(file.path()).expect("reads");
    assert!(!log.contains("with_raft_state") && !log.contains("RaftMsg"), "{log}");
}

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
