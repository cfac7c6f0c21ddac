//! The rules of levels 1 to 7, and the way from there to the newest level.

use crate::history::tests::commit;
use crate::members::places::tests as places;
use crate::objects::deleted::tests::is_restored_beside_its_origin;
use crate::partitions::tests::{self as partitions, name};
use crate::tests::fixtures::*;
use crate::*;
use keyraft_core::codec::{decode, encode};
use keyraft_core::domain::*;

/// The golden scripts have the bytes of these two.
pub(crate) const FIRST_RELEASE: Release = Release { newest_level: FeatureLevel(1), ..RELEASE };
pub(crate) const SECOND_LEVEL: FeatureLevel = FeatureLevel(2);

const M3: MemberId = MemberId(3);
const WEIGHT: Command = Command::SetWeight { member: MemberId(1), weight: 2 };

fn add_client(client: &str) -> Command {
    Command::AddClient { name: name(client), tls: Fingerprint([1; 32]), host_config: None }
}

/// Creates and finalizes object 1, as a primary below level 4 did.
fn create(state: &mut State, class: ObjectClass) {
    let content = ContentKey { object: ObjectId(1), version: Version(1), generation: Generation(1) };
    let request = request_context(1, 1, 1, 0);
    apply(state, Command::ReserveIds { member: MemberId(1), count: 9 });
    apply(state, create_objects(request, vec![object(content, class)]));
    let result = FinalizationResult::Done { holders: state.in_sync(), excluded: BTreeMap::new() };
    apply(state, Command::Finalize { finalizations: vec![Finalization { request: request.id, result }] });
    assert_eq!(state.active_count(), 1);
}

#[test]
fn group_of_any_level_proposes_only_what_leads_to_its_upgrade() {
    for level in (1..=7).map(FeatureLevel) {
        let state = &mut group_at(level);
        let lost = Release { newest_level: FeatureLevel(7), ..RELEASE };
        apply(state, with_release(Command::Announce { member: M3, info: info("n1").into() }, lost));
        assert!(state.awaits_upgrade() && state.upgrade_due(RELEASE).is_none(), "{level}");
        assert_eq!(Vec::from_iter(state.members_blocking_upgrade()), [M3]);
        assert!(state.decodable(WEIGHT).is_err() && state.decodable(add_client("web")).is_err());
        let refused = Rejection::UnsupportedLevel(UnsupportedLevel { release: lost, level: FeatureLevel(8) });
        assert_eq!(apply(state, Command::Upgrade(FeatureLevel(8))), CommandResult::Rejected(refused));

        let removal = Command::EndMembership { member: M3, has_stopped: false, join_secret: None };
        let removal = state.decodable(removal.once(Some(request_context(1, 1, 1, 0))));
        assert_eq!(removal, Ok(Command::RemoveMember { member: M3 }));
        apply(state, removal.expect("is proposed"));
        let upgrade = state.upgrade_due(RELEASE).and_then(|upgrade| state.decodable(upgrade).ok());
        apply(state, upgrade.expect("is proposed"));
        assert_eq!((state.feature_level(), state.decodable(WEIGHT)), (RELEASE.newest_level, Ok(WEIGHT)));
    }
}

#[test]
fn new_epoch_of_any_level_gets_the_whole_upgrade() {
    for level in (1..=8).map(FeatureLevel) {
        let mut before = group_at(level);
        create(&mut before, ObjectClass::SecretKey);
        let state = before.survived_by(MemberId(1), info("one"), LogIndex(99)).expect("is a member");
        assert_eq!((state.feature_level(), state.keys_newer_than_backup()), (RELEASE.newest_level, 1));
        assert_eq!(decode(&encode(&state).expect("encodes"), 1 << 20), Ok(state));
    }
    places::check_restored_places(&places::group_with_places(SECOND_LEVEL));
}

#[test]
fn level_2_keeps_no_places_and_its_format() {
    let mut state = places::group_with_places(SECOND_LEVEL);
    places::remove(&mut state, 3);
    places::join(&mut state, "c");
    assert_eq!(places::shown(&state), "one: a b, two: d, plain: b, order: b a, weights:");
    let access = encode(&(&state.access.weights, &state.access.addresses)).expect("encodes");
    assert!(encode(&state).expect("encodes").ends_with(&access[1..]), "nothing follows the last field");
    apply(&mut state, Command::Upgrade(FeatureLevel(3)));
    let bytes = encode(&state).expect("encodes");
    assert!(bytes.ends_with(&[0; 4]), "four empty lists follow");
    assert!(decode::<State>(&bytes[..bytes.len() - 4], bytes.len()).is_err());
}

