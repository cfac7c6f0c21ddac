//! Tests all commands of the program with one member and an embedded token, with valid and invalid input.
//! Invalid input must cause the documented exit code and an error with a solution, and change nothing.

#[path = "commands/advice.rs"]
mod advice;
#[path = "commands/backup_streams.rs"]
mod backup_streams;
#[path = "commands/connections.rs"]
mod connections;
#[path = "commands/conventions.rs"]
mod conventions;
#[path = "commands/declared.rs"]
mod declared;
#[path = "commands/demo.rs"]
mod demo;
#[path = "commands/docs.rs"]
mod docs;
#[path = "commands/key_safety.rs"]
mod key_safety;
#[path = "commands/kms_plugin.rs"]
mod kms_plugin;
#[path = "commands/locked.rs"]
mod locked;
#[path = "commands/openssl.rs"]
mod openssl;
#[path = "commands/output_files.rs"]
mod output_files;
#[path = "commands/peers.rs"]
mod peers;
#[path = "../../tests/launcher/src/ports.rs"]
mod ports;
#[cfg(feature = "post-quantum")]
#[path = "commands/post_quantum.rs"]
mod post_quantum;
#[path = "commands/recovery_key.rs"]
mod recovery_key;
#[path = "../../tests/src/root.rs"]
mod root;
#[path = "commands/service.rs"]
mod service;
#[path = "commands/setup.rs"]
mod setup;
#[path = "commands/signals.rs"]
mod signals;
#[path = "commands/two_members.rs"]
mod two_members;

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::{KeySize, PrivateDecryptingKey};
use keyraft_node::encoding::to_pem;
use rustix::process::{Pid, Signal, kill_process};
use std::cell::Cell;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

const TEST_TOKEN: &str = "KEYRAFT_TEST_TOKEN";

/// A member's directory and process, which are removed when this is dropped.
struct Member {
    dir: tempfile::TempDir,
    child: Option<Child>,
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn private(path: &Path, text: &str) {
    fs::write(path, text).expect("writes");
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("sets the mode");
}

/// Gives the token that a command creates ready-made RSA keys, because the search for primes would be most of its work. The
/// tokens of one test get different ones. Only a build with test hooks reads the variable.
fn use_test_keys(command: &mut Command) -> &mut Command {
    thread_local! {
        static TOKENS: Cell<usize> = const { Cell::new(0) };
    }
    command.env(TEST_TOKEN, TOKENS.replace(TOKENS.get() + 1).to_string())
}

impl Member {
    /// The only member of a running group. `options` are added to `init`.
    fn serving(options: &str) -> Self {
        let mut member = Self::new();
        member.run_ok(&format!("init --create-token --token-so-pin-file so-pin {options}"), b"");
        member.serve();
        member
    }

