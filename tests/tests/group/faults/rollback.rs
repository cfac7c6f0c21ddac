//! A majority that comes back from snapshots, and what members say that no primary has confirmed.

use keyraft_core::events::Event;
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{run, run_json, run_lines};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::monitoring::{group_with_monitoring, http_request, readiness, scrape};
use keyraft_tests::{Group, copy_folder, eventually};
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;

async fn status(group: &Group, at: usize) -> Value {
    serde_json::from_str(&group.run(at, &["--json", "status"]).await.stdout).expect("is JSON")
}

/// Rolls two of three members back to the time before some changes, and asserts that the conflict is named everywhere.
async fn group_in_conflict(rotates: bool) -> Group {
    let mut group = Group::form_recoverable(&[Embedded; 3]).await;
    run_lines(&group, "key create aes:256 --label old\nclient add web --out web").await;
    group.wait_applied().await;
    (0..3).for_each(|index| group.kill(index));
    let snapshots =
        [0, 1].map(|index| (group.members[index].data(), group.path(&format!("snapshot-{index}"))));
    snapshots.iter().for_each(|(data, snapshot)| copy_folder(data, snapshot));
    (0..3).for_each(|index| group.spawn(index));
    group.wait_in_sync().await;
    let lines = "key create ec:p256 --label newca --protect
        key sign newca --in domain-secret --out newca.sig
        key delete old
        client remove web";
    run_lines(&group, lines).await;
    if rotates {
        run_lines(&group, "smk rotate --wait").await;
    }
    group.wait_applied().await;
    group.stop(2).await;
    (0..2).for_each(|index| group.kill(index));
    for (data, snapshot) in &snapshots {
        fs::remove_dir_all(data).and_then(|()| fs::rename(snapshot, data)).expect("is rolled back");
    }
    (0..2).for_each(|index| group.spawn(index));
    group.wait_members_report(&[0, 1], 2).await;
    run_lines(&group, "key create aes:256 --label later").await;

    group.spawn(2);
    wait_logged([&group.members[2]], &[Event::HistoryConflict.code()]).await;
    wait_logged(&group.members[..2], &[Event::HistoryConflict.code()]).await;
    for (at, verdict) in ["degraded", "degraded", "down"].into_iter().enumerate() {
        let status = status(&group, at).await;
        assert_eq!(json!([status["verdict"], status["conflicts"]]), json!([verdict, ["m3"]]), "{status}");
        assert!(
            status["findings"][0].as_str().is_some_and(|line| line.contains("backup create")),
            "{status}"
        );
    }
    let refusal = run(&group, 0, "smk rotate", Exit::Refused).await;
    assert!(refusal.contains("'keyraft backup create FILE' saves its keys"), "{refusal}");
    run(&group, 0, "member can-stop m2", Exit::CheckFailed).await;
    group
}

/// Asserts that a list has the lost changes, and merges the histories.
async fn merge(group: &Group, list: &str) {
    for line in ["only this member has 'newca' (private", "has deleted 'old'", "the client 'web': revoke it"]
    {
        assert!(list.contains(line), "{list}");
    }
    let lines = "backup restore saved.backup --recovery-key recovery.key --key newca
        key verify newca --in domain-secret --signature newca.sig
        key show later
        member remove m3 --machine off";
    run_lines(group, lines).await;
    assert_eq!(run_json(group, "status").await["conflicts"], json!([]));
}

#[tokio::test]
async fn keys_of_the_intact_member_return_after_two_were_rolled_back() {
    let group = group_in_conflict(false).await;
    assert!(run(&group, 2, "check", Exit::CheckFailed).await.contains("only this member has 'newca'"));
    merge(&group, &run(&group, 2, "backup create saved.backup", Exit::TryAgain).await).await;
}

#[tokio::test]
async fn keys_return_although_the_lost_history_has_replaced_the_smk() {
    let group = group_in_conflict(true).await;
    let saved = run(&group, 2, "backup create saved.backup", Exit::TryAgain).await;
    assert!(saved.contains("--compare GROUP_FILE") && !saved.contains("keyraft recover"), "{saved}");
    run_lines(&group, "backup create group.backup").await;
    let compare = "backup list saved.backup --recovery-key recovery.key --compare group.backup";
    merge(&group, &run(&group, 0, compare, Exit::Done).await).await;
}

fn in_sync(port: SocketAddr) -> Result<u16, String> {
    Ok(http_request(port, "GET /in-sync")?.0)
}

#[tokio::test]
async fn rollout_waits_for_a_member_that_the_others_cannot_reach() {
    let (mut group, ports) = group_with_monitoring(&[Embedded; 3]).await;
    assert_eq!(run_json(&group, "member can-stop m2").await["can_stop"], true);
    assert_eq!((in_sync(ports[2]), scrape(ports[2])["keyraft_history_conflict"]), (Ok(200), 0.0));
    run(&group, 0, "member can-stop m9", Exit::NotFound).await;

    // Its own state has to keep saying that it is in sync. A commit reaches the disk with the next entry.
    run_lines(&group, "key create aes:256 --label next").await;
    let address = group.status(2).await.members[2].address.clone();
    group.kill(2);
    let elsewhere = address.replace("127.0.0.1", "127.0.0.2");
    let moved = format!("listen = {elsewhere:?}\nadvertise = {address:?}");
    group.members[2].edit_config(&format!("listen = {address:?}"), &moved);
    group.spawn(2);
    eventually(async || {
        readiness(ports[2]).and_then(|code| (code == 200).then_some(()).ok_or(code.to_string()))
    })
    .await;
    let own = status(&group, 2).await;
    assert_eq!(
        json!([own["verdict"], own["confirmed"], own["can_change"]]),
        json!(["degraded", false, false]),
        "{own}"
    );
    assert_eq!(in_sync(ports[2]), Ok(503));
    for at in [0, 2] {
        run(&group, at, "member can-stop m2", Exit::CheckFailed).await;
    }
    run(&group, 0, "member can-stop m3", Exit::Done).await;
}
