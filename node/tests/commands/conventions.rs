//! What all commands have in common: questions on a terminal, durations, and escaped labels.

use super::Member;
use super::key_safety::on_terminal;
use keyraft_client::failover::{ClientOptions, GroupClient};
use keyraft_client::objects::{NewObject, ObjectClient};
use keyraft_client::{MemberAddress, Sockets, run_blocking};
use keyraft_core::domain::{AttributeType, AttributeValue};
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;

const LABEL: &str = "ä\u{202e}\u{1b}[2J\u{7f}\u{9b}\u{2066}\u{61c}\r\nforged";

#[test]
fn commands_ask_read_durations_and_escape_labels() {
    let mut member = Member::new();
    let config = fs::read_to_string(member.path("keyraft.toml")).expect("reads");
    let write = |time| {
        fs::write(member.path("keyraft.toml"), format!("{config}[timings]\nelection_max_ms = \"{time}\"\n"))
    };
    write("1h").expect("writes");
    member.expect_error("status", 3, "40 to 120000");
    write("1s").expect("writes");
    member.json("init --create-token --token-so-pin-file so-pin --group-pin-file group-pin");
    member.serve();
    check_options(&member);
    check_client(&member);
    check_questions(&member);
    check_labels(&member);
}

fn check_options(member: &Member) {
    assert!(member.json("option set smk_rotation 12m")["warnings"].to_string().contains("minutes"));
    for (name, value, shown) in
        [("uptime_margin_s", "5m", "300"), ("auto_recovery", "5,1m", "5,60s"), ("smk_rotation", "2w", "14d")]
    {
        member.json(&format!("option set {name} {value} --timeout 1m"));
        assert_eq!(member.run_ok(&format!("option get {name}"), b""), format!("{shown}\n").as_bytes());
        member.json(&format!("option set {name} {shown}"));
        assert_eq!(
            member.json(&format!("option get {name}")),
            json!({name: member.json("option list")[name]})
        );
    }
    member.expect_error("status --timeout 18446744073709551615s1000ms", 2, "1s to 1h");
    member.expect_error("option get nothing", 2, "partial_keys");
    member.expect_error("option set smk_rotation 90", 2, "90d");
    member.expect_error("partition create CA", 2, "cannot contain 'C'");
}

fn check_client(member: &Member) {
    member.json("partition create ca");
    member.json("host-config create shop");
    member.json("client add web --out web --partition ca --host-config shop");
    member.json("client quota set web --objects 7");
    let shown = member.json("client show web");
    for (name, value) in member.json("client list")["clients"][0].as_object().expect("has fields") {
        assert_eq!(shown[name], *value, "{name}");
    }
    assert_eq!((&shown["grants"], &shown["quotas"]["objects"]), (&json!({"ca": "user"}), &json!(7)));
    member.expect_error("client show nobody", 5, "client list");
}

fn check_questions(member: &Member) {
    member.json("operator add ann --out ann");
    let state = || {
        ["client", "operator", "partition", "host-config"].map(|noun| member.json(&format!("{noun} list")))
    };
    let before = state();
    let removals =
        ["client remove web", "operator remove ann", "partition delete ca", "host-config delete shop"];
    let others = [
        "client add web --out new --replace",
        "client set web --revoke-old-keys",
        "operator add ann --out new --replace",
        "host-config clear-clusters shop",
        "host-config clear-servers shop",
        "domain remove d",
        "key release k --to web",
        "member remove a",
        "member forget b",
        "settings push --to ann",
        "option set audit_keep_mib 1",
        "synchronize",
        "migrate --config keyraft.toml",
    ];
    for line in removals.iter().chain(&others) {
        assert_eq!(on_terminal(member, line, "\n"), (Some(4), true), "{line}");
    }
    assert_eq!(state(), before);
    for (value, code) in [("much", 2), ("999999", 0), ("999999", 0), ("0", 0), ("999999", 4)] {
        let (line, asks) = (format!("option set audit_keep_mib {value}"), code == 4);
        assert_eq!(on_terminal(member, &line, if asks { "\n" } else { "" }), (Some(code), asks), "{line}");
    }
    for (line, how) in removals.into_iter().zip(["", "--yes", "--json", "> out"]) {
        let typed = if how.is_empty() { "y\n" } else { "" };
        assert_eq!(on_terminal(member, &format!("{line} {how}"), typed), (Some(0), how.is_empty()), "{line}");
    }
    assert!(state().iter().zip(&before).all(|(now, before)| now != before));
}

fn check_labels(member: &Member) {
    let socket = Sockets::new(vec![MemberAddress::Socket(member.path("sock"))], |_| {});
    let objects =
        ObjectClient::new(GroupClient::new(socket, ClientOptions::new(1, Duration::from_secs(20))), 1);
    let template = [(AttributeType::LABEL, AttributeValue::Bytes(LABEL.into()))].into();
    // Only applications may choose such a label, and this function is that of KMIP.
    let key = NewObject::Generated("aes:256".parse().expect("is a type"));
    run_blocking(objects.create_exactly(&key, &template, &Default::default())).expect("creates");
    assert_eq!(member.json("key list")["objects"][0]["label"], LABEL);
    for line in [
        "key list",
        "coverage",
        "key show @",
        "key delete @ --dry-run",
        "key show x@",
        "key create @",
        "key create aes:256 --label @",
        "key adopt --label x@",
        "audit export",
        "audit export --format cef",
    ] {
        for format in ["", "--json"] {
            let output = member
                .command(format)
                .args(line.split(' ').map(|word| word.replace('@', LABEL)))
                .output()
                .expect("runs");
            let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("is text");
            assert!(text.contains('ä') && text.contains("202e"), "{line}: {text:?}");
            assert!(text.chars().all(|c| matches!(c, ' '..='~' | 'ä' | '\n')), "{line}: {text:?}");
            // There it is a key type, not a label.
            assert!(line == "key create @" || !text.contains("\nforged"), "{line}: {text:?}");
        }
    }
    let records = member.run_ok("audit export", b"");
    let mut records = serde_json::Deserializer::from_slice(&records).into_iter::<Value>();
    assert!(records.any(|record| record.expect("is JSON")["label"] == LABEL));
    member.json("audit verify");
    check_export_of_unescaped_records(member);
}

/// Earlier releases stored such records, and their hashes depend on every byte.
fn check_export_of_unescaped_records(member: &Member) {
    let records = String::from_utf8(member.run_ok("audit export", b"")).expect("is text");
    let old = records.replace("\\u202e", "\u{202e}");
    assert_ne!(old, records);
    fs::create_dir(member.path("old")).expect("creates");
    fs::write(member.path("old/00000000000000000001.jsonl"), &old).expect("writes");
    assert_eq!(member.run_ok("audit export --dir old", b""), old.as_bytes());
}
