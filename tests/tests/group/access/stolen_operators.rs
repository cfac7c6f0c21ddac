//! The suspension and the removal of operators, and operators that create their own keys.

use super::approvals::{RULE, approve, ask, form, run_approved};
use super::audit::wait_for_record;
use keyraft_engine::audit::Outcome;
use keyraft_node::exit::Exit::{Done, NotFinal, NotFound, Refused, Usage};
use keyraft_tests::Group;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::{check_success, finish};
use keyraft_tests::commands::{make_primary, run, run_all, run_json};
use serde_json::{Value, json};
use std::process::Command;

const P256: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";

/// Runs a script in the group's directory, and returns its output.
pub(super) fn shell(group: &Group, script: &str) -> String {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(group.path(""));
    finish(command).and_then(check_success).expect(script).stdout
}

/// Writes FOLDER/key.pem and FOLDER.csr.
fn request(group: &Group, folder: &str, options: &str) {
    let files = format!("-keyout {folder}/key.pem -out {folder}.csr");
    shell(group, &format!("mkdir {folder}; openssl req -new {options} -nodes -subj /CN=any {files}"));
}

async fn assert_suspended(group: &Group, folder: &str, line: &str) {
    let refusal = run(group, 0, &format!("--operator {folder} {line}"), Refused).await;
    assert!(refusal.contains("is suspended") && refusal.contains("keyraft operator resume"), "{refusal}");
}

async fn suspended(group: &Group) -> Value {
    run_json(group, "status").await["suspended_operators"].take()
}

#[tokio::test]
async fn one_approver_suspends_an_operator_with_its_requests_and_approvals() {
    let mut group = form(1).await;
    run_all(&group, "", &format!("operator add joe --out joe\n{RULE}"), Done).await;
    let options = keyraft::ConnectOptions::new().operator(group.path("ann")).expect("reads the folder");
    let connected = keyraft::Group::connect_with(options).expect("connects");
    connected.keys().await.expect("is not suspended yet");
    let own = ask(&group, "--operator ann key unprotect root --partition ca").await;
    let other = ask(&group, "invite").await;
    for (who, request) in [("ann", &own), ("bob", &own), ("ann", &other), ("bob", &other)] {
        approve(&group, who, request).await;
    }
    assert!(run(&group, 0, "--operator joe operator suspend ann", Refused).await.contains("no approver"));
    run(&group, 0, "operator suspend nobody", NotFound).await;

    // One approver is read-only, and the other is limited to a partition.
    run_all(&group, "--operator ", "eve operator suspend ann\nbob operator suspend ann", Done).await;
    wait_for_record(&group, "operator:eve", "operator suspend", Outcome::Ok).await;
    connected.keys().await.expect_err("has lost its connection");
    group.stop(0).await;
    group.start(0).await;
    for line in ["status", "key list", "operator suspend bob", "operator add ann --replace --out ann-2"] {
        assert_suspended(&group, "ann", line).await;
    }
    assert_eq!(suspended(&group).await, json!(["ann"]));
    assert_eq!(run_json(&group, "operator list").await["operators"][0]["suspended"], true);
    run(&group, 0, &format!("approval show {}", own["request"]), NotFound).await;
    assert_eq!(ask(&group, "invite").await["request"], other["request"]);
    run_json(&group, &format!("approval cancel {}", other["request"])).await;

    run_approved(&group, "operator add ann --replace --out ann-3", "the TLS key").await;
    assert_suspended(&group, "ann-3", "status").await;
    run_approved(&group, "--operator eve operator resume ann", "resume the suspended operator 'ann'").await;
    run_all(&group, "", "--operator ann-3 key list\noperator resume ann", Done).await;
    run(&group, 0, "--operator ann key list", Refused).await;
}

#[tokio::test]
async fn suspension_says_whether_it_is_final_also_in_the_library() {
    let mut group = form(3).await;
    let options = keyraft::ConnectOptions::new().operator(group.path("ann")).expect("reads the folder");
    let admin = keyraft::Group::connect_with(options).expect("connects").admin();
    run(&group, 0, "--operator eve operator suspend bob", Refused).await;
    admin.suspend_operator("bob").await.expect("is final");
    assert_eq!(admin.suspended_operators().await.expect("lists"), ["bob"]);
    assert_suspended(&group, "bob", "key list --partition ca").await;
    admin.resume_operator("bob").await.expect("needs no approval without a rule");
    run_json(&group, "--operator bob key list --partition ca").await;
    group.kill(2);
    run(&group, 0, "operator suspend eve", NotFinal).await;
    assert!(admin.suspend_operator("bob").await.is_err_and(|error| error.to_string().contains("final")));
    assert_eq!(admin.suspended_operators().await.expect("lists"), ["bob", "eve"]);
}

