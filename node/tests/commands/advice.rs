//! What commands say in a group of one, without a quorum, and if a name cannot be looked up.

use super::{Member, now, root};
use serde_json::json;
use std::fs;
use std::process::Command;
use std::time::Duration;

/// `keys` are added to the section `member`.
fn second_member(first: &Member, keys: &str) -> Member {
    let member = Member::new();
    let config = member.text_of("keyraft.toml").replace("\"a\"", &format!("\"b\"\n{keys}"));
    fs::write(member.path("keyraft.toml"), config).expect("writes");
    member.run_ok("join - --create-token --token-so-pin-file so-pin", &first.run_ok("invite", b""));
    member
}

/// A primary still confirms lists until its lease has ended.
fn stop_quorum(first: &Member, second: &mut Member) {
    assert_eq!(second.stop(), Some(0));
    let start = now();
    while first.json("client list")["quorum"] == true {
        assert!(start.elapsed() < Duration::from_secs(30), "the quorum is not lost");
    }
}

/// The error of `serve` while a bit of a file is flipped.
fn error_with_damaged(member: &Member, file: &str) -> String {
    let (path, intact) = (member.path(file), fs::read(member.path(file)).expect("reads"));
    let mut damaged = intact.clone();
    damaged[intact.iter().rposition(|byte| *byte != 0).expect("has data") / 2] ^= 16;
    fs::write(&path, damaged).expect("writes");
    let output = member.run("serve", b"");
    fs::write(&path, intact).expect("writes");
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn log_file(member: &Member) -> String {
    let files = fs::read_dir(member.path("data/log")).expect("lists").flatten();
    format!("data/log/{}", files.map(|file| file.file_name()).max().expect("has one").display())
}

#[test]
fn only_member_is_not_told_to_remove_itself() {
    let mut member = Member::serving("");
    member.json("key create aes:256 --label kept");
    member.expect_error("member remove a", 4, "only member");
    assert_eq!(member.stop(), Some(0));
    for file in ["data/identity", &log_file(&member)] {
        let error = error_with_damaged(&member, file);
        assert!(error.contains("only member") && error.contains("keyraft backup restore"), "{error}");
        assert!(!error.contains("remove") && !error.contains("another member"), "{error}");
    }
}

#[test]
fn lists_without_a_quorum_are_the_members_own_and_say_so() {
    let mut a = Member::serving("");
    let mut b = second_member(&a, "");
    b.serve();
    a.wait_for_status(|status| status["verdict"] == "ok" && status["members"][1]["voter"] == true);
    a.json("partition create ca");
    a.json("key create ec:p256 --label root --partition ca");
    a.json("client add web --out web");
    a.json("operator add ann --out ann");
    let lines = [
        "key list",
        "key list --partition ca",
        "key list --partition ca --limit 1",
        "key list --partition ca --label other",
        "key list --deleted",
        "client list",
    ];
    let confirmed = lines.map(|line| a.json(line));
    let others = ["member list", "partition list", "option get weak_keys"];
    assert_eq!(others.map(|line| a.json(line).get("quorum").is_some()), [false; 3]);

    stop_quorum(&a, &mut b);
    for (line, mut expected) in lines.into_iter().zip(confirmed) {
        let own = a.json(line);
        assert!(expected["quorum"] == true && own["warnings"][0].is_string(), "{line}: {expected} {own}");
        (expected["quorum"], expected["warnings"]) = (json!(false), own["warnings"].clone());
        assert_eq!(own, expected, "{line}");
        a.expect_text(line, "m1 has no quorum");
    }
    for line in others {
        let json = a.json(line);
        assert!(json.is_array() || json["quorum"] == false, "{line}: {json}");
        assert!(String::from_utf8_lossy(&a.run(line, b"").stderr).contains("no quorum confirms"), "{line}");
    }
    // The member cannot know whether this operator was removed.
    let refused = a.run("--operator ann --timeout 2 client list", b"");
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(6) && stderr.contains("without --operator"), "{refused:?}");

    b.serve();
    a.json("option set isolated_service fence");
    stop_quorum(&a, &mut b);
    a.expect_error("key list --partition ca", 6, "isolated_service is fence");

    // One of two members has no quorum for a removal.
    assert_eq!(a.stop(), Some(0));
    let error = error_with_damaged(&a, &log_file(&a));
    assert!(error.contains("keyraft force-quorum") && !error.contains("only member"), "{error}");
}

#[test]
fn status_names_a_failed_lookup() {
    if !root::root("a mount namespace") {
        return;
    }
    let (mut a, name) = (Member::new(), "b.keyraft.test:7400");
    a.json("init --create-token --token-so-pin-file so-pin");
    // No name server is asked.
    fs::write(a.path("nsswitch.conf"), "hosts: files\n").expect("writes");
    let script = "mount --bind nsswitch.conf /etc/nsswitch.conf && exec \"$0\" --config keyraft.toml serve";
    let mut serve = Command::new("unshare");
    serve.args(["--mount", "sh", "-c", script, env!("CARGO_BIN_EXE_keyraft")]);
    serve.current_dir(a.dir.path()).env_remove("NOTIFY_SOCKET");
    a.serve_with(serve);
    let _b = second_member(&a, &format!("advertise = \"{name}\""));
    let expected = format!("the lookup of {name} fails at m1");
    let status = a.wait_for_status(|status| status["findings"].to_string().contains(&expected));
    assert_eq!(status["findings"].as_array().map(Vec::len), Some(1), "{status:#}");
}
