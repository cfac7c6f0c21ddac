//! The rotation of the SMK: under load, with crashes and absent members, and against attackers.

use futures::{StreamExt, stream};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{
    AttributeRecord, AttributeType, AttributeValue, ClientId, Curve, EnvelopeContent, Fingerprint,
    Generation, KeyAlgorithm, LogIndex, MemberId, ObjectClass, RequestId, SessionObjectId,
};
use keyraft_core::events::Event;
use keyraft_custody::envelope::{self, EnvelopeKey};
use keyraft_engine::envelope::EnvelopeKeys;
use keyraft_engine::member::data_dir;
use keyraft_engine::transport::{Directory, Identity, LinkError, Links, Peers};
use keyraft_engine::virtual_slot::sealed;
use keyraft_node::member_client::request;
use keyraft_protocol::{
    Answer, ApiError, Channel, ClientRequest, CompareAndSet, Hello, MemberRequest, Request, Response,
    RosterRow, SlotCall, SlotRequest,
};
use keyraft_state::store::Store;
use keyraft_state::{Installation, MemberCopy, RotationChange, Smk};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::backups::new_key;
use keyraft_tests::clients::{PIN, Target, add_client, module};
use keyraft_tests::commands::{make_primary, remove_member};
use keyraft_tests::keys::{CreatedKey, check_keys, check_usable, create, create_at, objects};
use keyraft_tests::logs::wait_for_event;
use keyraft_tests::replication::expected_smks;
use keyraft_tests::rotation::wait_for_generations;
use keyraft_tests::stores::{altered, open_store};
use keyraft_tests::test_application::{TestApplication, log_in, program};
use keyraft_tests::token::{embedded_objects, open_embedded, softhsm_objects};
use keyraft_tests::{Group, STEP_LIMIT, eventually};
use std::fs;
use std::process::Command;
use std::sync::Arc;

const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

async fn new_key_at(group: &Group, at: usize, algorithm: KeyAlgorithm) -> CreatedKey {
    create_at(&group.members[at].socket, "key", algorithm).await.expect("is created")
}

async fn keys_of_each_kind(group: &Group) -> Vec<CreatedKey> {
    let kinds = [AES, P256, KeyAlgorithm::Rsa { bits: 2048 }, KeyAlgorithm::GenericSecret { bytes: 32 }];
    stream::iter(kinds).then(|kind| new_key_at(group, 0, kind)).collect().await
}

async fn wait_for_single_generation(group: &Group, at: usize) {
    let count = || data_dir::load(&group.members[at].data()).expect("is read").generations.len();
    eventually(async || (count() == 1).then_some(()).ok_or(format!("member {at} has several"))).await;
}

/// The generation of a new group once its members have no other, and the next one. With cloning, joins rotate.
async fn first_generations(group: &Group) -> (Generation, Generation) {
    for member in 0..group.members.len() {
        wait_for_single_generation(group, member).await;
    }
    let first = group.status(0).await.smk.current;
    (first, Generation(first.0 + 1))
}

/// Changes CKA_LABEL from the number `step - 1` to `step`.
async fn relabel(group: &Group, key: &CreatedKey, step: u64) {
    let label = |number: u64| AttributeValue::Bytes(number.to_string().into_bytes());
    let change = CompareAndSet {
        request: RequestId { client: ClientId { born: LogIndex(1), nonce: 15 }, sequence: step },
        watermark: step,
        object: key.token_object(),
        attribute: AttributeType::LABEL,
        expected: Some(label(step - 1)),
        value: label(step),
        time_left_ms: 0,
    };
    let answer =
        request(&group.members[0].socket, STEP_LIMIT, ClientRequest::CompareAndSet(Box::new(change))).await;
    assert!(matches!(answer, Ok(Answer::ComparedAndSet(true))), "{answer:?}");
}

fn number_in(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("is a number"))
}

