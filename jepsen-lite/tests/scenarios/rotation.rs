//! The rotation of the SMK: under load, with crashes and absent members, and on a schedule.

use crate::harness::*;
use cryptoki_sys::CKM_AES_GCM;
use keyraft_client::objects::create_request;
use keyraft_client::objects::rings::{Ring, RingChange, RingSettings, RingSpec, RingVersion};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, Expiry, Generation, GroupOption, KeyAlgorithm,
    Mechanism, ObjectId, Parameters, PartitionChange, PartitionId, PartitionSettings, RingRecord,
    RotationInterval, RotationReason, UseKind,
};
use keyraft_core::limits::*;
use keyraft_engine::member::data_dir;
use keyraft_protocol::{Answer, ClientRequest, Persistence, SlotRequest, Transaction, ValuePut};
use std::time::Duration;

/// In the order in which a rotation reaches them, so that one rotation is interrupted at all of them.
const STEPS: &str = "generated installed imported saved rewrapped batch_committed unused retired forgotten";

/// Asserts that exactly these generations stay live, and that the last one has all objects.
#[track_caller]
fn assert_generations(group: &mut Group, expected: &[u32]) {
    let live = |group: &mut Group| {
        Vec::from_iter(group.status(0).smk.generations.iter().map(|row| row.generation.0))
    };
    group.wait_until(|group| live(group) == expected);
    group.advance(ROTATION_TASK_PAUSE + ROTATION_CHECK_INTERVAL);
    assert_eq!(live(group), expected);
    assert!(group.status(0).smk.generations.iter().rev().skip(1).all(|row| row.objects == 0));
}

#[test]
fn rotation_delays_no_use_of_a_key() {
    scenario(3, |group| {
        let keys: Vec<_> = (0..=REWRAP_BATCH).map(|_| group.create(0, "key")).collect();
        let application = group.application(None, keys[0]);
        group.rotate(1);
        assert_generations(group, &[2]);
        assert_within(group.longest_call(&application), ..=ROUND_TRIP);
        group.assert_usable(&keys);
    });
}

#[test]
fn rotation_of_values_takes_one_round_of_the_log_for_each_batch() {
    const BATCHES: usize = 10;
    scenario(3, |group| {
        group.make_primary(0);
        for batch in 0..BATCHES {
            let (objects, put) =
                (group.socket(0).objects(), ValuePut { data: secret("content"), expiry: Expiry::Never });
            let writes = (0..REWRAP_BATCH).map(|at| (format!("{batch}/{at}"), Some(put.clone()))).collect();
            let transaction = Transaction { conditions: Vec::new(), writes };
            group.run(async move { objects.transact(&transaction).await }).expect("is committed");
        }
        let old = |group: &mut Group| {
            group.status(0).smk.generations.iter().rev().skip(1).map(|row| row.objects).max()
        };
        group.rotate(0);
        group.wait_until(|group| old(group).is_some_and(|objects| objects < (BATCHES * REWRAP_BATCH) as u64));
        let took = group.wait_until(|group| old(group).unwrap_or(0) == 0);
        assert_within(took, ..=ROUND_TRIP * BATCHES as u32);
        assert_generations(group, &[2]);
    });
}

#[test]
fn rotation_continues_after_a_kill_at_every_step() {
    scenario(4, |group| {
        let keys = ["one", "two"].map(|label| group.create(0, label));
        let points = STEPS.split(' ').map(|step| format!("rotation.{step}"));
        points.clone().for_each(|point| group.hold_at(&point));
        group.act(3, Action::Stop);
        group.remove(0, 3);
        for point in points {
            group.wait_held_at(&point);
            group.act_on(0..3, Action::Kill);
            group.release(&point);
            (0..3).for_each(|member| group.restart(member));
        }
        group.call(0, ClientRequest::StatusAtReadIndex).expect("has a primary");
        assert_generations(group, &[2]);
        group.assert_usable(&keys);
        for machine in &group.simulation.machines[..3] {
            let identity = data_dir::load(&machine.config.dir).expect("is read");
            assert!(identity.generations.iter().map(|row| row.generation.0).eq([2]));
            let tags = machine.token.tags();
            let count = |end: &str| tags.iter().filter(|tag| tag.ends_with(end)).count();
            assert_eq!((count("smk.1"), count("smk.2")), (0, 1), "{tags:?}");
        }
    });
}

