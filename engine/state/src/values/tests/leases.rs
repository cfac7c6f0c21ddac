use super::*;
use keyraft_core::domain::{ClientRole, PartitionSettings, Principal};
use std::time::Duration;

const LEASE: ValueLeaseId = ValueLeaseId(9);

fn outcome(outcome: ValueOutcome) -> CommandResult {
    CommandResult::Request(RequestState::Value(outcome))
}

/// The values 1 and 2 belong to a lease, and 3 has a lifetime.
fn leased() -> State {
    let mut state = group();
    run(&mut state, |sequence| change(sequence, ObjectChange::Lease(LeaseChange::Grant(LEASE, 100_000))));
    let expiries = [Expiry::With(LEASE), Expiry::With(LEASE), Expiry::After(5000)];
    commit(&mut state, (1..).zip(expiries).map(|(id, expiry)| ValueStep::Put(data(id, 1), expiry)).collect());
    state
}

fn expire_all(state: &mut State) -> Vec<DataChange> {
    let due = state.leases().renewed_after(LogIndex(0)).map(|(id, lease)| (id, lease.renewed)).collect();
    run(state, |_| Command::ExpireLeases(UnixMillis(1), due)).data_changes
}

#[test]
fn expiry_deletes_the_values_of_a_lease_unless_a_renewal_has_overtaken_it() {
    let mut state = leased();
    let overtaken = vec![(LEASE, state.leases().get(LEASE).expect("exists").renewed)];
    let renew = |_| Command::RenewLease(Author::operator(PartitionId::DEFAULT), LEASE);
    assert_eq!(run(&mut state, renew).outcome, outcome(ValueOutcome::Leased(LEASE)));
    assert_eq!(run(&mut state, |_| Command::ExpireLeases(UnixMillis(1), overtaken)), Effects::default());

    let fenced = ValueTransaction { expiring: vec![ObjectId(3)], ..transaction(&state, Vec::new()) };
    assert_eq!(expire_all(&mut state), [3, 1, 2].map(|id| DataChange::Deleted(ObjectId(id))));
    assert_eq!((state.content_count(), state.leases()), (0, &ValueLeases::default()));
    let late = run(&mut state, |sequence| change(sequence, ObjectChange::Transact(fenced)));
    assert_eq!(late.outcome, CommandResult::Rejected(Rejection::NameChanged));
    assert_eq!(run(&mut state, renew).outcome, outcome(ValueOutcome::NoLease(LEASE)));
    let refused = commit(&mut state, vec![put(4, 1), ValueStep::Put(data(5, 1), Expiry::With(LEASE))]);
    assert_eq!((refused.outcome, state.content_count()), (outcome(ValueOutcome::NoLease(LEASE)), 0));
}

#[test]
fn put_and_a_move_take_a_value_out_of_its_lease_and_only_then_can_it_be_protected() {
    let mut moved = leased();
    commit(&mut moved, vec![put(1, 2)]);
    for id in 1..=3 {
        manage(&mut moved, "default", PartitionChange::Protect(vec![ObjectId(id)]));
        assert_eq!(moved.data_object(ObjectId(id)).map(|value| value.protected), Some(id == 1));
    }
    manage(&mut moved, "other", PartitionChange::Create(PartitionSettings::default()));
    let to = "other".parse().expect("is a name");
    manage(&mut moved, "default", PartitionChange::Move(vec![ObjectId(2), ObjectId(3)], to));
    assert!(!moved.may_end_lease(&Author::operator(PartitionId::DEFAULT), ValueLeaseId(3)));
    assert_eq!(expire_all(&mut moved), [DataChange::Deleted(ObjectId(3))], "a lifetime stays");
}

#[test]
fn other_clients_cannot_renew_end_or_use_a_lease() {
    let mut state = leased();
    let other = Author { who: Principal("uid:7".into()), partition: PartitionId::DEFAULT };
    manage(&mut state, "default", PartitionChange::Grant(other.who.clone(), ClientRole::Officer));
    let with = transaction(&state, vec![ValueStep::Put(data(4, 1), Expiry::With(LEASE))]);
    let changes = [ObjectChange::Transact(with), ObjectChange::Lease(LeaseChange::End(LEASE, UnixMillis(1)))];
    let commands = (90..)
        .zip(changes)
        .map(|(at, it)| Command::of_objects(request_context(1, 1, at, 0), other.clone(), it));
    for command in commands.chain([Command::RenewLease(other.clone(), LEASE)]) {
        assert_eq!(apply(&mut state, command), outcome(ValueOutcome::NoLease(LEASE)));
    }
}

#[test]
fn timer_counts_only_the_time_that_has_certainly_passed_since_a_renewal() {
    let mut state = leased();
    let left = |state: &State| state.left_of(state.leases().get(LEASE).expect("exists"));
    assert_eq!(state.next_aging(), Some(keyraft_core::limits::KEPT_AGING_INTERVAL));
    step_timer(&mut state, 500_000);
    assert_eq!(left(&state), Duration::from_secs(100));
    step_timer(&mut state, 60_000);
    assert_eq!(left(&state), Duration::from_secs(40));
    run(&mut state, |_| Command::RenewLease(Author::operator(PartitionId::DEFAULT), LEASE));
    step_timer(&mut state, 60_000);
    assert_eq!(left(&state), Duration::from_secs(100));
}
