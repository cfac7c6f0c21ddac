//! Groups without an SMK, and copies between groups. `make soak` runs all tests of groups with cloning too.

use keyraft_client::objects::NewObject;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, ClientId, Curve, EnvelopeContent, KeyAlgorithm,
    LogIndex, MemberId, ObjectClass, PartitionId, RequestId, WrapAlgorithm, WrappedKey,
};
use keyraft_core::events::Event;
use keyraft_custody::admission::Domain;
use keyraft_custody::key_copy::{CopiedObjects, seal};
use keyraft_node::exit::Exit;
use keyraft_node::member_client::request;
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, CopyTarget, FailureKind, KeyCopyAnswer, KeyCopyRequest,
};
use keyraft_state::store::Store;
use keyraft_tests::TokenKind::{self, Embedded, SoftHsm};
use keyraft_tests::backups::new_key;
use keyraft_tests::clients::set_user_pin;
use keyraft_tests::commands::remove_member_at;
use keyraft_tests::group::write_private;
use keyraft_tests::keys::{CreatedKey, check_keys, check_usable, create_at, label, list, objects};
use keyraft_tests::logs::wait_for_event;
use keyraft_tests::replication::with_cloning;
use keyraft_tests::rotation::wait_for_generations;
use keyraft_tests::stores::{altered, open_store};
use keyraft_tests::test_application::log_in;
use keyraft_tests::token::{embedded_objects, softhsm_objects};
use keyraft_tests::{Group, STEP_LIMIT, eventually};
use std::fs;

const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

/// Repeats tests of other modules with cloning.
macro_rules! also_with_cloning {
    ($($folder:ident::$module:ident::$test:ident,)*) => {$(
        #[test]
        fn $test() {
            with_cloning(crate::$folder::$module::$test);
        }
    )*};
}

also_with_cloning! {
    backups::backup::file_and_recovery_key_restore_every_key_in_a_new_group,
    tokens::key_adoption::keys_of_a_token_are_adopted_or_stay_usable_at_their_member,
    faults::faulty_token::slow_token_does_not_count_as_failed,
    faults::lost::token_lost_by_a_running_member_is_detected_and_replaced,
    tokens::mixed::softhsm_and_the_embedded_token_have_equal_keys,
    replication::rotation::rotation_continues_after_a_kill_at_every_step,
    replication::rotation::removed_member_reads_nothing_new_with_its_token_and_store,
}

async fn form(kinds: &[TokenKind], replication: &str) -> Group {
    let mut group = Group::prepare(kinds);
    group.create_group_with(&["--replication", replication]).await;
    assert_eq!(group.json(0, &["smk", "show"]).await["replication"], replication);
    group
}