#[test]
fn absent_members_delay_retirement_and_catch_up() {
    scenario(3, |group| {
        let mut keys = vec![group.create(0, "key")];
        group.kill(2);
        group.rotate(1);
        // This one joins between two rotations, and is started after them.
        let (late, invitation) = (group.add_machine(), group.invite(0));
        group.join(late, &invitation).expect("joins");
        for _ in 0..2 {
            group.rotate(1);
            keys.push(group.create(0, "key"));
        }
        assert_generations(group, &[1, 2, 4]);
        group.assert_usable(&keys);
        group.start(late);
        assert_generations(group, &[1, 4]);
        group.start(2);
        assert_generations(group, &[4]);
        group.assert_usable(&keys);
    });
}

#[test]
fn scheduled_rotation_begins_one_interval_after_the_last() {
    scenario(2, |group| {
        group.rotate(1);
        group.set(GroupOption::SmkRotation(RotationInterval(5)));
        let smk = group.status(0).smk;
        let due = smk.last.expect("has rotated").0.0 + 5_000;
        assert_eq!(smk.next.map(|at| at.0), Some(due));
        group.wait_until(|group| group.status(0).smk.current == Generation(3));
        let (at, reason) = group.status(0).smk.last.expect("has rotated");
        assert_eq!(reason, RotationReason::Scheduled);
        assert_within(
            Duration::from_millis(at.0.checked_sub(due).expect("is not early")),
            ..=ROTATION_CHECK_INTERVAL,
        );
    });
}

/// After this, a key is used up by 32 encryptions.
fn inflate_uses(group: &mut Group) {
    group.hold_at("uses.inflated");
    restart_all(group);
}

fn restart_all(group: &mut Group) {
    group.advance(3 * USE_REPORT_PAUSE);
    group.act_on(0..3, Action::Kill);
    group.act_on(0..3, Action::Start);
    group.wait_in_sync();
}

/// All members take turns.
fn encrypt_with_gcm(group: &mut Group, key: ObjectId, count: usize) {
    for turn in 0..count {
        let parameters = Parameters::Gcm { iv: vec![7; 12], aad: Vec::new(), tag_bits: 128 };
        let (objects, gcm) =
            (group.socket(turn % 3).objects(), Mechanism { number: CKM_AES_GCM, parameters });
        group
            .run(async move { objects.use_key(key, UseKind::Encrypt, gcm, secret(BLOCK)).await })
            .expect("encrypts");
    }
    group.advance(3 * USE_REPORT_PAUSE);
}

#[test]
fn key_ring_rotates_once_when_all_members_together_have_used_up_its_version() {
    scenario(3, |group| {
        let ring = Attributes::from([(A::ID, V::Bytes(b"key-ring/orders".into()))]);
        let first = labelled("key-ring/orders/v1-0000000000000000").into_iter().chain(ring.clone()).collect();
        let objects = group.socket(0).objects().protecting(true);
        let first =
            group.run(async move { objects.create(&AES, &first).await }).expect("is created").remove(0);
        inflate_uses(group);
        encrypt_with_gcm(group, first.object, 31);
        assert_eq!(group.find(0, ring.clone()), Ok(vec![first.object]));
        restart_all(group);
        encrypt_with_gcm(group, first.object, 9);

        let objects = group.socket(0).objects();
        let (versions, protected) = group
            .run(async move { (objects.list(&ring, 9).await.expect("lists").0, objects.protected().await) });
        let [_, second] = &versions[..] else { panic!("{versions:?}") };
        assert!(second.bytes(A::LABEL).is_some_and(|label| label.starts_with(b"key-ring/orders/v2-")));
        assert!(protected.expect("lists").contains(&second.object) && second.algorithm == first.algorithm);
        for flag in [A::PRIVATE, A::SENSITIVE, A::EXTRACTABLE, A::ENCRYPT, A::DECRYPT, A::WRAP, A::SIGN] {
            assert_eq!(second.attributes.get(&flag), first.attributes.get(&flag), "{flag}");
        }
    });
}

#[test]
fn generation_rotates_when_session_keys_have_used_up_its_envelope_key() {
    scenario(3, |group| {
        inflate_uses(group);
        for (count, expected) in [(30, 1), (2, 2)] {
            for turn in 0..count {
                let mut request = create_request(change_id(1), &AES, &labelled("session")).expect("is valid");
                if let SlotRequest::Create { keep, .. } = &mut request {
                    *keep = Persistence::Session;
                }
                group.call(turn % 3, operator_call(request)).expect("is created");
            }
            group.advance(3 * USE_REPORT_PAUSE);
            assert_generations(group, &[expected]);
        }
    });
}

