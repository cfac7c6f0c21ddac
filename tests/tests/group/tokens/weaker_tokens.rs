//! Tokens that cannot hold some of the keys that a group already has.

use keyraft_client::objects::NamedMechanism;
use keyraft_core::domain::{KeyAlgorithm, UseKind};
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::{Embedded, Shim};
use keyraft_tests::backups::{new_key, restore};
use keyraft_tests::commands::{make_primary, run};
use keyraft_tests::keys::{
    CreatedKey, DATA, check_usable, create_at, use_key, wait_for_partial_coverage, wait_replicated,
};
use keyraft_tests::{Group, eventually};
use serde_json::json;

const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
const CREATE_TOKEN: [&str; 3] = ["--create-token", "--token-so-pin-file", "so-pin"];

/// A group with the embedded token, and a member with SoftHSM that has not joined.
async fn form_without_second() -> Group {
    let mut group = Group::prepare(&[Embedded, Shim]);
    let second = group.members.pop().expect("is prepared");
    let (public, _) = new_key(&group, "recovery");
    group.create_group_with(&["--recovery-key", &public]).await;
    group.members.push(second);
    group
}

pub async fn wait_for_status(group: &Group, exit: Exit, parts: &[&str]) {
    eventually(async || {
        let output = group.run(0, &["status"]).await;
        let is_shown =
            output.code == i32::from(exit.code()) && parts.iter().all(|part| output.stdout.contains(part));
        if is_shown { Ok(()) } else { Err(output.text()) }
    })
    .await;
}

/// Restores the backup into SoftHSM, and then recovers into another such token. Neither can hold the key 'ed'.
async fn check_restores(old: &Group, usable: &CreatedKey) {
    let [backup, key] = ["backup", "recovery.key"].map(|name| old.path(name).display().to_string());
    let mut group = Group::prepare(&[Shim]);
    for command in
        [restore(&backup, &key).to_vec(), [["force-restore", "--recovery-key", &key], CREATE_TOKEN].concat()]
    {
        group.json(0, &command).await;
        group.start(0).await;
        wait_for_status(&group, Exit::Degraded, &["cannot finish, because no member can use 1 key: 'ed'"])
            .await;
        check_usable(&group.members[0].socket, usable, group.status(0).await.answered_by, &[]).await;
        group.stop(0).await;
        let tokens = group.members[0].token(Shim);
        std::fs::remove_dir_all(&tokens)
            .and_then(|()| std::fs::create_dir(&tokens))
            .expect("the token is lost");
    }
}

#[tokio::test]
async fn token_without_an_existing_key_type_is_refused_or_serves_the_other_keys() {
    let mut group = form_without_second().await;
    let first = group.members[0].id;
    let aes = create_at(&group.members[0].socket, "aes", AES).await.expect("is created");
    let ed = create_at(&group.members[0].socket, "ed", KeyAlgorithm::Ed25519).await.expect("is created");
    let refused = group.join(1, 0, &CREATE_TOKEN).await;
    for part in ["ed25519, such as 'ed'", "stored wrapped", "partial_keys allow"] {
        refused.assert_error(Exit::Refused, part);
    }
    assert_eq!(group.status(0).await.members.len(), 1);

    run(&group, 0, "option set partial_keys allow", Exit::Done).await;
    // The refusal has not used up the invitation.
    let joined = group.json(1, &[&["join", "invitation"][..], &CREATE_TOKEN].concat()).await;
    group.start(1).await;
    group.wait_in_sync().await;
    let (socket, second) = (&group.members[1].socket, group.status(1).await.answered_by);
    check_usable(socket, &aes, second, &[first]).await;
    let signed = use_key(socket, ed.token_object(), UseKind::Sign, NamedMechanism::Eddsa, DATA, None).await;
    assert_eq!(signed.expect("is delegated").1, first);
    wait_for_partial_coverage(&group, 0, &ed, second).await;
    wait_for_status(&group, Exit::Done, &["only m1 can use 1 key (none may fail): 'ed'"]).await;
    for output in [joined, group.json(0, &["status"]).await, group.json(1, &["check"]).await] {
        let (keys, mechanisms) = (&output["dependencies"][0], &output["dependencies"][1]);
        assert_eq!((&keys["kind"], &keys["members"]), (&json!("keys"), &json!(["m1"])), "{output}");
        assert!(mechanisms["names"].to_string().contains("CKM_AES_OFB"), "{output}");
    }

    run(&group, 0, "backup create backup", Exit::Done).await;
    make_primary(&group, 0).await;
    let drill = group.run(0, &["drill", "--duration", "3"]).await;
    assert!(drill.stderr.contains("m1 is the last member that can use 1 key: 'ed'"), "{}", drill.text());
    for index in [1, 0] {
        group.stop(index).await;
    }
    let unconfirmed = run(&group, 1, "force-quorum", Exit::Refused).await;
    assert!(unconfirmed.contains("m2 does not support 1 of the keys"), "{unconfirmed}");
    check_restores(&group, &aes).await;
    for index in [0, 1] {
        group.start(index).await;
    }
    group.wait_in_sync().await;

    run(&group, 0, "option set partial_keys refuse", Exit::Done).await;
    wait_for_status(&group, Exit::Degraded, &["2 of 2 members serve", "could not import"]).await;
    run(&group, 0, "key delete ed", Exit::Done).await;
    wait_for_status(&group, Exit::Done, &[]).await;
}

#[tokio::test]
async fn member_whose_token_refuses_a_key_of_its_absence_says_so_and_gets_it_later() {
    let group = Group::form(&[Embedded, Embedded, Shim]).await;
    make_primary(&group, 0).await;
    let (first, third) = (group.members[0].id, group.members[2].id);
    let held = create_at(&group.members[0].socket, "held", AES).await.expect("is created");
    group.pause(2);
    group.wait_members_report(&[0, 1], 2).await;
    let missed = create_at(&group.members[0].socket, "missed", AES).await.expect("is created");
    // CKR_ATTRIBUTE_VALUE_INVALID, with which NSS refuses a short EC scalar.
    group.members[2].set_token_faults("C_UnwrapKey fail 0x13");
    group.resume(2);
    let explanation =
        ["m3 ('c') is out of sync", "'missed'", "C_UnwrapKey", "smk rotate", "partial_keys allow"];
    wait_for_status(&group, Exit::Degraded, &explanation).await;
    assert!(run(&group, 2, "check", Exit::CheckFailed).await.contains("'missed'"));

    run(&group, 0, "option set partial_keys allow", Exit::Done).await;
    group.wait_in_sync().await;
    wait_for_status(&group, Exit::Done, &["only m1, m2 can use 1 key (1 may fail): 'missed'"]).await;
    let socket = &group.members[2].socket;
    check_usable(socket, &held, third, &[first]).await;

    group.members[2].set_token_faults("");
    run(&group, 0, "smk rotate", Exit::Done).await;
    wait_replicated(socket, 3).await;
    check_usable(socket, &missed, third, &[first]).await;
}
