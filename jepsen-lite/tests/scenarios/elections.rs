//! Who is the primary, and when.

use crate::harness::*;
use keyraft_core::domain::{AutoRecovery, GroupOption};
use keyraft_core::limits::*;
use keyraft_protocol::ClientRequest;
use keyraft_token::TokenFault;
use std::time::Duration;

fn wait_for_successor(group: &mut Group, former: usize) -> Duration {
    group.wait_until(|group| group.primary((former + 1) % 3).is_some_and(|primary| primary != former))
}

#[test]
fn killed_primary_is_replaced_when_its_lease_ends() {
    scenario(3, |group| {
        group.advance(MEMBER_DEAD);
        let term = group.status(1).term;
        group.kill(0);
        let latest = ELECTION_MAX + FAST_ELECTION_STEP + FAST_ELECTION_PAUSE + 3 * ROUND_TRIP;
        assert_within(
            group.wait_until(|group| group.status(1).term > term),
            ELECTION_MAX - RAFT_TICK..=latest,
        );
        let time = wait_for_successor(group, 0);
        let split_votes = (group.status(1).term - term - 1) as u32;
        assert!(split_votes <= 1, "{split_votes} votes were split");
        assert_within(time, ..=2 * COMMIT + split_votes * ELECTION_MAX);
    });
}

/// The turn of the second candidate comes while the votes for the first are being written.
#[test]
fn slow_disks_do_not_split_the_vote_after_a_kill() {
    scenario(3, |group| {
        group.advance(MEMBER_DEAD);
        [1, 2].into_iter().for_each(|member| group.machine(member).disk.set_sync_time(FAST_ELECTION_STEP));
        let term = group.status(1).term;
        group.kill(0);
        wait_for_successor(group, 0);
        group.advance(ELECTION_MAX);
        assert_eq!(group.status(1).term, term + 1);
    });
}

/// The primary is paused while each follower is sending it a report. The next primary waits for reports.
#[test]
fn silent_primary_does_not_remove_healthy_members() {
    scenario(3, |group| {
        group.set(GroupOption::AutoRecovery(AutoRecovery { retries: 0, interval_seconds: 1 }));
        for _ in 0..3 {
            let silent = group.primary(0).expect("is known");
            group.pause(silent);
            // A split vote costs one more timeout.
            let latest = ELECTION_MAX + 2 * (ELECTION_MAX + RAFT_TICK + 2 * COMMIT);
            assert_within(
                wait_for_successor(group, silent),
                ELECTION_MAX + ELECTION_MIN - RAFT_TICK..=latest,
            );
            group.advance(ATTEMPT + MEMBER_DEAD);
            for member in 0..3 {
                assert_eq!(group.member_status((silent + 1) % 3, member).in_sync, member != silent);
            }
            group.resume(silent);
            group.change(ClientRequest::RecoverMember(group.id(silent)));
            group.wait_in_sync();
        }
    });
}

/// A heartbeat that waited for the entries before it would be answered only after the lease has ended.
#[test]
fn slow_disks_of_the_followers_do_not_end_the_lease() {
    scenario(3, |group| {
        let (term, sync) = (group.status(0).term, 2 * ELECTION_MAX);
        [1, 2].into_iter().for_each(|member| group.machine(member).disk.set_sync_time(sync));
        let (creator, reader) = (group.socket(0), group.socket(0));
        let creates = group.repeat(move || creator.clone().create("key".into()));
        let reads = group.repeat(move || reader.clone().call(ClientRequest::StatusAtReadIndex));
        group.advance(10 * sync);
        assert_within(group.longest_call(&reads), ..ELECTION_MIN);
        assert_within(group.longest_call(&creates), sync..=6 * sync);
        assert_eq!((group.status(0).term, group.primary(1)), (term, Some(0)));
    });
}

/// The primary answers reads by itself until the lease ends that the follower has granted before its restart.
#[test]
fn restarted_follower_elects_nobody_during_the_lease_that_it_has_granted() {
    scenario(3, |group| {
        let term = group.status(0).term;
        group.cut(&[0], &[2]);
        group.advance(ELECTION_MAX + ELECTION_MIN);
        group.isolate(0);
        group.kill(1);
        group.start(1);
        let latest = ELECTION_MAX + 2 * (ELECTION_MAX + 2 * COMMIT);
        assert_within(group.wait_until(|group| group.status(2).term > term), ELECTION_MAX..=latest);
    });
}

