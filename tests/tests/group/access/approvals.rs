//! Commands that need the approval of several operators.

use super::audit::wait_for_record;
use super::stolen_operators::shell;
use keyraft_core::domain::AttributeValue;
use keyraft_engine::audit::Outcome;
use keyraft_node::exit::Exit::{self, Done, NeedsApproval, Refused};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{make_primary, run, run_all, run_json};
use keyraft_tests::group::write_private;
use keyraft_tests::rotation::wait_for_rotation;
use keyraft_tests::{Group, backups, eventually};
use serde_json::{Value, json};

pub(super) const RULE: &str = "approval set --required 2 --approvers ann,bob,eve";
const SIGN: &str = "key sign root --partition ca --in domain-secret --out root.sig";

pub(super) async fn form(members: usize) -> Group {
    let group = Group::form_recoverable(&vec![Embedded; members]).await;
    let lines = "partition create ca --keep-deleted 1d
        key create ec:p256 --label root --partition ca --protect
        operator add ann --out ann
        operator add bob --out bob --partition ca
        operator add eve --out eve --read-only";
    run_all(&group, "", lines, Done).await;
    group
}

/// Runs a command that has to wait, and returns its request.
pub(super) async fn ask(group: &Group, line: &str) -> Value {
    let output = group.run(0, &Vec::from_iter(line.split(' ').chain(["--json"]))).await;
    assert_eq!(output.code, i32::from(NeedsApproval.code()), "{line}: {}", output.text());
    serde_json::from_str(&output.stdout).expect(line)
}

pub(super) async fn approve(group: &Group, who: &str, request: &Value) -> Value {
    run_json(group, &format!("--operator {who} approval approve {}", request["request"])).await
}

pub(super) async fn run_approved(group: &Group, line: &str, shown: &str) {
    let request = ask(group, line).await;
    assert!(request["steps"].to_string().contains(shown), "{line}: {request}");
    assert_eq!(approve(group, "bob", &request).await["approved"], false, "{line}");
    assert_eq!(approve(group, "eve", &request).await["approved"], true, "{line}");
    run(group, 0, line, Done).await;
    assert_eq!(run_json(group, "approval list").await["requests"], json!([]), "{line}");
}

/// The script `dangerous-commands` has all others. The simulation has no second group, and no keys that sign a digest.
#[tokio::test]
async fn signature_of_a_digest_and_copy_to_another_group_run_after_one_request() {
    let (group, other) = (form(2).await, Group::form(&[Embedded]).await);
    run_json(&other, &format!("operator add source --out {}", group.path("other").display())).await;
    run_json(&group, RULE).await;
    make_primary(&group, 1).await;
    for (line, shown) in [
        (SIGN, "sign 32 bytes"),
        ("key csr root --partition ca --subject CN=root --out root.csr", "sign"),
        ("key copy root --partition ca --to other --to-partition default", "to the group"),
    ] {
        run_approved(&group, line, shown).await;
    }
}

#[tokio::test]
async fn approval_is_for_one_requester_and_one_signature_and_survives_a_failover_and_a_rotation() {
    let mut group = form(3).await;
    run_json(&group, &format!("{RULE} --partition ca")).await;
    let elsewhere =
        "key create ec:p256 --label tls\nkey sign tls --in domain-secret --out tls.sig\nkey delete tls";
    run_all(&group, "", elsewhere, Done).await;
    let by_ann = format!("--operator ann {SIGN}");
    let request = ask(&group, &by_ann).await;
    assert_eq!(request["objects"][0]["label"], "root");
    let as_root = run(&group, 0, &format!("approval approve {}", request["request"]), Refused).await;
    assert!(as_root.contains("is no approver"), "{as_root}");
    run(&group, 0, &format!("approval cancel {}", request["request"]), Refused).await;
    let first = group.status(0).await.members.remove(0).address;
    approve(&group, &format!("ann --via {first}"), &request).await;
    assert_eq!(ask(&group, &by_ann).await["request"], request["request"]);
    run_json(&group, "smk rotate").await;
    wait_for_rotation(&group, 0).await;
    make_primary(&group, 2).await;
    approve(&group, "bob", &request).await;
    group.kill(2);
    for other in [SIGN.into(), by_ann.replace("domain-secret", "tls.sig")] {
        assert_ne!(ask(&group, &other).await["request"], request["request"]);
    }
    for unwritable in ["missing/root.sig", "ann", "new/", "tls.sig/root.sig"] {
        run(&group, 0, &by_ann.replace("root.sig", unwritable), Exit::Usage).await;
    }
    let runs = ["1.sig", "2.sig", "3.sig"].map(async |file| {
        (group.run(0, &Vec::from_iter(by_ann.replace("root.sig", file).split(' '))).await.code, file)
    });
    let mut ends = futures::future::join_all(runs).await;
    ends.sort_unstable();
    assert_eq!(Vec::from_iter(ends.iter().map(|(code, _)| *code)), [0, 16, 16]);
    run_json(&group, &format!("key verify root --partition ca --in domain-secret --signature {}", ends[0].1))
        .await;
    wait_for_record(&group, "operator:ann", "approval approve", Outcome::Ok).await;
}

