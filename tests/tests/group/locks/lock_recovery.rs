//! What needs the private recovery key of a locked group: restores, copies, and that key in a token.

use crate::replication::cloning::{check_copy, operator_folder};
use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_node::exit::Exit::{self, Done, Refused};
use keyraft_state::store::Store;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::commands::{expect, make_primary, run, run_json};
use keyraft_tests::group::{PIN, SOFTHSM, write_private};
use keyraft_tests::keys::{CreatedKey, check_keys, create_at};
use keyraft_tests::locked::{self, Request};
use keyraft_tests::pin_key::Device;
use keyraft_tests::stores::{open_store, write_checkpoints};
use serde_json::Value;
use std::fs;

const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);
const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
const CREATE_TOKEN: &str = "--create-token --token-so-pin-file so-pin";

async fn create(group: &Group, label: &str, algorithm: KeyAlgorithm) -> CreatedKey {
    create_at(&group.members[0].socket, label, algorithm).await.expect("is created")
}

async fn lock_of(group: &Group, label: &str) -> Value {
    run_json(group, &format!("key show {label}")).await["lock"].take()
}

/// Runs a ceremony of one receiver. Returns the new locked SMK, and whether keys passed through memory.
async fn ceremony(group: &mut Group, begin: &[&str], key: &str) -> (String, bool) {
    let Request { file, fingerprints } = locked::request(group, 0, begin).await;
    let answer = format!("{file}.answer");
    let line =
        format!("ceremony answer {file} --recovery-key {key} --out {answer} --confirm {}", fingerprints[0]);
    let text = run(group, 0, &line, Done).await;
    locked::apply(group, 0, &answer).await.assert_success();
    locked::wait_settled(group).await;
    let shown = run_json(group, &format!("ceremony show {answer}")).await;
    (shown["new_smk"].as_str().expect("is new").into(), text.contains("only decrypts"))
}

#[tokio::test]
async fn recovery_key_stays_in_its_token_for_ceremonies_and_restores() {
    // The member's token and that of the recovery key have the same library.
    let mut group = Group::prepare(&[SoftHsm]);
    let (device, tokens) = (Device::softhsm(&group.members[0]), group.members[0].token(SoftHsm));
    let device_dir = fs::read_dir(&tokens).expect("lists").flatten().next().expect("exists").path();
    let tool =
        |line: &str| device.run_tool(&format!("--token-label device --login --pin {PIN} --label r {line}"));
    tool("--keypairgen --key-type rsa:2048 --usage-decrypt --usage-wrap");
    tool(&format!("--read-object --type pubkey -o {}", group.path("public.der").display()));
    let files = fs::read_dir(&device_dir).expect("lists").count();
    write_private(&group.path("device-pin"), PIN);
    let uri = |module: &str| {
        format!("pkcs11:token=device;object=r?module-path={module}&pin-source=file:device-pin")
    };
    let key = uri(SOFTHSM);
    group
        .environment
        .extend(device.environment.iter().map(|(name, value)| (name.to_string(), value.clone())));
    group.create_group_with(&["--replication", "smk", "--recovery-key", "public.der"]).await;

    let early = create(&group, "early", AES).await;
    let fingerprint = crate::backups::fingerprints::fingerprint_of(&group, "early").await;
    run_json(&group, "backup create unlocked.backup").await;
    let (first, in_memory) = ceremony(&mut group, locked::LOCK, &key).await;
    assert!(!in_memory);
    let web = create(&group, "web", P256).await;
    run_json(&group, "backup create locked.backup").await;
    assert_eq!(
        run_json(&group, &format!("backup list locked.backup --recovery-key {key}")).await["locked_smk"],
        first
    );
    for (file, original, lock) in [("unlocked", &early, "was_unlocked"), ("locked", &web, "locked")] {
        let label = &original.label;
        let listed = run_json(&group, &format!("backup list {file}.backup --recovery-key {key}")).await;
        assert_eq!(listed["contents"][0]["fingerprint"], fingerprint, "{file}");
        let restore = format!("backup restore {file}.backup --recovery-key {key} --key early");
        expect(&group, &restore, Done, "already exists").await;
        run_json(&group, &format!("key delete {label}")).await;
        run_json(&group, &format!("backup restore {file}.backup --recovery-key {key} --key {label}")).await;
        check_copy(&group, original).await;
        assert_eq!(lock_of(&group, label).await, lock);
    }

    // Behind the shim, the same token is a card that only decrypts.
    group.members[0].set_token_faults("C_GenerateKey fail 0x54\nC_UnwrapKey fail 0x54\n");
    let (second, in_memory) = ceremony(&mut group, locked::ROTATE, &uri(&device.module)).await;
    assert!(in_memory);
    assert_eq!(crate::backups::fingerprints::fingerprint_of(&group, "early").await, fingerprint);

    run_json(&group, "key delete web").await;
    let restore = format!("backup restore locked.backup --recovery-key {key}");
    expect(&group, &format!("{restore} --key web"), Refused, "Add --confirm").await;
    expect(&group, &format!("{restore} --key web --confirm {first}"), Refused, "is not the fingerprint")
        .await;
    expect(&group, &format!("{restore} --key web --confirm {second}"), Done, "was restored").await;
    check_copy(&group, &web).await;
    assert_eq!(lock_of(&group, "web").await, "locked");

    group.stop(0).await;
    let lost = fs::read_dir(&tokens).expect("lists").flatten().map(|entry| entry.path());
    for dir in lost.filter(|dir| *dir != device_dir).chain([group.members[0].data()]) {
        fs::remove_dir_all(dir).expect("is removed");
    }
    run_json(&group, &format!("{restore} {CREATE_TOKEN}")).await;
    group.start(0).await;
    locked::wait_settled(&mut group).await;
    check_keys(&group, &[early, web]).await;
    assert_eq!(lock_of(&group, "web").await, "locked");
    assert_eq!(locked::status(&group, 0).await["rotation_due"], true);
    assert_eq!(fs::read_dir(&device_dir).expect("lists").count(), files);
}

