//! Backups from another history of the group, in which its ids mean other keys, and the ids of new epochs.

use super::fingerprints::{by_object, fingerprint_of};
use keyraft_engine::member::VerifiedBackup;
use keyraft_node::encoding::from_pem;
use keyraft_node::exit::Exit;
use keyraft_node::member_client::Requests;
use keyraft_protocol::typed;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::backups::restore;
use keyraft_tests::commands::{run, run_json, run_lines};
use keyraft_tests::group::write_private;
use keyraft_tests::rotation::wait_for_rotation;
use keyraft_tests::{Group, STEP_LIMIT, copy_folder};
use keyraft_token::{ModuleSource, Pin, RecoveryKey, SlotChoice, Token, TokenConfig};
use serde_json::json;
use std::fs;

/// Rotates, and creates the same kinds of objects in each history.
async fn write_history(group: &mut Group, name: &str) {
    group.start(0).await;
    run_lines(group, "smk rotate").await;
    wait_for_rotation(group, 0).await;
    write_private(&group.path("note"), name);
    let lines = format!(
        "key create ec:p256 --label {name}-pair
        key create aes:256 --label {name}-aes
        key create hmac-sha256 --label shared
        key import data --in note --label {name}-data
        backup create {name}.backup"
    );
    run_lines(group, &lines).await;
}

#[tokio::test]
async fn keys_return_from_a_history_with_the_same_ids() {
    let mut group = Group::form_recoverable(&[SoftHsm]).await;
    run_lines(&group, "partition set default --keep-deleted 1d").await;
    group.stop(0).await;
    let dirs = [("data", group.members[0].data()), ("token", group.members[0].token(SoftHsm))];
    dirs.iter().for_each(|(name, dir)| copy_folder(dir, &group.path(&format!("saved-{name}"))));
    write_history(&mut group, "lost").await;
    let lost = by_object(&run_json(&group, "key list").await["objects"]);
    let originals = [fingerprint_of(&group, "lost-pair").await, fingerprint_of(&group, "lost-aes").await];
    group.stop(0).await;
    for (name, dir) in &dirs {
        fs::remove_dir_all(dir).expect("is removed");
        copy_folder(&group.path(&format!("saved-{name}")), dir);
    }
    write_history(&mut group, "new").await;
    assert!(by_object(&run_json(&group, "key list").await["objects"]).keys().eq(lost.keys()));

    let line = |keys: &str| format!("backup restore lost.backup --recovery-key recovery.key --key {keys}");
    let restored = async |keys: &str| {
        let rows = run_json(&group, &line(keys)).await["objects"].take();
        json!(Vec::from_iter(rows.as_array().expect("is a list").iter().map(|row| &row["restored"])))
    };
    assert_eq!(restored("lost-pair lost-aes lost-data").await, json!([true, true, true, true]));
    assert_eq!(restored("lost-pair lost-aes lost-data").await, json!([false, false, false, false]));
    assert_eq!(
        [fingerprint_of(&group, "lost-pair").await, fingerprint_of(&group, "lost-aes").await],
        originals
    );
    // The other key has its id and its label, and no check value.
    assert!(run(&group, 0, &line("shared"), Exit::Refused).await.contains("now has its label"));
    assert_eq!(restored("shared --allow-duplicate").await, json!([true]));

    let private = run_json(&group, "key show lost-pair").await["object"].take();
    run_lines(&group, &format!("key delete id:{private}")).await;
    assert_eq!(restored("lost-pair").await, json!([false, true]));
    let twice = run(&group, 0, &format!("key restore id:{private} --allow-duplicate"), Exit::Refused).await;
    assert!(twice.contains("already restored"), "{twice}");
    // These two have one origin.
    run_lines(&group, "key delete new-aes\nkey restore new-aes\nkey delete lost-aes\nkey restore lost-aes")
        .await;
}

