//! What a nightly job does, which has no recovery key.

use keyraft_node::exit::Exit::{TryAgain, Usage};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{expect, run_json};
use keyraft_tests::{Group, eventually};
use serde_json::json;
use std::fs;

#[tokio::test]
async fn command_of_the_timer_prunes_only_after_a_confirmed_backup() {
    let mut group = Group::form_recoverable(&[Embedded; 2]).await;
    let unit = include_str!("../../../../packaging/keyraft-backup.service");
    let line = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/bin/keyraft ")).expect("runs");
    let line = &line.replace("${BACKUP_DIRECTORY}", "nightly").replace("${BACKUP_KEEP}", "2");
    expect(&group, line, Usage, "not a directory").await;
    fs::create_dir(group.path("nightly")).expect("creates");
    run_json(&group, "backup create nightly/by-hand.backup").await;
    let oldest = run_json(&group, line).await["file"].take();
    assert_eq!(run_json(&group, line).await["pruned"], json!([]));
    assert_eq!(run_json(&group, line).await["pruned"], json!([oldest]));
    group.kill(1);
    // Until its lease ends, a primary still confirms the backup.
    eventually(async || match run_json(&group, "client list").await {
        listed if listed["quorum"] == false => Ok(()),
        listed => Err(listed.to_string()),
    })
    .await;
    expect(&group, line, TryAgain, "Z.unconfirmed\nno earlier backup was deleted").await;
    assert_eq!(fs::read_dir(group.path("nightly")).expect("lists").count(), 4);
}

#[tokio::test]
async fn pruning_spares_files_of_another_group_and_ignores_wrong_dates() {
    let (group, other) =
        (Group::form_recoverable(&[Embedded]).await, Group::form_recoverable(&[Embedded; 2]).await);
    fs::create_dir(group.path("nightly")).expect("creates");
    let create = async || run_json(&group, "backup create nightly --keep 2").await;
    let first = create().await["file"].as_str().expect("is named").to_string();
    let (series, time) = first.rsplit_once('-').expect("has a time");
    let [foreign, future] = ["2001", "2999"].map(|year| format!("{series}-{year}{}", &time[4..]));
    fs::rename(group.path(&first), group.path(&future)).expect("renames");
    run_json(&other, &format!("backup create {}", group.path(&foreign).display())).await;

    let second = create().await;
    assert_eq!(second["pruned"], json!([]));
    assert_eq!(create().await["pruned"], json!([future]));
    assert_eq!(create().await["pruned"], json!([second["file"]]));
    assert!(group.path(&foreign).exists());
}
