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

fn scope(entries: &str) -> PartitionChange {
    let scope = keyraft_core::domain::GrantScope::parse(&Vec::from_iter(entries.split(' ')));
    PartitionChange::GrantScope(web(), Officer, scope.expect("is valid"))
}

#[test]
fn scope_stays_until_it_is_replaced_or_its_grant_ends() {
    let state = &mut group();
    manage(state, "ca", scope("key:a=sign")).expect("is granted");
    for role in [User, Officer] {
        manage(state, "ca", Grant(web(), role)).expect("is granted");
    }
    assert_eq!(by_web(state, CA, create(2)), Err(PartitionRejection::ScopeNarrowed(web()).into()));
    assert_eq!(by_web(state, DEFAULT, create(2)), Ok(()));

    let ends: [fn(&mut State); 3] = [
        |state| manage(state, "ca", Revoke(web())).expect("is revoked"),
        |state| manage(state, "ca", Delete).expect("is deleted"),
        |state| drop(apply(state, Command::RemoveClient { name: name("web") })),
    ];
    for end in ends {
        let mut ended = state.clone();
        end(&mut ended);
        assert_eq!(ended.scopes, Default::default());
    }
}

#[test]
fn narrowing_is_a_revocation_and_reading_more_values_is_a_new_access() {
    let state = &mut group();
    for (entries, narrows, reads_more) in [
        ("all", false, false),
        ("values:a/=read,write", true, false),
        ("values:a/=read,write", false, false),
        ("values:a/=read,write key:k=sign", false, false),
        ("values:=read values:a/=write", true, true),
        ("values:a/b=read values:a/=write", true, false),
        ("all", false, true),
    ] {
        let (author, lease) = (Author { who: web(), partition: DEFAULT }, ValueLeaseId(9));
        let mut next = state.clone();
        let (by, change) = (
            Authorship::Scoped(author.clone(), next.applied()),
            ObjectChange::Lease(LeaseChange::Grant(lease, 5000)),
        );
        request(&mut next, |request| Command::ChangeObjects { request, author: by, change, record: None })
            .expect("is granted");
        let before = next.applied();
        manage(&mut next, "default", scope(entries)).expect("is granted");
        assert_eq!(
            [next.last_revocation() > before, !next.may_end_lease(&author, lease)],
            [narrows; 2],
            "{entries}"
        );
        assert_eq!(next.access_since(&web(), DEFAULT) > before, reads_more, "{entries}");
        manage(state, "default", scope(entries)).expect("is granted");
    }
}

#[test]
fn scopes_of_a_group_fit_into_one_answer() {
    let state = &mut group();
    let entries =
        Vec::from_iter((0..keyraft_core::limits::SCOPE_ENTRIES_MAX).map(|at| format!("key:{at:0256}=sign")));
    let large = keyraft_core::domain::GrantScope::parse(&entries).expect("is valid");
    let mut grant = |uid| state.grant_scope(LogIndex(99), Principal::of_user(uid), (CA, User), large.clone());
    assert_eq!((0..99).take_while(|uid| grant(*uid).is_ok()).count(), 62);
    assert_eq!((grant(0), state.role_in(&Principal::of_user(62), CA)), (Ok(()), None));
}