#[tokio::test]
async fn restore_needs_an_accepted_token_and_unaltered_records() {
    let mut group = locked::form(&[Embedded]).await;
    let key = create(&group, "web", P256).await;
    write_checkpoints(&group).await;
    group.stop(0).await;
    fs::remove_dir_all(group.members[0].token(Embedded)).expect("the token is lost");
    let restore = format!("force-restore --recovery-key recovery.key {CREATE_TOKEN}");
    expect(&group, &restore, Refused, "--accept-token a").await;

    let restore = format!("{restore} --accept-token a");
    let (_, intact) = open_store(&group, 0);
    let ordinary = intact.state.smks().next().expect("exists");
    let (copy, smk) =
        (ordinary.recovery.first().expect("exists"), intact.state.locked_smks().next().expect("exists"));
    let as_smk = vec![(&copy.smk, &smk.recovery), (&ordinary.self_blob, &smk.check)];
    for (changes, exit) in [(as_smk, Exit::Token), (vec![(&copy.envelope_key, &smk.recovery)], Refused)] {
        let mut bytes = keyraft_core::codec::encode(&intact).expect("encodes");
        for (old, new) in changes {
            let at = bytes.windows(old.len()).position(|window| window == old).expect("is stored");
            bytes[at..at + old.len()].copy_from_slice(new);
        }
        let altered = keyraft_core::codec::decode(&bytes, bytes.len()).expect("decodes");
        open_store(&group, 0).0.store.save_checkpoint(&altered).expect("is written");
        expect(&group, &restore, exit, "altered").await;
    }
    open_store(&group, 0).0.store.save_checkpoint(&intact).expect("is written");
    run_json(&group, &restore).await;
    group.start(0).await;
    locked::wait_settled(&mut group).await;
    check_keys(&group, &[key]).await;
    assert_eq!(lock_of(&group, "web").await, "locked");
    assert_eq!(locked::status(&group, 0).await["holds"], false);
}

