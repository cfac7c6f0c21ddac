//! Simulated lives, through the program `jepsen-lite`.

use keyraft_jepsen_lite::life::{Script, coverage, operation_names};
use std::path::Path;
use std::process::Command;

/// The exit code and the output of `jepsen-lite life`.
fn life(out: &Path, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_jepsen-lite"));
    let output = command.args(["life", "--out"]).arg(out).args(arguments).output().expect("starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Asserts that these steps, commands or situations were counted.
fn assert_counted(output: &str, names: impl IntoIterator<Item = String>) {
    let counted =
        Vec::from_iter(output.lines().filter_map(|line| Some(line.trim_start().split_once(' ')?.1)));
    let missing = Vec::from_iter(names.into_iter().filter(|name| !counted.contains(&name.as_str())));
    assert!(missing.is_empty(), "no life has {missing:?}:\n{output}");
}

#[test]
fn drawn_lives_pass() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (code, output) = life(dir.path(), &["--seed", "1..20"]);
    assert_eq!(code, Some(0), "{output}");
    assert_counted(
        &output,
        ["checks with OK", "failed changes", "disks rolled back", "changes watched", "session-keys"]
            .map(String::from),
    );
}

#[test]
fn scripts_pass_and_have_every_operation() {
    let (dir, mut outputs) = (tempfile::tempdir().expect("creates a directory"), String::new());
    let scripts =
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/runs/life/scripts")).expect("is read");
    for script in scripts.map(|entry| entry.expect("is read").path().display().to_string()) {
        let (code, output) = life(dir.path(), &["--script", &script]);
        assert_eq!(code, Some(0), "{script}:\n{output}");
        outputs += &output;
    }
    let situations = [
        "members stopped after OK",
        "members stopped after can-stop",
        "members replaced by peers",
        "members of a locked group replaced by peers",
        "groups restored with peers",
        "locked groups restored with peers",
        "commands that were approved",
        "approvals that were used later",
        "approvals of a suspended operator refused",
        "undecided changes",
        "audit records found",
        "audit records written late",
        "uses by the user",
        "conflicts named",
        "lost keys named",
        "keys got back",
        "recovery keys changed",
        "recovery keys changed by a ceremony",
        "checks of erased versions",
        "files without a difference",
        "keys not generated",
        "labels that have left refused",
        "clients of machines ended",
        "calls of the client",
        "calls of the removed client refused",
        "logins by JWT",
        "logins by JWT without a quorum",
        "tokens accepted",
        "tokens renewed",
        "ended tokens refused",
        "expired tokens refused",
        "ciphertexts decrypted",
        "ciphertexts below the minimum",
        "ciphertexts without their version",
        "transit/encrypt",
        "transit/rewrap",
        "transit/sign",
        "transit/hmac",
        "transit backups imported",
        "rotations on schedule",
        "versions of a service restored",
        "versions of another ring refused",
        "ciphertexts accepted by transit",
        "ciphertexts accepted by transit without a quorum",
        "ciphertexts refused by transit",
        "signatures accepted by transit",
        "signatures refused by transit",
        "signatures accepted by a JWKS",
        "signatures refused by a JWKS",
        "hmacs accepted by transit",
        "hmacs refused by transit",
        "uses within a scope",
        "operations outside of a scope refused",
        "keys outside of a scope refused",
        "watches that needed a deleted version",
        "values written",
        "values read",
        "values that have expired in time",
        "earlier contents read",
        "versions undeleted",
        "writes with a lock",
        "locks of an earlier epoch refused",
        "earlier revisions refused",
        "puts refused for their size",
        "changes watched",
        "watches that were too old",
        "watches from an earlier epoch refused",
    ];
    let commands = coverage::commands(coverage::Coverage::Drawn).map(|name| format!("keyraft {name}"));
    assert_counted(&outputs, operation_names().chain(situations).map(String::from).chain(commands));
}

/// The defect is found, and its shrunk script fails only with it.
fn assert_found(mutant: &str, seeds: &str) {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (code, output) =
        life(dir.path(), &["--seed", seeds, "--steps", "14", "--first-failure", "--mutant", mutant]);
    assert_eq!(code, Some(1), "{output}");
    let file =
        std::fs::read_dir(dir.path()).expect("is read").next().expect("has a script").expect("is read");
    let script: Script = std::fs::read_to_string(file.path()).expect("is read").parse().expect("is a script");
    assert!(script.steps.len() <= 12, "{script}");
    let path = file.path().display().to_string();
    for (arguments, expected) in
        [(&["--script", &path, "--mutant", mutant][..], 1), (&["--script", &path], 0)]
    {
        let (code, output) = life(dir.path(), arguments);
        assert_eq!(code, Some(expected), "{output}");
    }
}

#[test]
fn histories_that_are_not_compared_are_found_and_shrunk() {
    // Any range would do. This one begins with a seed that finds it, which saves time.
    assert_found("trust-log-ids", "79..400");
}

#[test]
fn restore_that_compares_only_ids_is_found() {
    assert_script_finds("two-restores-of-one-backup.life", "trust-object-ids", EFFECTS);
}

#[test]
fn generation_that_still_needs_a_replaced_recovery_key_is_found() {
    assert_script_finds("recovery-keys-beside-other-features.life", "keep-old-recovery-copies", EFFECTS);
}

#[test]
fn approval_that_is_not_used_up_is_found() {
    assert_script_finds("approvals-beside-other-features.life", "reuse-approval", EFFECTS);
}

#[test]
fn revocation_that_is_wrongly_reported_as_final_is_found() {
    for script in ["client-removed-behind-a-cut-link.life", "key-deleted-behind-a-cut-link.life"] {
        assert_script_finds(script, "confirm-for-silent-member", "was reported as final");
    }
}

const EFFECTS: &str = "effects of commands";

fn assert_script_finds(script: &str, mutant: &str, finding: &str) {
    let dir = tempfile::tempdir().expect("creates a directory");
    let script = format!("{}/tests/runs/life/scripts/{script}", env!("CARGO_MANIFEST_DIR"));
    let (code, output) = life(dir.path(), &["--script", &script, "--mutant", mutant]);
    assert!(code == Some(1) && output.contains(finding), "{output}");
}
