//! Recovery keys that are added, replaced and removed.

use keyraft_core::domain::{CeremonyPurpose, Fingerprint, KeyAlgorithm};
use keyraft_node::encoding::from_pem;
use keyraft_node::exit::Exit::{self, Done, NotFound, Refused, Usage};
use keyraft_node::member_client::Requests;
use keyraft_protocol::{BeginCeremony, SetRecoveryKeys, typed};
use keyraft_tests::Group;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::backups::{encrypted, new_key, restore};
use keyraft_tests::commands::{expect, make_primary, run, run_json};
use keyraft_tests::keys::{CreatedKey, create_at, wait_replicated};
use keyraft_tests::locked::{self, Request};
use serde_json::{Value, json};
use std::fs;

/// Writes NAME.key and NAME.pem, and returns the fingerprint.
fn key(group: &Group, name: &str) -> String {
    let (_, der) = from_pem(&fs::read(new_key(group, name).0).expect("reads")).expect("is PEM");
    Fingerprint::of(&der).to_string()
}

async fn create(group: &Group, label: &str) -> CreatedKey {
    create_at(&group.members[0].socket, label, KeyAlgorithm::Aes { bits: 256 }).await.expect("is created")
}

/// Returns the keys that the file needs.
async fn back_up(group: &Group, file: &str) -> Value {
    run_json(group, &format!("backup create {file}")).await;
    run_json(group, &format!("backup list {file}")).await["recovery_keys"].take()
}

async fn assert_restores(group: &Group, file: &str, private: &str, key: &CreatedKey) {
    let mut new = Group::prepare(&[SoftHsm]);
    let [file, private] = [file, private].map(|name| group.path(name).display().to_string());
    new.json(0, &restore(&file, &private)).await;
    new.start(0).await;
    wait_replicated(&new.members[0].socket, 1).await;
    assert_eq!(encrypted(&new, key).await, encrypted(group, key).await);
}

/// Deletes the key `lost`, and gets it back from a backup for the key `recovery`, which the group no longer has.
async fn assert_key_comes_back(group: &Group, options: &str, deletion: Exit) {
    let before = run_json(group, "key show lost").await["fingerprint"].take();
    expect(group, "key delete lost", deletion, "lost").await;
    let line = "backup restore first --recovery-key recovery.key --key lost";
    expect(group, line, Refused, "--current-recovery-key").await;
    expect(group, &format!("{line} {options}"), Done, "was restored").await;
    assert!(before.is_string());
    assert_eq!(run_json(group, "key show lost").await["fingerprint"], before);
}

async fn change_keys_while_a_member_is_away(replication: &str) {
    let mut group = Group::prepare(&[Embedded; 3]);
    group.create_group_with(&["--replication", replication]).await;
    let [first, second, third] = ["recovery", "second", "third"].map(|name| key(&group, name));
    let (kept, _) = (create(&group, "kept").await, create(&group, "lost").await);
    make_primary(&group, 1).await;
    // Its generation, which had no recovery key, stays live.
    group.stop(2).await;
    expect(&group, "backup create first", Refused, "recovery-key add").await;
    expect(&group, "recovery-key add recovery.key", Usage, "it is a private key").await;
    run_json(&group, "operator add remote --out remote").await;
    let remote = group.run(0, &["--operator", "remote", "recovery-key", "add", "recovery.pem"]).await;
    assert!(remote.code != 0 && remote.stderr.contains("on the member's machine"), "{}", remote.text());

    expect(&group, "recovery-key add recovery.pem", Done, &first).await;
    expect(&group, "recovery-key add recovery.pem", Done, "already").await;
    assert_eq!(back_up(&group, "first").await, json!([first]));
    expect(&group, &format!("recovery-key remove {first}"), Refused, "only recovery key").await;
    expect(&group, &format!("recovery-key replace {third} second.pem"), NotFound, &third).await;
    expect(&group, &format!("recovery-key replace {first} recovery.pem"), Refused, "the old one").await;

    expect(&group, &format!("recovery-key replace {first:.32} second.pem"), Done, "removed").await;
    assert!(group.run(0, &["status"]).await.text().contains("2 keys are in no backup"));
    run_json(&group, "recovery-key add third.pem").await;
    expect(&group, "recovery-key add recovery.pem", Refused, "two recovery keys").await;
    assert_eq!(back_up(&group, "both").await, json!([second, third]));
    expect(&group, "backup verify both --recovery-key recovery.key", Refused, &second).await;
    assert_restores(&group, "both", "second.key", &kept).await;
    assert_restores(&group, "both", "third.key", &kept).await;
    assert_key_comes_back(&group, "--current-recovery-key third.key", Exit::NotFinal).await;

    run_json(&group, &format!("recovery-key remove {second}")).await;
    group.start(2).await;
    group.wait_in_sync().await;
    run(&group, 2, "smk rotate --wait", Done).await;
    assert_eq!(back_up(&group, "last").await, json!([third]));
    expect(
        &group,
        "backup verify both --ask-group",
        Done,
        &format!("{second}, which the group no longer has"),
    )
    .await;
    expect(&group, "recovery-key add second.pem", Done, "was removed earlier").await;
}

