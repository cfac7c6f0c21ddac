//! Runs programs that load a PKCS#11 module step by step, first with SoftHSM, then with the module of a
//! group. Everything that works with SoftHSM must work with a group.

use crate::group::{CommandOutput, SOFTHSM, create_token, write_private};
use crate::machine::memory_directory;
use crate::{Group, STEP_LIMIT, TokenKind};
use keyraft_core::clock::Clock;
use keyraft_launcher::configure_softhsm;
use std::borrow::BorrowMut;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// The maximum duration of a program. A longer one counts as hanging.
pub const PROGRAM_LIMIT: Duration = Duration::from_secs(60);
/// The user's PIN of all tested tokens.
pub const PIN: &str = "user-pin-1234";
/// The security officer's PIN of all tested tokens.
pub const SO_PIN: &str = "so-pin-5678";

/// A module with its configuration.
#[derive(Clone, Debug)]
pub struct Target {
    /// A name for messages.
    pub name: &'static str,
    /// The module.
    pub module: PathBuf,
    /// Environment variables for programs.
    pub environment: Vec<(String, String)>,
    /// The token's label.
    pub label: String,
    /// The user's PIN.
    pub pin: String,
    /// The security officer's PIN.
    pub so_pin: String,
}

impl Target {
    /// A new SoftHSM token in this directory, without keyraft.
    pub fn softhsm(dir: &Path) -> Self {
        assert!(Path::new(SOFTHSM).is_file(), "{SOFTHSM} is missing: run 'make deps-test'");
        let tokens = dir.join("tokens");
        fs::create_dir_all(&tokens).expect("creates a directory");
        let conf = configure_softhsm(&tokens).expect("configures SoftHSM");
        create_token(&conf, "clients");
        Self {
            name: "SoftHSM itself",
            module: SOFTHSM.into(),
            environment: vec![("SOFTHSM2_CONF".into(), conf.display().to_string())],
            label: "clients".into(),
            pin: PIN.into(),
            so_pin: SO_PIN.into(),
        }
    }

    /// The module of a group, with the sockets of all its members.
    pub fn group(name: &'static str, group: &Group) -> Self {
        Self::group_as(name, group, "client.toml", 0..group.members.len(), "")
    }

    /// The same with a configuration that contains these members and additional keys.
    pub fn group_as(
        name: &'static str,
        group: &Group,
        file: &str,
        members: std::ops::Range<usize>,
        keys: &str,
    ) -> Self {
        let conf = group.path(file);
        let sockets: Vec<String> =
            group.members[members].iter().map(|m| format!("{:?}", m.dir.join("sock"))).collect();
        write_private(&conf, &format!("[[group]]\nslot = 0\nsockets = [{}]\n{keys}\n", sockets.join(", ")));
        Self {
            name,
            module: module(),
            environment: vec![("KEYRAFT_CONFIG".into(), conf.display().to_string())],
            label: group.label.into(),
            pin: PIN.into(),
            so_pin: SO_PIN.into(),
        }
    }
}

/// The tested module.
pub fn module() -> PathBuf {
    crate::group::built_module("libkeyraft_pkcs11.so")
}

/// Sets the user's PIN of a group.
pub async fn set_user_pin(group: &Group) {
    let pin = group.path("user-pin");
    write_private(&pin, PIN);
    group.json(0, &["pin", "set", "--role", "user", "--pin-file", &pin.display().to_string()]).await;
}

/// A group of three with these tokens and PINs, which supports all key types of its tokens.
pub async fn group(kind: TokenKind) -> Group {
    let group = Group::form(&[kind; 3]).await;
    // SoftHSM can import Ed25519 keys only by value.
    if kind == TokenKind::SoftHsm {
        group.json(0, &["option", "set", "allow_inmemory_import", "true"]).await;
    }
    let file = group.path("so-pin").display().to_string();
    group.json(0, &["pin", "set", "--role", "so", "--pin-file", &file]).await;
    set_user_pin(&group).await;
    group
}

/// A step with its result.
#[derive(Clone, Debug)]
pub struct Step {
    /// Its name, which is the same for all modules.
    pub name: String,
    /// The error, if there was one.
    pub outcome: Result<(), String>,
}

