//! What needs a second member: the exit codes of `status`, `--watch`, names in place of ids, and a repeated `join`.

use super::{Member, now};
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(90);

/// Repeats a command until it exits with this code, and returns its output.
pub(super) fn wait_for_exit(member: &Member, line: &str, code: i32) -> String {
    let start = now();
    loop {
        let output = member.run(line, b"");
        if output.status.code() == Some(code) {
            return String::from_utf8(output.stdout).expect("is text");
        }
        assert!(start.elapsed() < LIMIT, "keyraft {line} does not exit with {code}: {output:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn status_follows_the_group_and_members_have_names() {
    let (mut a, mut b) = (Member::new(), Member::new());
    let config = fs::read_to_string(b.path("keyraft.toml")).expect("reads");
    fs::write(b.path("keyraft.toml"), config.replace("\"a\"", "\"berlin\"")).expect("writes");
    a.run_ok("init --create-token --token-so-pin-file so-pin", b"");

    // It ends when its output is closed, also after a panic of this test.
    let mut watch =
        a.command("status --watch --interval 1 --json").stdout(Stdio::piped()).spawn().expect("runs");
    let mut updates = BufReader::new(watch.stdout.take().expect("has output")).lines();
    let mut wait_for_update = |pointer: &str, expected: serde_json::Value| {
        let start = now();
        loop {
            let line = updates.next().expect("it keeps running").expect("is text");
            let update: serde_json::Value = serde_json::from_str(&line).expect("is JSON");
            if update.pointer(pointer) == Some(&expected) {
                return;
            }
            assert!(start.elapsed() < LIMIT, "{pointer} does not become {expected}: {update}");
        }
    };
    wait_for_update("/error/code", 7.into());
    a.serve();
    wait_for_update("/verdict", "ok".into());
    assert!(wait_for_exit(&a, "status", 0).starts_with("OK, no redundancy"));

    b.run_ok("join - --create-token --token-so-pin-file so-pin --timeout 120", &a.run_ok("invite", b""));
    let degraded = wait_for_exit(&a, "status", 11);
    assert!(degraded.starts_with("DEGRADED") && degraded.contains("no answer"), "{degraded}");
    wait_for_update("/verdict", "degraded".into());
    assert_eq!(a.stop(), Some(0));
    wait_for_update("/error/code", 7.into());
    drop(updates);
    assert!(watch.wait().expect("ends").success());

    b.child = Some(b.command("serve").stderr(Stdio::null()).spawn().expect("starts"));
    let mut answers = (0..300).map(|_| {
        std::thread::sleep(std::time::Duration::from_millis(200));
        wait_for_exit(&b, "status", 12)
    });
    let alone = answers.find(|text| !text.starts_with("STARTING")).expect("its start ends");
    assert!(alone.starts_with("DOWN"), "{alone}");
    a.serve();
    wait_for_exit(&b, "status", 0);
    check_tables(&a);
    check_names(&a, &b);
}

fn check_tables(member: &Member) {
    let (label, id, name) = ("l".repeat(200), "ab".repeat(20), "n".repeat(64));
    member.run_ok(&format!("key create rsa:2048 --label {label} --id {id}"), b"");
    member.run_ok(&format!("client add {name} --out client"), b"");
    member.run_ok(&format!("operator add {name} --out operator"), b"");
    member.run_ok(&format!("host-config create {name} --description {label}"), b"");
    member.run_ok("option set auto_recovery 500", b"");
    let show = format!("key show {label}");
    let lists = ["member", "key", "client", "client quota", "operator", "host-config", "domain"];
    let others = ["status", "coverage", "explain", "option list", "smk show", &show];
    for line in lists.map(|list| format!("{list} list")).into_iter().chain(others.map(String::from)) {
        let text = wait_for_exit(member, &line, 0);
        // Sentences are left to the terminal, so that each is one line for grep.
        let tables =
            if line == "status" { &text[text.find("MEMBER").expect("has a table")..] } else { &text };
        assert!(tables.lines().count() > 1, "{line}:\n{text}");
        // The rows of a table are never broken, but values beside their names are.
        let is_wrapped = line == show || line == "option list";
        assert!(!is_wrapped || tables.lines().all(|row| row.len() <= 80), "{line}:\n{text}");
    }
    let list = wait_for_exit(member, "key list", 0);
    assert!(list.lines().any(|row| row.contains(&label) && row.contains(&id)), "{list}");
}

fn check_names(a: &Member, b: &Member) {
    a.run_ok("key create ed25519 --label web", b"");
    assert_eq!(a.json("key sign web --in pin --at berlin")["by"], "m2");
    assert_eq!(b.json("key sign web --in pin --at name:a")["by"], "m1");
    for (line, field, value) in [
        ("member set-priority berlin 200", "priority", serde_json::json!(200)),
        ("member set-weight berlin 3", "weight", 3.into()),
        ("member standby berlin", "mode", "standby".into()),
        ("member activate berlin", "mode", "active".into()),
    ] {
        a.run_ok(line, b"");
        // This waits until the member has applied the change.
        a.run_ok("host-config list", b"");
        assert_eq!(a.json("member list")[1][field], value, "{line}");
    }
    assert!(wait_for_exit(a, "member readmit berlin", 0).starts_with("m2 "));
    wait_for_exit(a, &format!("audit verify --dir {} --member berlin", b.path("data/audit").display()), 0);
    a.expect_error("address add 192.0.2.1/24 --interface lo --order berlin,paris", 5, "no member 'paris'");
    let quota = wait_for_exit(a, "client quota set user:root --objects 5", 0);
    assert!(quota.contains("uid:0"), "{quota}");
    a.expect_error("explain --client user:no-such-user-here", 2, "no user");
    // After a step-down the primary stays where it is, which the removal needs.
    if a.json("member list")[1]["primary"] == true {
        b.run("step-down --to a", b"");
    }
    wait_for_exit(a, "step-down --to berlin", 0);
    a.expect_error("step-down --to paris", 5, "member list");
    a.expect_error("member remove paris", 5, "member list");
    assert!(wait_for_exit(b, "member remove a", 0).starts_with("m1 is removed"));
}

#[test]
fn repeated_join_refuses_the_invitation_of_another_group() {
    let (mut first, mut other, b) = (Member::new(), Member::new(), Member::new());
    let config = fs::read_to_string(b.path("keyraft.toml")).expect("reads");
    fs::write(b.path("keyraft.toml"), config.replace("\"a\"", "\"b\"")).expect("writes");
    for (member, file) in [(&mut first, "first"), (&mut other, "other")] {
        member.run_ok("init --create-token --token-so-pin-file so-pin", b"");
        member.serve();
        fs::write(b.path(file), member.run_ok("invite", b"")).expect("writes");
    }
    let line = "join first --create-token --token-so-pin-file so-pin";
    b.interrupt_at_output(line);
    // The token exists, so no repetition needs this PIN.
    fs::remove_file(b.path("so-pin")).expect("deletes");
    b.expect_error(
        "join other --create-token --token-so-pin-file so-pin",
        4,
        "this invitation is from group",
    );
    fs::copy(b.path("data/attempt"), b.path("attempt")).expect("copies");
    assert_eq!(b.json(line)["group"], first.json("status")["group"]);
    // The same interruption, after which the used invitation was deleted.
    fs::rename(b.path("attempt"), b.path("data/attempt")).expect("moves");
    fs::remove_file(b.path("first")).expect("deletes");
    assert_eq!(b.json(line)["group"], first.json("status")["group"]);
}
