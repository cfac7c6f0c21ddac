use super::fakes::MemoryLog;
use super::group::{Disk, Group, M1, M2, M3, SLOW_TIMINGS, TIMEOUT};
use super::samples;
use crate::raft::ConsensusError;
use futures::FutureExt;
use keyraft_core::domain::{MemberId, ObjectId};
use keyraft_state::CommandResult;
use keyraft_state::raft::Entry;
use openraft::EntryPayload;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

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