#[tokio::test]
async fn recovery_key_is_the_way_out_and_a_restore_keeps_the_rule() {
    let mut group = form(1).await;
    run_json(&group, "client add web --out web --partition ca").await;
    run_json(&group, RULE).await;
    run_json(&group, "backup create keys.backup").await;
    let short = "approval set --required 1 --approvers ann --within 2s";
    let approve = format!("approval approve {} --recovery-key", ask(&group, short).await["request"]);
    run(&group, 0, &format!("{approve} {}", backups::new_key(&group, "foreign").1), Refused).await;
    assert_eq!(run_json(&group, &format!("{approve} recovery.key")).await["by_recovery_key"], true);
    run_json(&group, short).await;
    run(&group, 0, "invite", NeedsApproval).await;
    eventually(async || match run_json(&group, "approval list").await {
        list if list["requests"] == json!([]) => Ok(()),
        list => Err(format!("has not expired: {list}")),
    })
    .await;

    group.stop(0).await;
    std::fs::remove_dir_all(group.members[0].data()).expect("is deleted");
    let restored = group.run(0, &backups::restore("keys.backup", "recovery.key")).await;
    restored.assert_success();
    group.start(0).await;
    ask(&group, "key delete root --partition ca --force").await;
    ask(&group, "client resume --all").await;
    for line in [
        "client resume web",
        "operator add ann --replace --out ann-2",
        "operator add bob --replace --out bob-2",
    ] {
        let request = ask(&group, line).await["request"].take();
        run_json(&group, &format!("approval approve {request} --recovery-key recovery.key")).await;
        run_json(&group, line).await;
    }
    assert_eq!(run_json(&group, "status").await["suspended_clients"], json!([]));
    let request = ask(&group, SIGN).await;
    for who in ["ann-2", "bob-2"] {
        self::approve(&group, who, &request).await;
    }
    run_json(&group, SIGN).await;
    let steps = ask(&group, "recovery-key add foreign.pem").await["steps"].to_string();
    assert!(steps.contains("is new, and gets all keys") && !steps.contains("is removed"), "{steps}");
    ask(&group, SIGN).await;
}

