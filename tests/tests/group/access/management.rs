//! The commands for operators on other machines, and `settings push`.

use super::audit::wait_for_record;
use keyraft_client::operator_folder::OperatorFolder;
use keyraft_client::{CallError, Connection};
use keyraft_core::events::Event;
use keyraft_engine::audit::Outcome;
use keyraft_node::exit::Exit;
use keyraft_protocol::{ClientRequest, FailureKind};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{remove_member, run_json};
use keyraft_tests::logs::wait_for_event;
use keyraft_tests::{Group, STEP_LIMIT, eventually};
use serde_json::{Value, json};
use std::fs;

async fn assert_fails(group: &Group, line: &str, exit: Exit, why: &str) {
    let output = group.run(0, &line.split(' ').collect::<Vec<_>>()).await;
    assert!(output.code == i32::from(exit.code()) && output.stderr.contains(why), "{line}: {output:?}");
}

/// Runs `client add` or `operator add`, and returns the new folder.
async fn add(group: &Group, line: &str, folder: &str) -> String {
    let folder = group.path(folder).display().to_string();
    run_json(group, &format!("{line} --out {folder}")).await;
    folder
}

#[tokio::test]
async fn operator_manages_the_group_until_it_is_removed() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let ann = add(&group, "operator add ann", "ann").await;
    let members = group.status(0).await.members;
    // The first member must know this operator when it returns.
    assert_eq!(run_json(&group, "operator list").await["operators"][0]["operator"], "ann");
    group.stop(0).await;
    for command in
        ["status", "option set weak_keys allow", "key create aes:256 --label k", "host-config create web"]
    {
        run_json(&group, &format!("--operator {ann} {command}")).await;
    }
    let bob = add(&group, &format!("--operator {ann} operator add bob"), "bob").await;
    let explained = run_json(&group, &format!("--operator {bob} explain --client operator:ann")).await;
    assert!(explained.to_string().contains("host-config create"), "{explained}");
    assert_fails(&group, &format!("--operator {ann} check"), Exit::Usage, "--via").await;
    let options = keyraft::ConnectOptions::new().operator(&ann).expect("reads the folder");
    let session = keyraft::Group::connect_with(options).expect("connects");
    session.host_config("web").await.expect("exists").add_member("b").await.expect("adds it");

    // A certificate of the group's CA is not enough for a member that the folder does not list.
    let list = format!("{bob}/members.txt");
    let second = fs::read_to_string(&list).expect("reads").lines().nth(1).expect("has three").to_string();
    fs::write(list, second).expect("writes");
    let at_third = format!("--operator {bob} --via {} status", members[2].address);
    assert_fails(&group, &format!("{at_third} --timeout 2"), Exit::Unreachable, "not in the list").await;
    run_json(&group, &format!("--operator {bob} operator refresh")).await;
    run_json(&group, &at_third).await;

    // An open connection is refused from the next request on.
    let credentials = OperatorFolder::read(ann.as_ref()).expect("reads the folder").credentials;
    let mut open = Connection::open_remote(&members[1].address, &credentials, STEP_LIMIT).expect("connects");
    assert_fails(&group, &format!("--operator {bob} operator remove ann"), Exit::NotFinal, "m1 ('a')").await;
    match open.call(&ClientRequest::Clients, STEP_LIMIT).expect_err("was removed") {
        CallError::Failed(failure) => assert_eq!(failure.kind, FailureKind::Forbidden),
        error => assert!(matches!(error, CallError::Lost(_)), "{error}"),
    }

    // A member that has missed the removal still accepts the connection, but executes nothing.
    group.kill(1);
    group.kill(2);
    group.start(0).await;
    let stale = format!("--operator {ann} --via {} --timeout 4", members[0].address);
    assert_fails(&group, &format!("{stale} key list"), Exit::TryAgain, "no quorum confirms the operator")
        .await;
    // Its status needs no quorum, because that is when operators need it.
    let status = eventually(async || {
        let status = group.run(0, &format!("{stale} status").split(' ').collect::<Vec<_>>()).await;
        if status.stdout.starts_with("STARTING") { Err(status.text()) } else { Ok(status) }
    })
    .await;
    assert!(status.stdout.contains("1 of 3 voters answer"), "{}", status.text());
    group.start(1).await;
    run_json(&group, "operator list").await;
    assert_fails(&group, &format!("{stale} status"), Exit::Refused, "the operator 'ann'").await;
}

