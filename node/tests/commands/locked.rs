//! The commands of locked groups, with the mistakes that people make with their files.

use super::{Member, now, ports, private};
use serde_json::{Value, json};
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::time::Duration;

const SHARES: &str = "--recovery-key in/share-1 --recovery-key in/share-3";

impl Member {
    pub(super) fn text_of(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect("reads")
    }

    pub(super) fn wait_for_status(&self, is_expected: impl Fn(&Value) -> bool) -> Value {
        let start = now();
        loop {
            let status = serde_json::from_slice(&self.run("--json status", b"").stdout).unwrap_or_default();
            if is_expected(&status) {
                return status;
            }
            assert!(start.elapsed() < Duration::from_secs(60), "{status:#}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Runs a command on a terminal, and returns its exit code. The file `screen` has what it showed.
    pub(super) fn type_into(&self, line: &str, typed: &str) -> Option<i32> {
        let mut script = Command::new("script");
        script.args(["-qec", &format!("./keyraft --config keyraft.toml {line}"), "screen"]);
        let mut child = script.current_dir(self.dir.path()).stdin(Stdio::piped()).spawn().expect("runs");
        let mut input = child.stdin.take().expect("is a pipe");
        input.write_all(typed.as_bytes()).expect("writes");
        child.wait().expect("ends").code()
    }
}

#[test]
fn shares_give_the_key_of_openssl_and_wrong_ones_are_named() {
    let machine = Member::new();
    let mut openssl = Command::new("sh");
    openssl.args(["-ec", "openssl genrsa -out key 2048; openssl rsa -in key -pubout -out public"]);
    assert!(openssl.current_dir(machine.dir.path()).status().expect("runs").success());
    let split =
        |key: &str, out: &str| format!("recovery-key split {key} --shares 5 --threshold 3 --out {out}");
    let first = machine.json(&split("key", "a"));
    machine.json(&split("a/share-5 a/share-2 a/share-3", "b"));
    assert_eq!(machine.text_of("b/recovery.pem"), machine.text_of("public"));
    assert_eq!(machine.json("ceremony show b/share-4")["recovery_key"], first["fingerprint"]);
    machine.json("recovery-key create --out c");
    machine.json(&split("c/recovery.key", "c"));
    private(&machine.path("cut"), &machine.text_of("a/share-3")[..900]);
    for (key, problem) in [
        ("a/share-1 a/share-4", "needs 3 of its 5, and got only number 1, 4"),
        ("a/share-1 a/share-2 ./a/share-1", "a/share-1 and ./a/share-1 are the same share"),
        ("a/share-1 a/share-2 b/share-3", "b/share-3 is a share of another split"),
        ("a/share-1 c/share-2 a/share-3", "c/share-2 is a share of another recovery key"),
        ("a/share-1 a/share-2 cut", "cut: the PEM block KEYRAFT RECOVERY KEY SHARE is cut off"),
        ("a/share-1 key", "key: it is not a share"),
        ("a/recovery.pem", "it is the public key"),
        ("pkcs11:object=x?pin-value=1234", "use pin-source"),
    ] {
        machine.expect_error(&split(key, "d"), 2, problem);
    }
    machine.expect_error("recovery-key split key --shares 2 --threshold 3 --out d", 2, "between 2 and");
    assert!(!machine.path("d").exists());
    machine.expect_error(&split("key", "a"), 2, "is not replaced");
    machine.expect_error("init --locked --recovery-key a/share-1", 2, "it is a share");
    machine.expect_error("init --locked --recovery-key public --replication cloning", 2, "cannot be locked");
}

#[test]
fn locked_group_of_setup_admits_a_machine_and_a_library_member_and_is_restored() {
    let (mut a, mut b, port) = (Member::bare(), Member::bare(), ports::free_port());
    a.json("recovery-key create --out in --shares 3 --threshold 2");
    a.set_up(port, "--new-group --locked", 2, "needs --recovery-key");
    let locked = "--new-group --locked --recovery-key in/recovery.pem --accept-token";
    a.set_up(port, &format!("{locked} b"), 2, "this member is 'a'");
    a.set_up(port, &format!("{locked} a"), 0, "is set up");
    assert!(!a.path("recovery.key").exists() && !a.path("in/recovery.key").exists());
    a.json("key create ec:p256 --label kept");
    a.expect_text("status", "does not hold");
    a.expect_text("smk rotate --wait", "locked SMK was NOT rotated");

    fs::write(b.path("in/invitation"), a.run_ok("invite --with-secrets --accept-token b", b""))
        .expect("writes");
    let address = format!("127.0.0.1:{}", ports::free_port());
    let join = format!("--name b --join in/invitation --listen {address} --advertise {address}");
    let joined = b.setup_command(&join).output().expect("runs");
    let summary = String::from_utf8_lossy(&joined.stdout);
    assert!(summary.contains("has 2 members") && summary.contains("keyraft ceremony request"), "{joined:?}");
    b.child = Some(b.setup_command("--serve").spawn().expect("starts"));
    b.wait_for_status(|status| status["can_change"] == true);

    let runtime = tokio::runtime::Runtime::new().expect("starts");
    let options = keyraft::MemberOptions::new(a.path("c"), format!("127.0.0.1:{}", ports::free_port()));
    let options = options.name("c").token_pin("1234-token").domain("keyraft", a.text_of("domain-secret"));
    a.json("operator add ann --out ann");
    a.json("--operator ann token accept c");
    let invitation = String::from_utf8(a.run_ok("invite", b"")).expect("is text");
    let c = runtime.block_on(options.join(invitation.trim())).expect("joins");
    let status = a.wait_for_status(|status| status["members"][2]["answers"] == true);
    assert!(
        status["verdict"] == "degraded" && status["lock"]["waiting"] == json!(["m2", "m3"]),
        "{status:#}"
    );
    let findings = status["findings"].as_array().expect("has findings").iter().filter_map(Value::as_str);
    assert_eq!(findings.filter(|line| line.starts_with("m3 ")).count(), 1, "{status:#}");
    a.expect_text("member list", "waiting for a ceremony");

    check_ceremony(&a, &b);
    runtime.block_on(c.ready()).expect("is in sync");
    a.run_ok("key sign kept --at c", b"message");
    check_key_lock(&a);
    a.expect_text("member remove c", "a ceremony is due");
    runtime.block_on(c.stop());
    assert_eq!(a.wait_for_status(|status| status["lock"]["rotation_due"] == true)["verdict"], "degraded");

    a.json("backup create in/keys.backup");
    let new = Member::bare();
    fs::rename(a.path("in"), new.path("in")).expect("moves");
    drop((a, b));
    let address = format!("127.0.0.1:{}", ports::free_port());
    let restore = format!(
        "--restore in/keys.backup {SHARES} --accept-token a --listen {address} --advertise {address}"
    );
    let restored = new.setup_command(&restore).output().expect("runs");
    assert!(String::from_utf8_lossy(&restored.stdout).contains("ceremony request --rotate"), "{restored:?}");
}

fn check_key_lock(a: &Member) {
    for label in ["one", "two", "root", "open --extractable"] {
        a.json(&format!("key create ec:p256 --only sign,derive --label {label}"));
    }
    a.json("key create ec:p256 --only derive --label ecdh");
    a.json("key protect root");
    let unlocked = || {
        ["one", "two", "root", "open", "ecdh"]
            .map(|key| a.json(&format!("key show {key}"))["lock"] == "unlocked")
    };
    a.expect_error("key lock one root", 4, "key unprotect");
    a.expect_text("key lock --all --dry-run", "would be changed: 2");
    assert_eq!(a.type_into("key lock --all", "n\n"), Some(4));
    assert_eq!(unlocked(), [true; 5]);
    assert_eq!(a.json("key lock --all")["warnings"].as_array().map(Vec::len), Some(3));
    assert_eq!(unlocked(), [false, false, true, true, true]);
    a.expect_text("status", "which a stolen host yields: 3");
    a.expect_text("key lock one open open", "were changed: 1");
    assert_eq!(a.json("key show open")["lock"], "was_unlocked");
}

fn check_ceremony(a: &Member, b: &Member) {
    a.expect_error("ceremony request --out user-pin", 2, "is not replaced");
    a.expect_error("ceremony request --out missing/request", 2, "cannot write");
    assert!(a.json("ceremony show")["ceremony"].is_null());
    let request = a.json("--operator ann --timeout 1m ceremony request --out request");
    let own = [b.json("ceremony show"), a.json("--socket c/keyraft.sock ceremony show")];
    let [first, second] = own.each_ref().map(|shown| shown["fingerprint"].as_str().expect("has one"));
    assert_eq!(request["receivers"][0], json!({"member": "m2", "name": "b", "fingerprint": first}));
    a.expect_error("ceremony show --fingerprint", 5, "no transport key");

    let answer = format!("ceremony answer request {SHARES} --out answer --yes --confirm {first}");
    a.expect_error(&answer, 4, "m3 ('c') is not confirmed");
    a.expect_error(&format!("{answer} --confirm {}", &second[..31]), 2, "first 32");
    a.expect_error(&format!("{answer},{second},{}", "0".repeat(64)), 4, "no receiver has");
    assert_eq!(a.type_into(&answer, &format!("yes\n\n{first}\n")), Some(4));
    let screen = a.text_of("screen");
    assert!(screen.contains(&second[..8]) && !screen.contains(&second[..32]), "{screen}");
    a.expect_error("ceremony answer request --recovery-key in/share-1 --out answer", 2, "too few shares");
    assert!(!a.path("answer").exists());
    let spelled = format!("SHA256:{} {}\n", &second[..4], second[4..32].to_uppercase());
    assert_eq!(a.type_into(&answer, &spelled), Some(0));
    assert_eq!(fs::metadata(a.path("answer")).expect("exists").permissions().mode() & 0o777, 0o600);

    a.expect_error(
        "ceremony apply request",
        2,
        "request: it is a ceremony's request, not a ceremony's answer",
    );
    let applied = a.json("--operator ann --timeout 1m ceremony apply answer --wait");
    assert!(applied["finished"] == true && applied["lock"]["keys"]["locked"] == 1, "{applied:#}");
    assert_eq!(a.json("ceremony apply answer")["repeated"], true);
}

#[test]
fn lock_needs_a_confirmation_and_a_machine_without_the_recovery_key() {
    let mut a = Member::bare();
    a.set_up_new_group(ports::free_port(), "", "is set up");
    fs::rename(a.path("in/recovery.key"), a.path("recovery.key")).expect("moves");
    a.json("key create aes:256 --label lockable --only encrypt,decrypt");
    a.json("key create aes:256 --label open --extractable --no-sensitive");
    let lock = "lock --accept-token a";
    a.expect_error(lock, 4, "recovery.key is on this machine");
    fs::remove_file(a.path("recovery.key")).expect("deletes");
    assert_eq!(a.type_into(lock, "n\n"), Some(4));
    assert!(a.json("status")["lock"].is_null() && !a.path("ceremony.request").exists());
    let request = a.json(lock);
    assert_eq!(request["unlockable_keys"], 1);
    assert_eq!(a.json("ceremony show ceremony.request")["ceremony"], request["ceremony"]);
    assert_eq!(a.json("ceremony cancel")["ceremony"], request["ceremony"]);
    assert!(a.json("status")["lock"].is_null());
}