#[tokio::test]
async fn operator_gets_no_value_of_a_readable_key_under_a_rule() {
    use keyraft_core::domain::{AttributeType as A, AttributeValue::Bool, KeyAlgorithm, Mechanism};
    let group = form(1).await;
    let objects = keyraft_tests::keys::objects(&group.members[0].socket, keyraft_tests::STEP_LIMIT);
    let readable = [(A::SENSITIVE, Bool(false)), (A::EXTRACTABLE, Bool(true))].into();
    let aes =
        keyraft_client::objects::NewObject::Generated("aes:256".parse::<KeyAlgorithm>().expect("is a type"));
    let key = objects.create(&aes, &readable).await.expect("creates")[0].object;
    let shows_value = async || {
        let rows = [
            objects.read(key).await,
            objects.fetch(key).await,
            objects.read_all(&[key]).await.map(|mut all| all.remove(0)),
        ];
        rows.map(|row| row.expect("reads").bytes(A::VALUE).is_some())
    };
    assert_eq!(shows_value().await, [true; 3]);
    run_json(&group, RULE).await;
    assert_eq!(shows_value().await, [false; 3]);
    write_private(&group.path("new"), "new");
    run_json(&group, "value put disk --in new").await;
    let guess = [(A::VALUE, AttributeValue::Bytes(b"new".into()))].into();
    assert_eq!(objects.find(&guess, None).await.expect("searches").0, []);
    assert!(run(&group, 0, "value watch", Refused).await.contains("use a client"));
    let unusable = [(A::DECRYPT, Bool(false))].into();
    let refusal = objects.set_attributes(key, &unusable).await.expect_err("waits");
    for who in ["ann", "bob"] {
        approve(&group, who, &json!({"request": refusal.approval.expect("has a request").0})).await;
    }
    objects.set_attributes(key, &[(A::ENCRYPT, Bool(false))].into()).await.expect_err("is another change");
    objects.set_attributes(key, &unusable).await.expect("is approved");
    let wrap = || objects.wrap(key, key, Mechanism::plain(cryptoki_sys::CKM_AES_KEY_WRAP));
    let request = json!({"request": wrap().await.expect_err("waits").approval.expect("has a request").0});
    for who in ["ann", "bob"] {
        assert!(approve(&group, who, &request).await["steps"].to_string().contains("export object"));
    }
    assert_eq!(wrap().await.expect("is approved").0.len(), 40);
    assert!(wrap().await.expect_err("is used up").approval.is_some());
    assert!(run(&group, 0, "drill --force", Refused).await.contains("approval"));
}

#[tokio::test]
async fn how_to_runs_as_it_is_written() {
    let group = Group::form_recoverable(&[Embedded]).await;
    run_all(&group, "", "partition create ca\nkey create ec:p256 --label root --partition ca", Done).await;
    let page: Vec<_> = include_str!("../../../../docs/reference/approvals.md").split("```").collect();
    for pair in page.chunks_exact(2) {
        let exit = if pair[0].contains("exits with 16") { NeedsApproval } else { Done };
        for line in pair[1].trim_start_matches("sh").trim().lines().map(str::trim) {
            match line.strip_prefix("keyraft ") {
                Some(command) => drop(run(&group, 0, command, exit).await),
                None => drop(shell(&group, line)),
            }
        }
    }
    let list = run_json(&group, "approval list").await;
    assert_eq!(json!([list["rules"][0]["approvers"], list["requests"]]), json!([["ann", "eve"], []]));
}

#[tokio::test]
async fn library_deletes_a_pair_with_one_request() {
    let group = form(1).await;
    run_all(&group, "", &format!("key create ec:p256 --label tls\n{RULE}"), Done).await;
    let options = keyraft::ConnectOptions::new().operator(group.path("ann")).expect("reads the folder");
    let library = keyraft::Group::connect_with(options).expect("connects");
    let refusal =
        library.admin().add_client("web", "ca", keyraft::ClientRole::User).await.expect_err("cannot wait");
    assert!(refusal.to_string().contains("keyraft client add"), "{refusal}");
    let delete = async || library.keys().await.expect("lists").remove(0).delete().await;
    delete().await.expect_err("waits");
    let requests = &run_json(&group, "approval list").await["requests"];
    assert!(requests[1].is_null(), "{requests}");
    for who in ["ann", "bob"] {
        approve(&group, who, &requests[0]).await;
    }
    delete().await.expect("is approved");
    assert_eq!(run_json(&group, "key list").await["objects"], json!([]));
}

#[tokio::test]
async fn versions_of_a_key_ring_are_deleted_and_retired_after_one_request() {
    let group = form(1).await;
    run_all(&group, "", &format!("key-ring create r{}\n{RULE}", "\nkey-ring rotate r".repeat(3)), Done).await;
    let versions = run_json(&group, "key-ring show r").await["versions"].clone();
    run_approved(
        &group,
        &format!("key delete key-ring/r/{}", versions[3].as_str().expect("is text")),
        "delete",
    )
    .await;
    assert_eq!(run_json(&group, "key-ring show r").await["current"], Value::Null);

    run(&group, 0, "key-ring retire r --below 3", NeedsApproval).await;
    let request = &run_json(&group, "approval list").await["requests"][0];
    approve(&group, "bob", request).await;
    approve(&group, "eve", request).await;
    assert_eq!(run_json(&group, "key-ring retire r --below 3").await["versions"], json!([versions[2]]));
}
