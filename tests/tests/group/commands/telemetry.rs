//! Diagnostics of a group: metrics and health over the monitoring port, the latest operations of clients, a
//! status that reports problems, and a drill without losses.

use keyraft_core::domain::{
    Fingerprint, InviteId, LogIndex, MemberInfo, Residency, TokenCapabilities, TokenIdentity,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::admission::Invitation;
use keyraft_engine::transport::{JoinConnector, Pinned};
use keyraft_node::exit::Exit;
use keyraft_protocol::{JoinRequest, SlotRequest};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::clients::{PIN, add_client, group_with, module};
use keyraft_tests::logs::wait_for_event;
use keyraft_tests::monitoring::{group_with_monitoring, health, http_request, readiness, scrape, signs};
use keyraft_tests::slot_calls::call;
use keyraft_tests::test_application::log_in;
use keyraft_tests::{Group, eventually};
use serde_json::Value;
use std::net::SocketAddr;
use std::process::Command;

/// There is none during an election, and scrapes before and after one may show two.
async fn wait_for_one_primary(ports: &[SocketAddr]) {
    eventually(async || {
        let primaries: f64 = ports.iter().map(|port| scrape(*port)["keyraft_is_primary"]).sum();
        if primaries == 1.0 { Ok(()) } else { Err(format!("{primaries} primaries")) }
    })
    .await;
}

async fn sign(group: &Group, at: usize, key: &str) {
    let data = group.path("data");
    std::fs::write(&data, "data").expect("writes");
    group.run(at, &["key", "sign", key, "--in", &data.display().to_string()]).await.assert_success();
}

/// A caller that wants to join with an invitation of this id, but does not know its secret.
pub(crate) fn unauthenticated_join(invite: InviteId) -> JoinRequest {
    let profile = TokenCapabilities {
        identity: TokenIdentity::default(),
        wrap_formats: [].into(),
        supported_key_types: [].into(),
        supported_in_memory: [].into(),
        exact_lengths: true,
        unwrap_template: true,
        residency: Residency::Session,
        fips: false,
        mechanisms: Vec::new(),
        ..TokenCapabilities::default()
    };
    let info = MemberInfo {
        name: "unauthenticated".into(),
        domains: vec![keyraft_core::domain::DomainId { name: "test".into(), check: [0; 2] }],
        address: "127.0.0.1:1".into(),
        tls: Fingerprint([1; 32]),
        transport_key: vec![2; 422],
        profile,
        release: keyraft_core::domain::Release::BUILT,
    };
    let (proof, signing_request, hello) = (Vec::new(), Vec::new(), Vec::new());
    JoinRequest::Open { invite: Some(invite), proof, info: Box::new(info), signing_request, hello }
}

#[tokio::test]
async fn repeated_caller_errors_do_not_fill_the_log() {
    const TIMES: u8 = 30;
    let group = Group::form(&[Embedded]).await;
    let member = &group.members[0];
    let count_in_log = |code| member.log().matches(code).count();
    for lost in 1..=TIMES {
        // It may be too early for an answer.
        let _ = call(&member.socket, LogIndex(0), lost, SlotRequest::Random { bytes: 8 }).await;
    }
    assert_eq!(count_in_log("KR1608"), 1);
    let invitation = group.json(0, &["invite"]).await;
    let invitation = Invitation::parse(invitation["invitation"].as_str().expect("is text")).expect("is read");
    let sponsor = Pinned.connect(&invitation.members[0].0, invitation.members[0].1).await.expect("connects");
    for number in 0..TIMES {
        let refused = sponsor.call(unauthenticated_join(InviteId([number; 8])), limits::ATTEMPT).await;
        refused.expect_err("the invitation does not exist");
    }
    assert_eq!(count_in_log("KR1302"), 1);
    // A known invitation is logged as well.
    sponsor
        .call(unauthenticated_join(invitation.id), limits::ATTEMPT)
        .await
        .expect_err("the secret is not proved");
    assert_eq!(count_in_log("KR1302"), 2);
}

#[tokio::test]
async fn metrics_and_health_endpoints_report_the_state() {
    let (mut group, ports) = group_with_monitoring(&[Embedded, SoftHsm, Embedded]).await;
    group.json(0, &["key", "create", "ec:p256", "--label", "secret-label"]).await;
    let before = signs(ports[1]);
    sign(&group, 1, "secret-label").await;
    sign(&group, 1, "secret-label").await;
    let after = scrape(ports[1]);
    assert_eq!(after["keyraft_operations_total{kind=\"sign\",result=\"ok\"}"], before + 2.0);
    assert_eq!(after["keyraft_operation_seconds_count{kind=\"sign\"}"], before + 2.0);
    // After a stall, a member is out of the in-sync set for a moment.
    let after = eventually(async || {
        let after = scrape(ports[1]);
        let gauges = (after["keyraft_members_in_sync"], after["keyraft_serving"]);
        if gauges == (3.0, 1.0) { Ok(after) } else { Err(format!("in sync, serving: {gauges:?}")) }
    })
    .await;
    assert_eq!((after["keyraft_members"], after["keyraft_token_healthy"]), (3.0, 1.0));
    assert_eq!(after["keyraft_objects"], 2.0);
    assert!(after["keyraft_token_calls_total"] > 2.0 && after["keyraft_imports_total{result=\"ok\"}"] >= 1.0);
    assert!(after["keyraft_applied_index"] > 1.0 && after["keyraft_term"] >= 1.0);
    wait_for_one_primary(&ports).await;
    let text = http_request(ports[1], "GET /metrics").expect("answers").1;
    assert!(!text.contains("secret-label"), "metrics do not contain labels of keys: {text}");
    for (line, status) in
        [("GET /", 404), ("GET /metrics/x", 404), ("POST /metrics", 405), ("PUT /healthz", 405)]
    {
        assert_eq!(http_request(ports[0], line).expect("answers").0, status, "{line}");
    }
    let (status, body) = health(ports[1]).expect("answers");
    assert_eq!((status, &body["serving"]), (200, &Value::Bool(true)), "{body}");
    assert_eq!(body["standby"], false, "{body}");
    assert_eq!(readiness(ports[1]), Ok(200));
    let shown = eventually(async || {
        let shown = group.json(0, &["status"]).await;
        if shown["well"] == true { Ok(shown) } else { Err(shown.to_string()) }
    })
    .await;
    let second = group.members[1].id.to_string();
    group.json(0, &["member", "standby", &second]).await;
    eventually(async || match (readiness(ports[1])?, health(ports[1])?.0) {
        (503, 200) => Ok(()),
        other => Err(format!("a waiting standby member: {other:?}")),
    })
    .await;
    group.json(0, &["member", "activate", &second]).await;
    assert!(shown["members"][1]["operations_per_second"].is_number(), "{shown}");

    // One member's token fails, which its metrics and the status of all members report.
    let tokens = group.members[1].token(SoftHsm);
    std::fs::remove_dir_all(&tokens).expect("is removed");
    std::fs::create_dir(&tokens).expect("is created");
    eventually(async || match health(ports[1])? {
        (503, body) if body["reason"].as_str().is_some_and(|reason| reason.contains("token")) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    assert_eq!(scrape(ports[1])["keyraft_token_healthy"], 0.0);
    wait_for_event(&group, 1, Event::TokenFailed, "").await;
    let summary = "DEGRADED: 2 of 3 members serve; keys can be used and changed";
    let output = eventually(async || {
        let output = group.run(0, &["status"]).await;
        if output.stdout.starts_with(summary) { Ok(output) } else { Err(output.text()) }
    })
    .await;
    assert_eq!(output.code, i32::from(Exit::Degraded.code()), "{}", output.text());
    let lost = group.members[1].id;
    assert!(output.stdout.contains(&format!("the token of {lost} ('b') failed")), "{}", output.stdout);

    // A member that has just started and has no contact with others does not serve immediately.
    for index in 0..3 {
        group.kill(index);
    }
    group.start(0).await;
    let (status, body) = eventually(async || health(ports[0])).await;
    assert_eq!(status, 503, "{body}");
    assert!(body["reason"].as_str().is_some_and(|reason| reason.contains("to hear from a quorum")), "{body}");
    eventually(async || match health(ports[0])? {
        (200, _) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

#[tokio::test]
async fn metrics_follow_a_partition_until_it_is_deleted() {
    let (group, ports) = group_with_monitoring(&[Embedded]).await;
    let metrics = || {
        let all = scrape(ports[0]);
        ["objects", "deleted_objects"]
            .map(|name| all.get(&format!("keyraft_partition_{name}{{partition=\"ca\"}}")).copied())
    };
    for (line, expected) in [
        ("partition create ca --keep-deleted 1d", [Some(0.0), Some(0.0)]),
        ("key create ec:p256 --label root --partition ca", [Some(2.0), Some(0.0)]),
        ("key delete root --partition ca", [Some(0.0), Some(2.0)]),
        ("key purge root --partition ca", [Some(0.0), Some(0.0)]),
        ("partition delete ca", [None, None]),
    ] {
        keyraft_tests::commands::run_json(&group, line).await;
        eventually(async || {
            (metrics() == expected).then_some(()).ok_or(format!("after '{line}': {:?}", metrics()))
        })
        .await;
    }
}

#[tokio::test]
async fn explain_shows_the_last_operations() {
    let group = Group::form(&[Embedded; 3]).await;
    let dir = add_client(&group).await;
    let (mut application, session) = log_in(&dir.join("client.toml"));
    let primary = group.members[group.primary(0).await].id.to_string();
    let key = application.request_ok(&format!("ec {session} token web-key"));
    application.request_ok(&format!("sign {session} {key}"));
    sign(&group, 1, "web-key").await;
    let missing = group.run(2, &["key", "show", "4711"]).await;
    assert_eq!(missing.code, i32::from(Exit::NotFound.code()), "{}", missing.text());

    // Any member asks all others.
    for at in 0..3 {
        let report = group.json(at, &["explain", "--client", "web", "--last", "100"]).await;
        let rows = report["operations"].as_array().expect("a list").clone();
        let times: Vec<&str> = rows.iter().filter_map(|row| row["time"].as_str()).collect();
        assert!(times.is_sorted(), "{report}");
        assert!(rows.iter().all(|row| row["client"] == "client:web"), "{report}");
        let find_operation = |what: &str| {
            let found = rows.iter().find(|row| row["what"] == what && row["result"] == "CKR_OK");
            found.unwrap_or_else(|| panic!("{what}: {report}"))
        };
        let signed = find_operation("sign");
        assert_eq!(signed["mechanism"], "CKM_ECDSA", "{report}");
        assert_eq!(signed["object"].to_string(), key, "{report}");
        assert!(signed["micros"].as_u64().is_some_and(|micros| micros > 0), "{report}");
        assert_eq!(find_operation("login")["by"], primary, "{report}");
        assert_eq!(report["silent"], Value::Array(vec![]), "{report}");
    }
    let report = group.json(0, &["explain"]).await;
    let rows = report["operations"].as_array().expect("a list");
    // For its hint, the command has then searched for the number as a label.
    let [failed, search] = rows.last_chunk().expect("there are two");
    assert_eq!(search["what"], "find", "{report}");
    assert_eq!((&failed["what"], &failed["object"]), (&"read".into(), &4711.into()), "{report}");
    assert_eq!(failed["result"], "CKR_OBJECT_HANDLE_INVALID", "{report}");
    assert!(failed["reason"].as_str().is_some_and(|reason| reason.contains("4711")), "{report}");
    let text = group.run(0, &["explain", "--last", "1"]).await;
    let rows = text.stdout.lines().filter(|line| line.starts_with(|c: char| c.is_ascii_digit()));
    assert!(text.stdout.starts_with("TIME") && rows.count() == 1, "{}", text.stdout);

    // A program that lists objects reads each attribute with a separate call, but only a few requests are
    // sent to members.
    for number in 1..15 {
        application.request_ok(&format!("ec {session} token pair-{number}"));
    }
    let count_reads = async || {
        let report = group.json(0, &["explain", "--client", "web", "--last", "1000"]).await;
        let rows = report["operations"].as_array().expect("a list").clone();
        rows.iter().filter(|row| row["what"] == "find" || row["what"] == "read").count()
    };
    let before = count_reads().await;
    let output = Command::new("pkcs11-tool")
        .arg("--module")
        .arg(module())
        .args(["--login", "--pin", PIN, "--list-objects"])
        .env("KEYRAFT_CONFIG", dir.join("client.toml"))
        .output()
        .expect("runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert_eq!(stdout.matches("  label: ").count(), 30, "{stdout}");
    let requests = count_reads().await - before;
    // Without reading ahead there would be more calls than objects. A stall adds a few, because attributes expire.
    assert!((2..15).contains(&requests), "30 objects took {requests} calls");
}

/// With a single member, no election or slow member can cause a second attempt.
#[tokio::test]
async fn explain_shows_each_call_once_as_a_first_attempt() {
    let (group, config) = group_with(&[Embedded]).await;
    let (mut application, session) = log_in(&config);
    let key = application.request_ok(&format!("ec {session} token once"));
    application.request_ok(&format!("sign {session} {key}"));
    let report = group.json(0, &["explain", "--last", "100"]).await;
    let rows = report["operations"].as_array().expect("a list");
    for what in ["login", "sign"] {
        let tries: Vec<_> =
            rows.iter().filter(|row| row["what"] == what).map(|row| row["try"].as_u64()).collect();
        assert_eq!(tries, [Some(1)], "{what}: {report}");
    }
}

#[tokio::test]
async fn drill_loses_no_operation() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let before = group.status(0).await;
    let report = group.json(0, &["drill", "--duration", "6"]).await;
    assert_eq!((&report["lost"], &report["moved"]), (&0.into(), &true.into()), "{report}");
    for load in ["signatures", "changes"] {
        assert!(report[load]["done"].as_u64().is_some_and(|done| done > 10), "{report}");
    }
    assert_ne!(report["primary"], report["primary_before"], "{report}");
    let after = group.status(1).await;
    assert_eq!(after.objects, before.objects, "the drill's keys were deleted");
    assert!(after.term > before.term, "the primary moved");

    group.kill(2);
    group.wait_count_in_sync(2).await;
    let refused = group.run(0, &["drill", "--duration", "2"]).await;
    assert_eq!(refused.code, i32::from(Exit::Refused.code()), "{}", refused.text());
    assert!(
        refused.stderr.contains("out of sync") && refused.stderr.contains("--force"),
        "{}",
        refused.text()
    );
    let forced = group.json(0, &["drill", "--duration", "3", "--force"]).await;
    assert_eq!(forced["lost"], 0, "{forced}");
}

/// Raft keeps naming the last leader, but the alert and the log must show that there is none.
#[tokio::test]
async fn primary_without_a_quorum_is_not_reported_as_one() {
    let (mut group, ports) = group_with_monitoring(&[Embedded; 2]).await;
    let primary = group.primary(0).await;
    let logged_before = group.members[primary].log().len();
    group.kill(1 - primary);
    eventually(async || {
        let log = group.members[primary].log().split_off(logged_before);
        let is_logged = log.contains(Event::PrimaryUnknown.code());
        if is_logged && scrape(ports[primary])["keyraft_is_primary"] == 0.0 { Ok(()) } else { Err(log) }
    })
    .await;
}
