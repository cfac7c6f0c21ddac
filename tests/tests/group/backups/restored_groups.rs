//! Whom a restored group serves, and what it makes of its former members.

use keyraft::{ConnectOptions, Error};
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::backups::restore;
use keyraft_tests::clients::{PIN, add_client};
use keyraft_tests::commands::{run, run_json};
use keyraft_tests::test_application::TestApplication;
use keyraft_tests::{Group, eventually};
use serde_json::json;
use std::fs;
use std::time::Duration;

const FORCE_RESTORE: &str = "force-restore --recovery-key recovery.key --discard-other-members --create-token \
    --token-so-pin-file so-pin";

async fn sign_as(group: &Group, folder: &str) -> Result<(), Error> {
    let options = ConnectOptions::from_file(group.path(folder).join("client.toml"))?;
    let client = keyraft::Group::connect_with(options.pin(PIN).timeout(Duration::from_secs(10)))?;
    client.find("kept").await?.sign("message").await.map(drop)
}

async fn assert_suspended(group: &Group, folder: &str) {
    let refusal = sign_as(group, folder).await.expect_err("is suspended");
    assert!(refusal.to_string().contains(&format!("keyraft client resume {folder}")), "{refusal}");
}

async fn restore_in_place(group: &mut Group) {
    group.stop(0).await;
    fs::remove_dir_all(group.members[0].data()).expect("is removed");
    group.json(0, &restore("keys.backup", "recovery.key")).await;
    group.start(0).await;
    group.wait_in_sync().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_clients_are_served_only_after_they_were_resumed() {
    let mut group = Group::form_recoverable(&[Embedded]).await;
    let web = add_client(&group).await;
    let lines = ["client add db --out db", "key create ec:p256 --label kept", "backup create keys.backup"];
    for line in lines.into_iter().chain(["client remove db"]) {
        run_json(&group, line).await;
    }
    let mut module = TestApplication::with_config(&web.join("client.toml"));
    let session = module.login();
    let generate = format!("ec {session} token new");
    restore_in_place(&mut group).await;

    assert_suspended(&group, "db").await;
    assert_suspended(&group, "web").await;
    assert!(!module.request(&generate).starts_with("ok"));
    let status = run(&group, 0, "status", Exit::Done).await;
    assert!(status.lines().next().is_some_and(|line| line.contains("2 clients are SUSPENDED")), "{status}");
    assert!(status.contains("these clients: db, web"), "{status}");
    run(&group, 0, "client resume wbe", Exit::NotFound).await;
    run(&group, 0, "client resume", Exit::Usage).await;
    run_json(&group, "client resume web").await;
    sign_as(&group, "web").await.expect("is resumed");
    // The application that has run all the time needs no restart.
    module.request_ok(&generate);

    group.stop(0).await;
    group.start(0).await;
    assert_suspended(&group, "db").await;
    run_json(&group, "client resume --all").await;
    sign_as(&group, "db").await.expect("is resumed");
    assert!(!run(&group, 0, "status", Exit::Done).await.contains("SUSPENDED"));
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_restore_suspends_clients_and_forced_quorum_does_not() {
    let mut group = Group::form_recoverable(&[Embedded; 2]).await;
    add_client(&group).await;
    run_json(&group, "key create ec:p256 --label kept").await;
    eventually(async || match group.status(0).await.members {
        members if members.iter().all(|member| member.voter) => Ok(()),
        members => Err(format!("{members:?}")),
    })
    .await;
    (0..2).for_each(|index| group.kill(index));
    run_json(&group, "force-quorum --discard-other-members").await;
    group.start(0).await;
    assert_eq!(run_json(&group, "status").await["suspended_clients"], json!([]));
    sign_as(&group, "web").await.expect("is not suspended");

    group.stop(0).await;
    fs::remove_dir_all(group.members[0].token(Embedded)).expect("the token is lost");
    run_json(&group, FORCE_RESTORE).await;
    group.start(0).await;
    assert_eq!(run_json(&group, "status").await["suspended_clients"], json!(["client:web"]));
    assert!(run(&group, 0, "client list", Exit::Done).await.contains("client resume': client:web"));
}

/// The folder's own list of members is all that would keep it from connecting.
#[tokio::test]
async fn old_key_of_an_operator_is_refused_also_with_a_new_list_of_members() {
    let mut group = Group::form_recoverable(&[Embedded]).await;
    for line in ["operator add ann --out ann", "backup create keys.backup", "operator remove ann"] {
        run_json(&group, line).await;
    }
    restore_in_place(&mut group).await;
    run_json(&group, "operator add bob --out bob").await;
    run_json(&group, "client resume --all").await;
    for file in ["members.txt", "authority.pem"] {
        fs::copy(group.path("bob").join(file), group.path("ann").join(file)).expect("copies");
    }
    run_json(&group, "--operator bob key list").await;
    let refused = group.run(0, &["--operator", "ann", "--timeout", "5s", "key", "list"]).await;
    assert!(refused.code != 0 && refused.stderr.contains("--replace"), "{}", refused.text());
}

#[tokio::test]
async fn both_sides_name_the_conflict_while_former_members_run() {
    let (mut old, mut new) = (Group::form_recoverable(&[Embedded]).await, Group::prepare(&[Embedded]));
    run_json(&old, "key create aes:256 --label kept").await;
    run_json(&old, "backup create keys.backup").await;
    let [file, key] = ["keys.backup", "recovery.key"].map(|name| old.path(name).display().to_string());
    // It is down during the restore, and returns later.
    old.stop(0).await;
    new.json(0, &restore(&file, &key)).await;
    new.start(0).await;
    old.start(0).await;
    for (group, exit, words) in [
        (&new, Exit::Degraded, "from before the restore still runs at"),
        (&old, Exit::Done, "is a restored member"),
    ] {
        eventually(async || match group.run(0, &["status"]).await {
            shown if shown.code == i32::from(exit.code()) && shown.stdout.contains(words) => Ok(()),
            shown => Err(shown.text()),
        })
        .await;
    }
    assert!(run(&new, 0, "key delete kept", Exit::NotFinal).await.contains("from before the restore"));
}

#[tokio::test]
async fn revisions_grow_through_restores_of_one_backup() {
    let mut group = Group::form_recoverable(&[Embedded]).await;
    let put = async |group: &Group| run_json(group, "value put lock --in so-pin").await["revision"].as_u64();
    let mut revisions = vec![put(&group).await];
    run_json(&group, "backup create keys.backup").await;
    for _ in 0..4 {
        restore_in_place(&mut group).await;
        revisions.push(put(&group).await);
    }
    assert!(revisions[0].is_some() && revisions.is_sorted_by(|a, b| a < b), "{revisions:?}");
}