/// `make soak` runs this with 10,000 keys and a limit for the pause.
#[tokio::test(flavor = "multi_thread")]
async fn rotation_under_load_fails_no_operation() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let (first, next) = first_generations(&group).await;
    let dir = add_client(&group).await;
    let count = number_in("KEYRAFT_ROTATION_KEYS").unwrap_or(150);
    let relabelled = create_at(&group.members[0].socket, "0", AES).await.expect("is created");
    {
        let client = objects(&group.members[0].socket, STEP_LIMIT);
        let creations = stream::iter(0..count).map(|_| create(&client, "bulk", AES)).buffered(16);
        creations.for_each(async |created| drop(created.expect("is created"))).await;
    }
    let (mut application, session) = log_in(&dir.join("client.toml"));
    let key = application.request_ok(&format!("ec {session} token signs"));
    let idle_key = application.request_ok(&format!("aes {session} session idle"));
    let encrypt = format!("encrypt {session} {idle_key}");
    let ciphertext = application.request_ok(&encrypt);
    application.request_ok(&format!("start-load 4 {key}"));
    application.request_ok("load-pauses");

    let start = Clock.now();
    assert_eq!(group.json(0, &["smk", "rotate"]).await["generation"], next.0);
    for step in 1.. {
        relabel(&group, &relabelled, step).await;
        let smk = group.status(0).await.smk;
        if !smk.is_rotating() {
            break;
        }
        assert!(Clock.now() < start + STEP_LIMIT * (1 + count as u32 / 1000), "{smk:?}");
    }
    for member in 0..3 {
        wait_for_event(&group, member, Event::GenerationDestroyed, &first.to_string()).await;
    }
    let (pauses, report) = (application.request_ok("load-pauses"), application.request_ok("stop-load"));
    println!(
        "{count} keys in {:?}; longest pause of uses, changes: {pauses} ms; uses, changes, failures: {report}",
        Clock.now() - start
    );
    let numbers = |text: &str| text.split(' ').map_while(|word| word.parse().ok()).collect::<Vec<u64>>();
    assert!(matches!(numbers(&report)[..], [uses, _, 0] if uses > 0), "{report}");
    if let Some(limit) = number_in("KEYRAFT_ROTATION_PAUSE_MS") {
        let is_short = matches!(numbers(&pauses)[..], [uses, changes] if uses.max(changes) <= limit);
        assert!(is_short, "the longest pauses of uses and changes are {pauses} ms");
    }

    // After this, no member has the first generation even in memory.
    (0..3).for_each(|member| group.kill(member));
    (0..3).for_each(|member| group.spawn(member));
    group.wait_in_sync().await;
    check_keys(&group, &[relabelled]).await;
    assert_eq!(application.request_ok(&encrypt), ciphertext, "the session key was not resealed");
}

/// In the order in which a rotation reaches them, so that one rotation is interrupted at all of them.
const STEPS: [&str; 9] = [
    "generated",
    "installed",
    "imported",
    "saved",
    "rewrapped",
    "batch_committed",
    "unused",
    "retired",
    "forgotten",
];

