//! A new group has a recovery key unless it is told to have none, and the private key is never beside a member.

use super::two_members::wait_for_exit;
use super::{Member, ports, private};
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

fn assert_key_is_elsewhere(machine: &Member, key: &str) {
    let line = key.lines().skip_while(|line| !line.contains("BEGIN PRIVATE KEY")).nth(10).expect("has a key");
    let search = Command::new("grep").args(["-rlF", "--", line]).arg(machine.dir.path()).output();
    assert_eq!(String::from_utf8_lossy(&search.expect("runs").stdout), "");
    machine.json("backup create keys.backup");
    private(&machine.path("in/key"), key);
    machine.json("backup verify keys.backup --recovery-key in/key");
}

#[test]
fn setup_writes_the_private_key_only_where_it_is_told_to() {
    let (mut machine, port) = (Member::bare(), ports::free_port());
    let vault = tempfile::tempdir().expect("creates a directory");
    fs::set_permissions(vault.path(), fs::Permissions::from_mode(0o777)).expect("sets the mode");
    symlink(machine.path("in"), vault.path().join("link")).expect("links");
    fs::write(vault.path().join("taken"), "mine").expect("writes");
    let out = |name: &str| format!("--new-group --recovery-key-out {}", vault.path().join(name).display());
    for (options, why) in [
        ("--new-group".into(), "needs a recovery key"),
        ("--new-group --recovery-key-out recovery.key".into(), "with the member's files"),
        (out("link/key"), "with the member's files"),
        (out("taken"), "is not replaced"),
        (out("key --no-recovery-key"), "exclude each other"),
        ("--new-group --recovery-key-out - --serve".into(), "in the member's log"),
        ("--new-group --recovery-key-out - --json".into(), "standard output"),
    ] {
        machine.set_up(port, &options, 2, why);
    }

    // An attempt that fails after it has written the key is repeated with the same key.
    let taken = std::net::TcpListener::bind(("127.0.0.1", port)).expect("listens");
    let options = format!("--listen 127.0.0.1:{port} --advertise 127.0.0.1:{port} {}", out("key"));
    assert!(!machine.setup_command(&options).output().expect("runs").status.success());
    let key = fs::read_to_string(vault.path().join("key")).expect("was written");
    drop(taken);
    machine.set_up(port, &out("key"), 0, "Move the recovery key");
    assert_key_is_elsewhere(&machine, &key);
}

#[test]
fn setup_asks_for_the_recovery_key_on_a_terminal() {
    let (mut machine, port) = (Member::bare(), ports::free_port());
    fs::write(machine.path("typed"), "print\n").expect("writes");
    let line = format!(
        "./keyraft --config keyraft.toml setup --data data --new-group --listen 127.0.0.1:{port} \
         --advertise 127.0.0.1:{port}"
    );
    let mut script = machine.without_root(Command::new("script"));
    script.args(["-qec", &line, "/dev/null"]).stdin(fs::File::open(machine.path("typed")).expect("opens"));
    let output = script.output().expect("runs");
    let screen = String::from_utf8_lossy(&output.stdout).replace(": -----BEGIN", ":\n-----BEGIN");
    assert!(output.status.success(), "{screen}");
    machine.serve_with(machine.setup_command("--serve"));
    assert_key_is_elsewhere(&machine, &screen);
}

#[test]
fn init_needs_a_recovery_key_or_its_refusal() {
    let member = Member::new();
    let init = |options: &str| {
        let mut command =
            member.command(&format!("init --create-token --token-so-pin-file so-pin {options}"));
        command.env_remove("KEYRAFT_NO_RECOVERY_KEY").output().expect("runs")
    };
    let refused = init("");
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--no-recovery-key"));
    assert!(!member.path("data").exists());
    assert!(init("--no-recovery-key").status.success());
}

/// Starts a group whose recovery key is in the first member's directory `in`, and returns that key's fingerprint.
fn group<const N: usize>(names: [&str; N]) -> ([Member; N], String) {
    let mut members = names.map(|name| {
        let member = Member::new();
        let config = member.text_of("keyraft.toml").replace("\"a\"", &format!("\"{name}\""));
        fs::write(member.path("keyraft.toml"), config).expect("writes");
        member
    });
    let (first, others) = members.split_first_mut().expect("has a member");
    let key = first.json("recovery-key create --out in")["fingerprint"].as_str().expect("is text").into();
    first.json("init --create-token --token-so-pin-file so-pin --recovery-key in/recovery.pem");
    first.serve();
    for member in others {
        member.run_ok(
            "join - --create-token --token-so-pin-file so-pin --timeout 120",
            &first.run_ok("invite", b""),
        );
        member.serve();
    }
    (members, key)
}

fn is_reported(status: &serde_json::Value) -> bool {
    status.to_string().contains("recovery key is on the machine of m1")
}

#[test]
fn group_that_has_lost_the_machine_with_the_private_key_is_not_ok_until_it_has_a_new_key() {
    let ([mut a, mut b], old) = group(["a", "b"]);
    fs::copy(a.path("in/recovery.key"), a.path("recovery.key")).expect("copies");
    b.wait_for_status(is_reported);
    assert_eq!([b.stop(), a.stop()], [Some(0); 2]);
    b.json("force-quorum --discard-other-members");
    b.serve();
    assert!(wait_for_exit(&b, "status", 11).contains("('a') has the private recovery key"));
    // A namesake states that the machine is off, but not that the key is gone.
    let mut namesake = Member::new();
    namesake
        .run_ok("join - --create-token --token-so-pin-file so-pin --timeout 120", &b.run_ok("invite", b""));
    namesake.serve();
    b.wait_for_status(|status| status["members"][1]["in_sync"] == true);
    assert!(wait_for_exit(&b, "status", 11).contains("('a') has the private recovery key"));
    b.json("recovery-key create --out new");
    b.json(&format!("recovery-key replace {old} new/recovery.pem"));
    wait_for_exit(&b, "status", 0);
}

#[test]
fn member_with_the_private_key_fails_its_check_and_leaves_only_after_a_new_key() {
    let ([mut a, b, _c], old) = group(["a", "b", "c"]);
    let place_key = || fs::copy(a.path("in/recovery.key"), a.path("recovery.key")).expect("copies");

    place_key();
    assert!(wait_for_exit(&a, "check", 9).contains("recovery.key is on this machine"));
    b.wait_for_status(is_reported);
    b.expect_error("member leave a", 4, &format!("recovery-key replace {old}"));
    fs::remove_file(a.path("recovery.key")).expect("deletes");
    wait_for_exit(&a, "check", 0);
    b.wait_for_status(|status| !is_reported(status));

    // The group still knows it when the machine is dead.
    place_key();
    b.wait_for_status(is_reported);
    assert_eq!(a.stop(), Some(0));
    assert!(wait_for_exit(&a, "check", 9).contains("recovery.key is on this machine"));
    b.wait_for_status(|status| status["can_change"] == true);
    b.expect_error("member remove a --machine off", 4, "has the private recovery key");
    b.json("recovery-key create --out new");
    b.json(&format!("recovery-key replace {old} new/recovery.pem"));
    b.json("member remove a --machine off");
    b.json("backup create later.backup");
    let verify = format!("backup verify later.backup --recovery-key {}", a.path("recovery.key").display());
    assert_eq!(b.run(&verify, b"").status.code(), Some(4));
}
