//! A member that is not up to date neither hides a key, nor ends a login, nor refuses a new client for good.

use keyraft_client::{CallError, Connection, Credentials};
use keyraft_node::exit::Exit;
use keyraft_protocol::FailureKind;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::{PIN, Target, set_user_pin};
use keyraft_tests::commands::{make_primary, run};
use keyraft_tests::group::write_private;
use keyraft_tests::network::Network;
use keyraft_tests::test_application::{config_with, log_in};
use keyraft_tests::{Group, STEP_LIMIT, eventually, root};
use std::fs;
use std::path::Path;

#[tokio::test(flavor = "multi_thread")]
async fn isolated_member_hides_neither_new_keys_nor_a_new_pin() {
    if !root("cutting a member's network") {
        return;
    }
    let mut group = Group::prepare(&[Embedded; 3]);
    let network = Network::for_group(&mut group);
    group.create_group().await;
    let old_pin = group.path("old-pin");
    write_private(&old_pin, "the old PIN");
    group.json(0, &["pin", "set", "--role", "user", "--pin-file", &old_pin.display().to_string()]).await;
    group.json(0, &["key", "create", "aes:256", "--label", "twice"]).await;
    group.wait_in_sync().await;
    network.isolate(2);
    group.wait_members_report(&[0, 1], 2).await;
    write_private(&group.path("user-pin"), PIN);
    let new_pin = format!("pin set --role user --pin-file {}", group.path("user-pin").display());
    run(&group, 0, &new_pin, Exit::NotFinal).await;
    for label in ["new", "twice"] {
        group.json(0, &["key", "create", "aes:256", "--label", label, "--allow-duplicate"]).await;
    }
    // The others are asked only if the isolated member gives no result.
    let [first, second] = [0, 1].map(|index| group.members[index].dir.join("sock"));
    Target::group_as(
        "all",
        &group,
        "client.toml",
        0..3,
        &format!("weights = {{ {first:?} = 0, {second:?} = 0 }}"),
    );
    for (label, count) in [("new", 1), ("twice", 2), ("nowhere", 0)] {
        let (mut process, session) = log_in(&group.path("client.toml"));
        let found: Vec<u64> =
            serde_json::from_str(&process.request_ok(&format!("find {session} {label}"))).expect("is a list");
        assert_eq!(found.len(), count, "{label}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn search_without_a_quorum_has_the_result_of_the_newest_state() {
    let mut group = Group::form(&[Embedded; 4]).await;
    set_user_pin(&group).await;
    group.json(0, &["key", "create", "aes:256", "--label", "deleted"]).await;
    group.wait_in_sync().await;
    group.stop(3).await;
    group.json(0, &["key", "create", "aes:256", "--label", "new"]).await;
    run(&group, 0, "key delete deleted", Exit::NotFinal).await;
    // A primary would bring the returning member up to date.
    make_primary(&group, 0).await;
    group.kill(1);
    group.kill(0);
    group.start(3).await;
    Target::group_as("newest", &group, "newest.toml", 2..3, "");
    Target::group_as("older", &group, "older.toml", 3..4, "");
    let older = group.members[3].dir.join("sock");
    Target::group_as("both", &group, "both.toml", 2..4, &format!("weights = {{ {older:?} = 0 }}"));
    let search = |config: &str, label: &str| {
        let (mut process, session) = log_in(&group.path(&format!("{config}.toml")));
        process.request(&format!("find {session} {label}"))
    };
    assert!(search("older", "new").starts_with("ok [") && search("older", "new") != "ok []");
    for (config, label) in [("newest", "deleted"), ("both", "deleted"), ("both", "unknown")] {
        let answer = search(config, label);
        assert!(answer.starts_with("error 0x30"), "{label} at {config}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn process_that_has_learned_of_a_deletion_uses_only_other_keys_at_a_member_that_missed_it() {
    let mut group = Group::form(&[Embedded; 3]).await;
    set_user_pin(&group).await;
    Target::group_as("all", &group, "client.toml", 0..3, "");
    let start = || log_in(&group.path("client.toml"));
    let (mut deleting, mut using, mut searching, mut unaware) = (start(), start(), start(), start());
    let [deleted, other] =
        ["deleted", "other"].map(|label| deleting.0.request_ok(&format!("aes {} token {label}", deleting.1)));
    for (process, session) in [&mut using, &mut searching] {
        assert_eq!(process.request_ok(&format!("find {session} deleted")), format!("[{deleted}]"));
    }
    group.wait_applied().await;
    group.stop(2).await;
    deleting.0.request_ok(&format!("destroy {} {deleted}", deleting.1));
    assert_eq!(using.0.request_error(&format!("encrypt {} {deleted}", using.1)), "0x60");
    assert_eq!(searching.0.request_ok(&format!("find {} deleted", searching.1)), "[]");
    group.kill(0);
    group.kill(1);
    group.start(2).await;

    unaware.0.request_ok(&format!("encrypt {} {deleted}", unaware.1));
    deleting.0.request_ok("restart");
    deleting.1 = deleting.0.login();
    for (process, session) in [&mut deleting, &mut using, &mut searching] {
        assert_eq!(
            process.request_error(&format!("encrypt {session} {deleted}")),
            "0x60",
            "CKR_KEY_HANDLE_INVALID"
        );
        assert_eq!(process.request_error(&format!("find {session} deleted")), "0x30", "CKR_DEVICE_ERROR");
        process.request_ok(&format!("encrypt {session} {other}"));
    }
}

/// The kind of error with which a member refuses a client.
fn refusal(address: &str, client: &Path) -> Option<FailureKind> {
    let [certificate, key, authority] = ["certificate.pem", "key.pem", "authority.pem"]
        .map(|name| fs::read(client.join(name)).expect("reads"));
    let credentials = Credentials::from_pem(&certificate, &key, &authority).expect("belong together");
    match Connection::open_remote(address, &credentials, STEP_LIMIT) {
        Err(CallError::Failed(failure)) => Some(failure.kind),
        Ok(_) | Err(_) => None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_client_is_refused_for_good_only_with_a_quorum() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let address = group.status(0).await.members[2].address.clone();
    set_user_pin(&group).await;
    group.stop(2).await;
    let web = group.path("web");
    group.json(1, &["client", "add", "web", "--out", &web.display().to_string()]).await;
    group.wait_applied().await;
    group.kill(0);
    group.kill(1);
    group.start(2).await;
    let wait_for = async |expected: FailureKind| {
        eventually(async || match refusal(&address, &web) {
            Some(kind) if kind == expected => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
    };
    wait_for(FailureKind::NotInSync).await;
    group.start(0).await;
    group.wait_applied().await;
    log_in(&config_with(&web, "fixed", &format!("members = ['{address}']\nfixed_members = true")));
    run(&group, 0, "client remove web", Exit::NotFinal).await;
    wait_for(FailureKind::Forbidden).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_joins_after_force_quorum_ends_no_login() {
    let mut group = Group::form(&[Embedded; 2]).await;
    set_user_pin(&group).await;
    Target::group_as("both", &group, "client.toml", 0..2, "timeout_ms = 5000");
    let (mut process, session) = log_in(&group.path("client.toml"));
    let sign = format!("sign {session} {}", process.request_ok(&format!("ec {session} token key")));
    group.kill(1);
    group.stop(0).await;
    group.json(0, &["force-quorum", "--discard-other-members"]).await;
    group.start(0).await;
    group.wait_count_in_sync(1).await;
    fs::remove_dir_all(group.members[1].data()).expect("is removed");
    let _ = fs::remove_dir_all(group.members[1].token(Embedded));
    group.join(1, 0, &["--create-token", "--token-so-pin-file", "so-pin"]).await.assert_success();
    group.kill(0);
    group.start(1).await;
    assert_eq!(process.request_error(&sign), "0x30", "CKR_DEVICE_ERROR, because the new member has no state");
    group.start(0).await;
    group.wait_in_sync().await;
    process.request_ok(&sign);
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_primary_with_a_longer_election_timeout_returns_no_replaced_value() {
    if !root("cutting a member's network") {
        return;
    }
    let mut group = Group::prepare(&[Embedded; 3]);
    group.members[0].edit_config("election_max_ms = 1000", "election_max_ms = 60000");
    let network = Network::for_group(&mut group);
    group.create_group().await;
    keyraft_tests::commands::make_primary(&group, 0).await;
    let content = group.path("content");
    let put = ["value", "put", "setting", "--in", content.to_str().expect("is text")];
    write_private(&content, "old");
    group.json(0, &put).await;

    network.isolate(0);
    write_private(&content, "new");
    group.wait_members_report(&[1, 2], 2).await;
    group.json(1, &put).await;
    let read = group.run(0, &["value", "get", "setting", "--timeout", "2s"]).await;
    assert_ne!(read.code, 0, "{}", read.text());
}
