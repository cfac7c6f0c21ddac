//! Backups of a group that keeps running: their age, their content, single keys, and a lost quorum.

use keyraft_node::exit::Exit;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{run, run_json, run_lines};
use keyraft_tests::replication::with_cloning;
use keyraft_tests::rotation::wait_for_rotation;
use serde_json::json;

const FILE: &str = "keys.backup --recovery-key recovery.key";

async fn form() -> Group {
    let group = Group::form_recoverable(&[Embedded; 2]).await;
    run_lines(&group, "operator add ops --out ops").await;
    group
}

async fn check_status(group: &Group, expected: &str) {
    group.wait_applied().await;
    let text = group.run(0, &["status"]).await.text();
    assert!(text.contains(expected), "{text}");
}

#[tokio::test]
async fn chosen_keys_return_once_from_a_retired_generation() {
    let group = form().await;
    let lines = "partition create ca --keep-deleted 1d
        partition create gone --keep-deleted off
        key create ec:p256 --label root --partition ca --protect
        key sign root --partition ca --in domain-secret --out root.sig
        key create aes:256 --label 2 --partition gone
        key create aes:256 --label old --partition ca
        key delete old --partition ca";
    run_lines(&group, lines).await;
    check_status(&group, "last backup: never; 2 keys are in no backup").await;
    let created = run_json(&group, "backup create keys.backup").await;
    assert_eq!(
        json!([created["quorum"], created["recorded"], created["not_asked"]]),
        json!([true, true, []])
    );
    let listed = run_json(&group, &format!("backup list {FILE}")).await;
    for (label, protected, deleted) in [("root", true, false), ("old", false, true)] {
        let mut rows = listed["contents"].as_array().expect("has objects").iter();
        let row = rows.find(|row| row["label"] == label).expect("is listed");
        assert_eq!(
            json!([row["partition"], row["protected"], row["deleted"]]),
            json!(["ca", protected, deleted])
        );
    }
    run_lines(&group, "key create aes:256 --label old --partition ca\nsmk rotate").await;
    wait_for_rotation(&group, 0).await;
    check_status(&group, "ago; 1 key is newer").await;

    let restore = async |keys: &str, exit, expected: &str| {
        let text = run(&group, 0, &format!("--operator ops backup restore {FILE} --key {keys}"), exit).await;
        assert!(text.contains(expected), "{keys}: {text}");
    };
    restore("root", Exit::Done, "already exists").await;
    let lines = "key delete root --partition ca --force
        key delete label:2 --partition gone
        partition delete gone";
    run_lines(&group, lines).await;
    restore("root 2", Exit::Usage, "id:2 or label:2").await;
    restore("label:2", Exit::NotFound, "no partition 'gone'").await;
    restore("old", Exit::Refused, "now has its label").await;
    restore("old label:2 --partition default", Exit::Done, "was restored").await;
    restore("root", Exit::Done, "was restored").await;
    restore("root old label:2", Exit::Done, "already exists").await;
    crate::access::audit::wait_for_record_in_ca(&group, "backup restore").await;
    let twice = group.run(0, &["key", "restore", "root", "--partition", "ca"]).await;
    assert_ne!(twice.code, 0, "{}", twice.text());
    check_status(&group, "ago; 4 keys are newer").await;
    let lines = "key verify root --partition ca --in domain-secret --signature root.sig
        key sign root --partition ca --in domain-secret --out new.sig --at m2
        key verify root --partition ca --in domain-secret --signature new.sig";
    run_lines(&group, lines).await;
    let refused = group.run(0, &["key", "delete", "root", "--partition", "ca"]).await;
    assert!(refused.stderr.contains("protected"), "{}", refused.text());
}

