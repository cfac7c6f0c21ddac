//! A lost data directory, the token of another group, and a token that disappears while its member is
//! running: nothing in a token is destroyed, the error describes what was found, and `recover` repairs the
//! member.

use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::group::write_private;
use keyraft_tests::keys::{CreatedKey, check_usable, create_at, wait_replicated};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::{Group, eventually, root};
use std::fs;

async fn create_keys(group: &Group, at: usize, prefix: &str) -> Vec<CreatedKey> {
    let mut keys = Vec::new();
    for algorithm in [KeyAlgorithm::Ec(Curve::P256), KeyAlgorithm::Aes { bits: 256 }] {
        let key = create_at(&group.members[at].socket, &format!("{prefix} {algorithm}"), algorithm).await;
        keys.push(key.unwrap_or_else(|e| panic!("{prefix} {algorithm}: {e}")));
    }
    keys
}

/// Every key works on this member, and every object is on every token.
async fn check_keys(group: &Group, at: usize, keys: &[CreatedKey]) {
    let member = &group.members[at];
    for key in keys {
        check_usable(&member.socket, key, member.id, &[member.id]).await;
    }
    wait_replicated(&member.socket, group.members.len()).await;
}

/// `check` reports the problem, and `serve` exits. Both outputs contain these texts.
async fn check_refused(group: &Group, at: usize, serve: Exit, expected: &[&str]) {
    for (command, exit) in [("check", Exit::CheckFailed), ("serve", serve)] {
        let output = group.run(at, &[command]).await;
        assert_eq!(output.code, i32::from(exit.code()), "{command}: {}", output.text());
        for text in expected {
            assert!(
                output.text().contains(text),
                "'keyraft {command}' does not print '{text}': {}",
                output.text()
            );
        }
    }
}

#[tokio::test]
async fn token_of_another_group_is_refused_and_left_unchanged() {
    for kind in [Embedded, SoftHsm] {
        let mut ours = Group::form(&[kind, Embedded, Embedded]).await;
        let mut others = Group::form(&[kind]).await;
        let our_keys = create_keys(&ours, 0, "ours").await;
        let other_keys = create_keys(&others, 0, "others").await;
        ours.stop(0).await;
        others.stop(0).await;
        // Both tokens have the same label, as with copies of one configuration. They are exchanged
        // completely.
        let (our_token, other_token) = (ours.members[0].token(kind), others.members[0].token(kind));
        let temporary = others.path("aside");
        let exchange = || {
            fs::rename(&our_token, &temporary).expect("moves");
            fs::rename(&other_token, &our_token).expect("moves");
            fs::rename(&temporary, &other_token).expect("moves");
        };
        exchange();
        let expected = ["it may be another group's token", "It was not changed", "recover"];
        check_refused(&ours, 0, Exit::CheckFailed, &expected).await;
        check_refused(&others, 0, Exit::CheckFailed, &expected).await;

        // The group continues in the meantime. After the tokens were exchanged again, both work as before.
        let more = create_keys(&ours, 1, "meanwhile").await;
        exchange();
        ours.start(0).await;
        others.start(0).await;
        ours.wait_in_sync().await;
        others.wait_in_sync().await;
        check_keys(&ours, 0, &[our_keys, more].concat()).await;
        check_keys(&others, 0, &other_keys).await;
    }
}