#[tokio::test(flavor = "multi_thread")]
async fn new_token_is_in_sync_only_after_every_key_is_cloned_for_it() {
    let mut group = Group::prepare(&[SoftHsm, Embedded]);
    let late = group.members.pop().expect("is prepared");
    // Such a member imports nothing, so no failed import would keep it out of the in-sync set.
    late.edit_config("[token]\n", "[token]\nresidency = \"on-demand\"\n");
    group.environment.push(("KEYRAFT_PAUSE_DIR".into(), group.path("").display().to_string()));
    group.create_group_with(&["--replication", "cloning"]).await;
    let mut keys = vec![create_at(&group.members[0].socket, "before", P256).await.expect("is created")];

    write_private(&group.path("rotation.rewrapped"), "");
    group.members.push(late);
    group.join(1, 0, &["--create-token", "--token-so-pin-file", "so-pin"]).await.assert_success();
    group.members[1].id = MemberId(2);
    set_user_pin(&group).await;
    let folder = group.path("web");
    group.json(0, &["client", "add", "web", "--out", &folder.display().to_string()]).await;
    let (mut application, session) = log_in(&folder.join("client.toml"));
    let encrypt =
        format!("encrypt {session} {}", application.request_ok(&format!("aes {session} session old")));
    let ciphertext = application.request_ok(&encrypt);
    group.start(1).await;
    eventually(async || {
        let status = group.status(1).await;
        let is_paused = group.path("rotation.rewrapped.reached").exists();
        let votes = status.members.get(1).is_some_and(|row| row.voter);
        (is_paused && votes).then_some(()).ok_or(format!("{status:?}"))
    })
    .await;
    keys.push(create_at(&group.members[0].socket, "meanwhile", AES).await.expect("is created"));
    assert!(!group.status(0).await.members[1].in_sync);
    (0..2).for_each(|member| group.kill(member));
    let refused = group.run(1, &["force-quorum"]).await;
    assert!(refused.stderr.contains("not yet cloned"), "{}", refused.text());

    fs::remove_file(group.path("rotation.rewrapped")).expect("ends the pause");
    (0..2).for_each(|member| group.spawn(member));
    group.wait_in_sync().await;
    wait_for_generations(&group, 1, &[2]).await;
    // The module learns of the rotation from an answer, and has its session keys resealed.
    for _ in 0..2 {
        assert_eq!(application.request_ok(&encrypt), ciphertext);
    }
    remove_member_at(&group, 1, "m1").await;
    wait_for_generations(&group, 1, &[3]).await;
    group.kill(0);
    check_keys(&group, &keys).await;
    assert_eq!(application.request_ok(&encrypt), ciphertext);

    wait_for_event(&group, 1, Event::GenerationDestroyed, "g2").await;
    group.stop(1).await;
    let state = open_store(&group, 1).1.state;
    let recipients = state.smks().map(|smk| smk.cloning.as_ref().map(|list| list.tokens.len()));
    assert_eq!(recipients.collect::<Vec<_>>(), [Some(1)], "keys are still cloned for the removed member");
    assert!(softhsm_objects(&group.members[0]).iter().all(|object| !object.id.contains("smk")));
}

#[tokio::test]
async fn recovery_key_leaves_the_token_and_an_edited_store_redirects_no_key() {
    let mut group = Group::prepare(&[Embedded]);
    let (public, private) = new_key(&group, "recovery");
    group.create_group_with(&["--replication", "cloning", "--recovery-key", &public]).await;
    let key = create_at(&group.members[0].socket, "web", P256).await.expect("is created");
    let id = group.status(0).await.group;
    group.stop(0).await;
    fs::remove_dir_all(group.members[0].token(Embedded)).expect("the token is lost");
    group
        .json(
            0,
            &["force-restore", "--recovery-key", &private, "--create-token", "--token-so-pin-file", "so-pin"],
        )
        .await;
    group.start(0).await;
    wait_for_event(&group, 0, Event::GenerationDestroyed, "g1").await;
    group.stop(0).await;
    group.start(0).await;
    check_keys(&group, &[key]).await;
    group.stop(0).await;

    let (_, intact) = open_store(&group, 0);
    let token = intact.state.rotation().recipients[&MemberId(1)].cloning_key.expect("is registered");
    let recovery = intact.state.recovery_keys().remove(0);
    for recipient in [token.0.as_flattened(), &recovery] {
        open_store(&group, 0).0.store.save_checkpoint(&altered(&intact, recipient)).expect("is written");
        group.start(0).await;
        group.wait_in_sync().await;
        for command in [&["key", "create", "aes:256"][..], &["smk", "rotate"]] {
            let refused = group.run(0, command).await;
            assert!(refused.stderr.contains("was altered"), "{}", refused.text());
        }
        wait_for_event(&group, 0, Event::RotationRecordAltered, "the list of the tokens").await;
        assert_eq!(list(&group.members[0].socket).await.len(), 2);
        group.kill(0);
    }
    assert_eq!(embedded_objects(&group.members[0], id).await.smks, []);
}

