mod earlier;
mod edits;
mod leases;

use crate::tests::fixtures::{apply, group_of_three, info, object, request_context};
use crate::*;
use keyraft_core::codec;
use keyraft_core::domain::{
    Expiry, ManagementChange, PartitionChange, PartitionId, Revision, ValueLeaseId, ValueOutcome, Version,
};
use keyraft_core::limits::FORCED_GAP;

fn group() -> State {
    let mut state = group_of_three();
    apply(&mut state, Command::ReserveIds { member: MemberId(1), count: 9 });
    state
}

fn data(id: u64, version: u32) -> NewObject {
    object(
        ContentKey { object: ObjectId(id), version: Version(version), generation: Generation(1) },
        ObjectClass::Data,
    )
}

fn change(sequence: u64, change: ObjectChange) -> Command {
    Command::of_objects(request_context(1, 1, sequence, 0), Author::operator(PartitionId::DEFAULT), change)
}

fn write(sequence: u64, basis: LogIndex, bucket: u16, action: ValueAction) -> Command {
    change(
        sequence,
        ObjectChange::Value(ValueWrite {
            basis,
            generation: Generation(1),
            bucket,
            is_unconditional_put: false,
            action,
        }),
    )
}

fn effects(state: &mut State, command: Command) -> Effects {
    state.apply(LogIndex(state.applied().0 + 1), command)
}

fn changed(state: &State, id: u64) -> CommandResult {
    let revision = state.revisions().at(state.applied());
    CommandResult::Request(RequestState::Value(ValueOutcome::Changed { revision, object: ObjectId(id) }))
}

/// Without a repeated request id, and with an entry that every member can store and read again.
fn run(state: &mut State, command: impl FnOnce(u64) -> Command) -> Effects {
    let effects = effects(state, command(state.applied().0));
    assert_eq!(codec::decode(&codec::encode(state).expect("encodes"), 99_999).as_ref(), Ok(&*state));
    let contents = Vec::from_iter(state.contents());
    assert!(contents.is_sorted() && contents.iter().all(|content| state.has_content(*content)));
    let by_generation: usize = state.smks().map(|smk| state.content_count_of(smk.generation)).sum();
    assert_eq!([state.content_count(), by_generation], [contents.len(); 2]);
    effects
}

/// The bucket of each step is its position.
fn transaction(state: &State, steps: Vec<ValueStep>) -> ValueTransaction {
    ValueTransaction {
        basis: state.applied(),
        generation: Generation(1),
        checked: Vec::new(),
        expiring: Vec::new(),
        is_unconditional: false,
        at: UnixMillis(1),
        steps: Ok((0..).zip(steps).collect()),
    }
}

fn commit(state: &mut State, steps: Vec<ValueStep>) -> Effects {
    let transaction = transaction(state, steps);
    run(state, |sequence| change(sequence, ObjectChange::Transact(transaction)))
}

fn put(id: u64, version: u32) -> ValueStep {
    ValueStep::Put(data(id, version), Expiry::Never)
}

fn manage(state: &mut State, name: &str, change: PartitionChange) -> Effects {
    let change = Box::new(ManagementChange::Partition(name.parse().expect("is a name"), change));
    run(state, |sequence| Command::Manage { request: request_context(1, 1, sequence, 0), change })
}

fn step_timer(state: &mut State, elapsed_ms: u64) {
    let since = state.deleted().marks().aged;
    run(state, |_| Command::AgeKept { since, elapsed_ms });
}

#[test]
fn transaction_changes_all_its_values_under_one_revision_or_none() {
    let mut state = group();
    commit(&mut state, vec![put(1, 1), put(2, 1)]);
    manage(&mut state, "default", PartitionChange::Protect(vec![ObjectId(2)]));
    let mut before = state.clone();
    let refused = commit(&mut state, vec![ValueStep::Delete(ObjectId(1)), put(3, 1), put(2, 2)]);
    let protected = CommandResult::Rejected(PartitionRejection::Protected(ObjectId(2)).into());
    assert_eq!(refused, Effects { outcome: protected, ..Effects::default() });
    before.skip(state.applied());
    assert_eq!(state, before);

    let done = commit(&mut state, vec![put(3, 1), ValueStep::Absent, ValueStep::Delete(ObjectId(1))]);
    let (revision, objects) =
        (state.revisions().at(state.applied()), vec![Some(ObjectId(3)), None, Some(ObjectId(1))]);
    assert_eq!(
        done.outcome,
        CommandResult::Request(RequestState::Value(ValueOutcome::Committed { revision, objects }))
    );
    let new = state.data_object(ObjectId(3)).expect("exists");
    assert_eq!(done.data_changes, [DataChange::Set(new), DataChange::Deleted(ObjectId(1))]);
    assert_eq!((new.index, state.pending().count()), (state.applied(), 0));
}

#[test]
fn transaction_is_rejected_if_a_name_that_it_only_checks_was_written() {
    let mut state = group();
    let late = ValueTransaction { checked: vec![1], ..transaction(&state, vec![put(3, 1)]) };
    commit(&mut state, vec![ValueStep::Absent, put(1, 1)]);
    let outcome = apply(&mut state, change(99, ObjectChange::Transact(late.clone())));
    assert_eq!(outcome, CommandResult::Rejected(Rejection::NameChanged));
    apply(&mut state, change(99, ObjectChange::Transact(ValueTransaction { checked: vec![2], ..late })));
    assert!(state.data_object(ObjectId(3)).is_some());
}