#[tokio::test]
async fn lost_data_directory_does_not_destroy_keys_in_the_token() {
    let mut group = Group::form(&[Embedded, SoftHsm, Embedded]).await;
    let keys = create_keys(&group, 0, "kept").await;
    group.stop(1).await;
    let (data, aside) = (group.members[1].data(), group.path("aside"));

    // A damaged store, and the configuration of another member, which `check` reports too.
    fs::rename(data.join("marks"), &aside).expect("moves");
    let expected = ["is damaged", "keyraft member remove", "keyraft join"];
    check_refused(&group, 1, Exit::Refused, &expected).await;
    fs::rename(&aside, data.join("marks")).expect("moves");
    let configuration = group.members[1].dir.join("keyraft.toml");
    let own = fs::read_to_string(&configuration).expect("reads");
    write_private(&configuration, &own.replace("name = \"b\"", "name = \"a\""));
    check_refused(&group, 1, Exit::Config, &["name 'a' of m1", "data directory belongs to m2"]).await;
    write_private(&configuration, &own);

    fs::rename(&data, &aside).expect("moves");
    let objects = || {
        let mut names = Vec::new();
        for token in fs::read_dir(group.members[1].token(SoftHsm)).expect("lists") {
            for file in fs::read_dir(token.expect("lists").path()).expect("lists") {
                names.push(file.expect("lists").file_name());
            }
        }
        names.sort();
        names
    };
    let before = objects();
    assert!(before.len() > keys.len());
    // Without a member there is nothing to serve or to check. The data directory is checked before the token.
    check_refused(&group, 1, Exit::Refused, &["does not contain a member's data", "keyraft join"]).await;
    assert_eq!(objects(), before, "nothing in the token was touched");
    if data.exists() {
        fs::remove_dir_all(&data).expect("is removed");
    }
    fs::rename(&aside, &data).expect("moves");
    group.start(1).await;
    group.wait_in_sync().await;
    check_keys(&group, 1, &keys).await;
}

#[tokio::test]
async fn check_reports_what_would_prevent_a_start() {
    let mut group = Group::form(&[Embedded]).await;
    group.stop(0).await;
    let check_finds = async |exit: Exit, text: &str| {
        let output = group.run(0, &["check"]).await;
        assert_eq!(output.code, i32::from(exit.code()), "{}", output.text());
        assert!(output.text().contains(text), "'keyraft check' does not print '{text}': {}", output.text());
    };
    let data = group.members[0].data();
    write_private(&data.join("direct"), "no list");
    check_finds(Exit::CheckFailed, "changes in this member's own slot").await;
    fs::remove_file(data.join("direct")).expect("is removed");

    let listener =
        std::net::TcpListener::bind(crate::membership::moves::address(&group, 0)).expect("is free");
    check_finds(Exit::CheckFailed, "member.listen").await;
    drop(listener);

    if root("giving a file to another user") {
        let change_owner = |user| {
            std::os::unix::fs::chown(data.join("identity"), Some(user), None).expect("changes the owner")
        };
        change_owner(65_534);
        check_finds(Exit::Refused, "sudo -u nobody keyraft --config").await;
        change_owner(0);
    }
    check_finds(Exit::Done, "").await;
}

#[tokio::test]
pub async fn token_lost_by_a_running_member_is_detected_and_replaced() {
    let mut group = Group::form(&[SoftHsm, Embedded, Embedded]).await;
    let keys = create_keys(&group, 0, "before").await;
    let tokens = group.members[0].token(SoftHsm);
    fs::remove_dir_all(&tokens).expect("is removed");
    fs::create_dir(&tokens).expect("is created");

    // The first member has usually not noticed the loss yet, and still is the primary.
    let at_once = create_keys(&group, 1, "at once").await;

    wait_logged([&group.members[0]], &["the token failed"]).await;
    let lost = group.members[0].id;
    eventually(async || {
        let now = group.status(1).await;
        let row = now.members.iter().find(|m| m.member == lost).expect("is in the member list");
        if row.in_sync { Err(format!("{row:?}")) } else { Ok(()) }
    })
    .await;
    let output = group.run(0, &["check"]).await;
    assert_eq!(output.code, i32::from(Exit::CheckFailed.code()), "{}", output.text());
    assert!(output.text().contains("the token failed"), "{}", output.text());
    // The group continues, and even the member without a token accepts requests.
    let meanwhile = [
        at_once,
        create_keys(&group, 1, "meanwhile").await,
        create_keys(&group, 0, "through the first").await,
    ]
    .concat();
    for key in keys.iter().chain(&meanwhile) {
        check_usable(&group.members[0].socket, key, group.members[2].id, &[]).await;
    }

    group.kill(0);
    // The first member has never joined another one. It learns the addresses of the others from its store.
    group.json(0, &["recover", "--create-token", "--token-so-pin-file", "so-pin"]).await;
    group.start(0).await;
    group.wait_in_sync().await;
    check_keys(&group, 0, &[keys, meanwhile].concat()).await;
}