#[tokio::test]
async fn group_without_a_key_gets_one_replaces_it_and_has_two() {
    change_keys_while_a_member_is_away("smk").await;
}

#[tokio::test]
async fn group_that_clones_does_the_same() {
    change_keys_while_a_member_is_away("cloning").await;
}

/// Returns the answer's file. `other` is the recovery key that has to be confirmed.
async fn answer(group: &Group, begin: &str, private: &str, other: Option<&str>) -> String {
    let Request { file, fingerprints } = locked::request(group, 0, &Vec::from_iter(begin.split(' '))).await;
    let (out, receivers) = (format!("{file}.answer"), fingerprints.join(","));
    let mut line =
        format!("ceremony answer {file} --recovery-key {private} --out {out} --confirm {receivers}");
    if let Some(other) = other {
        expect(group, &line, Refused, &format!("{other:.8}... is not confirmed")).await;
        line += &format!(",{other}");
    }
    run(group, 0, &line, Done).await;
    out
}

async fn ceremony(group: &mut Group, begin: &str, private: &str, other: Option<&str>) {
    locked::apply(group, 0, &answer(group, begin, private, other).await).await.assert_success();
    locked::wait_settled(group).await;
}

#[tokio::test]
async fn locked_group_with_two_keys_survives_the_loss_of_one() {
    let mut group = Group::prepare(&[SoftHsm; 2]);
    let [first, second, third] = ["recovery", "second", "third"].map(|name| key(&group, name));
    locked::create_group(&mut group, 1).await;
    let (kept, _) = (create(&group, "kept").await, create(&group, "lost").await);
    let replaced = answer(&group, "recovery-key add third.pem", "recovery.key", Some(&third)).await;
    assert_eq!(back_up(&group, "first").await, json!([first]));
    ceremony(&mut group, "recovery-key add second.pem", "recovery.key", Some(&second)).await;
    locked::apply(&group, 0, &replaced).await.assert_error(Refused, "is not running");
    ceremony(&mut group, "ceremony request --rotate", "recovery.key", Some(&second)).await;
    assert_eq!(back_up(&group, "both").await, json!([first, second]));
    assert_restores(&group, "both", "second.key", &kept).await;

    locked::join(&mut group, 1).await;
    ceremony(&mut group, "ceremony request", "second.key", None).await;
    ceremony(&mut group, &format!("recovery-key remove {first}"), "second.key", None).await;
    assert_eq!(back_up(&group, "last").await, json!([second]));
    let smk = locked::status(&group, 0).await["smk"].take();
    let options = format!("--current-recovery-key second.key --confirm {}", smk.as_str().expect("is locked"));
    assert_key_comes_back(&group, &options, Done).await;
}

