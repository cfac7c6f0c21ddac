use crate::PartitionRejection::{KeepsDeleted, KeptBusy, KeptFull, NotKept};
use crate::tests::fixtures::*;
use crate::*;
use keyraft_core::domain::PartitionChange::*;
use keyraft_core::domain::*;
use proptest::prelude::{any, proptest};

const CA: PartitionId = PartitionId(1);
const KEEP_MS: u64 = 10_000;
const LARGE: usize = limits::ENVELOPE_MAX_BYTES;
/// The number of large objects in a client's share.
const SHARE: u64 = limits::KEPT_EACH_CLIENT_MAX.bytes / LARGE as u64;
/// Other numbers are users of the socket.
const OPERATOR: u32 = 0;

type Outcome = Result<(), Rejection>;

fn ca() -> Name {
    "ca".parse().expect("is a name")
}

fn author(user: u32) -> Author {
    Author {
        who: if user == OPERATOR { Principal::operator() } else { Principal::of_user(user) },
        partition: CA,
    }
}

fn request(state: &mut State, command: impl FnOnce(RequestContext) -> Command) -> Outcome {
    let request = request_context(1, state.applied().0, 1, 0);
    let id = RequestId { client: ClientId { born: state.applied(), ..request.id.client }, ..request.id };
    match apply(state, command(RequestContext { id, ..request })) {
        CommandResult::Rejected(why) | CommandResult::Request(RequestState::Rejected(why)) => Err(why),
        _ => Ok(()),
    }
}

fn manage(state: &mut State, change: PartitionChange) -> Outcome {
    request(state, |request| Command::Manage {
        request,
        change: Box::new(ManagementChange::Partition(ca(), change)),
    })
}

fn change(state: &mut State, user: u32, change: ObjectChange) -> Outcome {
    request(state, |request| Command::of_objects(request, author(user), change))
}

fn finalize(state: &mut State, is_done: bool) {
    for request in Vec::from_iter(state.pending()) {
        let result = match is_done {
            true => FinalizationResult::Done { holders: state.in_sync(), excluded: BTreeMap::new() },
            false => FinalizationResult::Aborted(Refusal { member: MemberId(1), reason: "full".into() }),
        };
        apply(state, Command::Finalize { finalizations: vec![Finalization { request, result }] });
    }
}

fn version(state: &State, user: u32, id: ObjectId, version: u32, bytes: usize) -> NewObject {
    let generation = state.generation().expect("has one");
    let mut new =
        object(ContentKey { object: id, version: Version(version), generation }, ObjectClass::SecretKey);
    (new.owner, new.envelope.sealed) = (author(user).owner().cloned(), vec![0; bytes]);
    new
}

fn reserve(state: &mut State) -> ObjectId {
    apply(state, Command::ReserveIds { member: MemberId(1), count: 1 });
    ObjectId(state.object_ids.next - 1)
}

fn create(state: &mut State, user: u32, bytes: usize) -> ObjectId {
    let id = reserve(state);
    let objects = vec![version(state, user, id, 1, bytes)];
    change(state, user, ObjectChange::Create { objects, protected: false }).expect("is created");
    finalize(state, true);
    id
}

fn delete(state: &mut State, user: u32, id: ObjectId) -> Outcome {
    let kind =
        if state.partitions.placement(id).protected { DeletionKind::Forced } else { DeletionKind::Ordinary };
    change(state, user, ObjectChange::Remove { objects: vec![id], at: UnixMillis(1), kind })
}

fn churn(state: &mut State, user: u32, bytes: usize) -> ObjectId {
    let id = create(state, user, bytes);
    delete(state, user, id).expect("is deleted");
    finalize(state, true);
    id
}

fn restore(state: &mut State, deleted: ObjectId) -> Result<ObjectId, Rejection> {
    let id = reserve(state);
    let objects = vec![version(state, OPERATOR, id, 1, 3)];
    change(state, OPERATOR, ObjectChange::Restore { deleted: vec![deleted], objects }).map(|()| id)
}

fn age(state: &mut State, elapsed_ms: u64) {
    apply(state, Command::AgeKept { since: state.deleted.marks().aged, elapsed_ms });
}

/// At the level of release 0.3.0, where the time of a kept object begins with its deletion.
fn group() -> State {
    group_with_ca(Feature::Base.level())
}