#[tokio::test]
async fn operator_is_added_by_its_certificate_request() {
    let group = form(1).await;
    request(
        &group,
        "joe",
        &format!("{P256} -sha384 -addext nsComment=mine -addext basicConstraints=CA:TRUE"),
    );
    let added = run_json(&group, "operator add joe --csr joe.csr --out public --read-only").await;
    let digest = shell(&group, "openssl pkey -in joe/key.pem -pubout -outform DER | sha256sum");
    assert_eq!(added["key"], digest[..64]);
    assert_eq!(shell(&group, "ls public; cp public/* joe"), "authority.pem\ncertificate.pem\nmembers.txt\n");
    run_all(
        &group,
        "",
        "--operator joe status\noperator add joe --csr joe.csr --out public --read-only",
        Done,
    )
    .await;
    run(&group, 0, "--operator joe invite", Refused).await;

    for (folder, options) in [("rsa", "-newkey rsa:2048"), ("p384", &P256.replace("256", "384"))] {
        request(&group, folder, options);
        let refusal = run(&group, 0, &format!("operator add x --csr {folder}.csr --out x"), Usage).await;
        assert!(refusal.contains("not on the curve P-256"), "{refusal}");
    }
    run(&group, 0, "operator add x --csr joe/certificate.pem --out x", Usage).await;
    assert!(run(&group, 0, "operator add x --csr joe.csr --out x", Refused).await.contains("operator 'joe'"));

    run_json(&group, RULE).await;
    let sec1 =
        "mkdir joe-2; openssl ecparam -name prime256v1 -genkey -out joe-2/key.pem; chmod 600 joe-2/key.pem
        openssl req -new -key joe-2/key.pem -subj /CN=joe -outform DER -out joe-2.csr";
    shell(&group, sec1);
    let foreign = group
        .run(0, &Vec::from_iter("operator add joe --replace --csr joe-2.csr --out ann".split(' ')))
        .await;
    assert!(foreign.code != 0 && foreign.text().contains("already exists"), "{}", foreign.text());
    run_approved(&group, "operator add joe --replace --csr joe-2.csr --out joe-2", "the TLS key").await;
    run_json(&group, "--operator joe-2 status").await;
    let revoked = run(&group, 0, "operator add joe --replace --csr joe.csr --out joe", Refused).await;
    assert!(revoked.contains("revocation"), "{revoked}");
}

#[tokio::test]
async fn operator_gets_the_answer_that_ends_its_own_access_while_a_member_is_absent() {
    let mut group = Group::form(&[Embedded; 3]).await;
    make_primary(&group, 0).await;
    run_all(&group, "", "operator add ann --out ann", Done).await;
    // Without its confirmation, no change that waits for all members is answered.
    group.kill(2);
    group.run(0, &["option", "set", "isolated_service", "fence", "--timeout", "1"]).await;
    assert!(run_json(&group, "option list").await.to_string().contains("\"fence\""));
    run_all(&group, "--operator ann ", "operator add ann --replace --out ann-2", Done).await;
    run_all(&group, "--operator ann ", "operator list", Refused).await;
    run_all(&group, "--operator ann-2 ", "operator list\noperator remove ann", Done).await;
    assert_eq!(run_json(&group, "operator list").await["operators"], json!([]));
}

#[tokio::test]
async fn any_operator_replaces_its_own_key_within_its_limits_and_suspends_itself() {
    let group = form(1).await;
    run_json(&group, "operator set eve --partition default").await;
    let lines = "bob operator add bob --replace --out bob-2\neve operator add eve --replace --out eve-2";
    run_all(&group, "--operator ", lines, Done).await;
    let all = &run_json(&group, "operator list").await["operators"];
    assert_eq!(json!([all[1]["partitions"], all[2]["partitions"]]), json!([["ca"], ["default"]]));
    let lines =
        "approval set --required 2 --approvers bob,eve --partition ca\n--operator ann operator suspend ann";
    run_all(&group, "", lines, Done).await;
    assert_eq!(suspended(&group).await, json!(["ann"]));
}