#[test]
fn object_from_level_3_is_in_the_default_partition_and_can_be_moved() {
    let state = &mut group_at(FeatureLevel(3));
    create(state, ObjectClass::SecretKey);
    upgrade(state);
    assert_eq!(state.partition_usage(PartitionId::DEFAULT).objects, 1);
    partitions::manage(state, "ca", PartitionChange::Create(PartitionSettings::default())).expect("creates");
    partitions::manage(state, "default", PartitionChange::Move(vec![ObjectId(1)], name("ca")))
        .expect("moves");
    assert_eq!([0, 1].map(|id| state.partition_usage(PartitionId(id)).objects), [0, 1]);
}

#[test]
fn batch_of_three_objects_needs_level_5() {
    for (level, count) in [(4, 0), (5, 3)] {
        let state = &mut group_at(FeatureLevel(level));
        let content =
            |id| ContentKey { object: ObjectId(id), version: Version(1), generation: Generation(1) };
        let objects = [1, 2, 3].map(|id| object(content(id), ObjectClass::Certificate));
        apply(state, Command::ReserveIds { member: MemberId(1), count: 3 });
        apply(state, create_objects(request_context(1, 1, 1, 0), objects.into()));
        assert_eq!(state.object_count(), count);
    }
}

#[test]
fn new_key_of_a_read_only_operator_ends_invitations_at_level_7() {
    let state = &mut group_at(FeatureLevel(7));
    apply(state, Command::AddOperator { name: name("ann"), tls: Fingerprint([1; 32]), is_read_only: true });
    apply(state, invite(InviteId([1; 8])));
    assert_eq!(state.invites.len(), 1);
    let change = ManagementChange::Certify(name("ann"), Fingerprint([2; 32]), Certification::ReplaceOperator);
    apply(state, Command::Manage { request: request_context(1, 1, 1, 0), change: change.into() });
    assert!(state.invites.is_empty());
}

#[test]
fn level_7_moves_a_protected_key() {
    let (state, key) = (&mut partitions::group_with_ca(FeatureLevel(7)), ObjectId(1));
    partitions::manage(state, "default", PartitionChange::Protect(vec![key])).expect("protects");
    partitions::manage(state, "default", PartitionChange::Move(vec![key], name("ca"))).expect("moves");
    assert!(state.partitions.placement(key).protected);
}

#[test]
fn equal_origin_prevents_a_restore_only_below_level_8() {
    assert_eq!([7, 8].map(FeatureLevel).map(is_restored_beside_its_origin), [false, true]);
}

#[test]
fn data_object_of_level_7_gets_its_revision_with_the_upgrade() {
    let state = &mut group_at(FeatureLevel(7));
    create(state, ObjectClass::Data);
    assert_eq!(state.revisions, Revisions::default());
    upgrade(state);
    let created = state.data_object(ObjectId(1)).expect("exists").index;
    assert_eq!(state.revisions().index_of(state.revisions().at(created)), Some(state.applied()));
}

#[test]
fn members_that_have_diverged_before_their_upgrade_are_found() {
    let upgraded = |client: &str| {
        let mut state = group_at(FeatureLevel(1));
        commit(&mut state, 1, add_client(client));
        let before = state.position();
        commit(&mut state, 1, Command::Upgrade(FeatureLevel(8)));
        assert_eq!(state.relation_of(before), Relation::Contained);
        state
    };
    assert_eq!(upgraded("web").relation_of(upgraded("web").position()), Relation::Contained);
    assert_eq!(upgraded("web").relation_of(upgraded("db").position()), Relation::Diverged);
    let mut never_upgraded = group_at(FeatureLevel(1));
    (0..2).for_each(|_| commit(&mut never_upgraded, 1, WEIGHT));
    assert_eq!(upgraded("web").relation_of(never_upgraded.position()), Relation::Diverged);
    assert_eq!(never_upgraded.relation_of(upgraded("web").position()), Relation::Diverged);
}
