//! A token that goes away comes back, and a wrong PIN does not lock it.

use keyraft::{KeySpec, MemberOptions};
use keyraft_core::domain::{Curve, KeyAlgorithm, Replication};
use keyraft_core::events::Event;
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::{Embedded, Protected, Shim};
use keyraft_tests::group::{PIN, free_port, write_private};
use keyraft_tests::keys::{check_usable, create_at};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::replication::replication;
use keyraft_tests::{Group, eventually};

const EC: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

#[tokio::test(flavor = "multi_thread")]
async fn member_outlasts_a_missing_token_and_an_exit_of_its_library() {
    let mut group = Group::form(&[Shim]).await;
    let key = create_at(&group.members[0].socket, "kept", EC).await.expect("is created");
    group.stop(0).await;
    group.members[0].set_token_faults("C_Initialize fail 0x30");
    group.spawn(0);
    let member = &group.members[0];
    wait_logged([member], &[Event::WaitingForToken.code(), "C_Initialize"]).await;
    let status = async || {
        Some(group.run(0, &["status"]).await.text()).filter(|text| text.contains("waits for its token"))
    };
    eventually(async || status().await.ok_or("status does not say that it waits".to_string())).await;
    member.set_token_faults("");
    group.wait_in_sync().await;
    member.set_token_faults("C_EncryptInit exit 0");
    wait_logged([member], &["it exited with 0, which keyraft did not choose"]).await;
    member.set_token_faults("");
    group.wait_in_sync().await;
    check_usable(&member.socket, &key, member.id, &[]).await;

    group.stop(0).await;
    group.members[0].set_token_faults("C_GetAttributeValue fail 0x80000001");
    let checked = group.run(0, &["check"]).await;
    assert!(checked.text().contains("an object in the token cannot be read"), "{}", checked.text());
}

