//! Backups on standard input and output, and dashes that stand for no stream.

use super::Member;
use std::fs;
use std::process::Command;

#[test]
fn backup_to_a_dash_counts_only_if_all_of_it_was_taken() {
    let mut member = Member::new();
    member.json("recovery-key create --out in");
    member.json("init --create-token --token-so-pin-file so-pin --recovery-key in/recovery.pem");
    member.serve();
    member.json("key create ec:p256 --label ca");
    member.wait_for_status(|status| status["backup"]["recovery_key"] == true);
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_keyraft"), member.path("keyraft")).expect("links");

    assert_eq!(member.type_into("backup create -", ""), Some(2));
    assert!(member.text_of("screen").contains("not written to a terminal"));
    for (redirection, code, expected) in [
        ("> /dev/full", 1, "no space left"),
        ("| head -c 1", 1, "broken pipe"),
        ("> /dev/null", 0, "does not count this backup"),
    ] {
        let mut shell = Command::new("bash");
        let line = format!("./keyraft --config keyraft.toml backup create - {redirection}");
        let output = shell.args(["-o", "pipefail", "-c", &line]).current_dir(member.dir.path()).output();
        let output = output.expect("runs");
        let stderr = String::from_utf8_lossy(&output.stderr).to_lowercase();
        assert!(output.status.code() == Some(code) && stderr.contains(expected), "{redirection}: {stderr}");
        assert!(member.json("status")["backup"]["created"].is_null(), "{redirection}");
    }

    let piped = member.run("--json backup create -", b"");
    let result: serde_json::Value = serde_json::from_slice(&piped.stderr).expect("prints JSON");
    assert!(result["recorded"] == true && result["objects"] == 2, "{result}");
    assert_eq!(member.json("status")["backup"]["newer_keys"], 0);
    fs::write(member.path("piped"), member.run_ok("backup create -", b"")).expect("writes");
    member.json("backup verify piped --recovery-key in/recovery.key");
    let list = "backup list - --recovery-key in/recovery.key";
    assert!(String::from_utf8_lossy(&member.run_ok(list, &piped.stdout)).contains("ca"));
    assert_eq!(member.run(list, &piped.stdout[..piped.stdout.len() - 1]).status.code(), Some(4));

    member.expect_error("client add web --out -", 2, "./-");
    assert!(!member.path("-").exists());
}
