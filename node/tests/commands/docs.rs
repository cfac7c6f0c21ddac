//! Tests the setup by hand in docs/how-to/install.md, the ceremonies of docs/how-to/ceremonies.md, and the example configuration.

use super::now;
use keyraft_node::config::{self, Config};
use keyraft_node::exit::Exit;
use rustix::process::{Pid, Signal, kill_process_group};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

#[test]
fn example_configuration_is_valid() {
    let finished = config::example().replace("a.example.net", "a.internal");
    let parsed = Config::parse(Path::new("/etc/keyraft/keyraft.toml"), &finished);
    assert!(parsed.is_ok(), "{:?}", parsed.err());
}

const PROGRAM: &str = env!("CARGO_BIN_EXE_keyraft");
const LIMIT: Duration = Duration::from_secs(300);

/// A script in an empty directory. All of its processes are ended when this is dropped.
struct Script {
    shell: Child,
    dir: tempfile::TempDir,
    status: Option<ExitStatus>,
}

impl Script {
    /// Runs it to its end. As root, a command after `$OFFLINE` has no network.
    fn run(block: &str) -> Self {
        let dir = tempfile::tempdir().expect("creates a directory");
        let program = Path::new(PROGRAM);
        let path = format!(
            "{}:{}",
            program.parent().expect("has a directory").display(),
            std::env::var("PATH").expect("is set")
        );
        // The ports in the block are fixed. In a separate network namespace, nothing else can be using them.
        let has_unshare = Command::new("unshare").args(["--net", "true"]).stderr(Stdio::null()).status();
        let (shell, network) = match has_unshare.is_ok_and(|status| status.success()) {
            true => (&["unshare", "--net", "bash"][..], "ip link set lo up\nOFFLINE='unshare --net'\n"),
            false => (&["bash"][..], "OFFLINE=\n"),
        };
        let mut command = Command::new(shell[0]);
        command.args(&shell[1..]).args(["-e", "-c", &format!("{network}{block}")]);
        command.current_dir(dir.path()).env("PATH", path).process_group(0).stdin(Stdio::null());
        command
            .env_remove("KEYRAFT_MEMBER_CONFIG")
            .env_remove("KEYRAFT_SOCKET")
            .env_remove("KEYRAFT_OPERATOR");
        let output = |name| std::fs::File::create(dir.path().join(name)).expect("creates a file");
        command.stdout(output("out")).stderr(output("err"));
        let (mut script, start) =
            (Self { shell: command.spawn().expect("starts"), dir, status: None }, now());
        while script.status.is_none() {
            assert!(start.elapsed() < LIMIT, "it takes too long:\n{}", script.output());
            std::thread::sleep(Duration::from_millis(50));
            script.status = script.shell.try_wait().expect("is a child");
        }
        script
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }

    fn output(&self) -> String {
        ["out", "err", "a.log", "b.log", "c.log", "d.log"].map(|name| self.read(name)).join("\n--\n")
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        // The process group includes the members that the script has started.
        let _ = kill_process_group(Pid::from_child(&self.shell), Signal::KILL);
        let _ = self.shell.wait();
    }
}

/// The block, copied into an empty directory, creates a group of three that signs.
#[test]
fn setup_by_hand_creates_a_group() {
    let page = std::fs::read_to_string(project().join("docs/how-to/install.md")).expect("reads the page");
    let (_, section) = page.split_once("## Set up a group by hand").expect("has the section");
    let (_, block) = section.split_once("```sh\n").expect("has a block");
    let (block, _) = block.split_once("```").expect("it ends");
    let script = Script::run(block);
    let (status, start) = (script.status.expect("has ended"), now());
    // The last command is `status`, for which a member of a loaded machine may answer too late.
    assert!(
        status.success() || status.code() == Some(Exit::Degraded.code().into()),
        "{status}:\n{}",
        script.output()
    );
    loop {
        let status = Command::new(PROGRAM)
            .args(["--config", "c.toml", "status"])
            .current_dir(script.dir.path())
            .output()
            .expect("runs");
        if String::from_utf8_lossy(&status.stdout).starts_with("OK: 3 of 3 members are in sync") {
            return;
        }
        assert!(start.elapsed() < LIMIT, "{status:?}\n{}", script.output());
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// OpenSSL verifies what was signed after each ceremony.
const AFTER_CEREMONIES: &str = "keyraft --config a.toml key show web --pem > web.pem
for step in admitted replaced rotated; do openssl dgst -sha256 -verify web.pem -signature $step.sig a.toml; done
keyraft --config a.toml status --json > rotate.status
keyraft --config d.toml status --json > lock.status
for step in rotate lock; do keyraft ceremony show $step.answer --json > $step.json; done
rmdir offline-tmp";

#[test]
fn ceremonies_of_the_page_work_on_softhsm() {
    let page = std::fs::read_to_string(project().join("docs/how-to/ceremonies.md")).expect("reads the page");
    let blocks = page.split("```sh\n").skip(1).map(|rest| rest.split_once("```").expect("it ends").0);
    let blocks = blocks.map(|block| match block.starts_with("# offline") {
        true => format!("TMPDIR=$PWD/offline-tmp $OFFLINE bash -ec '{}'\n", block.replace('\'', r"'\''")),
        false => block.into(),
    });
    let script = Script::run(&format!("mkdir offline-tmp\n{}{AFTER_CEREMONIES}", blocks.collect::<String>()));
    assert!(script.status.is_some_and(|status| status.success()), "{}", script.output());
    for (step, keys) in [("rotate", "locked"), ("lock", "was_unlocked")] {
        let read = |kind| {
            serde_json::from_str::<serde_json::Value>(&script.read(&format!("{step}.{kind}")))
                .expect("is JSON")
        };
        let lock = &read("status")["lock"];
        assert!(
            lock["holds"] == true && lock["rotation_due"] == false && lock["keys"][keys] == 1,
            "{lock:#}"
        );
        assert_eq!(lock["smk"], read("json")["new_smk"]);
    }
}