    fn new() -> Self {
        let dir = tempfile::tempdir().expect("creates a directory");
        let port = ports::free_port();
        private(&dir.path().join("pin"), "1234-test\n");
        private(&dir.path().join("so-pin"), "5678-test\n");
        private(&dir.path().join("group-pin"), "9012-group\n");
        private(&dir.path().join("secret"), "a secret of the whole group\n");
        let config = format!(
            "[member]\nname = \"a\"\ndata = \"data\"\nlisten = \"127.0.0.1:{port}\"\nsocket = \"sock\"\n\
             [token]\nmodule = \"embedded\"\npin_file = \"pin\"\n\
             [domain]\nname = \"d\"\nsecret_file = \"secret\"\n"
        );
        fs::write(dir.path().join("keyraft.toml"), config).expect("writes");
        Self { dir, child: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_keyraft"));
        command.current_dir(self.dir.path()).args(line.split_whitespace());
        command
            .env("KEYRAFT_MEMBER_CONFIG", "keyraft.toml")
            .env("KEYRAFT_NO_RECOVERY_KEY", "true")
            .env_remove("KEYRAFT_OPERATOR")
            .env_remove("KEYRAFT_SOCKET")
            .env_remove("NOTIFY_SOCKET");
        if line.contains("--create-token") {
            use_test_keys(&mut command);
        }
        command
    }

    fn run(&self, line: &str, input: &[u8]) -> Output {
        let mut command = self.command(line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("runs");
        // A command without input may have closed its standard input.
        let _ = child.stdin.take().expect("has input").write_all(input);
        child.wait_with_output().expect("ends")
    }

    /// Executes a command that must succeed, and returns its output.
    fn run_ok(&self, line: &str, input: &[u8]) -> Vec<u8> {
        let output = self.run(line, input);
        let [stderr, stdout] = [&output.stderr, &output.stdout].map(|text| String::from_utf8_lossy(text));
        assert!(output.status.success(), "keyraft {line}: {}\n{stderr}\n{stdout}", output.status);
        output.stdout
    }

    fn json(&self, line: &str) -> serde_json::Value {
        let arguments = format!("--json {line}");
        // The exit code of `status` is its verdict, which has a test of its own.
        let output =
            if line == "status" { self.run(&arguments, b"").stdout } else { self.run_ok(&arguments, b"") };
        serde_json::from_slice(&output).expect("prints JSON")
    }

    /// Executes a command that must fail with this exit code and message.
    fn expect_error(&self, line: &str, code: i32, message: &str) {
        let output = self.run(&format!("--timeout 5 {line}"), b"");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "keyraft {line}:\n{stderr}");
        assert!(stderr.contains(message), "keyraft {line} should report '{message}':\n{stderr}");
    }

    /// Executes a command that does its work, and then cannot print its result.
    fn interrupt_at_output(&self, line: &str) {
        let full = fs::File::create("/dev/full").expect("opens");
        assert!(!self.command(line).stdout(full).output().expect("runs").status.success());
    }

    /// Starts the member, and waits until a change is possible and `check` finds nothing.
    fn serve(&mut self) {
        self.serve_with(self.command("serve"));
    }

    fn serve_with(&mut self, mut command: Command) {
        let log = fs::File::create(self.path("log")).expect("creates a log");
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        self.child = Some(child.expect("starts"));
        let start = now();
        while !self.is_ready() {
            let log = fs::read_to_string(self.path("log")).unwrap_or_default();
            assert!(start.elapsed() < Duration::from_secs(30), "the member is not ready:\n{log}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// The first answers can come before the member is elected, and before it has heard from a quorum.
    fn is_ready(&self) -> bool {
        let status = self.run("--json status", b"");
        let can_change = serde_json::from_slice::<serde_json::Value>(&status.stdout)
            .is_ok_and(|status| status["can_change"] == true);
        can_change && self.run("check", b"").status.success()
    }

    /// Stops the member with SIGTERM, and returns the exit code.
    fn stop(&mut self) -> Option<i32> {
        let mut child = self.child.take().expect("runs");
        kill_process(Pid::from_child(&child), Signal::TERM).expect("can be signalled");
        child.wait().expect("ends").code()
    }

    fn labels(&self) -> Vec<String> {
        let list = self.json("key list");
        let rows = list["objects"].as_array().expect("has rows").iter();
        rows.map(|row| {
            format!("{} {}", row["class"].as_str().unwrap_or(""), row["label"].as_str().unwrap_or(""))
        })
        .collect()
    }
}

#[expect(clippy::disallowed_methods, reason = "a test waits for real processes")]
fn now() -> Instant {
    Instant::now()
}

#[test]
fn single_member_works_from_init_to_shutdown() {
    let mut member = Member::new();
    check_commands_without_a_group(&member);
    let created =
        member.json("init --create-token --token-so-pin-file so-pin --label test --group-pin-file group-pin");
    assert_eq!((created["member"].as_str(), created["recoverable"].as_bool()), (Some("m1"), Some(false)));
    member.expect_error("init", 4, "already contains a member's data");
    member.expect_error("join invitation", 4, "already contains a member's data");
    member.expect_error("status", 7, " serve', or specify another socket");
    let stopped = member.json("check");
    assert!(stopped["errors"].as_array().is_some_and(Vec::is_empty));
    assert!(stopped["notes"].to_string().contains("the member is not running"), "{stopped}");

    member.serve();
    check_group(&member);
    create_key_of_each_type(&member);
    sign_and_verify(&member);
    encrypt_and_decrypt(&member);
    import(&member);
    #[cfg(feature = "post-quantum")]
    post_quantum::check_keys(&member);
    check_errors_change_nothing(&member);
    member.expect_error("serve", 4, "in use by another process");

    let before = member.labels();
    assert_eq!(member.stop(), Some(0));
    let log = fs::read_to_string(member.path("log")).expect("has a log");
    assert!(
        !log.contains("1234-test")
            && !log.contains("9012-group")
            && !log.contains("secret of the whole group"),
        "{log}"
    );
    member.serve();
    assert_eq!(member.labels(), before);
    let signature = member.run_ok("key sign pay", b"after a restart");
    fs::write(member.path("s"), signature).expect("writes");
    member.run_ok("key verify pay --signature s", b"after a restart");
    assert_eq!(member.stop(), Some(0));
}

fn check_commands_without_a_group(member: &Member) {
    member.expect_error("serve", 4, "keyraft init");
    assert!(!member.path("data").exists(), "a refused serve creates no directory");
    member.expect_error("init --create-token", 2, "--token-so-pin-file");
    fs::set_permissions(member.path("pin"), fs::Permissions::from_mode(0o644)).expect("sets the mode");
    member.expect_error("init --create-token --token-so-pin-file so-pin", 3, "chmod 600");
    fs::set_permissions(member.path("pin"), fs::Permissions::from_mode(0o600)).expect("sets the mode");
    member.expect_error("init --recovery-key pin --create-token --token-so-pin-file so-pin", 2, "openssl");
    private(&member.path("short"), "123");
    member.expect_error(
        "init --create-token --token-so-pin-file so-pin --group-pin-file short",
        2,
        "4 to 255",
    );
    check_missing_inputs_are_reported_together(member);
    member.expect_error("init", 8, "token");
    member.expect_error("--config nowhere.toml status", 3, "config example");
    assert!(!member.path("data/identity").exists(), "nothing was created");
}

fn check_missing_inputs_are_reported_together(member: &Member) {
    for name in ["pin", "secret"] {
        fs::rename(member.path(name), member.path("away").with_extension(name)).expect("is moved");
    }
    let options = "--create-token --token-so-pin-file no-so-pin";
    for (line, own) in [
        (format!("init {options} --recovery-key no.pem --group-pin-file no-pin"), "--recovery-key no.pem"),
        (format!("join no-invitation {options}"), "no-invitation"),
    ] {
        let output = member.run(&line, b"");
        let stderr = String::from_utf8_lossy(&output.stderr);
        let missing = ["token.pin_file", "domain.secret_file", "--token-so-pin-file", own];
        assert!(missing.iter().all(|name| stderr.contains(name)), "{stderr}");
        assert!(stderr.contains("openssl rand -hex 32 > "), "{stderr}");
        assert!(!member.path("data").exists(), "{line} creates no directory");
    }
    for name in ["pin", "secret"] {
        fs::rename(member.path("away").with_extension(name), member.path(name)).expect("is moved back");
    }
    let config = fs::read_to_string(member.path("keyraft.toml")).expect("reads");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("listens");
    let port = taken.local_addr().expect("has an address").port();
    let start = config.find("127.0.0.1:").expect("listens");
    let end = start + config[start..].find('"').expect("ends");
    let other = format!("{}127.0.0.1:{port}{}", &config[..start], &config[end..]);
    fs::write(member.path("taken.toml"), other).expect("writes");
    member.expect_error(
        "--config taken.toml init --create-token --token-so-pin-file so-pin",
        3,
        "member.listen",
    );
    assert!(!member.path("data").exists(), "nothing was created");
}

/// Kills a command repeatedly, each time a little later, so that it is interrupted at each of its steps.
/// Returns the output of the first run that completes.
fn interrupt_until_done(member: &Member, line: &str) -> Vec<u8> {
    let mut kills = 0;
    let output = loop {
        // The generation of the token's keys is one of the steps.
        let mut child = member
            .command(line)
            .env_remove(TEST_TOKEN)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("runs");
        let (start, limit) = (now(), Duration::from_millis(40 * (kills + 1)));
        while start.elapsed() < limit && child.try_wait().expect("is a child").is_none() {
            std::thread::sleep(Duration::from_millis(5));
        }
        if child.try_wait().expect("is a child").is_some() {
            break child.wait_with_output().expect("ended");
        }
        child.kill().expect("is killed");
        let killed = child.wait_with_output().expect("ends");
        kills += 1;
        // The signal can arrive between the last step of `init` and the end of its process.
        if !killed.stdout.is_empty() && !member.path("data/attempt").exists() {
            assert!(kills > 2, "it was never interrupted");
            return killed.stdout;
        }
        assert!(kills < 500, "it never ends");
    };
    assert!(output.status.success(), "after {kills} kills: {}", String::from_utf8_lossy(&output.stderr));
    assert!(kills > 1, "it was never interrupted");
    output.stdout
}

/// The same command continues from any step, and uses the token of the first attempt.
#[test]
fn killed_init_can_be_repeated() {
    let mut member = Member::new();
    let line = "--json init --create-token --token-so-pin-file so-pin --label test";
    interrupt_until_done(&member, line);
    assert!(!member.path("data/attempt").exists(), "init has completed");
    member.serve();
    assert_eq!(member.json("status")["can_change"], true);
    assert_eq!(member.stop(), Some(0));
    member.expect_error(line, 4, "already contains a member's data");
}

#[test]
fn repeated_init_is_refused_if_the_interrupted_one_had_other_settings() {
    let member = Member::new();
    let key = PrivateDecryptingKey::generate(KeySize::Rsa2048).expect("creates a key");
    let public: PublicKeyX509Der = key.public_key().as_der().expect("has a public key");
    private(&member.path("r.pem"), &to_pem("PUBLIC KEY", public.as_ref()));
    let line = "--json init --create-token --token-so-pin-file so-pin --label test";
    let same = format!("{line} --group-pin-file so-pin");
    member.interrupt_at_output(&same);
    for (flags, setting) in [
        ("--group-pin-file so-pin --recovery-key r.pem", "in the recovery key"),
        ("--group-pin-file so-pin --replication cloning", "in the replication"),
        ("--group-pin-file so-pin --group-so-pin-file so-pin", "in the security officer's PIN"),
        ("--group-so-pin-file so-pin", "in the user PIN"),
    ] {
        member.expect_error(&format!("{line} {flags}"), 4, setting);
    }
    member.run_ok(&same, b"");
}

#[test]
fn repeated_init_needs_the_token_of_the_interrupted_one() {
    let (member, line) = (Member::new(), "init --create-token --token-so-pin-file so-pin");
    member.interrupt_at_output(line);
    fs::rename(member.path("data/token"), member.path("token")).expect("moves");
    member.expect_error(line, i32::from(keyraft_node::exit::Exit::Token.code()), "token");
    fs::rename(member.path("token"), member.path("data/token")).expect("moves back");
    member.run_ok(line, b"");
}

/// `recover` continues from any step too, in a group that has lost its only token.
#[test]
fn killed_recover_can_be_repeated() {
    let mut member = Member::new();
    let key = PrivateDecryptingKey::generate(KeySize::Rsa2048).expect("creates a key");
    let public: PublicKeyX509Der = key.public_key().as_der().expect("has a public key");
    let secret: Pkcs8V1Der = key.as_der().expect("is written");
    private(&member.path("r.pem"), &to_pem("PUBLIC KEY", public.as_ref()));
    private(&member.path("r.key"), &to_pem("PRIVATE KEY", secret.as_ref()));
    member.run_ok("init --create-token --token-so-pin-file so-pin --label test --recovery-key r.pem", b"");
    member.serve();
    member.run_ok("key create ec:p256 --label pay", b"");
    fs::write(member.path("s"), member.run_ok("key sign pay", b"data")).expect("writes");
    assert_eq!(member.stop(), Some(0));

    fs::remove_dir_all(member.path("data/token")).expect("the token is lost");
    interrupt_until_done(
        &member,
        "force-restore --recovery-key r.key --create-token --token-so-pin-file so-pin",
    );
    member.expect_error(
        "init --create-token --token-so-pin-file so-pin",
        4,
        "already contains a member's data",
    );
    member.serve();
    member.run_ok("key verify pay --signature s", b"data");
    member.run_ok("key sign pay", b"data");
    assert!(!member.path("data/attempt").exists(), "the member runs with its new token");
    assert_eq!(member.stop(), Some(0));
    member.expect_error(
        "force-restore --recovery-key r.key --create-token --token-so-pin-file so-pin",
        4,
        "directory",
    );
}

fn check_group(member: &Member) {
    let status = member.json("status");
    assert_eq!((status["label"].as_str(), status["primary"].as_str()), (Some("test"), Some("m1")));
    assert_eq!(member.json("member list")[0]["in_sync"], true);
    let invitation = member.json("invite --life 60");
    assert!(invitation["invitation"].as_str().is_some_and(|text| text.starts_with("kr1-")));
    assert!(member.json("check")["findings"].as_array().is_some_and(Vec::is_empty));
    member.run_ok("synchronize", b"");
    member.run_ok("recover", b"");
    member.run_ok("option set partial_keys allow", b"");
    assert_eq!(member.json("option list")["partial_keys"], "allow");
    member.run_ok("option set partial_keys refuse", b"");
    member.run_ok("option set isolated_service fence", b"");
    assert_eq!(member.json("option list")["isolated_service"], "fence");
    member.run_ok("option set isolated_service serve", b"");
    assert_eq!(member.json("option list")["isolated_service"], "serve");
    pins(member);
}

fn pins(member: &Member) {
    let set = |status: &serde_json::Value| (status["user_pin"] == true, status["so_pin"] == true);
    assert_eq!(set(&member.json("status")), (true, false));
    member.expect_error("pin set --role so --pin-file short", 2, "4 to 255");
    member.expect_error("pin set --role so", 2, "--pin-file");
    member.run_ok("pin set --role so --pin-file group-pin", b"");
    assert_eq!(set(&member.json("status")), (true, true));
    let config = String::from_utf8(member.run_ok("client config sock", b"")).expect("is text");
    assert!(config.starts_with("[[group]]\nsockets = [\"/") && config.ends_with("sock\"]\n"), "{config}");
}

fn create_key_of_each_type(member: &Member) {
    for (kind, label) in [
        ("ec:p256", "pay"),
        ("ec:p521", "long"),
        ("rsa:2048", "doc"),
        ("ed25519", "shell"),
        ("aes:256", "vault"),
        ("secret:32", "mac"),
    ] {
        let created = member.json(&format!("key create {kind} --label {label} --id 0a0b"));
        assert_eq!(created["objects"][0]["kind"], kind);
        assert_eq!(created["objects"][0]["id"], "0a0b");
    }
    assert_eq!(member.labels().len(), 10);
    let shown = member.json("key show pay");
    assert_eq!(shown["attributes"]["CKA_SENSITIVE"], true);
    assert_eq!(shown["attributes"]["CKA_EXTRACTABLE"], false);
    let pem = member.run_ok("key show pay --pem", b"");
    assert!(pem.starts_with(b"-----BEGIN PUBLIC KEY-----"));
    let coverage = member.json("coverage");
    let rows = coverage.as_array().expect("has rows");
    assert!(rows.len() == 10 && rows.iter().all(|row| row["members"]["m1"]["state"] == "present"));
}

fn sign_and_verify(member: &Member) {
    for (key, options) in [
        ("pay", ""),
        ("pay", "--format raw --encoding hex"),
        ("long", ""),
        ("doc", ""),
        ("doc", "--mechanism rsa-pkcs-sha512 --encoding raw"),
        ("shell", ""),
        ("mac", ""),
    ] {
        let signature = member.run_ok(&format!("key sign {key} {options}"), b"data");
        fs::write(member.path("s"), &signature).expect("writes");
        member.run_ok(&format!("key verify {key} {options} --signature s"), b"data");
        let other = member.run(&format!("key verify {key} {options} --signature s"), b"other");
        assert_eq!(other.status.code(), Some(10), "{key} {options}");
    }
}

fn encrypt_and_decrypt(member: &Member) {
    for (key, options) in
        [("vault", "--aad x"), ("vault", "--mechanism aes-cbc-pad --encoding hex"), ("doc", "--encoding raw")]
    {
        member.run_ok(&format!("key encrypt {key} {options} --out c"), b"clear");
        assert!(!fs::read(member.path("c")).expect("is written").windows(5).any(|w| w == b"clear"));
        assert_eq!(member.run_ok(&format!("key decrypt {key} {options} --in c"), b""), b"clear");
    }
    member.run_ok("key encrypt vault --out c", b"clear");
    member.expect_error("key decrypt vault --in c --aad wrong", 4, "help");
    member.expect_error("key decrypt vault --in sock", 2, "cannot read");
    member.expect_error("key decrypt vault --in pin", 2, "base64");
}

fn import(member: &Member) {
    fs::write(member.path("k"), [7; 32]).expect("writes");
    member.run_ok("key import aes:256 --in k --label imported", b"");
    member.expect_error("key import aes:128 --in k --label imported2", 2, "");
    member.expect_error("key import aes:128 --in missing", 2, "cannot read");
    member.run_ok("key import data --label note", b"a note");
    let shown = member.json("key show imported");
    assert_eq!(shown["attributes"]["CKA_LOCAL"], false);
    assert!(shown["attributes"].get("CKA_VALUE").is_none(), "a sensitive value is never shown");
}

fn check_errors_change_nothing(member: &Member) {
    let before = (member.labels(), member.json("option list"));
    for (line, code, message) in [
        ("key create ec:p999", 2, "aes:128"),
        ("key show 999999", 5, "key list"),
        ("key show nothing", 5, "key list"),
        ("key delete nothing", 5, "key list"),
        ("key delete 999999", 5, "key list"),
        ("key sign vault --in k", 2, "--mechanism"),
        ("key sign nothing --in k", 5, "key list"),
        ("key sign pay --in k --mechanism rsa-oaep", 2, "ecdsa-sha256"),
        ("key sign pay --in k --mechanism eddsa", 4, "help"),
        ("key sign pay --in k --at m7", 5, "member list"),
        ("key encrypt pay --in k", 2, "another key"),
        ("key encrypt doc --in k --aad x", 2, "aes-gcm"),
        ("key verify pay --in k --signature missing", 2, "cannot read"),
        ("key verify pay --in k --signature pin", 2, "base64"),
        ("key verify pay --in k --signature k --encoding raw", 2, "--format raw"),
        ("key verify pay --in k --signature k --encoding raw --format raw", 10, "not valid"),
        ("option set partial_keys maybe", 2, "refuse or allow"),
        ("option set nothing x", 2, "partial_keys"),
        ("member remove m7", 5, "member list"),
        ("step-down --to m7", 4, "keyraft status"),
        ("--socket nowhere status", 7, "--socket"),
    ] {
        member.expect_error(line, code, message);
    }
    assert_eq!((member.labels(), member.json("option list")), before);
    member.run_ok("key delete note", b"");
    member.run_ok("key delete doc", b"");
    assert!(!member.labels().iter().any(|label| label.ends_with(" doc") || label.ends_with(" note")));
}

#[test]
fn help_and_example_need_no_configuration() {
    let member = Member::new();
    let help = String::from_utf8(member.run_ok("--help", b"")).expect("is text");
    assert!(help.contains("Exit codes:") && help.contains("no member answers"), "{help}");
    fs::write(member.path("example.toml"), member.run_ok("config example", b"")).expect("writes");
    member.expect_error("--config example.toml status", 3, "placeholder");
    member.expect_error("fly", 2, "Usage");
    let refused = member.run("key fly --json", b"");
    let error: serde_json::Value = serde_json::from_slice(&refused.stderr).expect("is JSON");
    assert_eq!((refused.status.code(), &error["error"]["code"]), (Some(2), &2.into()));
    assert!(member.json("config example")["example"].as_str().is_some_and(|text| text.contains("[member]")));
    member.expect_error("demo --token nothing.so", 5, "apt-get install softhsm2");
    member.expect_error("demo --dir .", 2, "not empty");
}

#[test]
fn root_does_not_write_to_the_data_directory_of_another_user() {
    if !root::root("giving a directory to another user") {
        return;
    }
    let member = Member::new();
    let data = member.path("data");
    fs::create_dir(&data).expect("is created");
    std::os::unix::fs::chown(&data, Some(65_534), None).expect("changes the owner");
    for line in [
        "serve",
        "init --create-token --token-so-pin-file so-pin",
        "join invitation",
        "check",
        "recover",
        "force-quorum",
        "token seal-pin --domain-secret-file secret",
        "backup restore keys.backup --recovery-key recovery.key",
    ] {
        member.expect_error(line, 4, "run: sudo -u ");
        assert_eq!(fs::read_dir(&data).expect("lists").count(), 0, "keyraft {line} has created files");
    }
}