/// Several steps with one module, and a directory for their files.
pub struct StepRunner<'a> {
    /// The module.
    pub target: &'a Target,
    dir: TempDir,
    steps: Vec<Step>,
}

impl<'a> StepRunner<'a> {
    /// Starts without any steps.
    pub fn new(target: &'a Target) -> Self {
        // The path of a socket must be short, whatever TMPDIR contains.
        let dir = tempfile::Builder::new()
            .prefix("kc")
            .tempdir_in(memory_directory())
            .expect("creates a directory");
        Self { target, dir, steps: Vec::new() }
    }

    /// Executes a step. Returns true if it succeeded. The following steps are executed in any case.
    pub fn step(&mut self, name: &str, run: impl FnOnce(&Self) -> Result<(), String>) -> bool {
        assert!(self.steps.iter().all(|step| step.name != name), "two steps are called '{name}'");
        let outcome = run(self);
        let succeeded = outcome.is_ok();
        self.steps.push(Step { name: name.into(), outcome });
        succeeded
    }

    /// Runs a script, and adds its steps. It prints `ok NAME` or `failed NAME: reason` for each.
    pub fn run_script(&mut self, script: Command) {
        let failed = |stderr| CommandOutput { code: -1, stdout: String::new(), stderr };
        let output = finish(script).unwrap_or_else(failed);
        for line in output.stdout.lines() {
            let step = if let Some(name) = line.strip_prefix("ok ") {
                Step { name: name.into(), outcome: Ok(()) }
            } else if let Some((name, reason)) =
                line.strip_prefix("failed ").and_then(|rest| rest.split_once(": "))
            {
                Step { name: name.into(), outcome: Err(reason.into()) }
            } else {
                continue;
            };
            self.steps.push(step);
        }
        self.step("it runs to its end", |_| match output.code {
            0 => Ok(()),
            code => Err(format!("ended with {code}: {}", tail(&output.text()))),
        });
    }

    /// A path in the directory.
    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Writes a file in the directory, and returns its path.
    pub fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> String {
        fs::write(self.dir.path().join(name), bytes)
            .unwrap_or_else(|error| panic!("writing {name}: {error}"));
        self.path(name)
    }

    /// Writes a configuration for OPENSSL_CONF, with which OpenSSL loads its PKCS#11 engine with this module,
    /// and returns its path. `init` is 1 for a program that does not initialise the engine itself, otherwise
    /// 0.
    pub fn engine_conf(&self, init: u8) -> String {
        let text = format!(
            "openssl_conf = start\n[start]\nengines = engines\n[engines]\npkcs11 = pkcs11\n[pkcs11]\n\
             engine_id = pkcs11\nMODULE_PATH = {}\nPIN = {}\ninit = {init}\n\
             [req]\ndistinguished_name = name\n[name]\n",
            self.target.module.display(),
            self.target.pin
        );
        self.file("engine.cnf", text)
    }

    /// Reads a file in the directory.
    pub fn read(&self, name: &str) -> Result<Vec<u8>, String> {
        fs::read(self.dir.path().join(name)).map_err(|error| format!("{name}: {error}"))
    }

    /// A command with the environment of the module, in the directory.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        for name in [
            "KEYRAFT_CONFIG",
            "KEYRAFT_MEMBER_CONFIG",
            "KEYRAFT_OPERATOR",
            "KEYRAFT_SOCKET",
            "XDG_CACHE_HOME",
            "SOFTHSM2_CONF",
            "SSH_AUTH_SOCK",
            "DISPLAY",
        ] {
            command.env_remove(name);
        }
        command.env("LC_ALL", "C").env("HOME", self.dir.path()).env("XDG_CONFIG_HOME", self.dir.path());
        command.envs(self.target.environment.iter().map(|(name, value)| (name, value)));
        command.current_dir(self.dir.path()).stdin(Stdio::null());
        command
    }

    /// Runs a program, which must succeed.
    pub fn run<W: AsRef<OsStr>>(
        &self,
        program: &str,
        arguments: impl IntoIterator<Item = W>,
    ) -> Result<CommandOutput, String> {
        let mut command = self.command(program);
        command.args(arguments);
        check_success(finish(command)?)
    }

    /// Runs a program with arguments separated by spaces. `@name` is a file in the directory.
    pub fn run_line(&self, program: &str, arguments: &str) -> Result<CommandOutput, String> {
        self.run(program, self.arguments(arguments))
    }

    /// Arguments separated by spaces. `@name` is a file in the directory.
    pub fn arguments(&self, line: &str) -> Vec<String> {
        let argument =
            |word: &str| word.strip_prefix('@').map_or_else(|| word.to_string(), |name| self.path(name));
        line.split_whitespace().map(argument).collect()
    }

    /// The executed steps.
    pub fn into_steps(self) -> Vec<Step> {
        self.steps
    }
}