#[tokio::test]
async fn new_key_alone_restores_and_finishes_an_interrupted_ceremony() {
    let mut group = Group::prepare(&[SoftHsm]);
    group.environment.push(("KEYRAFT_PAUSE_DIR".into(), group.path("").display().to_string()));
    let [first, second] = ["recovery", "second"].map(|name| key(&group, name));
    locked::create_group(&mut group, 1).await;
    let (kept, pause) = (create(&group, "kept").await, group.path("rotation.rewrapped"));
    fs::write(&pause, "").expect("writes");
    let begin = format!("recovery-key replace {first} second.pem");
    let file = answer(&group, &begin, "recovery.key", Some(&second)).await;
    expect(&group, &format!("ceremony apply {file}"), Done, "not all keys are rewrapped").await;
    group.kill(0);
    fs::remove_file(pause).expect("removes");
    group.start(0).await;
    locked::wait_status(&group, 0, |lock| lock["ceremony"].is_null() && lock["rewrapping"] == true).await;

    assert_eq!(back_up(&group, "during").await, json!([second]));
    assert_restores(&group, "during", "second.key", &kept).await;
    ceremony(&mut group, "ceremony request", "second.key", None).await;
    assert_eq!(locked::status(&group, 0).await["rewrapping"], false);
}

#[tokio::test]
async fn change_waits_for_approval_also_after_a_group_with_two_keys_is_locked() {
    let mut group = locked::form_ordinary(&[SoftHsm]).await;
    let first = run_json(&group, "recovery-key list").await["keys"][0]["fingerprint"].take();
    let (first, second) = (first.as_str().expect("has one"), key(&group, "second"));
    run_json(&group, "operator add ann --out ann").await;
    run_json(&group, "approval set --required 1 --approvers ann").await;
    let approve = async |group: &Group, line: &str| {
        expect(group, line, Exit::NeedsApproval, &second).await;
        let request = run_json(group, "approval list").await["requests"][0]["request"].take();
        run_json(group, &format!("--operator ann approval approve {request}")).await;
    };
    approve(&group, "recovery-key add second.pem").await;
    run_json(&group, "recovery-key add second.pem").await;
    ceremony(&mut group, "lock", "second.key", Some(first)).await;
    let remove = format!("recovery-key remove {first}");
    approve(&group, &remove).await;
    ceremony(&mut group, &remove, "recovery.key", Some(&second)).await;
    assert_eq!(back_up(&group, "last").await, json!([second]));
    let log = run(&group, 0, "audit export", Done).await;
    let records = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let done = records.filter(|it| it["outcome"] == "ok" && it["details"]["recovery_keys"] == second);
    assert_eq!(
        Vec::from_iter(done.map(|mut it| it["action"].take())),
        ["ceremony request", "recovery-key install"]
    );
}

#[tokio::test]
async fn request_must_fit_the_group_and_accepts_no_token() {
    let mut group = locked::form_ordinary(&[SoftHsm]).await;
    let (_, new) = from_pem(&fs::read(new_key(&group, "second").0).expect("reads")).expect("is PEM");
    let refusal = async |group: &Group, ceremony: Option<BeginCeremony>| {
        let client = Requests::new(&group.members[0].socket, keyraft_tests::STEP_LIMIT);
        let before = client.request(typed::backup_keys()).await.expect("answers").recovery;
        let change = SetRecoveryKeys { before, after: vec![new.clone()], ceremony };
        client.request(typed::set_recovery_keys(change)).await.expect_err("is refused").message
    };
    let rotation = BeginCeremony::from(CeremonyPurpose::Rotate);
    assert!(refusal(&group, Some(rotation.clone())).await.contains("run the command again"));
    let locking = locked::request(&group, 0, locked::LOCK).await;
    assert!(refusal(&group, None).await.contains("is still running"));
    locking.finish(&mut group, 0).await;
    assert!(refusal(&group, None).await.contains("locked meanwhile"));
    let accepting = BeginCeremony { accept: ["a".into()].into(), ..rotation };
    assert!(refusal(&group, Some(accepting)).await.contains("only rotates"));
}
