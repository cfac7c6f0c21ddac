use std::sync::atomic::Ordering;
use std::time::Duration;

use keyraft_core::domain::{Feature, MemberId};
use keyraft_core::limits::TERMS_BEHIND_MAX;
use keyraft_protocol::RaftCall;
use keyraft_state::raft::Vote;
use keyraft_state::{CommandResult, State};
use tokio::time::Instant;

use super::group::{Group, M1, M2, M3, SLOW_TIMINGS, TIMEOUT};
use super::samples;
use crate::raft::message::{AppendRequest, VoteMessage, VoteReply, decode, encode};
use crate::raft::{Consensus, ConsensusError, Timings};

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_commits_nothing() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    group.propose(samples::reserve(4)).await;
    group.network.isolate(M1);
    let old = group.members[&M1].clone();
    // Until its lease expires, it accepts a proposal that it cannot commit.
    let pending = tokio::spawn(async move { old.propose(samples::put(1, 100)).await });
    let new = group.leader(Some(M1)).await;
    let (_, outcome) =
        group.members[&new].propose(samples::reserve_one()).await.expect("the others continue");
    assert!(matches!(outcome, CommandResult::Reserved { .. }));

    let old = &group.members[&M1];
    tokio::time::sleep(SLOW_TIMINGS.election_max).await;
    assert!(matches!(old.propose(samples::reserve_one()).await, Err(ConsensusError::NoQuorum)));
    assert!(matches!(old.read_index().await, Err(ConsensusError::NoQuorum)));
    assert!(!pending.is_finished());

    group.network.heal();
    let lost =
        tokio::time::timeout(TIMEOUT, pending).await.expect("the caller gets an answer").expect("runs");
    assert!(matches!(lost, Err(ConsensusError::Unknown)), "{lost:?}");
    let state = group.assert_equal().await;
    assert_eq!(state.objects().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn member_without_quorum_refuses_proposals() {
    let mut group = Group::of_three(SLOW_TIMINGS).await;
    group.stop(M2).await;
    group.stop(M3).await;
    tokio::time::sleep(SLOW_TIMINGS.election_max * 2).await;
    assert!(matches!(
        group.members[&M1].propose(samples::reserve_one()).await,
        Err(ConsensusError::NoQuorum)
    ));
    group.start(M2).await;
    group.start(M3).await;
    group.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn contact_lasts_from_one_long_heartbeat_to_the_next() {
    let [heartbeat, election_min, election_max] = [1, 3, 6].map(Duration::from_secs);
    let group = Group::of_three(crate::raft::Timings { heartbeat, election_min, election_max }).await;
    tokio::time::sleep(election_max).await;
    for _ in 0..100 {
        tokio::time::sleep(heartbeat / 10).await;
        assert!(
            group.members.values().all(|member| member.has_leader_contact(keyraft_core::limits::MEMBER_DEAD))
        );
    }
}

/// An isolated member still reports the last known leader, and an isolated leader reports itself.
#[tokio::test(start_paused = true)]
async fn isolated_member_has_no_leader_contact() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    let within = SLOW_TIMINGS.election_max;
    let has_contact = |member| group.members[&member].has_leader_contact(within);
    let wait_until = async |expected: [bool; 3]| {
        let end = Instant::now() + TIMEOUT;
        while [M1, M2, M3].map(has_contact) != expected {
            assert!(
                Instant::now() < end,
                "{:?} hear a leader, not {expected:?}",
                [M1, M2, M3].map(has_contact)
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    group.leader(None).await;
    wait_until([true; 3]).await;
    for member in [M1, M2, M3] {
        group.network.isolate(member);
    }
    wait_until([false; 3]).await;
    let reports_leader = |member| group.members[&member].leadership().borrow().leader.is_some();
    assert!(
        [M1, M2, M3].into_iter().any(reports_leader),
        "no isolated member reports the last leader, so this test proves nothing"
    );
    group.network.heal();
    wait_until([true; 3]).await;
}

#[tokio::test(start_paused = true)]
async fn returning_isolated_member_does_not_depose_the_leader() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    let before = *group.members[&M1].leadership().borrow();
    group.network.isolate(M3);
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_millis(300)).await;
        group.propose(samples::reserve_one()).await;
    }
    group.network.heal();
    group.assert_equal().await;
    tokio::time::sleep(SLOW_TIMINGS.election_max * 2).await;
    assert_eq!(*group.members[&M1].leadership().borrow(), before);
    assert_eq!(group.members[&M3].leadership().borrow().term, before.term);
}

#[cfg(feature = "test-hooks")]
#[tokio::test(start_paused = true)]
async fn defect_without_pre_vote_check_raises_the_term() {
    let _defect = keyraft_core::mutant::MutantGuard::begin(keyraft_core::mutant::Mutant::PreVoteGrants);
    let group = Group::of_three(SLOW_TIMINGS).await;
    let term = |member| group.members[&member].leadership().borrow().term;
    let before = term(M1);
    group.network.isolate(M3);
    let end = Instant::now() + TIMEOUT;
    while term(M3) < before + 2 {
        assert!(Instant::now() < end, "its term stays at {}", term(M3));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn large_entries_are_sent_in_several_messages() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    group.propose(samples::reserve(40)).await;
    group.network.isolate(M3);
    for object in 1..=40 {
        group.propose(samples::put(object, 250 * 1024)).await;
    }
    group.network.longest.store(0, Ordering::Relaxed);
    group.network.heal();
    group.assert_equal().await;
    let longest = group.network.longest.load(Ordering::Relaxed);
    assert!(longest > 2 * 1024 * 1024, "{longest} bytes: nothing was batched");
}

#[tokio::test(start_paused = true)]
async fn members_restart_from_checkpoint_and_log() {
    let mut group = Group::of_three(SLOW_TIMINGS).await;
    group.propose(samples::reserve(30)).await;
    for object in 1..=10 {
        group.propose(samples::put(object, 500)).await;
    }
    for member in group.members.values() {
        member.inner.raft.trigger().snapshot().await.expect("runs");
    }
    for object in 11..=20 {
        group.propose(samples::put(object, 500)).await;
    }
    let before = group.assert_equal().await;
    let term = group.members[&M1].leadership().borrow().term;
    for member in [M1, M2, M3] {
        group.stop(member).await;
    }
    assert!(group.disks.values().all(|disk| disk.store.checkpoints.load(Ordering::Relaxed) > 0));
    for member in [M1, M2, M3] {
        let consensus = group.start(member).await;
        // The checkpoint and the entries that are known to be committed are applied before the election.
        let objects = consensus.state().read(|state| state.objects().count());
        assert!(objects >= 10, "{member} starts with {objects} objects");
    }
    let after = group.assert_equal().await;
    let leader = group.leader(None).await;
    assert!(
        group.members[&leader].leadership().borrow().term > term,
        "a restarted leader has to be elected again"
    );
    assert_eq!(before.objects().collect::<Vec<_>>(), after.objects().collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn leader_restarts_while_the_others_accept_writes() {
    let mut group = Group::of_three(SLOW_TIMINGS).await;
    group.propose(samples::reserve(200)).await;
    for round in 0..3 {
        let leader = group.leader(None).await;
        group.stop(leader).await;
        for object in 1..=20 {
            group.propose(samples::put(round * 20 + object, 300)).await;
        }
        group.start(leader).await;
        group.assert_equal().await;
    }
    assert_eq!(group.members[&M1].state().read(|state: &State| state.objects().count()), 60);
}

#[tokio::test(start_paused = true)]
async fn stopped_member_refuses_proposals() {
    let mut group = Group::of_three(SLOW_TIMINGS).await;
    let stopped = group.members[&M2].clone();
    let fatal = stopped.fatal();
    group.stop(M2).await;
    assert!(matches!(stopped.propose(samples::reserve_one()).await, Err(ConsensusError::Stopped(_))));
    assert_eq!(*fatal.borrow(), None, "a requested stop is not an error");
}

#[tokio::test(start_paused = true)]
async fn member_with_a_failed_store_stops_and_another_leads() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    group.propose(samples::reserve(2)).await;
    group.disks[&M1].store.broken.store(true, Ordering::Relaxed);
    let failed = group.members[&M1].propose(samples::put(1, 10)).await;
    // The state machine drops the proposal before the Raft core learns of its failure. The entry is committed, so
    // an unknown result is true too.
    assert!(
        matches!(failed, Err(ConsensusError::StoppedMeanwhile(_) | ConsensusError::Unknown)),
        "{failed:?}"
    );
    let mut fatal = group.members[&M1].fatal();
    let reason =
        tokio::time::timeout(TIMEOUT, fatal.wait_for(Option::is_some)).await.expect("it reports the error");
    let reason = reason.expect("it reports the reason").clone();
    assert!(reason.is_some_and(|reason| reason.contains("the disk is broken")));
    let later = group.members[&M1].propose(samples::reserve_one()).await;
    assert!(matches!(later, Err(ConsensusError::Stopped(_))), "{later:?}");
    let next = group.leader(Some(M1)).await;
    group.members[&next].propose(samples::reserve_one()).await.expect("the others continue");
    assert_eq!(group.members[&next].state().read(|state| state.objects().count()), 1);
    assert!(!group.members[&M1].leadership().borrow().is_me);
}

/// At level 8, the voters do not name their leases.
#[tokio::test(start_paused = true)]
async fn leader_with_a_longer_lease_than_its_voters_gives_no_stale_read_index() {
    for (feature, uses_lease) in [(Feature::Base, false), (Feature::Leases, true)] {
        let mut group = Group::new(Timings { election_max: Duration::from_secs(20), ..SLOW_TIMINGS });
        let mut bootstrap = samples::bootstrap();
        bootstrap.info.release.newest_level = feature.level();
        group.start(M1).await.bootstrap(bootstrap).await.expect("bootstraps");
        group.timings = SLOW_TIMINGS;
        for member in [M2, M3] {
            group.start(member).await;
            group.members[&M1].add_learner(member).await.expect("follows");
            group.promote(M1, member).await;
        }
        group.assert_equal().await;
        tokio::time::sleep(SLOW_TIMINGS.election_min).await;
        group.network.isolate(M1);
        let read = || tokio::time::timeout(Duration::from_millis(10), group.members[&M1].read_index());
        assert_eq!(matches!(read().await, Ok(Ok(_))), uses_lease, "a read within the lease asks nobody");

        let new = group.leader(Some(M1)).await;
        group.members[&new].propose(samples::reserve_one()).await.expect("the others continue");
        assert!(!matches!(read().await, Ok(Ok(_))), "{feature:?}");
    }
}

// Messages that a member refuses, even from a peer that the transport has authenticated.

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
