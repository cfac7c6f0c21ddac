//! The backups and client folders of earlier releases. They are recorded with the program in the directory
//! $KEYRAFT_PREVIOUS_RELEASE, or else with this build.

use super::upgrade::{SIGN, VERIFY, run, tar};
use keyraft_node::exit::Exit;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::backups::{new_key, restore};
use keyraft_tests::clients::{PIN, module, set_user_pin};
use keyraft_tests::commands::{self, run_json};
use keyraft_tests::locked::{self, PRIVATE_KEY, ROTATE};
use keyraft_tests::releases::{recorded, recording};
use keyraft_tests::test_application::{self, TestApplication};
use serde_json::json;
use std::path::Path;

const ARCHIVE: &str = "backup.tar.gz";
const LOCKED_ARCHIVE: &str = "locked.tar.gz";
const RULES_ARCHIVE: &str = "values-and-rules.tar.gz";

async fn run_lines(group: &Group, lines: &str) {
    for line in lines.lines() {
        run(group, &line.split_whitespace().collect::<Vec<_>>()).await;
    }
}

async fn record(archive: &Path) {
    let mut group = Group::prepare(&[Embedded]);
    if let Some(dir) = std::env::var_os("KEYRAFT_PREVIOUS_RELEASE") {
        group.program = Path::new(&dir).join("keyraft");
    }
    let (public, _) = new_key(&group, "recovery");
    group.create_group_with(&["--recovery-key", &public]).await;
    set_user_pin(&group).await;
    run_lines(&group, "key create ec:p256 --label kept\nclient add web --out web").await;
    run(&group, SIGN).await;
    let files = ["a/data", "keys.backup", "recovery.key", "kept.sig", "web", "root.sig"];
    let lines = "partition create ca --pin-file user-pin --keep-deleted 3650d --objects 9
        pin set --partition ca --role user --pin-file so-pin --keep-old 24h
        client add signer --out signer --partition ca
        operator add auditor --out auditor --read-only
        key create ec:p256 --label root --partition ca --protect
        key sign root --partition ca --in domain-secret --out root.sig
        key delete root --partition ca --force
        key restore root --partition ca
        key delete root --partition ca --force";
    run_lines(&group, lines).await;
    run_lines(&group, "backup create keys.backup").await;
    // Without a last checkpoint, the next start applies these commands from the log.
    group.kill(0);
    tar(&group, "--create", archive, &files);
}

async fn start_and_check_keys(group: &mut Group) {
    group.start(0).await;
    group.wait_in_sync().await;
    for command in [VERIFY, SIGN, VERIFY] {
        run(group, command).await;
    }
    if group.path("root.sig").exists() {
        let lines = "key restore root --partition ca
            key verify root --partition ca --in domain-secret --signature root.sig
            client revoke signer --partition ca";
        run_lines(group, lines).await;
        let refused = group.run(0, &["key", "delete", "root", "--partition", "ca"]).await;
        assert!(refused.stderr.contains("protected"), "{}", refused.text());
    }
}