#[tokio::test(flavor = "multi_thread")]
async fn error_of_the_device_during_the_start_has_no_lasting_effect() {
    let mut group = Group::form(&[Shim]).await;
    let key = create_at(&group.members[0].socket, "kept", EC).await.expect("is created");
    write_private(&group.path("second-secret"), "the secret of a second cloning domain");
    group.json(0, &["domain", "add", "second", "--secret-file", "second-secret"]).await;
    // With the error that the member waits for, if it has to. The third decryption is that of the added domains.
    for (rule, obstacle) in [
        ("C_GenerateKeyPair fail 0x30 times 1", None),
        ("C_GenerateKeyPair fail 0x30", Some("C_GenerateKeyPair returned")),
        ("C_Decrypt fail 0x30 times 1", None),
        ("C_DecryptInit fail 0x80000001", Some("C_DecryptInit returned")),
        ("C_Decrypt disconnect 0x32 from 3", Some("C_Decrypt returned")),
    ] {
        group.stop(0).await;
        group.members[0].set_token_faults(rule);
        group.spawn(0);
        let member = &group.members[0];
        if let Some(obstacle) = obstacle {
            wait_logged([member], &[Event::WaitingForToken.code(), obstacle]).await;
            member.set_token_faults("");
        }
        group.wait_in_sync().await;
        check_usable(&member.socket, &key, member.id, &[]).await;
    }
    // A vendor's policy that forbids these key pairs is no outage, but cloning needs them.
    group.stop(0).await;
    group.members[0].set_token_faults("C_GenerateKeyPair fail 0x80000001");
    let exit = if replication() == Replication::Cloning { Exit::CheckFailed } else { Exit::Done };
    keyraft_tests::commands::run(&group, 0, "check", exit).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_pin_is_not_tried_again_and_the_so_pin_unlocks() {
    let mut group = Group::form(&[Embedded]).await;
    let key = create_at(&group.members[0].socket, "kept", EC).await.expect("is created");
    group.stop(0).await;
    let pin = group.members[0].dir.join("pin");
    write_private(&pin, "wrong-pin");
    for _ in 0..11 {
        assert_eq!(group.run(0, &["serve"]).await.code, i32::from(Exit::CheckFailed.code()));
    }
    write_private(&pin, PIN);
    group.json(0, &["check"]).await;

    for number in 0..10 {
        write_private(&pin, &format!("wrong-pin-{number}"));
        group.run(0, &["check"]).await;
    }
    write_private(&pin, PIN);
    assert!(group.run(0, &["check"]).await.text().contains("has locked its PIN"));
    group.json(0, &["recover", "--token-so-pin-file", "so-pin"]).await;
    group.start(0).await;
    group.wait_in_sync().await;
    check_usable(&group.members[0].socket, &key, group.members[0].id, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_keeps_running_while_its_token_is_away_and_then_reconnects() {
    let group = Group::form(&[Shim]).await;
    let member = &group.members[0];
    let key = create_at(&member.socket, "kept", EC).await.expect("is created");
    let process = member.process();
    // A token that still lists its slot, then one that is gone.
    for (rule, failed) in [
        ("C_SignInit fail 0x30", "C_SignInit"),
        ("C_EncryptInit fail 0x80000001", "C_EncryptInit"),
        ("C_EncryptInit fail 0x60", "CKR_KEY_HANDLE_INVALID"),
        ("* disconnect 0x30", "C_Initialize"),
    ] {
        member.set_token_faults(rule);
        wait_logged([member], &[Event::WaitingForToken.code(), failed]).await;
        assert_eq!(member.process(), process, "a new process would not help, and would not vote");
    }
    member.set_token_faults("");
    wait_logged([member], &["still fails its health check"]).await;
    group.wait_in_sync().await;
    check_usable(&member.socket, &key, member.id, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn start_logs_in_once_with_the_configured_pin_and_ignores_other_slots() {
    let mut group = Group::form(&[Protected]).await;
    group.stop(0).await;
    let member = &group.members[0];
    member.set_token_option("login", "\"pin\"");
    member.set_token_option("pin_file", "\"pin\"");
    write_private(&member.dir.join("pin"), "wrong-pin");
    // A vendor's own code for a wrong PIN must not be taken for an outage.
    member.set_token_faults("C_Login lie 0x80000001");
    let refused = group.run(0, &["serve"]).await;
    assert!(refused.text().contains("the token refuses the PIN"), "{}", refused.text());

    write_private(&member.dir.join("pin"), PIN);
    // SoftHSM lists its free slot after the member's.
    member.set_token_faults("C_GetTokenInfo fail 0x32 from 2 times 1\nC_Login fail 0x30 from 2");
    group.start(0).await;
    group.wait_in_sync().await;
    let log = group.members[0].log();
    assert!(!log.contains(Event::MemberRestarted.code()), "{log}");

    // The same code from a device that is not ready, which does not count the attempt.
    group.stop(0).await;
    group.members[0].set_token_faults("C_Login fail 0x80000001");
    group.spawn(0);
    wait_logged([&group.members[0]], &[Event::WaitingForToken.code(), "C_Login"]).await;
    group.members[0].set_token_faults("");
    group.wait_in_sync().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_token_is_created_while_a_slot_that_may_have_it_fails() {
    let mut group = Group::form(&[Shim]).await;
    group.stop(0).await;
    // The member's slot is the first of two.
    let rules = [1, 3, 5, 7].map(|call| format!("C_GetTokenInfo fail 0x32 from {call} times 1"));
    group.members[0].set_token_faults(&rules.join("\n"));
    let refused = group.run(0, &["recover", "--create-token", "--token-so-pin-file", "so-pin"]).await;
    group.members[0].set_token_faults("");
    group.json(0, &["check"]).await;
    assert!(refused.text().contains("may exist"), "{}", refused.text());
}

/// The library of the token reads its environment, so the member runs in a copy of this process.
#[tokio::test(flavor = "multi_thread")]
async fn member_in_a_program_reconnects_to_its_token() {
    let Some(rules) = std::env::var_os("KEYRAFT_SHIM_RULES") else {
        let group = Group::prepare(&[Protected]);
        let dir = &group.members[0].dir;
        let mut test = tokio::process::Command::new(std::env::current_exe().expect("has a path"));
        test.args(["--exact", "faults::token_outage::member_in_a_program_reconnects_to_its_token"])
            .kill_on_drop(true);
        test.env("KEYRAFT_SHIM_RULES", dir.join("rules")).env("SOFTHSM2_CONF", dir.join("softhsm2.conf"));
        let output = test.output().await.expect("runs");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
        return;
    };
    let rules = std::path::PathBuf::from(rules);
    let shim = std::env::current_exe().expect("has a path").with_file_name("libkeyraft_shim.so");
    let options = MemberOptions::new(rules.with_file_name("data"), format!("127.0.0.1:{}", free_port()))
        .without_recovery_key()
        .token_library(shim, "token-a")
        .token_pin(PIN)
        .domain("test", "a secret of the tests, long enough");
    let member = options.create_group("test").await.expect("creates a group");
    let key = member.group().generate(KeySpec::ec_p256()).await.expect("generates");
    write_private(&rules, "C_SignInit disconnect 0x30");
    assert!(key.sign("message").await.is_err());
    write_private(&rules, "");
    let signature = eventually(async || key.sign("message").await.map_err(|error| error.to_string())).await;
    key.verify("message", signature).await.expect("is valid");
    member.stop().await;
}