fn group_with_ca(level: FeatureLevel) -> State {
    let mut state = group_of_one_at(level);
    let settings = PartitionSettings { keep_deleted_seconds: Some(KEEP_MS / 1000), ..Default::default() };
    manage(&mut state, Create(settings)).expect("is created");
    for user in 1..=12 {
        manage(&mut state, Grant(author(user).who, ClientRole::Officer)).expect("is granted");
    }
    state
}

#[test]
fn restore_happens_once_keeps_the_protection_and_loses_nothing_if_it_is_aborted() {
    let state = &mut group();
    let old = create(state, 1, 3);
    manage(state, Protect(vec![old])).expect("is protected");
    delete(state, OPERATOR, old).expect("is deleted");
    finalize(state, true);
    assert_eq!(manage(state, Delete), Err(KeepsDeleted(ca(), 1).into()));
    assert_eq!(state.deleted.kept_in(PartitionId::DEFAULT, old), Err(NotKept(old).into()));
    for is_done in [false, true] {
        let new = restore(state, old).expect("begins");
        assert_eq!(restore(state, old), Err(KeptBusy(old).into()));
        assert_eq!(manage(state, Purge(vec![old])), Err(KeptBusy(old).into()));
        (0..2).for_each(|_| age(state, KEEP_MS));
        finalize(state, is_done);
        assert_eq!(
            [state.content_in(CA, new).is_some(), state.partitions.placement(new).protected],
            [is_done; 2]
        );
    }
    assert_eq!(restore(state, old), Err(NotKept(old).into()));
}

#[test]
fn only_time_after_the_deletion_counts_and_only_once() {
    let state = &mut group();
    let id = churn(state, 1, 3);
    age(state, 1000 * KEEP_MS);
    let step = Command::AgeKept { since: state.deleted.marks().aged, elapsed_ms: KEEP_MS - 1 };
    apply(state, step.clone());
    apply(state, step);
    assert_eq!(state.next_aging().map(|due| due.as_millis()), Some(1));
    assert_eq!([0, 1].map(|elapsed_ms| state.deleted.expiring(elapsed_ms).count()), [0, 1]);
    age(state, 1);
    assert_eq!(
        (state.deleted.kept(id), state.next_aging(), state.deleted.marks().expired),
        (None, None, state.applied())
    );
}

#[test]
fn deletions_push_out_only_what_the_deleter_has_created_and_nobody_has_protected() {
    let state = &mut group();
    let [foreign, enlarged, of_operator, protected] = [2, 2, OPERATOR, 1].map(|user| create(state, user, 3));
    change(state, 1, ObjectChange::Replace(version(state, 1, enlarged, 2, 9))).expect("is enlarged");
    manage(state, Protect(vec![protected]))
        .and(manage(state, Unprotect(vec![protected])))
        .expect("is changed");
    let mut safe = vec![foreign, enlarged, of_operator, protected];
    safe.iter().for_each(|id| delete(state, 1, *id).expect("is deleted"));
    safe.push(churn(state, 2, 3));
    let junk = Vec::from_iter((0..2 * SHARE).map(|_| churn(state, 1, LARGE)));
    safe.extend(&junk[SHARE as usize + 1..]);
    assert_eq!(Vec::from_iter(state.contents().map(|content| content.object)), safe);
}

#[test]
fn programs_of_operators_evict_no_manual_deletion_and_what_they_evict_is_erased() {
    let state = &mut group();
    let all = Vec::from_iter((0..=SHARE).map(|_| create(state, OPERATOR, LARGE)));
    for (id, before) in all.iter().zip(0..) {
        let remove =
            ObjectChange::Remove { objects: vec![*id], at: UnixMillis(1), kind: DeletionKind::Manual };
        assert_eq!(change(state, OPERATOR, remove).is_ok(), before < SHARE);
    }
    let junk = Vec::from_iter((0..SHARE).map(|_| churn(state, OPERATOR, LARGE)));
    assert_eq!(state.deleted.marks().expired, LogIndex(0));
    let before = state.applied();
    churn(state, OPERATOR, LARGE);
    assert!(state.deleted.kept(junk[0]).is_none() && state.deleted.marks().expired > before);
    assert!(all[..SHARE as usize].iter().all(|id| state.deleted.kept(*id).is_some()));
}