pub async fn operator_folder(group: &Group) -> String {
    let folder = group.path("operator").display().to_string();
    group.json(0, &["operator", "add", "copies", "--out", &folder]).await;
    group.wait_applied().await;
    folder
}

async fn assert_not_copied(source: &Group, key: &str, to: &str, exit: Exit, why: &str) {
    let output = source.run(0, &["key", "copy", key, "--to", to]).await;
    assert!(output.code == i32::from(exit.code()) && output.stderr.contains(why), "{output:?}");
}

/// Every member of the group has the key, with the same public key or check value and the same protection.
pub async fn check_copy(group: &Group, original: &CreatedKey) {
    let socket = &group.members[0].socket;
    let rows: Vec<_> = list(socket).await.into_iter().filter(|row| label(row) == original.label).collect();
    assert_eq!(rows.len(), original.rows.len());
    for row in &original.rows {
        let copy = rows.iter().find(|copy| copy.class == row.class).expect("was copied");
        for attribute in [A::PUBLIC_KEY_INFO, A::CHECK_VALUE, A::SENSITIVE, A::EXTRACTABLE] {
            assert_eq!(copy.attributes.get(&attribute), row.attributes.get(&attribute));
        }
    }
    let copy = CreatedKey { rows, ..original.clone() };
    for member in &group.members {
        check_usable(socket, &copy, member.id, &[group.members[0].id]).await;
    }
}

#[tokio::test]
async fn keys_are_copied_to_another_group_and_back() {
    let (home, remote) = tokio::join!(form(&[SoftHsm], "smk"), form(&[Embedded, SoftHsm], "cloning"));
    let (to_home, to_remote) = (operator_folder(&home).await, operator_folder(&remote).await);
    for (name, algorithm) in [("web", P256), ("disk", AES)] {
        let key = create_at(&home.members[0].socket, name, algorithm).await.expect("is created");
        home.json(0, &["key", "copy", name, "--to", &to_remote]).await;
        assert_not_copied(&home, name, &to_remote, Exit::Refused, "already has").await;
        check_copy(&remote, &key).await;
        home.json(0, &["key", "delete", name]).await;
        remote.json(1, &["key", "copy", name, "--to", &to_home]).await;
        check_copy(&home, &key).await;
    }

    let invitation = remote.path("invitation").display().to_string();
    assert_not_copied(&home, "web", &invitation, Exit::Usage, "An invitation cannot be used").await;
    let kept = [(A::LABEL, V::Bytes(b"kept".to_vec())), (A::COPYABLE, V::Bool(false))].into();
    let objects = objects(&home.members[0].socket, STEP_LIMIT);
    objects.create(&NewObject::Generated(AES), &kept).await.expect("is created");
    assert_not_copied(&home, "kept", &to_remote, Exit::Refused, "CKA_COPYABLE").await;
    assert_eq!(list(&remote.members[0].socket).await.len(), 3);

    home.json(0, &["partition", "create", "ca"]).await;
    home.json(0, &["key", "create", "ec:p256", "--label", "web", "--partition", "ca", "--protect"]).await;
    let copy = ["key", "copy", "web", "--partition", "ca", "--to", &to_remote];
    assert!(home.run(0, &copy).await.stderr.contains("--to-partition"));
    for (name, options) in [("ca", &[][..]), ("spare", &["--to-partition", "spare"])] {
        // A key that passed through `default` would exceed this quota.
        remote.json(0, &["partition", "set", "default", "--objects", "3"]).await;
        remote.json(0, &["partition", "create", name]).await;
        home.json(0, &[&copy, options].concat()).await;
        assert_eq!(remote.json(1, &["key", "show", "web", "--partition", name]).await["protected"], true);
    }
    crate::access::audit::wait_for_record_in_ca(&home, "key copy export").await;
    crate::access::audit::wait_for_record_in_ca(&remote, "key copy import").await;
    assert_eq!(list(&remote.members[0].socket).await.len(), 3);
}