#[tokio::test]
async fn restore_spares_a_token_with_other_keys_under_the_same_ids() {
    let mut group = Group::form_recoverable(&[SoftHsm]).await;
    let dirs = [("data", group.members[0].data()), ("token", group.members[0].token(SoftHsm))];
    let put_back = |group: &Group| {
        for (name, dir) in &dirs {
            _ = fs::remove_dir_all(dir);
            copy_folder(&group.path(&format!("saved-{name}")), dir);
        }
    };
    group.stop(0).await;
    dirs.iter().for_each(|(name, dir)| copy_folder(dir, &group.path(&format!("saved-{name}"))));
    for kind in ["hmac-sha256", "ec:p256"] {
        let [lost, own] = ["lost", "own"].map(|name| format!("{name}-{kind}.backup"));
        for file in [&lost, &own] {
            put_back(&group);
            group.start(0).await;
            run_lines(&group, &format!("key create {kind}\nbackup create {file}")).await;
            group.stop(0).await;
        }
        fs::remove_dir_all(group.members[0].data()).expect("is removed");
        let line = |file| format!("backup restore {file} --recovery-key recovery.key");
        assert!(run(&group, 0, &line(&lost), Exit::Refused).await.contains("would destroy them"));
        run(&group, 0, &line(&own), Exit::Done).await;
    }
}

#[tokio::test]
async fn two_restores_of_one_backup_give_out_different_ids() {
    let mut group = Group::form_recoverable(&[Embedded]).await;
    run_lines(&group, "key create aes:256\nbackup create monday").await;
    let mut ids = Vec::new();
    for label in ["issuing", "web"] {
        group.stop(0).await;
        fs::remove_dir_all(group.members[0].data()).expect("is removed");
        group.json(0, &restore("monday", "recovery.key")).await;
        group.start(0).await;
        run_lines(&group, &format!("partition create {label}")).await;
        let created = run_json(&group, &format!("key create aes:256 --partition {label}")).await;
        let partitions = keyraft_tests::keys::objects(&group.members[0].socket, keyraft_tests::STEP_LIMIT)
            .partitions()
            .await;
        ids.push((created["created"][0].as_u64().expect("is an id"), partitions.expect("lists")[1].id));
    }
    assert!(ids[0].0 != ids[1].0 && ids[0].1 != ids[1].1 && ids.iter().all(|id| id.0 < 1 << 31), "{ids:?}");
}

/// The command of release 0.2.0 does not ask which keys exist, unless Prepare names them, and sends them all.
#[tokio::test(flavor = "multi_thread")]
async fn restore_of_keys_that_exist_returns_their_ids() {
    let group = Group::form_recoverable(&[Embedded]).await;
    run_lines(&group, "key create ec:p256 --label pair\npartition create other\nbackup create keys.backup")
        .await;
    let key = from_pem(&fs::read(group.path("recovery.key")).expect("is read")).expect("is PEM").1;
    let file = fs::File::open(group.path("keys.backup")).expect("opens");
    let mut backup =
        VerifiedBackup::open(file, RecoveryKey::from_der(&key).expect("is a key")).expect("is intact");
    let mut pair = Vec::new();
    backup.for_each_object(|object| pair.push(object)).expect("is read");
    let ids = Vec::from_iter(pair.iter().map(|object| object.name.object));

    let (source, pin) =
        (ModuleSource::temporary(group.path("temporary")), Pin::new("a PIN of the test".into()));
    keyraft_token::initialize(&source, "restore", &pin, &pin).expect("is initialized");
    let (slot, settings) = (SlotChoice::Only, Default::default());
    let config = TokenConfig { source, slot, pin: Some(pin), residency: None, fips: None, settings };
    let token = Token::open_throwaway(config, false).expect("opens");
    let member = Requests::new(&group.members[0].socket, STEP_LIMIT);
    let target = member.request(typed::prepare_key_restore(ids.clone())).await.expect("is prepared");
    let sealed = backup.rewrap(&token, &pair, &target, None, [1; 12]).await.expect("is sealed");
    let restore = async || {
        member.objects().expect("has an id").restore_from_backup(target.generation, &sealed, None).await
    };

    assert_eq!(restore().await, Ok(ids.clone()));
    let private = pair.iter().position(|object| object.content.wrapped.is_some()).expect("has a private key");
    run_lines(&group, &format!("key delete id:{}", ids[private])).await;
    let again = restore().await.expect("restores one half");
    assert!(again[private] != ids[private] && again[1 - private] == ids[1 - private], "{ids:?} {again:?}");
    assert_eq!(restore().await, Ok(again));
    run_lines(&group, "key move pair --to other").await;
    assert!(restore().await.expect_err("is refused").message.contains("in another partition"));
    token.close().await;
}