#[test]
fn deletion_that_cannot_be_kept_is_refused_until_a_purge() {
    let state = &mut group();
    let all = Vec::from_iter((0..=SHARE).map(|_| create(state, OPERATOR, LARGE)));
    let (last, others) = all.split_last().expect("has some");
    let full = Err(KeptFull(*last, ca(), "uid:1".into()).into());
    assert_eq!(state.check_room_to_keep(&author(1), &all), full);
    others.iter().for_each(|id| delete(state, 1, *id).expect("is deleted"));
    assert_eq!(delete(state, 1, *last), full);
    churn(state, 2, LARGE);
    manage(state, Purge(vec![others[0]])).expect("is purged");
    assert_eq!(delete(state, 1, *last), Ok(()));
}

#[test]
fn busy_clients_leave_room_for_the_deletions_of_others() {
    let state = &mut group();
    for user in (1..=12).flat_map(|user| [user; SHARE as usize + 1]) {
        churn(state, user, LARGE);
    }
    assert!(
        state.deleted.kept_usage(CA).bytes <= limits::KEPT_EACH_PARTITION_MAX.bytes / 2 + 12 * LARGE as u64
    );
}

pub(crate) fn is_restored_beside_its_origin(level: FeatureLevel) -> bool {
    let state = &mut group_with_ca(level);
    let (kept, other) = (churn(state, 1, 3), create(state, 1, 3));
    apply(state, Command::RecordOrigins(vec![(other, kept)]));
    restore(state, kept).is_ok()
}

#[cfg(feature = "test-hooks")]
#[test]
fn defect_revives_a_kept_key() {
    let state = &mut group();
    let id = churn(state, 1, 3);
    let _defect = mutant::MutantGuard::begin(mutant::Mutant::ReviveKeptKey);
    age(state, 1);
    assert!(state.content_in(CA, id).is_some());
}

proptest! {
    /// Each key is traced through its restores by the id that it had first.
    #[test]
    fn no_sequence_loses_or_duplicates_a_deleted_key(steps in proptest::collection::vec((0..11u8, any::<usize>()), 1..80)) {
        let state = &mut group();
        let mut origins = BTreeMap::from_iter((0..6).map(|_| create(state, 1, 3)).map(|id| (id, id)));
        let mut keys = BTreeSet::from_iter(origins.keys().copied());
        for (step, pick) in steps {
            let Some(name) = state.contents().nth(pick % state.content_count().max(1)) else { break };
            let (id, origin) = (name.object, origins[&name.object]);
            match step {
                0..=2 => drop(delete(state, 1, id)),
                3 | 4 => origins.extend(restore(state, id).map(|new| (new, origin))),
                5 | 6 => finalize(state, step == 5),
                7 if manage(state, Purge(vec![id])).is_ok() => assert!(keys.remove(&origin)),
                8 => drop(apply(state, Command::Rotation(crate::smk::rotation::tests::next_step(state)))),
                9 => {
                    let name = ContentKey { generation: state.generation().expect("has one"), ..name };
                    apply(state, Command::Rotation(RotationChange::Rewrap(vec![(name, envelope())])));
                    assert!(state.has_content(name));
                }
                _ => age(state, KEEP_MS / 80),
            }
            let contents = Vec::from_iter(state.contents());
            assert!(contents.is_sorted_by(|a, b| a.object < b.object));
            assert_eq!(contents.len(), state.content_count());
            for generation in state.smks().map(|smk| smk.generation) {
                let under = contents.iter().filter(|content| content.generation == generation);
                assert_eq!(under.count(), state.content_count_of(generation));
            }
            let ids = contents.iter().map(|content| content.object);
            let present = ids.filter(|id| state.deleted.kept(*id).is_some() || state.content_in(CA, *id).is_some());
            let mut present = Vec::from_iter(present.map(|id| origins[&id]));
            present.sort();
            assert!(present.iter().eq(&keys), "{present:?} instead of {keys:?}");
assert!(contents.iter().all(|name| state.origin(name.object) == origins[&name.object]));
            let stored = codec::encode(state).expect("encodes");
            assert_eq!(codec::decode::<State>(&stored, 1 << 20).expect("decodes"), *state);
        }
    }
}