/// Signs with the recorded folder, in which only the member's address is replaced.
fn check_client_folder(group: &Group) {
    // The status has the recorded address until the member has announced its new one.
    let (config, address) = (group.path("web/client.toml"), crate::membership::moves::address(group, 0));
    let members = format!("members = [{address:?}]");
    let text = std::fs::read_to_string(&config).expect("is recorded");
    let lines: Vec<_> =
        text.lines().map(|line| if line.starts_with("members") { &members } else { line }).collect();
    std::fs::write(&config, lines.join("\n")).expect("is written");
    let mut command = std::process::Command::new(test_application::program());
    command.arg(module()).args(["test", PIN, "commands"]);
    command.env("KEYRAFT_CONFIG", config).env("XDG_CACHE_HOME", group.path("cache"));
    let mut application = TestApplication::start(command);
    let session = application.login();
    let key = application.request_ok(&format!("ec {session} token new"));
    application.request_ok(&format!("sign {session} {key}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_and_client_folders_of_all_releases_work() {
    if let Some(archive) = recording(ARCHIVE) {
        record(&archive).await;
    }
    for archive in recorded(ARCHIVE) {
        let mut group = Group::prepare(&[Embedded]);
        tar(&group, "--extract", &archive, &[]);
        start_and_check_keys(&mut group).await;
        let shown = group.json(0, &["key", "list"]).await;
        let listed =
            group.json(0, &["backup", "list", "keys.backup", "--recovery-key", "recovery.key"]).await;
        assert_eq!(
            group.json(0, &["backup", "list", "keys.backup"]).await["recovery_keys"],
            listed["recovery_keys"]
        );
        if listed["signer"].is_null() {
            group
                .run(0, &["backup", "verify", "keys.backup"])
                .await
                .assert_error(Exit::Refused, "no signature");
        }
        let fingerprints = crate::backups::fingerprints::by_object(&shown["objects"]);
        assert!(fingerprints.values().all(|value| value.is_string()), "{shown}");
        let in_backup = crate::backups::fingerprints::by_object(&listed["contents"]);
        assert!(fingerprints.iter().all(|(object, value)| in_backup.get(object) == Some(value)), "{listed}");
        // This creates a key that the backup lacks.
        check_client_folder(&group);
        let lines = "key delete kept
            backup verify keys.backup --recovery-key recovery.key
            backup restore keys.backup --recovery-key recovery.key --key kept";
        run_lines(&group, lines).await;
        run(&group, VERIFY).await;
        run_lines(&group, "key delete kept\nkey create ec:p256 --label kept").await;
        let again = ["backup", "restore", "keys.backup", "--recovery-key", "recovery.key", "--key", "kept"];
        group.run(0, &again).await.assert_error(Exit::Refused, "now has its label");
        run(&group, &[&again[..], &["--allow-duplicate"]].concat()).await;

        group.stop(0).await;
        std::fs::remove_dir_all(group.members[0].data()).expect("is removed");
        run(&group, &restore("keys.backup", "recovery.key")).await;
        start_and_check_keys(&mut group).await;
        let suspended = run_json(&group, "status").await["suspended_clients"].take();
        assert!(suspended.as_array().is_some_and(|all| all.contains(&json!("client:web"))), "{suspended}");
    }
}

/// A group that was locked and rotated, with a key of each protection, and a request that nobody has answered.
async fn record_locked(archive: &Path) {
    let mut group = locked::form_ordinary(&[Embedded]).await;
    run_lines(&group, "key create aes:256 --label older").await;
    locked::lock(&mut group).await;
    run_lines(&group, "key create ec:p256 --label kept\nkey create aes:256 --label open --extractable").await;
    run(&group, SIGN).await;
    locked::ceremony(&mut group, 0, ROTATE).await;
    let lines = "backup create keys.backup
        recovery-key split recovery.key --shares 3 --threshold 2 --out vault
        ceremony request --rotate --out request";
    run_lines(&group, lines).await;
    group.kill(0);
    tar(
        &group,
        "--create",
        archive,
        &["a/data", "keys.backup", PRIVATE_KEY, "vault", "kept.sig", "request", "answer-2"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn locked_groups_of_all_releases_open_and_are_restored() {
    if let Some(archive) = recording(LOCKED_ARCHIVE) {
        record_locked(&archive).await;
    }
    let counts = json!({"locked": 1, "was_unlocked": 1, "unlocked": 1});
    for archive in recorded(LOCKED_ARCHIVE) {
        let mut group = Group::prepare(&[Embedded]);
        tar(&group, "--extract", &archive, &[]);
        start_and_check_keys(&mut group).await;
        run_lines(&group, "ceremony show request\nceremony show answer-2").await;
        locked::ceremony(&mut group, 0, ROTATE).await;
        assert_eq!(locked::status(&group, 0).await["keys"], counts);

        group.stop(0).await;
        std::fs::remove_dir_all(group.members[0].data()).expect("is removed");
        let more = ["--recovery-key", "vault/share-3", "--accept-token", "a"];
        run(&group, &[&restore("keys.backup", "vault/share-1")[..], &more].concat()).await;
        start_and_check_keys(&mut group).await;
        assert_eq!(locked::status(&group, 0).await["keys"], counts);
    }
}

/// A checkpoint and a backup with values, a limited operator, recorded uses, changed recovery keys and a request for
/// approval, and the log entry of a further value.
async fn record_values_and_rules(archive: &Path) {
    let mut group = Group::prepare(&[Embedded]);
    let [(first, _), _, _] = ["first", "recovery", "second"].map(|name| new_key(&group, name));
    group.create_group_with(&["--recovery-key", &first]).await;
    let listed = run_json(&group, "recovery-key list").await;
    let first = listed["keys"][0]["fingerprint"].as_str().expect("has a fingerprint");
    std::fs::write(group.path("content"), "a password").expect("is written");
    let lines = format!(
        "key create ec:p256 --label kept
        value put db/password --in content
        value put gone --in content
        value delete gone
        recovery-key replace {first} recovery.pem
        recovery-key add second.pem
        audit set --key kept --uses true
        operator add ann --out ann
        operator set ann --partition default"
    );
    run_lines(&group, &lines).await;
    run(&group, SIGN).await;
    run_lines(&group, "approval set --required 1 --approvers ann --partition default").await;
    commands::run(&group, 0, "key delete kept", Exit::NeedsApproval).await;
    // As in `stores::write_checkpoints`, but these changes need an approval now.
    for value in ["fence", "serve"] {
        let set = ["--json", "option", "set", "isolated_service", value];
        let waiting: serde_json::Value =
            serde_json::from_str(&group.run(0, &set).await.stdout).expect("is JSON");
        run_lines(&group, &format!("approval approve {} --operator ann", waiting["request"])).await;
        run(&group, &set).await;
    }
    run_lines(&group, "value put last --in content\nbackup create keys.backup").await;
    group.kill(0);
    tar(&group, "--create", archive, &["a/data", "keys.backup", "recovery.key", "second.key", "kept.sig"]);
}

async fn start_and_check_values_and_rules(group: &mut Group) {
    group.start(0).await;
    group.wait_in_sync().await;
    run(group, VERIFY).await;
    let values = run_json(group, "value list").await;
    let names = Vec::from_iter(values["values"].as_array().expect("is a list").iter().map(|it| &it["name"]));
    assert_eq!(names, ["db/password", "last"]);
    for name in ["db/password", "last"] {
        let waiting: serde_json::Value =
            serde_json::from_str(&group.run(0, &["--json", "value", "get", name]).await.stdout)
                .expect("is JSON");
        run_lines(group, &format!("approval approve {} --recovery-key recovery.key", waiting["request"]))
            .await;
        assert_eq!(
            commands::run(group, 0, &format!("value get {name}"), Exit::Done).await.trim(),
            "a password"
        );
    }
    assert_eq!(run_json(group, "operator list").await["operators"][0]["partitions"], json!(["default"]));
    assert_eq!(run_json(group, "recovery-key list").await["keys"].as_array().map(Vec::len), Some(3));
    let recorded_uses = commands::run(group, 0, "audit show", Exit::Done).await;
    assert!(recorded_uses.contains("kept"), "{recorded_uses}");
    run_lines(group, "audit verify").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_and_rules_of_all_releases_open_and_are_restored() {
    if let Some(archive) = recording(RULES_ARCHIVE) {
        record_values_and_rules(&archive).await;
    }
    for archive in recorded(RULES_ARCHIVE) {
        let mut group = Group::prepare(&[Embedded]);
        tar(&group, "--extract", &archive, &[]);
        // The recorded request has expired, as it will have whenever this test runs.
        group.members[0].clock = Some("+400d");
        start_and_check_values_and_rules(&mut group).await;
        commands::run(&group, 0, "key delete kept", Exit::NeedsApproval).await;
        // Without the recovery key, this checks the signature.
        run_lines(&group, "backup verify keys.backup\nbackup verify keys.backup --recovery-key second.key")
            .await;

        group.stop(0).await;
        std::fs::remove_dir_all(group.members[0].data()).expect("is removed");
        run(&group, &restore("keys.backup", "recovery.key")).await;
        start_and_check_values_and_rules(&mut group).await;
        commands::run(&group, 0, "key delete kept", Exit::NeedsApproval).await;
    }
}
