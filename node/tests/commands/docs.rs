//! Runs the tutorial, the setup by hand and the ceremonies from their pages, and tests the example configuration.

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

/// The code blocks of a page, each with its language. A block in a list loses its indentation.
fn blocks(page: &str) -> Vec<(&str, String)> {
    let (mut blocks, mut lines) = (Vec::new(), page.lines());
    while let Some(fence) = lines.find(|line| line.trim_start().starts_with("```")) {
        let (indentation, language) = fence.split_once("```").expect("is a fence");
        let block = lines.by_ref().take_while(|line| line.trim() != "```");
        let block = block.flat_map(|line| [line.strip_prefix(indentation).unwrap_or(line), "\n"]);
        blocks.push((language, block.collect()));
    }
    blocks
}

fn commands(page: &str) -> impl Iterator<Item = String> {
    blocks(page).into_iter().filter(|(language, _)| *language == "sh").map(|(_, block)| block)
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
        Self::run_in(tempfile::tempdir().expect("creates a directory"), block)
    }

    fn run_in(dir: tempfile::TempDir, block: &str) -> Self {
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

/// The blocks, copied into an empty directory, create a group of three that signs.
#[test]
fn setup_by_hand_creates_a_group() {
    let page =
        std::fs::read_to_string(project().join("docs/how-to/install-by-hand.md")).expect("reads the page");
    let (_, section) = page.split_once("## Set up a group by hand").expect("has the section");
    let script =
        Script::run(&commands(section.split("\n## ").next().unwrap_or_default()).collect::<String>());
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
    let page =
        std::fs::read_to_string(project().join("docs/how-to/locked-groups.md")).expect("reads the page");
    let blocks = commands(&page).map(|block| match block.starts_with("# offline") {
        true => format!("TMPDIR=$PWD/offline-tmp $OFFLINE bash -ec '{}'\n", block.replace('\'', r"'\''")),
        false => block,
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

/// The reader's home directory in the tutorial's output.
const HOME: &str = "/home/ann";
const SEPARATOR: &str = "-- next block --\n";

/// A line without what the tutorial says differs between runs: ids, times, and which member is the primary.
fn without_variable_parts(line: &str) -> String {
    let line = line.split(", the primary is ").next().unwrap_or_default();
    let line = line.split(" since ").next().unwrap_or_default();
    let words = Vec::from_iter(line.split_whitespace());
    let is_variable = |at: usize| {
        let word = words[at].trim_start_matches("id:").trim_end_matches(')');
        let is_time = word.starts_with("20") && word.ends_with('Z');
        let is_count = matches!(words.get(at + 1), Some(&"of" | &"members" | &"objects"));
        let is_id =
            word.chars().all(|c| c.is_ascii_hexdigit()) && word.contains(|c: char| c.is_ascii_digit());
        is_time || (is_id && !is_count)
    };
    Vec::from_iter((0..words.len()).map(|at| if is_variable(at) { "#" } else { words[at] })).join(" ")
}

/// In `shown`, the line `...` stands for any lines.
fn is_shown(shown: &[String], printed: &[String]) -> bool {
    match shown.split_first() {
        None => printed.is_empty(),
        Some((line, rest)) if line == "..." => {
            (0..=printed.len()).any(|skip| is_shown(rest, &printed[skip..]))
        }
        Some((line, rest)) => printed.first() == Some(line) && is_shown(rest, &printed[1..]),
    }
}

fn comparable(output: &str) -> Vec<String> {
    output.lines().map(without_variable_parts).collect()
}

#[test]
fn other_output_than_the_tutorial_shows_is_noticed() {
    let shown = comparable("OK: 3 of 3 members in 59b53a60\n...\nend");
    assert!(is_shown(&shown, &comparable("OK: 3 of 3 members in 0123abcd\nmore\nend")));
    for printed in ["OK: 2 of 3 members in 0123abcd\nend", "OK: 3 of 3 members in 0123abcd\nend\nerror", ""] {
        assert!(!is_shown(&shown, &comparable(printed)), "{printed}");
    }
}

/// A user without root enters all steps into one shell. Each prints what the page shows below it, or else nothing.
#[test]
fn tutorial_prints_what_it_shows() {
    let page = std::fs::read_to_string(project().join("docs/tutorial.md")).expect("reads the page");
    let mut steps: Vec<(String, String)> = Vec::new();
    for (language, block) in blocks(page.split_once("\n## 1. ").expect("has steps").1) {
        match language {
            "sh" => steps.push((block, String::new())),
            _ => steps.last_mut().expect("follows commands").1 += &block,
        }
    }
    let dir = tempfile::tempdir().expect("creates a directory");
    let script: String =
        steps.iter().map(|(commands, _)| format!("{commands}printf -- '{SEPARATOR}'\n")).collect();
    std::fs::write(dir.path().join("tutorial"), script).expect("is written");
    let home = dir.path().display().to_string();
    // As after `make build`, but in a directory that is open to the user.
    let module = Path::new(PROGRAM).with_file_name("deps").join("libkeyraft_pkcs11.so");
    assert!(module.is_file(), "'cargo test --workspace' builds {}", module.display());
    let script = Script::run_in(
        dir,
        &format!(
            "mkdir -p keyraft/target/debug; cp '{PROGRAM}' '{}' keyraft/target/debug
            trap 'keyraft demo --stop keyraft-tutorial/trial >&2' EXIT
            if [ $UID = 0 ]; then chown -R 65534 .; user='setpriv --reuid 65534 --regid 65534 --clear-groups'; fi
            $user env -i HOME=$PWD PATH=$PWD/keyraft/target/debug:/usr/bin:/bin timeout 240 bash tutorial 2>&1",
            module.display()
        ),
    );
    let output = script.read("out").replace(&home, HOME);
    let printed = Vec::from_iter(output.split_terminator(SEPARATOR));
    assert!(printed.len() == steps.len() && steps.len() > 10, "{}", script.output());
    for ((commands, shown), printed) in steps.iter().zip(printed) {
        let is_same = is_shown(&comparable(shown), &comparable(printed));
        assert!(
            is_same,
            "{commands}\nThe page shows:\n{shown}\nThe commands print:\n{printed}\nAll output:\n{output}"
        );
    }
}