#[tokio::test]
async fn locked_key_is_copied_once_by_a_ceremony() {
    let (home, mut remote) = tokio::join!(locked::form(&[SoftHsm]), locked::form_ordinary(&[SoftHsm; 2]));
    let (to_home, to_remote) = (operator_folder(&home).await, operator_folder(&remote).await);
    let (web, disk) = (create(&home, "web", P256).await, create(&home, "disk", AES).await);
    expect(&home, &format!("key copy disk --to {to_remote}"), Refused, "--out REQUEST").await;
    let request = async |label| locked::request(&home, 0, &["key", "copy", label, "--to", &to_remote]).await;

    assert_eq!(lock_of(&home, "disk").await, "locked");
    let cancelled = request("disk").await.answer(&home).await;
    assert_eq!(lock_of(&home, "disk").await, "was_unlocked");
    run_json(&remote, "ceremony cancel").await;
    expect(&remote, &format!("ceremony apply {cancelled}"), Refused, "is not running").await;

    let (receiver, copy) = (remote.primary(0).await, request("disk").await);
    assert_eq!(remote.json(receiver, &["ceremony", "show"]).await["fingerprint"], copy.fingerprints[0]);
    expect(&home, &format!("ceremony show {}", copy.file), Done, "NOT locked").await;
    let answer = format!(
        "ceremony answer {} --recovery-key recovery.key --out x --confirm {}",
        copy.file, copy.fingerprints[0]
    );
    expect(&remote, &answer, Refused, "another recovery key").await;
    let apply = format!("ceremony apply {}", copy.answer(&home).await);
    expect(&home, &apply, Refused, "the group that receives").await;
    make_primary(&remote, 1 - receiver).await;
    run_json(&remote, &apply).await;
    check_copy(&remote, &disk).await;
    assert_eq!(remote.json(receiver, &["ceremony", "show"]).await["fingerprint"], Value::Null);

    run_json(&home, "key delete disk").await;
    run_json(&remote, &format!("key copy disk --to {to_home}")).await;
    check_copy(&home, &disk).await;
    run_json(&remote, "key delete disk").await;
    expect(&remote, &apply, Refused, "is not running").await;

    locked::lock(&mut remote).await;
    for (label, key, lock) in [("web", &web, "locked"), ("disk", &disk, "was_unlocked")] {
        locked::apply(&remote, 0, &request(label).await.answer(&home).await).await.assert_success();
        check_copy(&remote, key).await;
        assert_eq!([lock_of(&home, label).await, lock_of(&remote, label).await], [lock; 2]);
    }
}

#[tokio::test]
async fn group_whose_token_lets_keys_out_is_no_locked_target() {
    let (home, mut weak) =
        (locked::form(&[SoftHsm]).await, Group::prepare(&[keyraft_tests::TokenKind::Embedded]));
    locked::write_recovery_key(&weak);
    let lock = ["--replication", "smk", "--locked", "--recovery-key", locked::PUBLIC_KEY];
    weak.create_group_with(&[&lock[..], &["--accept-token", "a"]].concat()).await;
    let to_weak = operator_folder(&weak).await;
    run_json(&home, "key create aes:256 --label root --protect").await;
    expect(&home, &format!("key copy root --to {to_weak} --out never"), Refused, "protected").await;
    run_json(&weak, "ceremony cancel").await;

    create(&home, "web", P256).await;
    let copy = locked::request(&home, 0, &["key", "copy", "web", "--to", &to_weak]).await;
    expect(&home, &format!("ceremony show {}", copy.file), Done, "lets keys out").await;
    assert_eq!(lock_of(&home, "web").await, "was_unlocked");
    let answer = format!(
        "ceremony answer {} --recovery-key recovery.key --out x --confirm {}",
        copy.file, copy.fingerprints[0]
    );
    let shown = run_json(&home, "key show web").await["fingerprint"].take();
    assert!(shown.is_string() && run_json(&home, &answer).await["key_fingerprint"] == shown);
}
