//! Applications on other machines: they authenticate with a certificate over TCP, and lose all access when
//! they are removed.

use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::add_client;
use keyraft_tests::test_application::{client_command, log_in, program};
use keyraft_tests::{Group, eventually};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

/// CKR_FUNCTION_REJECTED
const REJECTED: &str = "0x200";

/// A group with a user's PIN, and the directory of its client "web".
async fn group_with_client() -> (Group, std::path::PathBuf) {
    let group = Group::form(&[Embedded; 3]).await;
    let dir = add_client(&group).await;
    (group, dir)
}

/// Waits until a member has applied the changes of many more rounds of the application.
async fn wait_for_changes(group: &Group, at: usize) {
    let before = group.status(at).await.applied.0;
    eventually(async || match group.status(at).await.applied.0 - before {
        50.. => Ok(()),
        count => Err(format!("{count} new entries")),
    })
    .await;
}

#[tokio::test]
async fn remote_application_survives_the_loss_of_the_primary() {
    let (mut group, dir) = group_with_client().await;
    let mut process =
        client_command(Command::new(program()), &dir, "rounds").current_dir(&dir).spawn().expect("starts");
    wait_for_changes(&group, 0).await;
    let primary = group.primary(0).await;
    group.kill(primary);
    wait_for_changes(&group, (primary + 1) % 3).await;
    std::fs::write(dir.join("stop"), "").expect("is written");
    let status = tokio::task::spawn_blocking(move || process.wait().expect("ends")).await.expect("no panic");
    assert!(status.success(), "the application failed: {status}");
}

#[tokio::test]
async fn removed_application_is_refused_at_once_and_permanently() {
    let (group, dir) = group_with_client().await;
    let mode =
        |name: &str| std::fs::metadata(dir.join(name)).expect("was written").permissions().mode() & 0o777;
    assert_eq!((mode("key.pem"), mode("")), (0o600, 0o700));

    // A name can only have one key.
    let other_dir = group.path("other");
    let duplicate = group.run(0, &["client", "add", "web", "--out", &other_dir.display().to_string()]).await;
    duplicate.assert_error(Exit::Refused, "a client 'web' already exists");
    assert!(!other_dir.join("key.pem").exists(), "no key is written without a certificate");
    let invalid =
        group.run(0, &["client", "add", "No Name", "--out", &other_dir.display().to_string()]).await;
    assert_eq!(invalid.code, i32::from(Exit::Usage.code()), "{}", invalid.text());

    let (mut application, session) = log_in(&dir.join("client.toml"));
    let key = application.request_ok(&format!("ec {session} token web-key"));
    let sign = format!("sign {session} {key}");
    application.request_ok(&sign);
    // Each thread has its own connection, and so has a forked child. All bits of its result are set.
    assert_eq!(application.request_ok(&format!("threads 8 3 {key}")), "8");
    assert_eq!(application.request_ok(&format!("fork {session} {key}")), "63");
    let listed = group.json(2, &["client", "list"]).await;
    assert_eq!(listed["clients"][0]["client"], "web", "{listed}");

    group.json(2, &["client", "remove", "web"]).await;
    group.wait_applied().await;
    let answer = application.wait_for_answer(&sign, "error");
    assert!(answer.contains(REJECTED), "the open connection: {answer}");
    eventually(async || {
        let new = client_command(Command::new(program()), &dir, "steps").output().expect("runs");
        let stderr = String::from_utf8_lossy(&new.stderr).into_owned();
        if !new.status.success() && stderr.to_lowercase().contains("reject") { Ok(()) } else { Err(stderr) }
    })
    .await;
    let logs: String = group.members.iter().map(|member| member.log()).collect();
    assert!(logs.lines().any(|line| line.contains("KR1306") && line.contains("the client 'web'")), "{logs}");
    let missing = group.run(0, &["client", "remove", "web"]).await;
    assert_eq!(missing.code, i32::from(Exit::NotFound.code()), "{}", missing.text());

    // The same name can be used with another key. The old key is still refused.
    let new_dir = group.path("fresh");
    group.json(0, &["client", "add", "web", "--out", &new_dir.display().to_string()]).await;
    group.wait_applied().await;
    let (mut returned, session) = log_in(&new_dir.join("client.toml"));
    returned.request_ok(&format!("sign {session} {key}"));
    assert!(application.request(&sign).contains(REJECTED));
}

#[tokio::test]
async fn library_connects_with_the_file_of_client_add() -> Result<(), keyraft::Error> {
    let (group, dir) = group_with_client().await;
    let options = keyraft::ConnectOptions::from_file(dir.join("client.toml"))?;
    let with_pin = keyraft::Group::connect_with(options.clone().pin(keyraft_tests::clients::PIN))?;
    let key = with_pin.generate(keyraft::KeySpec::ec_p256().label("web")).await?;
    let signature = key.sign("message").await?;

    group.json(0, &["client", "set", "web", "--login", "certificate"]).await;
    group.wait_applied().await;
    let without_pin = keyraft::Group::connect_with(options.pin(""))?;
    without_pin.find("web").await?.verify("message", signature).await
}