async fn send(group: &Group, step: KeyCopyRequest) -> Result<KeyCopyAnswer, ApiError> {
    match request(&group.members[0].socket, STEP_LIMIT, ClientRequest::KeyCopy(Box::new(step))).await? {
        Answer::KeyCopy(answer) => Ok(*answer),
        other => panic!("{other:?}"),
    }
}

async fn prepare(group: &Group, nonce: u64) -> CopyTarget {
    let request = RequestId { client: ClientId { born: LogIndex(1), nonce }, sequence: 1 };
    match send(group, KeyCopyRequest::Prepare(Change { request, watermark: 1 })).await {
        Ok(KeyCopyAnswer::Prepared(target)) => target,
        other => panic!("{other:?}"),
    }
}

async fn assert_refused_and_logged(group: &Group, step: KeyCopyRequest) {
    let refusals = || group.members[0].log().matches(Event::KeyCopyRefused.code()).count();
    let before = refusals();
    assert_eq!(send(group, step).await.expect_err("is refused").kind, FailureKind::Refused);
    assert_eq!(refusals(), before + 1);
}

#[tokio::test]
async fn operator_cannot_redirect_alter_or_replay_a_copy() {
    const SECRET: &str = "the secret of another domain";
    let (mut source, mut other) = (Group::prepare(&[Embedded]), Group::prepare(&[Embedded]));
    write_private(&other.path("domain-secret"), "a secret that the source lacks");
    tokio::join!(source.create_group(), other.create_group());
    let key = create_at(&source.members[0].socket, "disk", AES).await.expect("is created");
    let export = |target| KeyCopyRequest::Export { target, objects: key.ids() };
    assert_refused_and_logged(&source, export(prepare(&other, 1).await)).await;

    for group in [&source, &other] {
        write_private(&group.path("common"), SECRET);
        group.json(0, &["domain", "add", "common", "--secret-file", "common"]).await;
    }
    let target = prepare(&other, 2).await;
    let foreign = prepare(&source, 1).await.token;
    assert_refused_and_logged(&source, export(CopyTarget { token: foreign, ..target.clone() })).await;

    let Ok(KeyCopyAnswer::Exported(sealed)) = send(&source, export(target.clone())).await else {
        panic!("the export fails")
    };
    let import = |target: &CopyTarget, objects| KeyCopyRequest::Import {
        target: target.clone(),
        objects,
        partition: PartitionId::DEFAULT,
        protected: false,
    };
    let mut altered = sealed.clone();
    altered.sealed[20] ^= 1;
    assert_refused_and_logged(&other, import(&target, altered)).await;
    assert_refused_and_logged(&other, import(&prepare(&other, 3).await, sealed.clone())).await;

    // Even with the domain's secret, nothing that the target's own SMK wraps becomes an object.
    let content = EnvelopeContent {
        record: AttributeRecord {
            class: ObjectClass::SecretKey,
            algorithm: Some(AES),
            attributes: [].into(),
        },
        wrapped: Some(WrappedKey { algorithm: WrapAlgorithm::Rfc5649, bytes: vec![1; 40] }),
    };
    let domain =
        Domain::new("common", SECRET.as_bytes().to_vec().into()).expect("is valid").key(target.group);
    let forged =
        seal(&domain, &target, &CopiedObjects { source: target.group, contents: vec![content] }, [1; 12]);
    assert_refused_and_logged(&other, import(&target, forged.expect("encrypts"))).await;
    assert!(other.members[0].log().contains("not a cloned key"));
    assert!(list(&other.members[0].socket).await.is_empty());

    send(&other, import(&target, sealed.clone())).await.expect("is imported");
    check_copy(&other, &key).await;
    other.json(0, &["key", "delete", "disk"]).await;
    send(&other, import(&target, sealed)).await.expect("gets the recorded answer");
    assert!(list(&other.members[0].socket).await.is_empty(), "a replay has brought the key back");
}