/// A tool that dev/deps.sh has installed in the target directory.
pub fn tool(path: &str) -> String {
    let profile = crate::group::program().parent().map(Path::to_path_buf).unwrap_or_default();
    profile.parent().unwrap_or(&profile).join("tools").join(path).display().to_string()
}

/// Waits until a program has created its socket, for at most [`STEP_LIMIT`]. If it has not, its client reports that.
pub fn wait_for_socket(path: &str) {
    let end = Clock.now() + STEP_LIMIT;
    while !Path::new(path).exists() && Clock.now() < end {
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Starts a program whose output is written to these files. Panics if it does not exist, because a missing
/// program must not be skipped.
pub fn start(mut command: impl BorrowMut<Command>, out: &Path, err: &Path) -> Child {
    let command = command.borrow_mut();
    let file = |path: &Path| File::create(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let program = command.get_program().to_string_lossy().into_owned();
    command.stdout(file(out)).stderr(file(err));
    command.spawn().unwrap_or_else(|error| panic!("{program}: {error}; run 'make deps-rest'"))
}

/// Runs a program until it ends. A hanging program is killed, which is an error.
pub fn finish(command: Command) -> Result<CommandOutput, String> {
    finish_within(command, PROGRAM_LIMIT)
}

/// Like [`finish`], with another time limit.
pub fn finish_within(command: Command, limit: Duration) -> Result<CommandOutput, String> {
    let program = command.get_program().to_string_lossy().into_owned();
    // Files instead of pipes, because a child process in the background would keep a pipe open.
    let dir = tempfile::tempdir().map_err(|error| format!("a directory for {program}: {error}"))?;
    let (stdout, stderr) = (dir.path().join("out"), dir.path().join("err"));
    let text = |path: &Path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    let mut child = start(command, &stdout, &stderr);
    let end = Clock.now() + limit;
    let status = loop {
        match child.try_wait().map_err(|error| format!("{program}: {error}"))? {
            Some(status) => break status,
            None if Clock.now() < end => std::thread::sleep(Duration::from_millis(5)),
            None => {
                child.kill().and_then(|()| child.wait()).map_err(|error| format!("{program}: {error}"))?;
                return Err(format!("{program} has not ended after {limit:?}: {}", tail(&text(&stderr))));
            }
        }
    };
    Ok(CommandOutput { code: status.code().unwrap_or(-1), stdout: text(&stdout), stderr: text(&stderr) })
}

/// An error if the exit code is not 0.
pub fn check_success(output: CommandOutput) -> Result<CommandOutput, String> {
    if output.code == 0 {
        Ok(output)
    } else {
        Err(format!("ended with {}: {}", output.code, tail(&output.text())))
    }
}

/// Checks that the output of a program contains this text.
pub fn check_output(output: &CommandOutput, expected: &str) -> Result<(), String> {
    let text = output.text();
    if text.contains(expected) {
        Ok(())
    } else {
        Err(format!("does not print '{expected}': {}", tail(&text)))
    }
}

/// Checks that two results are equal.
pub fn check_equal<T: PartialEq + std::fmt::Debug>(
    actual: &T,
    expected: &T,
    what: &str,
) -> Result<(), String> {
    if actual == expected { Ok(()) } else { Err(format!("{what}: {actual:?} is not {expected:?}")) }
}

/// The last lines of the output in a single line.
fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    lines[lines.len().saturating_sub(4)..].join(" | ")
}

/// Runs a client's steps with SoftHSM itself and with groups of both kinds of tokens, and prints all results.
/// Every step that succeeds with SoftHSM must succeed with a group.
pub async fn compare(client: &str, steps: fn(&mut StepRunner<'_>)) {
    let dir = tempfile::tempdir_in(memory_directory()).expect("creates a directory");
    let run_steps = |target: Target| {
        let mut runner = StepRunner::new(&target);
        steps(&mut runner);
        runner.into_steps()
    };
    let run_with_group = async |name: &'static str, kind: TokenKind| {
        let group = group(kind).await;
        // The search for the primes of an RSA key takes a random time.
        let target = Target::group_as(name, &group, "client.toml", 0..3, "timeout_ms = 55000");
        (name, run_steps(target))
    };
    let direct = run_steps(Target::softhsm(dir.path()));
    let softhsm = run_with_group("a group on SoftHSM", TokenKind::SoftHsm).await;
    let embedded = run_with_group("a group on embedded", TokenKind::Embedded).await;
    let mut problems = Vec::new();
    let mut table =
        format!("{client}: {} of {} steps pass on SoftHSM itself\n", passed(&direct), direct.len());
    for (name, in_group) in [softhsm, embedded] {
        let _ = writeln!(table, "{client}: {} of {} steps pass on {name}", passed(&in_group), in_group.len());
        problems.extend(unexpected_differences(client, name, &direct, &in_group));
        let _ = write!(table, "{}", failed_rows(&direct, &in_group));
    }
    print!("{table}");
    assert!(problems.is_empty(), "{table}\n{}", problems.join("\n"));
}

fn passed(steps: &[Step]) -> usize {
    steps.iter().filter(|step| step.outcome.is_ok()).count()
}

/// A line for each step that failed with SoftHSM or with the group.
fn failed_rows(direct: &[Step], in_group: &[Step]) -> String {
    let direct: BTreeMap<&str, &Step> = direct.iter().map(|step| (step.name.as_str(), step)).collect();
    let row = |step: &Step| {
        let with_softhsm = direct.get(step.name.as_str()).map(|step| &step.outcome);
        let result = match (with_softhsm, &step.outcome) {
            (Some(Ok(())), Ok(())) => return None,
            (Some(Err(error)), Ok(())) => format!("passes only in the group (SoftHSM: {error})"),
            (Some(Err(softhsm)), Err(group)) => {
                format!("fails with both (SoftHSM: {softhsm}; group: {group})")
            }
            (_, Err(error)) => format!("FAILS ONLY IN THE GROUP: {error}"),
            (None, Ok(())) => "was not run with SoftHSM".into(),
        };
        Some(format!("  {}: {result}\n", step.name))
    };
    in_group.iter().filter_map(row).collect()
}

/// The steps that pass with SoftHSM itself, but not in the group.
fn unexpected_differences(client: &str, name: &str, direct: &[Step], in_group: &[Step]) -> Vec<String> {
    let mut problems = Vec::new();
    for expected in direct {
        match in_group.iter().find(|step| step.name == expected.name).map(|step| &step.outcome) {
            None => problems.push(format!("{client}, {name}: '{}' was not run", expected.name)),
            Some(Err(error)) if expected.outcome.is_ok() => {
                problems.push(format!("{client}, {name}: '{}': {error}", expected.name))
            }
            Some(_) => {}
        }
    }
    if passed(in_group) < passed(direct) {
        problems.push(format!("{client}, {name}: fewer steps pass than on SoftHSM itself"));
    }
    problems
}

/// Sets the user's PIN of a group, and adds a client "web". Returns the directory of the client.
pub async fn add_client(group: &Group) -> std::path::PathBuf {
    set_user_pin(group).await;
    let dir = group.path("web");
    group
        .json(1.min(group.members.len() - 1), &["client", "add", "web", "--out", &dir.display().to_string()])
        .await;
    // A member refuses a client that it does not know yet.
    group.wait_applied().await;
    dir
}

/// A group, and the configuration of a local application.
pub async fn group_with(kinds: &[TokenKind]) -> (Group, std::path::PathBuf) {
    let group = Group::form(kinds).await;
    set_user_pin(&group).await;
    Target::group("a group that loses members", &group);
    let config = group.path("client.toml");
    (group, config)
}