#[tokio::test(flavor = "multi_thread")]
pub async fn rotation_continues_after_a_kill_at_every_step() {
    let mut group = Group::prepare(&[Embedded, SoftHsm, Embedded, Embedded]);
    let pauses = group.path("pauses");
    fs::create_dir(&pauses).expect("is created");
    group.environment.push(("KEYRAFT_PAUSE_DIR".into(), pauses.display().to_string()));
    group.create_group().await;
    let (first, next) = first_generations(&group).await;
    let keys = keys_of_each_kind(&group).await;
    for step in STEPS {
        fs::write(pauses.join(format!("rotation.{step}")), "").expect("requests the pause");
    }
    group.stop(3).await;
    group.json(0, &["member", "remove", "m4", "--machine", "off"]).await;
    for step in STEPS {
        let reached = pauses.join(format!("rotation.{step}.reached"));
        eventually(async || reached.exists().then_some(()).ok_or(format!("'{step}' is not reached"))).await;
        (0..3).for_each(|member| group.kill(member));
        fs::remove_file(pauses.join(format!("rotation.{step}"))).expect("ends the pause");
        (0..3).for_each(|member| group.spawn(member));
    }
    group.wait_count_in_sync(3).await;
    wait_for_generations(&group, 0, &[next.0]).await;
    check_keys(&group, &keys).await;

    let id = group.status(0).await.group;
    for member in 0..3 {
        wait_for_single_generation(&group, member).await;
        // Without an SMK, a member that was killed at the last step has nothing left to destroy.
        for smk in expected_smks(first) {
            wait_for_event(&group, member, Event::GenerationDestroyed, &smk.to_string()).await;
        }
    }
    for member in 0..3 {
        group.kill(member);
        let identity = data_dir::load(&group.members[member].data()).expect("is read");
        assert!(identity.generations.iter().map(|row| row.generation).eq([next]));
    }
    assert_eq!(embedded_objects(&group.members[0], id).await.smks, expected_smks(next));
    let tags: Vec<String> = softhsm_objects(&group.members[1]).into_iter().map(|object| object.id).collect();
    let count = |end: &str| tags.iter().filter(|tag| tag.ends_with(end)).count();
    assert_eq!((count("smk.1"), count("smk.2")), (0, expected_smks(next).len()), "{tags:?}");
    assert_eq!(count(&format!(".1.{}", first.0)), keys.len(), "keys were imported again: {tags:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn real_tokens_follow_rotations_and_are_replaced_during_them() {
    let mut group = Group::prepare(&[SoftHsm, Embedded, Embedded]);
    let (public, private) = new_key(&group, "recovery");
    // With cloning, a token that joins late adds a generation: cloning.rs tests that.
    group.create_group_with(&["--replication", "smk", "--recovery-key", &public]).await;
    add_client(&group).await;
    let config = group.path("members.toml");
    Target::group_as("members", &group, "members.toml", 2..3, "ha_only = false");
    let own_slot = || {
        let mut command = Command::new(program());
        command.arg(module()).args(["test/c", PIN, "commands"]).env("KEYRAFT_CONFIG", &config);
        let mut application = TestApplication::start(command);
        (application.login(), application)
    };
    let (session, mut application) = own_slot();
    let own_key = application.request_ok(&format!("aes {session} token own"));
    let ciphertext = application.request_ok(&format!("encrypt {session} {own_key}"));

    // The primary's token, SoftHSM 2.6, cannot rewrap the first key.
    group.json(0, &["option", "set", "partial_keys", "allow"]).await;
    make_primary(&group, 1).await;
    let partial = new_key_at(&group, 1, KeyAlgorithm::GenericSecret { bytes: 33 }).await;
    make_primary(&group, 0).await;
    let keys = keys_of_each_kind(&group).await;

    // One member is away.
    group.kill(2);
    group.json(1, &["smk", "rotate"]).await;
    wait_for_generations(&group, 0, &[1, 2]).await;
    eventually(async || {
        let text = group.run(0, &["smk", "show"]).await.stdout;
        if text.contains("waits for m3 to import g2") { Ok(()) } else { Err(text) }
    })
    .await;
    group.start(2).await;
    for member in [0, 2] {
        wait_for_event(&group, member, Event::GenerationDestroyed, "g1").await;
    }

    let create_token = ["--create-token", "--token-so-pin-file", "so-pin"];
    // Its token is lost, and replaced during the next rotation.
    group.stop(2).await;
    group.json(1, &["smk", "rotate"]).await;
    fs::remove_dir_all(group.members[2].token(Embedded)).expect("the token is lost");
    group.json(2, &[&["recover"][..], &create_token].concat()).await;
    group.start(2).await;
    wait_for_generations(&group, 0, &[3]).await;
    group.wait_in_sync().await;
    check_keys(&group, &keys).await;
    check_usable(&group.members[2].socket, &partial, MemberId(3), &[MemberId(2)]).await;
    let (session, mut application) = own_slot();
    assert_eq!(application.request_ok(&format!("encrypt {session} {own_key}")), ciphertext);

    // All tokens are lost during a rotation. The restored group rotates again.
    group.kill(2);
    group.json(1, &["smk", "rotate"]).await;
    (0..3).for_each(|member| group.kill(member));
    let tags: Vec<String> = softhsm_objects(&group.members[0]).into_iter().map(|object| object.id).collect();
    let count = |end: &str| tags.iter().filter(|tag| tag.ends_with(end)).count();
    assert_eq!([count("smk.1"), count("smk.3"), count(".1.1")], [0, 1, keys.len()], "{tags:?}");
    fs::remove_dir_all(group.members[1].token(Embedded)).expect("the token is lost");
    group.json(1, &[&["force-restore", "--recovery-key", &private][..], &create_token].concat()).await;
    group.start(1).await;
    wait_for_generations(&group, 1, &[5]).await;
    check_keys(&group, &keys).await;
    group.json(1, &["option", "set", "smk_rotation", "90d"]).await;
    let smk = group.status(1).await.smk;
    assert_eq!(smk.next.map(|at| at.0), smk.last.map(|(at, _)| at.0 + 90 * 86_400_000));
}

/// An envelope key that the token of a stopped member decrypts. It must be the newest that the member has.
async fn envelope_key_of(group: &Group, member: usize, generation: Generation) -> EnvelopeKey {
    let identity = data_dir::load(&group.members[member].data()).expect("is read");
    let row = identity.generations.last().expect("has one");
    assert_eq!(row.generation, generation);
    let token = open_embedded(&group.members[member], identity.group).await;
    let key = token.decrypt(&row.locked_envelope_key).await.expect("is its own");
    token.close().await;
    EnvelopeKey::from_bytes(key.as_slice().try_into().expect("has 32 bytes"))
}

struct FirstMember(RosterRow);

impl Directory for FirstMember {
    fn address(&self, _: MemberId) -> Option<(String, Fingerprint)> {
        Some((self.0.address.clone(), self.0.tls))
    }
}

/// Calls the first member with the second one's identity file and this envelope key.
async fn call_as_second_member(
    group: &Group,
    (generation, key): (Generation, &EnvelopeKey),
) -> Result<Response, LinkError> {
    let copied = data_dir::load(&group.members[1].data()).expect("is read");
    let keys = EnvelopeKeys::default();
    keys.insert(generation, key.clone());
    let hello = Hello {
        group: Some(copied.group),
        epoch: copied.epoch,
        member: Some(copied.member),
        ..Hello::anonymous()
    };
    let identity = Identity {
        certificate: copied.certificate,
        key: copied.tls_key,
        renewed: Default::default(),
        envelope_keys: Some(Arc::new(keys)),
    };
    let links = Links::new(identity, hello, Arc::new(FirstMember(copied.roster.0[0].clone())));
    links.call(MemberId(1), Channel::Calls, Request::Member(MemberRequest::Roster), STEP_LIMIT).await
}

/// Asks the group to reseal a forged session object.
async fn reseal_forged(
    group: &Group,
    key: (Generation, &EnvelopeKey),
    trusted: bool,
) -> Result<Answer, ApiError> {
    let attributes = [(AttributeType::TRUSTED, AttributeValue::Bool(trusted))].into();
    let record = AttributeRecord { class: ObjectClass::PublicKey, algorithm: None, attributes };
    let (id, name) = (group.status(0).await.group, SessionObjectId([1; 16]));
    let forged = sealed::seal(key, id, name, &EnvelopeContent { record, wrapped: None }, [0; 12]);
    let call = SlotCall::new(SlotRequest::Reseal { name, sealed: Box::new(forged.expect("encrypts")) });
    request(&group.members[0].socket, STEP_LIMIT, ClientRequest::Slot(Box::new(call))).await
}

#[tokio::test(flavor = "multi_thread")]
pub async fn removed_member_reads_nothing_new_with_its_token_and_store() {
    let mut group = Group::prepare(&[Embedded; 3]);
    group.environment.push(("KEYRAFT_PAUSE_DIR".into(), group.path("").display().to_string()));
    group.create_group().await;
    let (first, next) = first_generations(&group).await;
    let old = new_key_at(&group, 0, AES).await;
    make_primary(&group, 0).await;
    let retirement = group.path("rotation.unused");
    fs::write(&retirement, "").expect("requests the pause");
    // It keeps running, and receives whatever the others still send.
    remove_member(&group, "m3").await;
    let new = new_key_at(&group, 0, AES).await;
    wait_for_generations(&group, 0, &[first.0, next.0]).await;
    group.kill(2);
    group.start(2).await;
    wait_for_event(&group, 0, Event::RemovedMemberRuns, "m3").await;
    group.kill(2);
    assert_eq!(group.status(0).await.members.len(), 2);

    // While its generation is still live, it obtains the identity file of another member.
    let stolen = envelope_key_of(&group, 2, first).await;
    let refused = call_as_second_member(&group, (first, &stolen)).await;
    assert!(matches!(&refused, Err(LinkError::Refused(why)) if why.contains("envelope key")), "{refused:?}");
    wait_for_event(&group, 0, Event::TokenNotProved, "m2").await;
    fs::remove_file(retirement).expect("ends the pause");
    wait_for_generations(&group, 0, &[next.0]).await;
    check_keys(&group, &[old, new]).await;

    reseal_forged(&group, (first, &stolen), false).await.expect("any application may create such an object");
    let refused = reseal_forged(&group, (first, &stolen), true)
        .await
        .expect_err("it could wrap keys with CKA_WRAP_WITH_TRUSTED");
    assert!(refused.message.contains("older than the removal"), "{refused}");
    wait_for_event(&group, 0, Event::TrustedSessionObjectRefused, &first.to_string()).await;

    // It obtains a copy of another member's store.
    wait_for_event(&group, 0, Event::GenerationDestroyed, &first.to_string()).await;
    let id = group.status(0).await.group;
    group.stop(0).await;
    let (storage, checkpoint) = open_store(&group, 0);
    let current = envelope_key_of(&group, 0, next).await;
    assert_ne!(checkpoint.state.contents().count(), 0);
    for name in checkpoint.state.contents() {
        let stored = storage.store.content(name).expect("is read").expect("exists");
        assert_eq!(
            [&current, &stolen].map(|key| envelope::open(key, id, name, &stored).is_ok()),
            [true, false]
        );
    }
    assert_eq!(embedded_objects(&group.members[2], id).await.smks, expected_smks(first));
}

#[tokio::test(flavor = "multi_thread")]
async fn edited_store_neither_redirects_nor_plants_a_generation() {
    let mut group = Group::form_recoverable(&[Embedded]).await;
    assert_eq!(group.json(0, &["--timeout", "50", "smk", "rotate", "--wait"]).await["rotating"], false);
    wait_for_event(&group, 0, Event::GenerationDestroyed, "g1").await;
    group.stop(0).await;
    let (_, intact) = open_store(&group, 0);
    let recipient = &intact.state.rotation().recipients[&MemberId(1)];
    let smk = intact.state.smks().next().expect("has one");

    let mut planted = intact.clone();
    let copy = MemberCopy {
        recipient_tag: recipient.tag,
        smk: vec![1; 384],
        envelope_key: vec![1; 384],
        tag: [0; 32],
    };
    let (at, reason) = intact.state.rotation().last.expect("has rotated");
    let installation = Installation {
        smk: Smk { generation: Generation(3), ..smk.clone() },
        copies: [(MemberId(1), copy)].into(),
        at,
        reason,
    };
    planted.state.apply(
        LogIndex(intact.state.applied().0 + 1),
        keyraft_state::Command::Rotation(RotationChange::Install(Box::new(installation))),
    );

    for (checkpoint, what) in [
        (altered(&intact, &recipient.unlock_key), "token keys of m1"),
        (altered(&intact, &smk.recovery.first().expect("has one").recipient), "the recovery key"),
        (planted, "generation g3"),
    ] {
        open_store(&group, 0).0.store.save_checkpoint(&checkpoint).expect("is written");
        group.start(0).await;
        if checkpoint.state.generation() == intact.state.generation() {
            let refused = group.run(0, &["smk", "rotate"]).await;
            assert!(refused.stderr.contains("was altered"), "{}", refused.text());
            assert_eq!(group.status(0).await.smk.current, Generation(2));
        }
        wait_for_event(&group, 0, Event::RotationRecordAltered, what).await;
        group.kill(0);
    }
    let id = intact.state.group().expect("exists").id;
    assert_eq!(embedded_objects(&group.members[0], id).await.smks, expected_smks(Generation(2)));
}
