//! The commands for standby members and recovery, and the recovery of real tokens.

use keyraft_core::domain::{AutoRecovery, Curve, KeyAlgorithm};
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::group::write_private;
use keyraft_tests::keys::{CreatedKey, check_usable, create_at, delete, objects};
use keyraft_tests::token::softhsm_objects;
use keyraft_tests::{Group, STEP_LIMIT, eventually};

const KIND: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

#[tokio::test]
async fn commands_set_roles_and_the_recovery_mode() {
    let mut group = Group::prepare(&[Embedded; 2]);
    let (so_pin, path) = (group.path("so-pin").display().to_string(), group.path("invitation"));
    let token = ["--create-token", "--token-so-pin-file", &so_pin];
    group.json(0, &[&["init", "--label", "test"][..], &token].concat()).await;
    group.start(0).await;
    let invitation = group.json(0, &["invite", "--standby"]).await;
    write_private(&path, invitation["invitation"].as_str().expect("is text"));
    group.json(1, &[&["join", &path.display().to_string()][..], &token].concat()).await;
    group.start(1).await;
    group.wait_in_sync().await;
    assert_eq!(group.json(1, &["member", "list"]).await[1]["mode"], "standby");
    let refused = group.run(1, &["member", "standby", "m1"]).await;
    assert_eq!(refused.code, i32::from(Exit::Refused.code()), "{}", refused.text());
    assert!(refused.text().contains("last active member"), "{}", refused.text());
    group.json(1, &["member", "activate", "m2"]).await;
    group.json(0, &["member", "standby", "m1"]).await;
    let status = group.run(0, &["status"]).await.stdout;
    assert!(status.contains("standby") && status.contains("recovery automatic"), "{status}");

    group.json(1, &["option", "set", "auto_recovery", "0"]).await;
    group.wait_applied().await;
    let manual = &group.json(0, &["status"]).await["options"]["auto_recovery"];
    assert_eq!((&manual["mode"], &manual["retries"]), (&"manual".into(), &0.into()));
    for (command, retries, interval_seconds) in
        [("option set auto_recovery 5,60", 5, 60), ("option set auto_recovery -1", -1, 1)]
    {
        group.json(0, &Vec::from_iter(command.split(' '))).await;
        group.wait_applied().await;
        assert_eq!(group.status(0).await.options.auto_recovery, AutoRecovery { retries, interval_seconds });
    }
}

/// The status of a member, according to another one.
async fn member_status(group: &Group, at: usize, of: usize) -> keyraft_protocol::MemberStatus {
    let id = group.members[of].id;
    let status = group.status(at).await;
    status.members.into_iter().find(|m| m.member == id).expect("is in the member list")
}

async fn wait_until_out_of_sync(group: &Group, of: usize) {
    eventually(async || match member_status(group, 0, of).await {
        row if row.in_sync => Err(format!("{row:?}")),
        _ => Ok(()),
    })
    .await;
}

/// "Any cryptographic objects created while the member was offline are automatically replicated to the
/// recovered partition": this also applies to a new token. Keys that were deleted in the meantime are
/// removed.
#[tokio::test]
async fn new_token_gets_all_keys_and_old_token_loses_deleted_ones() {
    let kinds = [Embedded, SoftHsm, Embedded];
    let mut group = Group::form(&kinds).await;
    group.json(0, &["option", "set", "auto_recovery", "0"]).await;
    let kept_key = create_at(&group.members[0].socket, "kept", KIND).await.expect("is created");
    let deleted = create_at(&group.members[0].socket, "doomed", KIND).await.expect("is created");
    let so_pin = group.path("so-pin").display().to_string();

    // An old token returns with the deleted key.
    group.kill(1);
    wait_until_out_of_sync(&group, 1).await;
    delete(&objects(&group.members[0].socket, STEP_LIMIT), &deleted).await.expect("is deleted");
    let meanwhile = create_at(&group.members[0].socket, "meanwhile", KIND).await.expect("is created");
    group.start(1).await;
    let status = group.run(0, &["status"]).await.stdout;
    assert!(status.contains("waits for 'keyraft member readmit m2'"), "{status}");
    group.json(1, &["recover"]).await;
    group.wait_in_sync().await;

    // The same through another member.
    group.kill(1);
    wait_until_out_of_sync(&group, 1).await;
    group.start(1).await;
    group.json(0, &["member", "readmit", "m2"]).await;
    group.wait_in_sync().await;

    // A new token is used. The operator's request at the member itself is also a request to the group.
    group.kill(2);
    wait_until_out_of_sync(&group, 2).await;
    let later = create_at(&group.members[0].socket, "later", KIND).await.expect("is created");
    std::fs::remove_dir_all(group.members[2].token(kinds[2])).expect("the token is lost");
    group.json(2, &["recover", "--create-token", "--token-so-pin-file", &so_pin]).await;
    group.start(2).await;
    group.wait_in_sync().await;

    for (index, keys) in [(1, vec![&kept_key, &meanwhile]), (2, vec![&kept_key, &meanwhile, &later])] {
        let member = &group.members[index];
        for key in keys {
            check_usable(&member.socket, key, member.id, &[member.id]).await;
        }
    }
    let id = group.status(0).await.group;
    group.stop(1).await;
    let names: Vec<String> = softhsm_objects(&group.members[1]).into_iter().map(|object| object.id).collect();
    let has_key = |key: &CreatedKey| {
        names.iter().any(|name| name.starts_with(&format!("kr1:{id}:{}.", key.token_object().0)))
    };
    assert!(has_key(&kept_key) && has_key(&meanwhile), "{names:?}");
    assert!(!has_key(&deleted), "the token still contains the deleted key: {names:?}");
}

#[tokio::test]
async fn synchronize_reports_successes_and_failures() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let key = create_at(&group.members[0].socket, "pay", KIND).await.expect("is created");
    let report = group.json(1, &["synchronize"]).await;
    let members = report["members"].as_array().expect("is a list");
    assert_eq!(members.len(), 3);
    for member in members {
        assert_eq!((&member["kept"], &member["cannot"]), (&2.into(), &0.into()), "{report}");
    }
    let is_kept_key = |row: &&serde_json::Value| {
        row["action"] == "kept" && row["object"] == key.token_object().0 && row["label"] == "pay"
    };
    assert_eq!(
        report["rows"].as_array().expect("is a list").iter().filter(is_kept_key).count(),
        3,
        "{report}"
    );

    // A missing member does not delay the others, and is reported.
    let missing = group.members[2].id.to_string();
    group.kill(2);
    // If it was the primary, a slow election would be reported in the first row.
    group.wait_applied().await;
    let output = group.run(0, &["--json", "synchronize"]).await;
    assert_eq!(output.code, i32::from(Exit::CheckFailed.code()), "{}", output.text());
    let report: serde_json::Value = serde_json::from_str(&output.stdout).expect("is JSON");
    let first = &report["rows"][0];
    assert_eq!(
        (first["member"].as_str(), first["action"].as_str()),
        (Some(missing.as_str()), Some("cannot"))
    );
    assert!(first["why"].as_str().is_some_and(|reason| reason.contains("does not answer")), "{report}");
    assert_eq!(report["members"][0]["kept"], 2, "{report}");
    let output = group.run(0, &["synchronize"]).await;
    assert!(output.stdout.contains("failed: "), "{}", output.text());
}