/// The group, an operator's folder, and the address of the removed member. The primary may close its
/// connections before the member has learned that its removal is committed. Then another group is formed.
async fn group_with_a_member_that_knows_of_its_removal() -> (Group, String, String) {
    for _ in 0..10 {
        let group = Group::form(&[Embedded; 3]).await;
        let ann = add(&group, "operator add ann", "ann").await;
        let address = group.status(0).await.members[2].address.clone();
        remove_member(&group, "m3").await;
        run_json(&group, &format!("--operator {ann} operator list")).await;
        if group.status(2).await.members.len() == 2 {
            return (group, ann, address);
        }
    }
    panic!("ten removed members in a row did not learn of their removal");
}

#[tokio::test]
async fn member_that_knows_of_its_removal_does_not_answer_operators() {
    let (group, ann, address) = group_with_a_member_that_knows_of_its_removal().await;
    let at_removed = format!("--operator {ann} --via {address} --timeout 3 status");
    assert_fails(&group, &at_removed, Exit::Unreachable, "operator refresh").await;
    // Each command begins at a random member of the folder.
    for _ in 0..6 {
        let status = run_json(&group, &format!("--operator {ann} status")).await;
        assert!(status["answered_by"] == "m1" || status["answered_by"] == "m2", "{status}");
        assert_eq!(status["can_change"], true, "{status}");
    }
}

#[tokio::test]
async fn other_certificates_do_not_make_an_operator() {
    let (group, other) = (Group::form(&[Embedded]).await, Group::form(&[Embedded]).await);
    // All four have the same name.
    let former = add(&group, "operator add ann", "former").await;
    run_json(&group, "operator remove ann").await;
    let current = add(&group, "operator add ann", "current").await;
    let application = add(&group, "client add ann", "application").await;
    let foreign = add(&other, "operator add ann", "foreign").await;
    for (folder, exit, why) in [
        (former, Exit::Refused, "is not one that this member knows"),
        (application, Exit::Refused, "may not send this request"),
        (foreign, Exit::Refused, "another group"),
    ] {
        for file in ["members.txt", "authority.pem"] {
            fs::copy(format!("{current}/{file}"), format!("{folder}/{file}")).expect("copies");
        }
        assert_fails(&group, &format!("--operator {folder} --timeout 3 operator list"), exit, why).await;
    }
    wait_for_event(&group, 0, Event::CertificateRefused, "is not one that this member knows").await;
    wait_for_event(&group, 0, Event::RequestRefused, "ann").await;
    wait_for_record(&group, "client:ann", "operator request", Outcome::Refused).await;
    run_json(&group, &format!("--operator {current} operator list")).await;
}

#[tokio::test]
async fn settings_are_pushed_to_another_group() {
    let (mut source, target) = (Group::form(&[Embedded; 2]).await, Group::form(&[Embedded]).await);
    let folder = add(&target, "operator add ann", "ann").await;
    // The variable selects the group, unless the command line names a member, as all further commands do.
    let mut by_variable = std::process::Command::new(keyraft_tests::group::program());
    by_variable.args(["host-config", "create", "old"]).env("KEYRAFT_OPERATOR", &folder);
    assert!(by_variable.output().expect("runs").status.success());
    source.environment.push(("KEYRAFT_OPERATOR".into(), folder.clone()));
    for change in ["create db", "create web --call-deadline 9s", "add-server web b", "add-server web a"] {
        run_json(&source, &format!("host-config {change}")).await;
    }
    run_json(&source, "option set weak_keys allow").await;
    run_json(&target, "host-config create web").await;
    add(&target, "client add shop --host-config old", "shop").await;
    let names = async |group| {
        let listed = run_json(group, "host-config list").await;
        listed["host_configs"]
            .as_array()
            .expect("a list")
            .iter()
            .map(|config| config["name"].clone())
            .collect::<Value>()
    };

    let push = format!("settings push --to {folder}");
    assert_fails(&target, &push, Exit::Refused, "belongs to this group").await;
    assert_fails(&source, &format!("{push} --mirror"), Exit::Refused, "the client 'shop' uses it").await;
    let planned = run_json(&source, &format!("{push} --dry-run")).await;
    assert_eq!(planned["changes"][1]["new"], json!(["deadline: 9s", "plain servers: m1 ('a')"]));
    assert!(planned["warnings"].to_string().contains("has no member 'b'"), "{planned}");
    assert_eq!(names(&target).await, json!(["old", "web"]));

    assert_eq!(run_json(&source, &push).await["changes"], planned["changes"]);
    assert_eq!(run_json(&source, &push).await["changes"], json!([]));
    assert_eq!(run_json(&target, "option list").await["weak_keys"], "allow");
    assert_eq!(names(&target).await, json!(["db", "old", "web"]));
    assert_eq!(names(&source).await, json!(["db", "web"]));

    run_json(&target, "client set shop --host-config web").await;
    run_json(&source, &format!("{push} --mirror")).await;
    assert_eq!(names(&target).await, json!(["db", "web"]));
}
