//! Applications that run for months, like web servers: idle for days, forked, and started while no member is
//! running. None of them has to log in again or to be restarted.

use keyraft_core::clock::Clock;
use keyraft_core::limits;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::{Target, add_client, group, set_user_pin};
use keyraft_tests::group::write_private;
use keyraft_tests::test_application::{TestApplication, client_command_with_config, log_in, program};
use keyraft_tests::{Group, eventually, root};
use std::process::Command;
use std::time::Duration;

/// CKR_USER_NOT_LOGGED_IN
const NOT_LOGGED_IN: &str = "0x101";
/// CKR_USER_ALREADY_LOGGED_IN
const ALREADY_LOGGED_IN: &str = "0x100";
/// More calls than members, so that each member receives some.
const CALLS: usize = 12;

async fn restart(group: &mut Group, clocks: &[(usize, &'static str)]) {
    for (index, clock) in clocks {
        group.kill(*index);
        group.members[*index].clock = Some(*clock);
    }
    for (index, _) in clocks {
        group.start(*index).await;
    }
    group.wait_in_sync().await;
}

#[tokio::test]
async fn a_login_lasts_as_long_as_its_session() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let dir = add_client(&group).await;
    let (mut application, session) = log_in(&dir.join("client.toml"));
    let key = application.request_ok(&format!("ec {session} token months"));
    let sign = format!("sign {session} {key}");
    let signs_everywhere =
        |application: &mut TestApplication| (0..CALLS).for_each(|_| drop(application.request_ok(&sign)));
    signs_everywhere(&mut application);
    // A worker of a web server runs as another user, without the environment variable for the configuration.
    assert_eq!(application.request_ok(&format!("fork {session} {key} other-user")), "63");
    // A daemon closes the files of its parent, and opens others.
    assert_eq!(application.request_ok(&format!("fork {session} {key} daemon")), "63");

    // The clock of one member is wrong by more than a day. Applications are not affected, and the operator is
    // informed.
    for (offset, deviation) in [("+1530m", "25 h ahead"), ("-1530m", "25 h behind")] {
        restart(&mut group, &[(1, offset)]).await;
        signs_everywhere(&mut application);
        let finding = format!("the clock of m2 ('b') is {deviation}");
        // The clock is part of a health report, which is left out if it is late.
        eventually(async || {
            let findings = group.json(0, &["status"]).await["findings"].to_string();
            let check = group.run(2, &["check"]).await.text();
            let is_reported = findings.contains(&finding) && check.contains(&finding);
            is_reported.then_some(()).ok_or(format!("{findings}\n{check}"))
        })
        .await;
    }

    // After 40 idle days. New certificates and tickets are also valid for machines whose clocks are behind.
    restart(&mut group, &[(0, "+40d"), (1, "+40d"), (2, "+40d")]).await;
    signs_everywhere(&mut application);
    let late_dir = group.path("late");
    group.json(0, &["client", "add", "late", "--out", &late_dir.display().to_string()]).await;
    group.wait_applied().await;
    let (mut late_application, session) = log_in(&late_dir.join("client.toml"));
    late_application.request_ok(&format!("sign {session} {key}"));
    // Apache finalizes the module before it forks its workers.
    assert_eq!(late_application.request_ok("fork-as-other-user finalized"), "1");
}

#[tokio::test]
async fn unanswered_login_is_executed_later() {
    let mut group = Group::form(&[Embedded; 2]).await;
    set_user_pin(&group).await;
    let target = Target::group_as("short waits", &group, "client.toml", 0..2, "timeout_ms = 3000");
    let start = || TestApplication::with_config(&config_of(&target));
    let mut first = start();
    let session = first.login();
    let key = first.request_ok(&format!("ec {session} token later"));
    let (mut correct, mut new, mut logged_out, mut corrected) = (start(), start(), start(), start());
    for application in [&mut correct, &mut logged_out, &mut corrected] {
        application.login();
        application.request_ok("restart");
    }
    let sessions = [&mut correct, &mut new, &mut logged_out, &mut corrected]
        .map(|application| application.request_ok("open"));
    (0..2).for_each(|index| group.kill(index));

    // libp11 does not retry a failed C_Login.
    correct.send(&format!("login {}", sessions[0]));
    logged_out.send(&format!("login {}", sessions[2]));
    let unchecked = [
        new.request_error(&format!("login {}", sessions[1])),
        corrected.request_error(&format!("login {} no-such-pin", sessions[3])),
    ];
    assert_eq!(unchecked, ["0x32"; 2], "CKR_DEVICE_REMOVED, because no member has accepted these PINs");
    for application in [&mut correct, &mut logged_out] {
        application.receive_ok("login");
    }
    corrected.request_ok(&format!("login {}", sessions[3]));
    assert_eq!(
        corrected.request_error(&format!("login {}", sessions[3])),
        ALREADY_LOGGED_IN,
        "the login with the same PIN is pending"
    );
    assert!(
        correct.request(&format!("sign {} {key}", sessions[0])).starts_with("error"),
        "no member is running"
    );
    logged_out.request_ok(&format!("logout {}", sessions[2]));
    for index in 0..2 {
        group.start(index).await;
    }
    group.wait_in_sync().await;
    correct.request_ok(&format!("sign {} {key}", sessions[0]));
    corrected.request_ok(&format!("sign {} {key}", sessions[3]));
    new.login();
    assert!(
        logged_out.request(&format!("sign {} {key}", sessions[2])).starts_with("error"),
        "C_Logout discards the PIN"
    );
}

/// The configuration of these applications.
fn config_of(target: &Target) -> std::path::PathBuf {
    target.environment[0].1.clone().into()
}

async fn set_pin(group: &Group, role: &str, pin: &str) {
    let path = group.path("changed-pin");
    write_private(&path, pin);
    group.json(0, &["pin", "set", "--role", role, "--pin-file", &path.display().to_string()]).await;
}

#[tokio::test]
async fn pin_change_by_another_application_ends_the_login() {
    let group = group(Embedded).await;
    let target = Target::group("changed PINs", &group);
    let start = || TestApplication::with_config(&config_of(&target));
    let (mut changing, mut idle, mut officer) = (start(), start(), start());
    let (changing_session, idle_session, officer_session) =
        (changing.login(), idle.login(), officer.request_ok("open"));
    officer.request_ok(&format!("login-so {officer_session} {}", target.so_pin));
    set_pin(&group, "user", "another-pin").await;
    // The first refused call ends the login, whatever the call is.
    assert_eq!(changing.request_error(&format!("aes {changing_session} token changed")), NOT_LOGGED_IN);
    assert_eq!(changing.request_ok(&format!("state {changing_session}")), "2", "CKS_RW_PUBLIC_SESSION");
    changing.request_ok(&format!("login {changing_session} another-pin"));
    let key = changing.request_ok(&format!("aes {changing_session} token changed"));
    // C_Login detects it as well.
    idle.request_ok(&format!("login {idle_session} another-pin"));
    idle.request_ok(&format!("encrypt {idle_session} {key}"));
    assert_eq!(idle.request_error(&format!("login {idle_session} another-pin")), ALREADY_LOGGED_IN);

    // An operation that only the user may execute does not end the security officer's login.
    assert_eq!(officer.request_error(&format!("encrypt {officer_session} {key}")), NOT_LOGGED_IN);
    assert_eq!(officer.request_ok(&format!("state {officer_session}")), "4", "CKS_RW_SO_FUNCTIONS");
    set_pin(&group, "so", "another-so-pin").await;
    assert_eq!(officer.request_error(&format!("init-pin {officer_session} third-pin")), NOT_LOGGED_IN);
    assert_eq!(officer.request_ok(&format!("state {officer_session}")), "2", "CKS_RW_PUBLIC_SESSION");
    officer.request_ok(&format!("login-so {officer_session} another-so-pin"));
    officer.request_ok(&format!("init-pin {officer_session} third-pin"));
}

/// With fencing, searches are not answered without a quorum, because they could return deleted objects.
#[tokio::test]
async fn fenced_group_refuses_searches_without_a_quorum() {
    let mut group = group(Embedded).await;
    group.json(0, &["option", "set", "isolated_service", "fence"]).await;
    let target = Target::group_as("a fenced group", &group, "client.toml", 0..3, "timeout_ms = 3000");
    let (mut application, session) = log_in(&config_of(&target));
    let key = application.request_ok(&format!("ec {session} token fenced"));
    application.request_ok(&format!("sign {session} {key}"));
    (1..3).for_each(|index| group.kill(index));
    // The primary grants leases until its own lease of Raft has ended.
    tokio::time::sleep(limits::LEASE * 3).await;
    assert_eq!(application.request_error(&format!("find {session} unknown")), "0x30", "CKR_DEVICE_ERROR");
    assert_eq!(application.request_error(&format!("find {session} fenced")), "0x30", "CKR_DEVICE_ERROR");
}

/// Programs query all tokens several times, including those that they do not use.
#[tokio::test]
async fn token_info_is_returned_without_members() {
    let mut group = Group::form(&[Embedded; 2]).await;
    let dir = add_client(&group).await;
    let mut application = TestApplication::with_config(&dir.join("client.toml"));
    let serial = application.request_ok("serial");
    (0..2).for_each(|index| group.kill(index));
    // Until then the module returns the previous answer without asking a member.
    tokio::time::sleep(limits::TOKEN_INFO_REUSE).await;
    let start = Clock.now();
    assert_eq!(application.request_ok("serial"), serial);
    assert!(start.elapsed() >= limits::TOKEN_INFO, "the members had too little time to return");
    assert_eq!(application.request_ok("serial"), serial);
    assert_eq!(application.request_ok("fork-as-other-user"), "1", "a forked child inherits the token info");
}

/// A program that gets no token information does not find the token at all.
#[tokio::test]
async fn new_process_finds_the_token_after_its_first_connection_timed_out() {
    let group = Group::form(&[Embedded; 2]).await;
    let dir = add_client(&group).await;
    (0..2).for_each(|index| group.pause(index));
    let mut application = TestApplication::with_config(&dir.join("client.toml"));
    application.send("serial");
    tokio::time::sleep(limits::CONNECT + Duration::from_millis(800)).await;
    (0..2).for_each(|index| group.resume(index));
    assert!(!application.receive_ok("serial").is_empty());
}

#[tokio::test]
async fn user_without_socket_access_is_refused_at_once() {
    if !root("becoming another user") {
        return;
    }
    let group = Group::form(&[Embedded]).await;
    set_user_pin(&group).await;
    let target = Target::group("a socket for others", &group);
    let stderr = group.path("stderr");
    let mut command = client_command_with_config(Command::new(program()), &config_of(&target), "commands");
    command.env("KEYRAFT_DEBUG", "1").stderr(std::fs::File::create(&stderr).expect("is created"));
    let mut application = TestApplication::start(command);
    assert_eq!(application.request_ok("fork-as-other-user"), "2");
    let stderr = std::fs::read_to_string(&stderr).expect("was written");
    assert!(stderr.contains("member.socket_users"), "{stderr}");
}

#[tokio::test]
async fn new_process_works_without_a_quorum() {
    let mut group = group(Embedded).await;
    let target = Target::group("a lost quorum", &group);
    let start = || TestApplication::with_config(&config_of(&target));
    let mut first = start();
    let session = first.login();
    let key = first.request_ok(&format!("ec {session} token new"));
    group.wait_applied().await;
    (1..3).for_each(|index| group.kill(index));
    tokio::time::sleep(limits::QUORUM_WAIT).await;
    let mut application = start();
    let session = application.login();
    assert!(application.request_ok(&format!("find {session} new")).contains(&key));
    application.request_ok(&format!("sign {session} {key}"));
}