#[test]
fn partition_remembers_its_last_destroyed_objects_until_it_is_deleted() {
    let mut state = group();
    let tombstone =
        Tombstone { class: ObjectClass::Data, is_opaque: false, was_compromised: true, at: UnixMillis(9) };
    let destroy = |id| ObjectChange::Destroy(id, DeletionKind::Manual, tombstone);
    assert_eq!(keyraft_core::codec::encode(&destroy(ObjectId(7))), Ok(vec![1, 6, 7, 2, 0, 0, 1, 9]));
    let ids = Vec::from_iter((0..=limits::KMIP_TOMBSTONES_MAX).map(|_| create(&mut state, 1, 3)));
    for id in ids.iter().rev() {
        change(&mut state, OPERATOR, destroy(*id)).expect("is destroyed");
        finalize(&mut state, true);
        state.purge_objects(CA, &[*id]).expect("was kept");
    }
    let (first, later) = ids.split_last().expect("are many");
    assert_eq!(change(&mut state, OPERATOR, destroy(*first)), Err(Rejection::NoSuchObject(*first)));
    let stored = keyraft_core::codec::encode(&state).expect("encodes");
    let mut state: State = keyraft_core::codec::decode(&stored, stored.len()).expect("decodes");
    assert!(later.iter().all(|id| state.tombstone(CA, *id) == Some(tombstone)));
    assert_eq!([state.tombstone(CA, *first), state.tombstone(PartitionId::DEFAULT, ids[0])], [None; 2]);
    manage(&mut state, Delete).expect("is empty");
    assert_eq!(state.tombstone(CA, ids[0]), None);
}

fn group_with_finality() -> State {
    let mut state = group();
    upgrade(&mut state);
    state
}

#[test]
fn every_partition_keeps_deleted_objects_for_a_week_unless_it_is_told_otherwise() {
    let state = &mut group_with_finality();
    let seconds =
        |state: &State, id| state.partitions.get(id).map(|partition| partition.keep_deleted_seconds);
    assert_eq!(
        [PartitionId::DEFAULT, CA].map(|id| seconds(state, id)),
        [Some(7 * 86_400), Some(KEEP_MS / 1000)]
    );
    manage(state, Delete).expect("is deleted");
    manage(state, Create(PartitionSettings::default())).expect("is created");
    assert_eq!(seconds(state, PartitionId(2)), Some(7 * 86_400));
}

#[test]
fn object_neither_expires_nor_is_purged_before_its_deletion_is_final() {
    let state = &mut group_with_finality();
    let id = churn(state, 1, 3);
    (0..3).for_each(|_| age(state, KEEP_MS));
    assert_eq!((manage(state, Purge(vec![id])), state.next_aging()), (Err(KeptBusy(id).into()), None));
    assert_eq!(codec::decode(&codec::encode(&*state).expect("encodes"), 1 << 20).as_ref(), Ok(&*state));
    apply(state, Command::ConfirmRevocations { members: [MemberId(1)].into(), up_to: state.applied() });
    assert_eq!(manage(&mut state.clone(), Purge(vec![id])), Ok(()));
    for (elapsed_ms, is_kept) in [(KEEP_MS, true), (KEEP_MS - 1, true), (1, false)] {
        age(state, elapsed_ms);
        assert_eq!(state.deleted.kept(id).is_some(), is_kept);
    }
}

#[test]
fn only_keys_push_a_key_out_and_that_is_counted() {
    let state = &mut group_with_finality();
    let key = churn(state, 1, LARGE);
    for _ in 0..2 * SHARE {
        let id = reserve(state);
        let objects = vec![NewObject { class: ObjectClass::Data, ..version(state, 1, id, 1, LARGE) }];
        change(state, 1, ObjectChange::Create { objects, protected: false }).expect("is created");
        finalize(state, true);
        delete(state, 1, id).expect("is deleted");
        finalize(state, true);
    }
    assert_eq!(
        (
            state.deleted.kept(key).is_some(),
            state.deleted.kept_usage(CA).objects,
            state.deleted.evicted_keys()
        ),
        (true, SHARE + 1, 0)
    );
    (0..SHARE).for_each(|_| _ = churn(state, 1, LARGE));
    assert_eq!((state.deleted.kept(key), state.deleted.evicted_keys()), (None, 1));
}
