use super::*;
use Retention::{Lasting, Pinned};
use keyraft_core::domain::PartitionSettings;
use keyraft_core::limits::{DELETED_VERSIONS_MAX, ENVELOPE_MAX_BYTES};

const ID: ObjectId = ObjectId(1);

fn edited(envelope: u32, version: u32, hiding: Hiding, kept: &[(u32, Retention)]) -> EditedValue {
    let (object, kept, withdrawn) = (data(ID.0, envelope), kept.to_vec(), Vec::new());
    EditedValue {
        object,
        expiry: Expiry::Never,
        version,
        hiding,
        kept,
        withdrawn,
        destroys: false,
        reported: None,
    }
}

fn edit(state: &mut State, edited: EditedValue) -> Effects {
    commit(state, vec![ValueStep::Edit(edited.into())])
}

fn earlier(state: &State, id: ObjectId) -> Vec<u32> {
    state.earlier().of(id).map(|row| row.version).collect()
}

/// Metadata has preceded three versions, of which the first and the last are deleted.
fn secret() -> State {
    let mut state = group();
    edit(&mut state, edited(1, 0, Hiding::Hidden, &[]));
    edit(&mut state, edited(2, 1, Hiding::Never, &[]));
    edit(&mut state, edited(3, 2, Hiding::Never, &[(1, Lasting)]));
    edit(&mut state, edited(4, 3, Hiding::Never, &[(2, Lasting), (1, Lasting)]));
    edit(&mut state, edited(5, 3, Hiding::Hidden, &[(2, Lasting), (1, Pinned)]));
    state
}

#[test]
fn deleted_versions_outlast_time_and_a_full_disk_until_they_are_destroyed() {
    let mut state = secret();
    let settings = PartitionSettings { keep_deleted_seconds: Some(0), ..PartitionSettings::default() };
    manage(&mut state, "default", PartitionChange::Set(settings));
    (0..2).for_each(|_| step_timer(&mut state, 1 << 40));
    assert_eq!((earlier(&state, ID), state.next_aging()), (vec![1, 2], None));
    run(&mut state, |_| Command::DropEarlierContents(PartitionId::DEFAULT));
    assert_eq!((earlier(&state, ID), state.content_count()), (vec![1], 2));

    let destroyed = edit(
        &mut state,
        EditedValue { withdrawn: vec![1], destroys: true, ..edited(6, 3, Hiding::Hidden, &[]) },
    );
    assert_eq!(destroyed.data_changes[0], DataChange::Withdrawn(ID, 1));
    assert_eq!((state.content_count(), state.deleted().marks().purged), (1, state.applied()));
}

#[test]
fn hidden_value_stays_hidden_through_a_deletion_and_a_restore() {
    let mut state = secret();
    assert_eq!(state.content_in(PartitionId::DEFAULT, ID), None);
    let protected = manage(&mut state, "default", PartitionChange::Protect(vec![ID]));
    assert!(!state.partitions().placement(ID).protected, "{protected:?}");
    commit(&mut state, vec![ValueStep::Delete(ID)]);
    let restore = ObjectChange::Restore { deleted: vec![ID], objects: vec![data(2, 1)] };
    run(&mut state, |_| change(999, restore));
    let result = FinalizationResult::Done { holders: BTreeSet::new(), excluded: BTreeMap::new() };
    let finalizations = vec![Finalization { request: request_context(1, 1, 999, 0).id, result }];
    run(&mut state, |_| Command::Finalize { finalizations });
    let restored = state.data_object(ObjectId(2)).expect("is restored");
    assert_eq!(
        (restored.version, restored.hiding, earlier(&state, ObjectId(2))),
        (3, Hiding::Hidden, vec![1, 2])
    );
}

#[test]
fn expired_secret_is_kept_only_with_its_last_metadata() {
    let due = Hiding::At(UnixMillis(9));
    // The third version is deleted, will be deleted, or is destroyed. The envelope of the second lacks the first one's deletion.
    for (hiding, kept, expected) in [
        (Hiding::Hidden, &[(3, Pinned), (2, Lasting), (1, Pinned)][..], Some((6, Hiding::Hidden))),
        (due, &[(3, Pinned), (2, Lasting), (1, Pinned)][..], Some((6, due))),
        (Hiding::Hidden, &[(2, Lasting), (1, Pinned)][..], None),
    ] {
        let mut state = secret();
        edit(&mut state, edited(6, 3, hiding, &[(2, Lasting), (1, Pinned)]));
        edit(&mut state, EditedValue { expiry: Expiry::After(1000), ..edited(7, 4, Hiding::Never, kept) });
        let leases = vec![(ValueLeaseId(1), state.applied())];
        run(&mut state, |_| Command::ExpireLeases(UnixMillis(1), leases));
        let found =
            state.deleted().kept(ID).map(|row| (row.content.version.0, state.earlier().hiding_of(ID)));
        assert_eq!((found, earlier(&state, ID).len()), (expected, if expected.is_some() { 2 } else { 0 }));
    }
}

#[test]
fn expiry_hides_a_value_and_overtakes_a_transaction_that_has_found_it() {
    let mut state = group();
    edit(&mut state, edited(1, 1, Hiding::At(UnixMillis(9)), &[]));
    manage(&mut state, "default", PartitionChange::Protect(vec![ID]));
    assert!(!state.partitions().placement(ID).protected);
    let late = ValueTransaction { expiring: vec![ID], ..transaction(&state, vec![put(2, 1)]) };
    assert_eq!(run(&mut state, |_| Command::ExpireLeases(UnixMillis(8), Vec::new())), Effects::default());
    let expired = run(&mut state, |_| Command::ExpireLeases(UnixMillis(9), Vec::new()));
    let hidden = state.data_object(ID).filter(DataObject::is_hidden).expect("is hidden");
    assert_eq!(expired.data_changes, [DataChange::Withdrawn(ID, 1), DataChange::Set(hidden)]);
    assert_eq!(state.revisions().last_change_besides_puts(PartitionId::DEFAULT), state.applied());
    let outcome = apply(&mut state, change(99, ObjectChange::Transact(late)));
    assert_eq!(outcome, CommandResult::Rejected(Rejection::NameChanged));
}

#[test]
fn partition_refuses_more_deleted_versions_than_it_can_promise() {
    let (mut state, fitting) = (group(), (DELETED_VERSIONS_MAX.bytes / ENVELOPE_MAX_BYTES as u64) as u32);
    let mut is_stored = |version: u32, pinned: std::ops::Range<u32>| {
        let kept = Vec::from_iter(pinned.map(|number| (number, Pinned)));
        let mut edited = edited(version, version, Hiding::Never, &kept);
        edited.object.envelope.sealed = vec![5; ENVELOPE_MAX_BYTES];
        let transaction = transaction(&state, vec![ValueStep::Edit(edited.into())]);
        let request = request_context(1, 1, state.applied().0, state.applied().0);
        let author = Author::operator(PartitionId::DEFAULT);
        let outcome =
            apply(&mut state, Command::of_objects(request, author, ObjectChange::Transact(transaction)));
        !matches!(outcome, CommandResult::Rejected(_))
    };
    assert!((1..=fitting + 1).all(|version| is_stored(version, 1..version)));
    assert!(!is_stored(fitting + 2, 1..fitting + 2));
    assert!(is_stored(fitting + 2, 2..fitting + 2), "one takes the place of another");
}
