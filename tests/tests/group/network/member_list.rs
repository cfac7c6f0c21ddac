//! Applications without a host configuration use the members that the group lists, and `status` names those that
//! cannot.

use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::{Target, add_client, set_user_pin};
use keyraft_tests::commands::form_with_spare;
use keyraft_tests::group::free_port;
use keyraft_tests::test_application::{config_with, log_in};
use keyraft_tests::{Group, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn applications_that_know_one_member_survive_its_loss_or_are_named_by_status() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let web = add_client(&group).await;
    let address = group.status(0).await.members[0].address.clone();
    let (direct, alias) = (format!("members = ['{address}']"), address.replace("127.0.0.1", "localhost"));
    let (mut running, session) = log_in(&config_with(&web, "direct", &direct));
    let key = running.request_ok(&format!("ec {session} token key"));
    let sign = |session: &str| format!("sign {session} {key}");
    let (mut behind_nat, nat_session) = log_in(&config_with(&web, "nat", &format!("members = ['{alias}']")));
    let (mut fixed, fixed_session) =
        log_in(&config_with(&web, "fixed", &format!("{direct}\nfixed_members = true\ntimeout_ms = 5000")));
    Target::group_as("one socket", &group, "socket.toml", 1..2, "");
    let (mut local, _) = log_in(&group.path("socket.toml"));

    let wait_for_dependents = async |group: &Group, expected: &[&str]| {
        eventually(async || {
            let output = group.run(2, &["--json", "status"]).await;
            let status: serde_json::Value =
                serde_json::from_str(&output.stdout).map_err(|e| e.to_string())?;
            let rows = status["dependent_applications"].as_array().into_iter().flatten();
            let found: Vec<_> =
                rows.map(|row| format!("{} {}", row["member"], row["reason"]).replace('"', "")).collect();
            let first_line = status["summary"].as_str().unwrap_or_default();
            let is_shown = first_line
                .starts_with("OK, no redundancy: 3 of 3 members in sync; if m1 fails, the application")
                && status["well"] == false;
            if found == expected && is_shown && output.code == 0 { Ok(()) } else { Err(output.text()) }
        })
        .await;
    };
    wait_for_dependents(&group, &["m1 fixed-list", "m2 one-socket"]).await;
    local.kill();
    wait_for_dependents(&group, &["m1 fixed-list"]).await;
    // As after the other member of the list has moved, or was removed.
    let third = group.status(0).await.members[2].address.clone();
    let outdated = format!("members = ['127.0.0.1:{}', '{third}']\nfixed_members = true", free_port());
    let (mut outdated, outdated_session) = log_in(&config_with(&web, "outdated", &outdated));
    for _ in 0..40 {
        outdated.request_ok(&sign(&outdated_session));
    }
    wait_for_dependents(&group, &["m1 fixed-list", "m3 fixed-list"]).await;

    group.kill(0);
    running.request_ok(&sign(&session));
    behind_nat.request_ok(&sign(&nat_session));
    assert_eq!(fixed.request_error(&sign(&fixed_session)), "0x32", "CKR_DEVICE_REMOVED");
    let (mut restarted, restarted_session) = log_in(&group.path("direct/client.toml"));
    restarted.request_ok(&sign(&restarted_session));
}

#[tokio::test(flavor = "multi_thread")]
async fn application_that_is_idle_while_the_group_grows_is_named_until_its_next_call() {
    let mut group = form_with_spare(1).await;
    set_user_pin(&group).await;
    group.json(0, &["client", "add", "web", "--out", &group.path("web").display().to_string()]).await;
    let (mut idle, session) = log_in(&group.path("web/client.toml"));
    let sign = format!("sign {session} {}", idle.request_ok(&format!("ec {session} token key")));

    assert_eq!(group.join(1, 0, &["--create-token", "--token-so-pin-file", "so-pin"]).await.code, 0);
    group.start(1).await;
    group.wait_in_sync().await;
    let is_named =
        async || group.run(0, &["status"]).await.text().contains("the application web fails if m1 does");
    assert!(is_named().await);
    idle.request_ok(&sign);
    assert!(!is_named().await);
    group.kill(0);
    idle.request_ok(&sign);
}
