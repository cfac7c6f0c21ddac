//! All tokens are lost. The offline recovery key and one member's data directory are sufficient to restore
//! every key on new tokens.

use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_engine::member::{SetupAttempt, setup_attempt};
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::backups::{encrypted, new_key};
use keyraft_tests::keys::{check_usable, create_at, wait_replicated};
use keyraft_tests::locked::PRIVATE_KEY;
use keyraft_tests::{Group, copy_folder};
use std::fs;
use std::path::Path;

#[tokio::test]
async fn offline_key_restores_every_key_without_a_token() {
    let mut group = Group::prepare(&[SoftHsm, Embedded]);
    let (public, private) = new_key(&group, "recovery");
    let (_, other_key) = new_key(&group, "another");
    group.create_group_with(&["--recovery-key", &public]).await;
    let secret = KeyAlgorithm::Aes { bits: 256 };
    let secret = create_at(&group.members[0].socket, "secret", secret).await.expect("is created");
    let web = KeyAlgorithm::Ec(Curve::P256);
    let web = create_at(&group.members[0].socket, "web", web).await.expect("is created");
    let before = encrypted(&group, &secret).await;

    // While another member is running, its token may be intact.
    group.stop(0).await;
    let restore =
        |key| ["force-restore", "--recovery-key", key, "--create-token", "--token-so-pin-file", "so-pin"];
    group.run(0, &restore(&private)).await.assert_error(Exit::Refused, "still running");

    group.stop(1).await;
    for (index, kind) in [(0, SoftHsm), (1, Embedded)] {
        let token = group.members[index].token(kind);
        fs::remove_dir_all(&token).expect("the token is lost");
        if kind == SoftHsm {
            fs::create_dir(&token).expect("is created");
        }
    }
    let refused = group.run(0, &restore(&other_key)).await;
    refused.assert_error(Exit::Refused, "does not belong to the recovery key");
    let restored = group.json(0, &restore(&private)).await;
    assert_eq!((&restored["member"], &restored["epoch"]), (&"m1".into(), &2.into()), "{restored}");
    group.start(0).await;
    let first = group.members[0].id;
    check_usable(&group.members[0].socket, &web, first, &[first]).await;
    assert_eq!(encrypted(&group, &secret).await, before, "the restored key differs");
    assert!(
        group.members[0].log().contains("this epoch was started by 'keyraft force-restore --recovery-key'")
    );

    // The others join again.
    fs::remove_dir_all(group.members[1].data()).expect("is cleared");
    group.join(1, 0, &["--create-token", "--token-so-pin-file", "so-pin"]).await.assert_success();
    group.start(1).await;
    group.wait_in_sync().await;
    let second = group.status(1).await.answered_by;
    check_usable(&group.members[1].socket, &web, second, &[first, second]).await;
    assert_eq!(wait_replicated(&group.members[0].socket, 2).await, 3);
}

/// The identity in the data directory has the new cluster epoch, and the store still the old one, when the
/// member is started.
#[tokio::test]
async fn interrupted_restore_is_finished_by_the_same_command() {
    let mut group = Group::form_recoverable(&[Embedded]).await;
    let private = group.path(PRIVATE_KEY).display().to_string();
    let web =
        create_at(&group.members[0].socket, "web", KeyAlgorithm::Ec(Curve::P256)).await.expect("is created");
    group.stop(0).await;
    fs::remove_dir_all(group.members[0].token(Embedded)).expect("the token is lost");
    let (data, before) = (group.members[0].data(), group.path("before"));
    copy_folder(&data, &before);
    let restore =
        ["force-restore", "--recovery-key", &private, "--create-token", "--token-so-pin-file", "so-pin"];
    group.json(0, &restore).await;

    let after = group.path("after");
    fs::rename(&data, &after).expect("moves");
    copy_folder(&before, &data);
    let token = group.members[0].token(Embedded);
    for part in [Path::new("identity"), token.strip_prefix(&data).expect("is in the directory")] {
        fs::rename(after.join(part), data.join(part)).expect("moves");
    }
    let attempt = SetupAttempt {
        new_token: Some("embedded".into()),
        recovered_member: true,
        ..SetupAttempt::default()
    };
    setup_attempt::save(&data, &attempt).expect("is written");
    group.run(0, &["serve"]).await.assert_error(Exit::Refused, "was interrupted");

    group.json(0, &restore).await;
    group.start(0).await;
    let first = group.members[0].id;
    check_usable(&group.members[0].socket, &web, first, &[first]).await;
}

#[tokio::test]
async fn missing_recovery_key_is_reported() {
    let mut group = Group::prepare(&[Embedded]);
    group
        .run(0, &["init", "--create-token", "--token-so-pin-file", "so-pin", "--no-recovery-key"])
        .await
        .assert_success();
    group.start(0).await;
    assert_eq!(group.json(0, &["status"]).await["recovery"], serde_json::json!([]));
    let refused = group.run(0, &["backup", "create", "keys.backup"]).await;
    assert!(refused.stderr.contains("created without"), "{}", refused.text());

    group.stop(0).await;
    let (_, private) = new_key(&group, "recovery");
    let refused = group.run(0, &["force-restore", "--recovery-key", &private]).await;
    refused.assert_error(Exit::Refused, "created without");
    group.run(0, &["recover"]).await.assert_error(Exit::Refused, "the group's only member");
}
