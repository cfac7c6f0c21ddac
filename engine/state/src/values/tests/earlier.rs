use super::*;
use keyraft_core::domain::PartitionSettings;

fn versions(state: &State, id: u64) -> Vec<u32> {
    state.earlier().of(ObjectId(id)).map(|row| row.version).collect()
}

/// Value 1 has this many versions.
fn overwritten(count: u32) -> State {
    let mut state = group();
    (1..=count).for_each(|version| drop(commit(&mut state, vec![put(1, version)])));
    state
}

#[test]
fn value_keeps_ten_contents_for_as_long_as_its_partition_keeps_deleted_keys() {
    let mut state = overwritten(12);
    assert_eq!(versions(&state, 1), Vec::from_iter(3..=11));
    let settings = PartitionSettings { keep_deleted_seconds: Some(100), ..PartitionSettings::default() };
    manage(&mut state, "default", PartitionChange::Set(settings));
    // The time before the first step may have passed before the put.
    step_timer(&mut state, 1_000_000);
    step_timer(&mut state, 99_000);
    run(&mut state, |sequence| change(sequence, ObjectChange::Replace(data(1, 13))));
    assert_eq!(
        (versions(&state, 1), state.next_aging()),
        (Vec::from_iter(4..=12), Some(std::time::Duration::from_secs(1)))
    );
    step_timer(&mut state, 1000);
    assert_eq!((versions(&state, 1), state.deleted().marks().expired), (vec![12], state.applied()));
    step_timer(&mut state, 100_000);
    assert_eq!((state.earlier(), state.next_aging()), (&EarlierContents::default(), None));
}

#[test]
fn earlier_contents_follow_a_deletion_and_a_restore_until_a_purge() {
    let mut state = overwritten(3);
    commit(&mut state, vec![ValueStep::Delete(ObjectId(1))]);
    let (restore, sequence) =
        (ObjectChange::Restore { deleted: vec![ObjectId(1)], objects: vec![data(2, 1)] }, 999);
    run(&mut state, |_| change(sequence, restore));
    let result = FinalizationResult::Done { holders: BTreeSet::new(), excluded: BTreeMap::new() };
    let finalizations = vec![Finalization { request: request_context(1, 1, sequence, 0).id, result }];
    run(&mut state, |_| Command::Finalize { finalizations });
    commit(&mut state, vec![put(2, 2)]);
    let version = |state: &State| state.data_object(ObjectId(2)).map(|value| value.version);
    assert_eq!((versions(&state, 2), version(&state)), (vec![1, 2, 3], Some(4)));

    let mut deleted = state.clone();
    let purged = manage(&mut state, "default", PartitionChange::Purge(vec![ObjectId(2)]));
    assert_eq!(purged.data_changes, [1, 2].map(|id| DataChange::Purged(ObjectId(id))));
    assert_eq!(
        (state.content_count(), version(&state), state.erasure_point()),
        (1, Some(4), state.applied())
    );
    commit(&mut deleted, vec![ValueStep::Delete(ObjectId(2))]);
    manage(&mut deleted, "default", PartitionChange::Purge(vec![ObjectId(2)]));
    assert_eq!((deleted.content_count(), deleted.earlier()), (0, &EarlierContents::default()));
}

#[test]
fn earlier_contents_do_not_survive_a_move_or_a_full_disk() {
    let (mut moved, mut full) = (overwritten(2), overwritten(3));
    manage(&mut moved, "other", PartitionChange::Create(PartitionSettings::default()));
    manage(
        &mut moved,
        "default",
        PartitionChange::Move(vec![ObjectId(1)], "other".parse().expect("is a name")),
    );
    run(&mut full, |_| Command::DropEarlierContents(PartitionId::DEFAULT));
    assert_eq!([moved, full].map(|state| state.content_count()), [1, 1]);
}

#[test]
fn content_that_expires_is_never_kept_but_the_one_before_it_is() {
    let mut state = overwritten(2);
    for version in [3, 4] {
        commit(&mut state, vec![ValueStep::Put(data(1, version), Expiry::After(1000))]);
    }
    assert_eq!(versions(&state, 1), [1, 2]);
    let remove =
        ObjectChange::Remove { objects: vec![ObjectId(1)], at: UnixMillis(1), kind: DeletionKind::Ordinary };
    let (mut removed, due) = (state.clone(), vec![(ValueLeaseId(1), state.applied())]);
    run(&mut removed, |sequence| change(sequence, remove));
    run(&mut state, |_| Command::ExpireLeases(UnixMillis(1), due));
    assert_eq!(state.erasure_point(), state.applied());
    for state in [state, removed] {
        let kept = state.deleted().kept(ObjectId(1)).map(|row| row.content.version);
        assert_eq!((kept, versions(&state, 1), state.leases().count()), (Some(Version(2)), vec![1], 0));
    }
}