#[test]
fn one_step_down_makes_any_member_the_primary() {
    scenario(3, |group| {
        for member in [1, 2, 0, 2, 1, 0] {
            let term = group.status(member).term;
            let ((), time) = group.timed(|group| group.make_primary(member));
            assert_within(time, ..ELECTION_MIN);
            assert_eq!(group.status(member).term, term + 1);
        }
    });
}

#[test]
fn successor_after_a_step_down_stays_the_primary() {
    scenario(3, |group| {
        for _ in 0..5 {
            let term = group.status(0).term;
            group.call(0, ClientRequest::StepDown { to: None }).expect("steps down");
            group.advance(LEADER_TRANSFER_STEADY * 2);
            assert_eq!(group.status(0).term, term + 1);
        }
    });
}

#[test]
fn step_down_succeeds_only_if_the_chosen_member_is_elected() {
    scenario(5, |group| {
        group.make_primary(0);
        group.cut(&[1], &[2, 3, 4]);
        let request = group.socket(0).call(ClientRequest::StepDown { to: Some(group.id(1)) });
        let (term, request) = (group.status(1).term, group.spawn(request));
        group.wait_until(|group| group.status(1).term > term);
        // Otherwise the old primary would win.
        group.cut(&[0], &[2, 3, 4]);
        group.wait_until(|group| group.primary(2).is_some_and(|primary| primary >= 2));
        group.heal();
        group.finish(request).expect("steps down");
        assert_eq!(group.primary(1), Some(1));
    });
}

#[test]
fn leadership_transfers_under_load_lose_no_key() {
    scenario(3, |group| {
        let creators = [0, 1, 2]
            .map(|at| group.socket(at))
            .map(|socket| group.repeat(move || socket.clone().create("key".into())));
        let mut calls = Vec::new();
        for _ in 0..10 {
            calls.extend(creators.iter().flat_map(|creator| group.calls(creator)));
            let before = group.primary(0).expect("is known");
            group.call((before + 1) % 3, ClientRequest::StepDown { to: None }).expect("steps down");
            assert!(group.primary(before).is_some_and(|primary| primary != before));
        }
        calls.extend(creators.into_iter().flat_map(|creator| group.calls(&creator)));
        let mut keys: Vec<_> = calls.into_iter().map(|call| call.result.expect("is created")).collect();
        keys.sort();
        group.assert_keys(&keys);
    });
}

#[test]
fn preferred_member_leads_until_an_operator_overrides_it() {
    scenario(3, |group| {
        // The primary compares the candidates at each heartbeat: once to notice the better one, once to act.
        let latest = LEADER_TRANSFER_STEADY + 2 * MEMBER_HEARTBEAT + 4 * COMMIT;
        group.change(ClientRequest::SetPriority { member: group.id(1), priority: 1 });
        group.advance(latest);
        assert_eq!(group.primary(0), Some(0), "the uptime counts first");
        group.call(0, ClientRequest::SetOption(GroupOption::PrimaryOverride(true))).expect("is set");
        assert_within(group.wait_until(|group| group.primary(0) == Some(1)), LEADER_TRANSFER_STEADY..=latest);
        group.make_primary(2);
        group.advance(latest);
        assert_eq!(group.primary(0), Some(2), "the operator's choice overrides the priority");
        group.act(2, Action::Stop);
        group.restart(2);
        group.advance(latest);
        assert!(group.primary(0).is_some_and(|primary| primary != 2), "a restart ends the choice");
    });
}

#[test]
fn a_primary_without_a_token_steps_down() {
    scenario(3, |group| {
        group.machine(0).token.set_fault(Some(TokenFault::Lost));
        assert_within(wait_for_successor(group, 0), ..=HEALTH_CHECK_INTERVAL + MEMBER_HEARTBEAT + 4 * COMMIT);
        let key = group.create(0, "continues");
        assert!(matches!(group.use_through(0, key), Ok(1 | 2)));
    });
}
