//! Standby members, and the return of members to the in-sync set.

use crate::harness::*;
use keyraft_client::balance::Ranking;
use keyraft_client::failover::ClientOptions;
use keyraft_core::domain::{AutoRecovery, GroupOption, ServingRole};
use keyraft_core::events::Event;
use keyraft_core::limits::*;
use keyraft_jepsen_lite::sim::parts::ClientConfig;
use keyraft_protocol::{ClientRequest, FailureKind};
use std::time::Duration;

/// The longest time between two answers of an active member to a standby member.
const QUERY: Duration = MEMBER_HEARTBEAT.saturating_add(STANDBY_CHECK_INTERVAL).saturating_add(ROUND_TRIP);
/// The longest readmission of a running member: a report and a commit to enter the set, and again to be in sync.
const READMISSION: Duration = MEMBER_HEARTBEAT.saturating_add(COMMIT).saturating_mul(2);

fn set_recovery(group: &mut Group, retries: i32, interval_seconds: u32) {
    group.set(GroupOption::AutoRecovery(AutoRecovery { retries, interval_seconds }));
}

fn kill_third_member(group: &mut Group) {
    group.kill(2);
    assert_within(group.wait_until(|group| !group.member_status(0, 2).in_sync), ..=COMMIT + 2 * ROUND_TRIP);
}

#[test]
fn standby_serves_only_if_no_active_member_is_left() {
    scenario(3, |group| {
        group.set_role(2, ServingRole::Standby);
        let key = group.create(2, "pay");
        assert!(group.machine(2).token.copies().contains(&key));
        group.kill(0);
        group.advance(3 * MEMBER_DEAD);
        assert_eq!((group.use_at(2, key), group.use_through(2, key)), (Err(FailureKind::Standby), Ok(1)));
        assert_eq!(group.logged(Event::StandbyActivated.code()), 0);

        let takeover = STANDBY_CHECK_INTERVAL + 2 * ROUND_TRIP;
        group.pause(1);
        assert_within(
            group.wait_until(|group| group.use_at(2, key).is_ok()),
            MEMBER_DEAD - QUERY..=MEMBER_DEAD + takeover,
        );
        group.resume(1);
        assert_within(
            group.wait_until(|group| group.use_at(2, key) == Err(FailureKind::Standby)),
            ..=takeover,
        );
        group.advance(2 * MEMBER_DEAD);

        group.kill(1);
        assert_within(group.wait_until(|group| group.use_at(2, key).is_ok()), ..=takeover);
        (0..50).for_each(|_| assert_eq!(group.use_through(2, key), Ok(2)));
        group.start(1);
        group.wait_until(|group| group.use_at(1, key).is_ok());
        group.advance(QUERY);
        assert_eq!((group.use_at(2, key), group.use_through(2, key)), (Err(FailureKind::Standby), Ok(1)));
    });
}

/// A standby member would forward every call.
#[test]
fn application_skips_a_standby_member_until_it_serves() {
    scenario(3, |group| {
        group.set_role(2, ServingRole::Standby);
        let key = group.create(0, "pay");
        // By load, a single caller may keep to the faster of the active members.
        let options = ClientOptions { ranking: Ranking::RoundRobin, ..ClientOptions::new(3, OVERALL) };
        let application =
            group.application_with(ClientConfig::local(&group.simulation).client_with(options), key);
        assert_eq!(group.serving(0), [0, 1]);
        let mut uses =
            group.operations(0, 1000).into_iter().filter(|row| row.kind == "encrypt" && row.code == 0);
        assert_eq!(uses.find(|row| row.received_by == group.id(2)), None);
        group.kill(0);
        assert_eq!(group.serving(2), [1]);
        assert_within(group.longest_call(&application), ..=3 * ROUND_TRIP);
        group.kill(1);
        assert_eq!(group.serving(2), [2]);
        assert_within(
            group.longest_call(&application),
            ..=STANDBY_CHECK_INTERVAL + RETRY_PAUSE + 6 * ROUND_TRIP,
        );
    });
}

#[test]
fn members_become_standby_or_active_during_operation() {
    scenario(2, |group| {
        let key = group.create(0, "pay");
        for (standby, active) in [(1, 0), (0, 1)] {
            group.set_role(standby, ServingRole::Standby);
            assert_eq!(group.use_at(standby, key), Err(FailureKind::Standby));
            assert_eq!(group.use_through(standby, key), Ok(active));
            group.set_role(standby, ServingRole::Active);
            group.assert_usable(&[key]);
        }
    });
}

#[test]
fn manual_recovery_waits_for_the_operator() {
    scenario(3, |group| {
        set_recovery(group, 0, 1);
        let mut keys = vec![group.create(0, "before")];
        for (at, request) in [(2, ClientRequest::Recover), (1, ClientRequest::RecoverMember(group.id(2)))] {
            let deleted = group.create(0, "deleted");
            kill_third_member(group);
            keys.push(group.create(0, "meanwhile"));
            group.delete(0, deleted);
            group.start(2);
            group.advance(4 * MEMBER_DEAD);
            let rows = group.status(0).members.into_iter().map(|row| (row.in_sync, row.awaits_operator));
            assert_eq!(Vec::from_iter(rows), [(true, false), (true, false), (false, true)]);
            group.call(at, request).expect("is accepted");
            assert_within(group.wait_until(|group| group.member_status(2, 2).in_sync), ..=READMISSION);
            group.assert_usable(&keys);
            group.assert_keys(&keys);
        }
    });
}

#[test]
fn member_absent_too_long_waits_for_the_operator() {
    scenario(3, |group| {
        // The first attempt does not wait for the interval.
        set_recovery(group, 5, 60);
        kill_third_member(group);
        group.restart(2);
        assert_within(
            group.wait_until(|group| group.member_status(0, 2).in_sync),
            ..=RECONNECT_MAX + READMISSION,
        );

        set_recovery(group, 2, 1);
        group.kill(2);
        let (interval, time) =
            (Duration::from_secs(1), group.wait_until(|group| group.member_status(0, 2).awaits_operator));
        assert_within(time, 2 * interval..=2 * (interval + MEMBER_HEARTBEAT + 2 * COMMIT));
        group.start(2);
        group.advance(3 * MEMBER_DEAD);
        assert!(!group.member_status(0, 2).in_sync, "its attempts are used up");
        set_recovery(group, -1, 1);
        assert_within(group.wait_until(|group| group.member_status(0, 2).in_sync), ..=READMISSION);
    });
}

#[test]
fn group_recovers_by_itself_after_all_members_were_lost() {
    scenario(3, |group| {
        group.set_role(2, ServingRole::Standby);
        set_recovery(group, 0, 1);
        let key = group.create(0, "pay");
        group.act_on(0..3, Action::Kill);
        group.act_on(0..3, Action::Start);
        assert_within(group.wait_until(|group| group.use_through(0, key).is_ok()), ..ISOLATION_GRACE);
        group.advance(2 * MEMBER_DEAD);
        assert!(group.status(0).members.iter().all(|row| row.in_sync));
    });
}