#[test]
fn key_ring_rotates_once_for_each_period_whatever_the_clocks_say() {
    const DAY_MS: i64 = 86_400_000;
    /// More than the time between two looks at the schedules.
    const CHECKED: Duration = Duration::from_secs(12);
    scenario(3, |group| {
        let ring = || Ring::new("tokens".parse().expect("is a name"));
        let settings =
            RingSettings { rotation_seconds: 86_400, has_hmac_keys: true, ..RingSettings::default() };
        let spec = RingSpec { settings, ..RingSpec::new(KeyAlgorithm::Ed25519) };
        let objects = group.socket(0).objects().protecting(true);
        group.run(async move { ring().create(&objects, &spec).await }).expect("is created");
        let versions_after = |group: &mut Group, days: [i64; 3]| {
            (0..3).for_each(|member| group.machine(member).skew.set_wall(days[member] * DAY_MS));
            group.advance(CHECKED);
            let objects = group.socket(0).objects();
            group.run(async move { ring().describe(&objects).await }).expect("exists")
        };
        assert_eq!(versions_after(group, [0; 3]).versions.len(), 1);

        // One rotation makes up for a long outage, and the next primary knows of it, also after a restart.
        assert_eq!(versions_after(group, [10; 3]).versions.len(), 2);
        restart_all(group);
        group.make_primary(1);
        assert_eq!(versions_after(group, [10; 3]).versions.len(), 2);

        // A clock that is far ahead causes one rotation. The date of that version lies in the future for the next primary.
        assert_eq!(versions_after(group, [10, 400, 10]).versions.len(), 3);
        assert_eq!(versions_after(group, [10, 800, 10]).versions.len(), 3);
        group.make_primary(2);
        let listing = versions_after(group, [10, 800, 10]);
        assert_eq!((listing.versions.len(), listing.settings), (3, settings));

        let objects = group.socket(0).objects();
        let protected = group.run(async move { objects.protected().await }).expect("lists");
        let parts = listing
            .versions
            .iter()
            .flat_map(|version| [Some(version.key.object), version.public, version.hmac]);
        assert_eq!(Vec::from_iter(parts.flatten()), protected);
    });
}

#[test]
fn key_ring_that_cannot_rotate_by_its_schedule_is_reported() {
    scenario(1, |group| {
        let settings = RingSettings { rotation_seconds: 3600, ..RingSettings::default() };
        let spec = RingSpec { settings, ..RingSpec::new(KeyAlgorithm::Aes { bits: 256 }) };
        let (ring, objects) = (Ring::new("orders".parse().expect("is a name")), group.socket(0).objects());
        let newest = group.run(async move {
            ring.create(&objects, &spec).await.expect("is created");
            ring.rotate(&objects, None).await.expect("rotates");
            ring.describe(&objects).await.expect("exists").newest().expect("exists").key.object
        });
        group.delete(0, newest);
        group.machine(0).skew.set_wall(7_200_000);
        group.advance(Duration::from_secs(40));
        assert_eq!(group.logged("its newest version was deleted"), 1);
        let Ok(Answer::OpenItems(open)) = group.call(0, ClientRequest::OpenItems) else {
            panic!("no answer")
        };
        assert_eq!(open.overdue_rings, [(name("default"), "orders".parse().expect("is a name"))]);
    });
}

#[test]
fn change_of_settings_and_rotation_at_the_same_time_both_hold() {
    scenario(3, |group| {
        let ring = || Ring::new("orders".parse().expect("is a name"));
        let (spec, objects) = (RingSpec::new(KeyAlgorithm::Aes { bits: 256 }), group.socket(0).objects());
        group.run(async move { ring().create(&objects, &spec).await }).expect("is created");
        // The change is made after the new version has got its settings, and then while that version is pending.
        for (point, seconds) in [("create.generated", 3600), ("finalize.before", 7200)] {
            group.hold_at(point);
            let objects = group.socket(1).objects();
            let rotation = group.spawn(async move { ring().rotate(&objects, None).await });
            group.wait_held_at(point);
            let (change, objects) = (
                RingChange { rotation_seconds: Some(seconds), ..RingChange::default() },
                group.socket(2).objects(),
            );
            let changed = group.spawn(async move { ring().configure(&objects, change).await });
            group.advance(Duration::from_millis(200));
            group.release(point);
            group.finish(rotation).expect(point);
            assert_eq!(group.finish(changed).expect(point).settings.rotation_seconds, seconds);
        }
        let objects = group.socket(0).objects();
        let (listing, late) = group.run(async move {
            let listing = ring().describe(&objects).await.expect("exists");
            let change = RingChange { deletion_allowed: Some(true), ..RingChange::default() };
            let late =
                objects.set_attributes(listing.versions[1].key.object, &[change.attribute()].into()).await;
            (listing, late)
        });
        // Running programs read only the newest version.
        let newest = RingRecord::of(&listing.newest().expect("exists").key.attributes).expect("has a record");
        assert_eq!((listing.versions.len(), newest.settings.rotation_seconds), (3, 7200));
        assert!(late.is_err_and(|failure| failure.message.contains("has a later version")));
    });
}