#[tokio::test]
async fn earlier_version_of_a_ring_returns_only_to_decrypt() {
    let group = form().await;
    run_lines(&group, "partition create other\nkey-ring create orders\nkey-ring rotate orders").await;
    let listed = run_json(&group, "key list").await;
    let labels = listed["objects"].as_array().expect("lists").iter().filter_map(|row| row["label"].as_str());
    let [first, second] = Vec::from_iter(labels)[..] else { panic!("{listed}") };
    let encrypt = async |partition: &str, exit| {
        let line = format!("key encrypt {first} --partition {partition} --in so-pin --out sealed");
        run(&group, 0, &line, exit).await
    };
    let lines =
        format!("backup create keys.backup\nkey delete {first}\nkey purge {first}\nkey delete {second}");
    run_lines(&group, &lines).await;
    run_lines(&group, &format!("backup restore {FILE} --key {first}")).await;
    encrypt("default", Exit::Refused).await;

    run_lines(&group, &format!("key delete {first}\nbackup restore {FILE} --key {first} --partition other"))
        .await;
    encrypt("other", Exit::Done).await;
    run_lines(&group, &format!("key move {first} --partition other --to default")).await;
    encrypt("default", Exit::Refused).await;

    run_lines(&group, "key-ring create cards\nkey-ring rotate cards").await;
    let listed = run_json(&group, "key list").await;
    let labels = listed["objects"].as_array().expect("lists").iter().filter_map(|row| row["label"].as_str());
    let [_, earlier, newest] = Vec::from_iter(labels)[..] else { panic!("{listed}") };
    run_lines(&group, &format!("key move {newest} --to other")).await;
    run(&group, 0, &format!("key encrypt {earlier} --in so-pin --out sealed"), Exit::Refused).await;
}

#[test]
fn chosen_keys_return_to_a_cloning_group() {
    with_cloning(chosen_keys_return_once_from_a_retired_generation);
}

#[tokio::test]
async fn backup_without_a_quorum_is_an_error_and_restores_a_group_only_on_request() {
    let mut group = form().await;
    run_lines(&group, "key create aes:256 --label web\noption set isolated_service fence").await;
    group.wait_applied().await;
    let lost = group.primary(0).await;
    group.kill(lost);
    let output = group.run(1 - lost, &["backup", "create", "local.backup"]).await;
    assert_eq!((output.code, output.stdout.lines().count()), (6, 1), "{}", output.text());
    let text = output.stderr;
    assert!(text.contains("has no quorum") && text.contains("could not be asked"), "{text}");
    let remote = group.run(0, &["--json", "--operator", "ops", "backup", "create", "keys.backup"]).await;
    remote.assert_error(Exit::TryAgain, "is unconfirmed");
    let created: serde_json::Value = serde_json::from_str(&remote.stdout).expect("is JSON");
    assert_eq!(json!([created["quorum"], created["recorded"]]), json!([false, false]));
    assert_eq!(created["not_asked"], json!([group.members[lost].id.to_string()]));
    assert_eq!(run_json(&group, &format!("backup verify {FILE}")).await["objects"], 1);
    assert_eq!(run_json(&group, "backup verify keys.backup").await["unconfirmed"], true);

    let options = keyraft::ConnectOptions::new().operator(group.path("ops")).expect("is a folder");
    let admin = keyraft::Group::connect_with(options).expect("has members").admin();
    let of_library = admin.backup_to_file(group.path("library.backup")).await;
    assert!(matches!(of_library, Err(keyraft::Error::UnconfirmedBackup(_))), "{of_library:?}");
    assert!(run(&group, 0, "backup verify library.backup", Exit::Done).await.contains("UNCONFIRMED"));

    group.kill(1 - lost);
    std::fs::remove_dir_all(group.members[0].data()).expect("is removed");
    let restore = format!("backup restore {FILE} --create-token --token-so-pin-file so-pin");
    assert!(run(&group, 0, &restore, Exit::Refused).await.contains("--accept-unconfirmed"));
    run(&group, 0, &format!("{restore} --accept-unconfirmed"), Exit::Done).await;
}
