use crate::tests::fixtures::*;
use crate::*;
use keyraft_core::domain::ClientRole::{Officer, User};
use keyraft_core::domain::PartitionChange::*;
use keyraft_core::domain::*;

const DEFAULT: PartitionId = PartitionId::DEFAULT;
const CA: PartitionId = PartitionId(1);

pub(crate) fn name(text: &str) -> Name {
    text.parse().expect("is a name")
}

fn web() -> Principal {
    Principal::of_application(&name("web"))
}

/// Applies a request, and finalizes it.
fn request(state: &mut State, command: impl FnOnce(RequestContext) -> Command) -> Result<(), Rejection> {
    let request = request_context(1, 1, state.applied().0, state.applied().0);
    let outcome = apply(state, command(request));
    let result = FinalizationResult::Done { holders: state.in_sync(), excluded: BTreeMap::new() };
    apply(state, Command::Finalize { finalizations: vec![Finalization { request: request.id, result }] });
    let stored = codec::encode(state).expect("encodes");
    assert_eq!(codec::decode::<State>(&stored, 1 << 20).expect("decodes"), *state);
    match outcome {
        CommandResult::Rejected(why) | CommandResult::Request(RequestState::Rejected(why)) => Err(why),
        _ => Ok(()),
    }
}

pub(crate) fn manage(state: &mut State, partition: &str, change: PartitionChange) -> Result<(), Rejection> {
    let change = Box::new(ManagementChange::Partition(name(partition), change));
    request(state, |request| Command::Manage { request, change })
}

fn by_web(state: &mut State, partition: PartitionId, change: ObjectChange) -> Result<(), Rejection> {
    request(state, |request| Command::of_objects(request, Author { who: web(), partition }, change))
}

fn version(id: u64, version: u32) -> NewObject {
    let content = ContentKey { object: ObjectId(id), version: Version(version), generation: Generation(1) };
    object(content, ObjectClass::SecretKey)
}

fn create(id: u64) -> ObjectChange {
    ObjectChange::Create { objects: vec![version(id, 1)], protected: false }
}

fn remove(id: u64, force: bool) -> ObjectChange {
    let kind = if force { DeletionKind::Forced } else { DeletionKind::Ordinary };
    ObjectChange::Remove { objects: vec![ObjectId(id)], at: UnixMillis(1), kind }
}

fn group() -> State {
    group_with_ca(RELEASE.newest_level)
}

/// A group with object 1, the client `web` and the partition `ca`.
pub(crate) fn group_with_ca(level: FeatureLevel) -> State {
    let mut state = group_of_one_at(level);
    apply(&mut state, Command::ReserveIds { member: MemberId(1), count: 9 });
    apply(&mut state, Command::AddClient { name: name("web"), tls: Fingerprint([7; 32]), host_config: None });
    by_web(&mut state, DEFAULT, create(1)).expect("is created");
    manage(&mut state, "ca", Create(PartitionSettings::default())).expect("is created");
    state
}

#[test]
fn a_change_is_checked_against_the_role_and_the_place_at_the_time_it_is_applied() {
    let state = &mut group();
    for partition in [CA, PartitionId(9)] {
        assert_eq!(by_web(state, partition, create(2)), Err(PartitionRejection::NotGranted(web()).into()));
    }
    manage(state, "ca", Grant(web(), User)).expect("is granted");
    assert_eq!(by_web(state, CA, create(2)), Err(PartitionRejection::NotAnOfficer(web(), name("ca")).into()));

    let changes = || [ObjectChange::Replace(version(1, 2)), remove(1, false)];
    manage(state, "default", Move(vec![ObjectId(1)], name("ca"))).expect("is moved");
    manage(state, "ca", Protect(vec![ObjectId(1)])).expect("is protected");
    manage(state, "ca", Grant(web(), Officer)).expect("is granted");
    for change in changes() {
        assert_eq!(by_web(state, DEFAULT, change.clone()), Err(Rejection::NoSuchObject(ObjectId(1))));
        assert_eq!(by_web(state, CA, change), Err(PartitionRejection::Protected(ObjectId(1)).into()));
    }
    assert_eq!(by_web(&mut state.clone(), CA, remove(1, true)), Ok(()));
    manage(state, "ca", Unprotect(vec![ObjectId(1)])).expect("is unprotected");
    assert_eq!(changes().map(|change| by_web(state, CA, change)), [Ok(()), Ok(())]);
    assert_eq!([DEFAULT, CA].map(|id| state.partition_usage(id)), [QuotaUsage::default(); 2]);
}