#[test]
fn change_of_settings_outlasts_the_deletion_of_the_newest_version() {
    scenario(3, |group| {
        let ring = || Ring::new("orders".parse().expect("is a name"));
        let (spec, objects) = (RingSpec::new(KeyAlgorithm::Aes { bits: 256 }), group.socket(0).objects());
        let newest = group.run(async move {
            ring().create(&objects, &spec).await.expect("is created");
            ring().rotate(&objects, None).await.expect("rotates");
            ring().describe(&objects).await.expect("exists").versions[1].key.object
        });
        group.hold_at("delete.checked");
        let deletion = group.spawn(group.socket(0).delete(newest));
        group.wait_held_at("delete.checked");
        let change = RingChange { rotation_seconds: Some(3600), ..RingChange::default() };
        let objects = group.socket(1).objects();
        let changed = group.spawn(async move { ring().configure(&objects, change).await });
        group.advance(Duration::from_millis(200));
        group.release("delete.checked");
        group.finish(deletion).expect("is deleted");
        group.finish(changed).expect("is changed");
        let objects = group.socket(2).objects();
        let listing = group.run(async move { ring().describe(&objects).await }).expect("exists");
        assert_eq!((listing.versions.len(), listing.settings.rotation_seconds), (1, 3600));
    });
}

#[test]
fn restored_version_does_not_enter_a_ring_that_begins_at_the_same_time() {
    scenario(3, |group| {
        let ring = || Ring::new("orders".parse().expect("is a name"));
        let (spec, objects) = (RingSpec::new(KeyAlgorithm::Aes { bits: 256 }), group.socket(0).objects());
        let old = group.run(async move { ring().create(&objects, &spec).await }).expect("is created").0;
        let old = old.versions[0].key.object;
        group.run(group.socket(0).delete(old)).expect("is deleted");
        let version = RingVersion { ring: "orders".parse().expect("is a name"), number: 1, random: 7 };
        let mut template = spec.template(&version, None);
        let names = [A::LABEL, A::ID].map(|name| (name, template.remove(&name).expect("is named")));
        let (new, objects) = ([(AES, template)], group.socket(1).objects());
        let created = group.run(async move { objects.create_together(&new, &Default::default()).await });
        let key = created.expect("is created").expect("has no condition")[0].object;
        // The restore has found the name free, and is not proposed yet. A new creation would be held too.
        group.hold_at("create.generated");
        let objects = group.socket(2).objects();
        let restore = group.spawn(async move { objects.restore(&[old]).await });
        group.wait_held_at("create.generated");
        let objects = group.socket(1).objects();
        group.run(async move { objects.set_attributes(key, &names.into()).await }).expect("begins a ring");
        group.release("create.generated");
        let refusal = group.finish(restore).expect_err("is refused");
        assert!(refusal.message.contains("another key ring"), "{refusal}");
        let objects = group.socket(0).objects();
        let listing = group.run(async move { ring().describe(&objects).await }).expect("exists");
        assert_eq!(listing.versions.len(), 1);
    });
}

#[test]
fn moved_version_waits_for_a_ring_that_begins_in_the_other_partition() {
    scenario(3, |group| {
        let ring = || Ring::new("orders".parse().expect("is a name"));
        let (spec, objects) = (RingSpec::new(KeyAlgorithm::Aes { bits: 256 }), group.socket(0).objects());
        let old = group.run(async move { ring().create(&objects, &spec).await }).expect("is created").0;
        let change = PartitionChange::Move(vec![old.versions[0].key.object], name("ca"));
        group.change_partition("ca", PartitionChange::Create(PartitionSettings::default()));
        group.hold_at("finalize.before");
        let objects = group.socket(1).objects().in_partition(PartitionId(1));
        let creation = group.spawn(async move { ring().create(&objects, &spec).await });
        group.wait_held_at("finalize.before");
        let objects = group.socket(2).objects();
        let moved = group.spawn(async move { objects.change_partition(&name("default"), change).await });
        group.advance(3 * RETRY_PAUSE);
        assert!(moved.is_empty(), "the member repeats the move while the ring is busy");
        group.release("finalize.before");
        let refusal = group.finish(moved).expect_err("is refused");
        assert!(refusal.message.contains("another key ring"), "{refusal}");
        assert_eq!(group.finish(creation).expect("is created").0.versions.len(), 1);
    });
}