#[test]
fn put_and_delete_take_one_entry_and_a_repetition_gets_the_first_result() {
    let mut state = group();
    let put = write(1, state.applied(), 7, ValueAction::Put(data(1, 1)));
    let first = effects(&mut state, put.clone());
    let stored = state.data_object(ObjectId(1)).expect("is finalized");
    assert_eq!(
        (&first.outcome, &first.data_changes[..]),
        (&changed(&state, 1), &[DataChange::Set(stored)][..])
    );
    assert_eq!(effects(&mut state, put), Effects { outcome: first.outcome, ..Effects::default() });

    let delete = write(2, state.applied(), 7, ValueAction::Delete(vec![ObjectId(1)], UnixMillis(1)));
    let deleted = effects(&mut state, delete);
    assert_eq!(
        (deleted.outcome, deleted.data_changes),
        (changed(&state, 1), vec![DataChange::Deleted(ObjectId(1))])
    );
    assert_eq!((state.object_count(), state.pending().count()), (0, 0));
    assert_eq!(state.revisions().last_change_besides_puts(PartitionId::DEFAULT), state.applied());
    assert_eq!(codec::decode(&codec::encode(&state).expect("encodes"), 9999), Ok(state));
}

#[test]
fn write_is_rejected_if_its_name_may_have_changed_since_the_lookup() {
    let (mut state, rejected) = (group(), CommandResult::Rejected(Rejection::NameChanged));
    let basis = state.applied();
    apply(&mut state, write(1, basis, 7, ValueAction::Put(data(1, 1))));
    assert_eq!(apply(&mut state, write(2, basis, 7, ValueAction::Put(data(2, 1)))), rejected);
    assert_eq!(apply(&mut state, write(2, basis, 7, ValueAction::Nothing(ValueOutcome::Absent))), rejected);
    assert_eq!(apply(&mut state, write(2, basis, 8, ValueAction::Put(data(2, 1)))), changed(&state, 2));

    // The module creates an object, whose name the state does not know.
    let create = change(3, ObjectChange::Create { objects: vec![data(3, 1)], protected: false });
    assert_eq!(effects(&mut state, create).data_changes, []);
    let result = FinalizationResult::Done { holders: BTreeSet::new(), excluded: BTreeMap::new() };
    let finalizations = vec![Finalization { request: request_context(1, 1, 3, 0).id, result }];
    assert_eq!(effects(&mut state, Command::Finalize { finalizations }).data_changes.len(), 1);
    assert_eq!(apply(&mut state, write(4, basis, 9, ValueAction::Put(data(4, 1)))), rejected);
    let action = ValueAction::Put(data(4, 1));
    let put = ValueWrite { basis, generation: Generation(1), bucket: 9, is_unconditional_put: true, action };
    assert_eq!(apply(&mut state, change(4, ObjectChange::Value(put))), changed(&state, 4));
}

#[test]
fn each_restore_has_revisions_of_its_own() {
    let mut state = group();
    let put = write(1, state.applied(), 7, ValueAction::Put(data(1, 1)));
    apply(&mut state, put);
    let (written, old) = (state.applied(), state.revisions().at(state.applied()));
    let [one, other] = [5, 1 << 30].map(|random| {
        let mut next = state.survived_by(MemberId(1), info("one"), LogIndex(99)).expect("is a member");
        next.skip_random_ids(UnixMillis(0), random, 0);
        assert_eq!(next.revisions().index_of(old), None);
        next.revisions().at(written)
    });
    assert!(old < one && one < other);
}

#[test]
fn revisions_grow_through_restores_of_any_earlier_backup() {
    let restore = |backup: &State, seconds: u64, random| {
        let at = LogIndex(backup.applied().0 + FORCED_GAP);
        let mut next = backup.survived_by(MemberId(1), info("one"), at).expect("is a member");
        next.skip_random_ids(UnixMillis(1_800_000_000_000 + 1000 * seconds), random, 0);
        next
    };
    let newest = |state: &State, entries| state.revisions().at(LogIndex(state.applied().0 + entries));
    let first = restore(&group(), 0, u64::MAX);
    let second = restore(&first, 1, u64::MAX);
    let third = restore(&group(), 2, 0);
    assert!(newest(&first, 900_000) < newest(&second, 0) && newest(&second, 900_000) < newest(&third, 0));
    let mut behind = third.clone();
    behind.skip_random_ids(UnixMillis(0), 0, 0);
    assert!(newest(&third, 0) < newest(&behind, 0));
    behind.skip_random_ids(UnixMillis(u64::MAX), u64::MAX, 0);
    assert!(newest(&behind, 1 << 40).0 < 1 << 53);
}

/// The golden scripts have no entries for values.
#[test]
fn encoding_is_unchanged() {
    let hex = |bytes: Result<Vec<u8>, _>| data_encoding::HEXLOWER.encode(&bytes.expect("encodes"));
    let outcome = ValueOutcome::ConditionFailed(Some(Revision(9)));
    let actions = [
        ValueAction::Put(data(3, 2)),
        ValueAction::Delete(vec![ObjectId(3)], UnixMillis(4)),
        ValueAction::Nothing(outcome.clone()),
    ];
    let changes = actions.map(|action| {
        let write = ValueWrite {
            basis: LogIndex(8),
            generation: Generation(1),
            bucket: 7,
            is_unconditional_put: true,
            action,
        };
        hex(codec::encode(&ObjectChange::Value(write)))
    });
    let put = "010508010701000302010000000000000000000000000000030505050000";
    assert_eq!(changes, [put, "01050801070101010304", "01050801070102020109"]);
    assert_eq!(hex(codec::encode(&RequestState::Value(outcome))), "0109020109");
}
