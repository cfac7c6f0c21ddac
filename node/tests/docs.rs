//! Tests the setup by hand in docs/INSTALL.md, and the example configuration.

use keyraft_node::config::{self, Config};
use keyraft_node::exit::Exit;
use rustix::process::{Pid, Signal, kill_process_group};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

#[test]
fn example_configuration_is_valid() {
    let finished = config::example().replace("a.example.net", "a.internal");
    let parsed = Config::parse(Path::new("/etc/keyraft/keyraft.toml"), &finished);
    assert!(parsed.is_ok(), "{:?}", parsed.err());
}

/// A running script, which is ended with all of its processes when this is dropped.
struct Script(Child);

impl Drop for Script {
    fn drop(&mut self) {
        // The process group includes the members that the script has started.
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}

#[expect(clippy::disallowed_methods, reason = "a test waits for real processes")]
fn now() -> Instant {
    Instant::now()
}

/// The block, copied into an empty directory, creates a group of three that signs.
#[test]
fn setup_by_hand_creates_a_group() {
    let page = std::fs::read_to_string(project().join("docs/INSTALL.md")).expect("reads the page");
    let (_, section) = page.split_once("## Set up a group by hand").expect("has the section");
    let (_, block) = section.split_once("```sh\n").expect("has a block");
    let (block, _) = block.split_once("```").expect("it ends");
    let dir = tempfile::tempdir().expect("creates a directory");
    let program = Path::new(env!("CARGO_BIN_EXE_keyraft"));
    let path = format!(
        "{}:{}",
        program.parent().expect("has a directory").display(),
        std::env::var("PATH").expect("is set")
    );
    // The ports in the block are fixed. In a separate network namespace, nothing else can be using them.
    let has_unshare = Command::new("unshare").args(["--net", "true"]).stderr(Stdio::null()).status();
    let (shell, network) = match has_unshare.is_ok_and(|status| status.success()) {
        true => (&["unshare", "--net", "bash"][..], "ip link set lo up\n"),
        false => (&["bash"][..], ""),
    };
    let mut command = Command::new(shell[0]);
    command.args(&shell[1..]).args(["-e", "-c", &format!("{network}{block}")]);
    command.current_dir(dir.path()).env("PATH", path).process_group(0).stdin(Stdio::null());
    command.env_remove("KEYRAFT_MEMBER_CONFIG").env_remove("KEYRAFT_SOCKET");
    let output = |name| std::fs::File::create(dir.path().join(name)).expect("creates a file");
    command.stdout(output("out")).stderr(output("err"));
    let mut script = Script(command.spawn().expect("starts"));
    let output_text = || {
        let read = |name| std::fs::read_to_string(dir.path().join(name)).unwrap_or_default();
        ["out", "err", "a.log", "b.log", "c.log"].map(read).join("\n--\n")
    };
    let (start, limit) = (now(), Duration::from_secs(180));
    let status = loop {
        match script.0.try_wait().expect("is a child") {
            Some(status) => break status,
            None if start.elapsed() > limit => panic!("it takes too long:\n{}", output_text()),
            None => std::thread::sleep(Duration::from_millis(50)),
        }
    };
    // The last command is `status`, for which a member of a loaded machine may answer too late.
    assert!(
        status.success() || status.code() == Some(Exit::Degraded.code().into()),
        "{status}:\n{}",
        output_text()
    );
    loop {
        let status = Command::new(program)
            .args(["--config", "c.toml", "status"])
            .current_dir(dir.path())
            .output()
            .expect("runs");
        if String::from_utf8_lossy(&status.stdout).starts_with("OK: 3 of 3 members are in sync") {
            return;
        }
        assert!(start.elapsed() < limit, "{status:?}\n{}", output_text());
        std::thread::sleep(Duration::from_millis(200));
    }
}
