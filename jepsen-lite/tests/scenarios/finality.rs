//! When a revocation is final, and what holds from then on.

use crate::harness::*;
use keyraft_core::domain::{
    GroupOption, IsolatedService, LogIndex, MachineState, ManagementChange, MemberId, ObjectId,
    PartitionChange,
};
use keyraft_core::limits::{ISOLATION_GRACE, KEPT_AGING_INTERVAL, MEMBER_DEAD};
use keyraft_jepsen_lite::sim::parts::PIN;
use keyraft_protocol::{ApiError, ClientRequest, FailureKind, Role};

fn lacking(failure: ApiError) -> Vec<MemberId> {
    assert!(failure.is_not_final(), "{failure}");
    failure.lacking.into_iter().filter_map(|(member, _)| member).collect()
}

/// The members because of which something is not final.
fn await_finality(group: &mut Group) -> Vec<MemberId> {
    group.call(0, ClientRequest::AwaitFinality(LogIndex(0))).map_or_else(lacking, |_| Vec::new())
}

fn is_kept(group: &mut Group, key: ObjectId) -> bool {
    at!(group, 0, |objects| objects.find_deleted(key)).expect("is listed").is_some()
}

/// Cuts the power of a member, and starts it where nobody can tell it anything.
fn start_alone(group: &mut Group, member: usize) {
    group.isolate(member);
    group.kill(member);
    group.machine(member).disk.cut_power();
    group.start(member);
    group.advance(2 * ISOLATION_GRACE);
}

#[test]
fn deleted_key_is_kept_for_its_whole_time_after_an_isolated_member_has_stopped_using_it() {
    scenario(3, |group| {
        let time = 2 * KEPT_AGING_INTERVAL;
        group.keep_deleted(time);
        let key = group.create(0, "key");
        group.assert_usable(&[key]);
        group.isolate(2);
        group.delete(0, key);
        assert_eq!(await_finality(group), [group.id(2)]);
        assert_eq!(
            group.try_change_partition("default", PartitionChange::Purge(vec![key])).map_err(lacking),
            Err(vec![group.id(2)])
        );
        group.advance(2 * time);
        group.use_at(2, key).expect("is still used");
        assert!(is_kept(group, key));
        assert_eq!(group.status(1).absent_machines[0].member, group.id(2));

        group.heal();
        group.wait_in_sync();
        assert_eq!(await_finality(group), []);
        group.advance(time - MEMBER_DEAD);
        assert!(is_kept(group, key));
        group.advance(KEPT_AGING_INTERVAL);
        assert!(!is_kept(group, key));
    });
}

#[test]
fn final_deletion_survives_a_power_failure_of_a_member_that_then_serves_alone() {
    scenario(3, |group| {
        let [deleted, other] = ["deleted", "other"].map(|label| group.create(0, label));
        group.delete(0, deleted);
        assert_eq!(await_finality(group), []);
        start_alone(group, 2);
        assert_eq!([deleted, other].map(|key| group.use_at(2, key).is_ok()), [false, true]);
    });
}

#[test]
fn with_fencing_the_end_of_a_lease_is_enough() {
    scenario(3, |group| {
        group.set(GroupOption::IsolatedService(IsolatedService::Fence));
        let key = group.create(0, "key");
        group.assert_usable(&[key]);
        group.isolate(2);
        group.delete(0, key);
        assert_eq!(await_finality(group), []);
        group.remove(0, 2);
        assert_eq!(await_finality(group), []);
    });
}

#[test]
fn member_that_answers_at_its_removal_never_serves_again() {
    scenario(3, |group| {
        let key = group.create(0, "key");
        group.remove(0, 2);
        assert_eq!(await_finality(group), []);
        start_alone(group, 2);
        assert_eq!(group.use_at(2, key), Err(FailureKind::NotInSync));
    });
}

#[test]
fn removal_of_a_primary_that_has_just_handed_over_is_final() {
    scenario(3, |group| {
        let (old, new) = (group.id(0), group.id(1));
        group.call(0, ClientRequest::StepDown { to: Some(new) }).expect("is transferred");
        group.call(1, ClientRequest::RemoveMember(old)).expect("is removed");
        group.call(1, ClientRequest::AwaitFinality(LogIndex(0))).expect("is final");
    });
}

#[test]
fn removal_of_an_isolated_member_is_final_only_with_a_statement() {
    scenario(3, |group| {
        let (key, removed) = (group.create(0, "key"), group.id(2));
        group.assert_usable(&[key]);
        group.isolate(2);
        group.remove(0, 2);
        group.delete(0, key);
        assert!(group.use_at(2, key).is_ok());
        assert_eq!(await_finality(group), [removed]);
        let objects = group.socket(0).objects();
        let statement = ManagementChange::DeclareMachine(removed, MachineState::Off);
        group.run(async move { objects.manage(statement).await }).expect("is recorded");
        assert_eq!(await_finality(group), []);
    });
}

#[test]
fn removal_of_a_member_that_has_ended_is_not_final_because_it_can_be_started_again() {
    scenario(3, |group| {
        let removed = group.id(2);
        group.kill(2);
        group.remove(0, 2);
        assert_eq!(await_finality(group), [removed]);
    });
}

#[test]
fn repeated_request_does_not_overwrite_a_newer_pin() {
    scenario(3, |group| {
        let born = group.status(0).applied;
        let set =
            |pin, nonce| ClientRequest::set_default_pin(Role::User, secret(pin)).with_new_id(born, nonce);
        for (at, request) in [set("first", 1), set("second", 2), set("first", 1)].into_iter().enumerate() {
            group.call(at, request).expect("is set");
        }
        let logins = [(PIN, 1), ("first", 2), ("second", 3)];
        let works =
            logins.map(|(pin, attempt)| group.run(group.socket(0).login(Role::User, pin, attempt)).is_ok());
        assert_eq!(works, [false, false, true]);
    });
}

#[test]
fn removal_of_an_unknown_client_fails_also_if_the_primary_is_replaced() {
    scenario(3, |group| {
        group.pause(0);
        let removal = ClientRequest::RemoveClient(name("mistyped"));
        assert_eq!(
            group.call(1, removal).map(drop).map_err(|failure| failure.kind),
            Err(FailureKind::NotFound)
        );
    });
}