#[test]
fn locked_key_awaits_its_erasure_and_a_protected_one_stays() {
    let (state, key, member) = (&mut group(), ObjectId(1), MemberId(1));
    let lock = |number| ObjectChange::Restrict { object: version(1, number), locks: true };
    by_web(state, DEFAULT, ObjectChange::Replace(version(1, 2))).expect("is an ordinary change");
    assert!(!state.awaits_erasure(key));

    by_web(state, DEFAULT, lock(3)).expect("is locked");
    let locked = state.erasure().locked.0;
    for (up_to, awaits) in [(locked - 1, true), (locked + 99, true), (locked, false), (locked - 1, false)] {
        apply(state, Command::Lock(Box::new(LockChange::Erased(member, LogIndex(up_to)))));
        assert_eq!(state.awaits_erasure(key), awaits, "{up_to}");
        assert_eq!(state.members_with_unlocked_versions().count(), usize::from(awaits));
    }
    manage(state, "default", Protect(vec![key])).expect("is protected");
    assert_eq!(
        manage(state, "default", Move(vec![key], name("ca"))),
        Err(PartitionRejection::Protected(key).into())
    );
}

#[test]
fn nobody_falls_back_to_default_or_inherits_a_grant() {
    let state = &mut group();
    let user = Principal::of_user(33);
    for client in [web(), user.clone()] {
        manage(state, "ca", Grant(client.clone(), User)).expect("is granted");
        assert_eq!(state.partitions.grants().of(&client), [(DEFAULT, Officer), (CA, User)]);
        manage(state, "default", Revoke(client)).expect("is revoked");
    }
    apply(state, Command::RemoveClient { name: name("web") });
    assert_eq!([DEFAULT, CA].map(|id| state.role_in(&web(), id)), [None; 2]);
    apply(state, Command::AddClient { name: name("web"), tls: Fingerprint([8; 32]), host_config: None });
    assert_eq!(state.partitions.grants().of(&web()), [(DEFAULT, Officer)]);

    manage(state, "ca", Delete).expect("is deleted");
    manage(state, "ca", Create(PartitionSettings::default())).expect("is created again");
    assert_eq!(state.partitions.named(&name("ca")).expect("exists").0, PartitionId(2));
    assert_eq!(state.partitions.grants().of(&user), []);
}

#[test]
fn quotas_of_a_partition_limit_creations_and_moves() {
    for (resource, quota) in [(Resource::Objects, 1), (Resource::Bytes, 5)] {
        let state = &mut group();
        let settings = PartitionSettings { quotas: [(resource, quota)].into(), ..Default::default() };
        manage(state, "ca", Set(settings)).expect("is set");
        manage(state, "ca", Grant(web(), Officer)).expect("is granted");
        by_web(state, CA, create(2)).expect("fits");
        let full = Err(PartitionRejection::Quota(name("ca"), resource, quota).into());
        assert_eq!(by_web(state, CA, create(3)), full);
        by_web(state, DEFAULT, create(3)).expect("another partition is not limited");
        assert_eq!(manage(state, "default", Move(vec![ObjectId(3)], name("ca"))), full);
        assert_eq!([DEFAULT, CA].map(|id| state.partition_usage(id).objects), [2, 1]);
    }
}

#[test]
fn invalid_changes_of_partitions_change_nothing() {
    let state = &mut group();
    manage(state, "default", Move(vec![ObjectId(1)], name("ca"))).expect("is moved");
    let (before, new) = (state.partitions.clone(), || Create(PartitionSettings::default()));
    for (partition, change, reason) in [
        ("ca", new(), "already exists"),
        ("keys", new(), "already exists"),
        (&"a".repeat(33), new(), "32 characters"),
        (
            "ca",
            Set(PartitionSettings { keep_deleted_seconds: Some(u64::MAX), ..Default::default() }),
            "range",
        ),
        ("ca", Delete, "still has 1"),
        ("default", Delete, "cannot be deleted"),
        ("ca", Grant(Principal::operator(), User), "uid:N"),
        ("ca", Grant(Principal::of_application(&name("other")), User), "no client"),
        ("ca", Revoke(web()), "no role"),
        ("ca", Protect(vec![ObjectId(1), ObjectId(2)]), "no object 2"),
        ("ca", Move(vec![ObjectId(1)], name("other")), "no partition 'other'"),
    ] {
        let refusal = manage(state, partition, change).expect_err(reason).to_string();
        assert!(refusal.contains(reason), "{refusal}");
        assert_eq!(state.partitions, before);
    }
}

#[test]
fn a_moved_object_no_longer_counts_against_its_creator() {
    let state = &mut group();
    let objects = vec![NewObject { owner: Some(web()), ..version(2, 1) }];
    by_web(state, DEFAULT, ObjectChange::Create { objects, protected: false }).expect("is created");
    for (to, owned) in [("default", (1, true)), ("ca", (0, false))] {
        manage(state, "default", Move(vec![ObjectId(2)], name(to))).expect("is moved");
        assert_eq!(
            (state.quotas.usage(&web()).objects, state.partitions.placement(ObjectId(2)).creator_owns),
            owned
        );
    }
}
