//! A group of real processes.

use crate::machine::{Permit, group_permit, memory_directory};
use crate::prepared::Reservation;
use crate::replication::replication;
use crate::{STEP_LIMIT, eventually};
use keyraft_core::clock::Clock;
use keyraft_core::domain::MemberId;
use keyraft_core::limits::VOTERS_MAX;
use keyraft_launcher::{MemberFiles, MemberProcess, TokenLibrary, select_member};
use keyraft_node::engine::SocketClient;
use keyraft_node::exit::Exit;
use keyraft_node::member_client::{request, status};
use keyraft_protocol::{Answer, ClientRequest, GroupStatus, MemberHealth};
use serde_json::Value;
use std::cell::Cell;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

pub use crate::output::CommandOutput;
pub use keyraft_launcher::{SOFTHSM, free_port};

/// The user's PIN of all tokens.
pub const PIN: &str = "user-pin-1234";

/// A primary is replaced after two seconds of silence, or one second after its end. More would exceed `QUORUM_WAIT`.
const TIMINGS: &str = "[timings]\nheartbeat_ms = 100\nelection_min_ms = 800\nelection_max_ms = 1000\n";

thread_local! {
    /// The tokens that the test has created. Each gets other RSA keys.
    static TOKENS: Cell<usize> = const { Cell::new(0) };
}

/// The numbers of this many new tokens.
pub(crate) fn new_token_numbers(count: usize) -> Range<usize> {
    TOKENS.replace(TOKENS.get() + count)..TOKENS.get()
}

/// The type of a member's token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// The embedded token.
    Embedded,
    /// SoftHSM with its own configuration and directory.
    SoftHsm,
    /// SoftHSM with the shim, which simulates faults that [`Member::set_token_faults`] sets.
    Shim,
    /// The same with a protected authentication path, so the member has no PIN.
    Protected,
}

/// One member.
pub struct Member {
    /// Its name, which is also that of its directory.
    pub name: String,
    /// The directory with its configuration, data, PIN and log.
    pub dir: PathBuf,
    /// Its socket.
    pub socket: SocketClient,
    /// Its id, once it has joined.
    pub id: MemberId,
    /// The type of its token.
    pub kind: TokenKind,
    /// Its network namespace, if it has one.
    pub namespace: Option<String>,
    /// The error of its wall clock in the syntax of faketime (`+25h`), from its next start.
    pub clock: Option<&'static str>,
    /// If set, it runs in its namespace as the user 65534 with only these capabilities (`+net_raw`).
    pub capabilities: Option<&'static str>,
    child: Option<MemberProcess>,
}

impl Member {
    /// Its data directory.
    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// The directory of its token.
    pub fn token(&self, kind: TokenKind) -> PathBuf {
        match kind {
            TokenKind::Embedded => self.data().join("token"),
            TokenKind::SoftHsm | TokenKind::Shim | TokenKind::Protected => self.dir.join("softhsm"),
        }
    }

    /// Its log.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// True while its process should be running.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Sets the faults that the shim simulates: rules, or none.
    pub fn set_token_faults(&self, rules: &str) {
        keyraft_launcher::set_token_faults(&self.dir, rules).expect("writes the rules");
    }

    /// Sets a key in the section `token` of its configuration to a TOML value, from its next start.
    pub fn set_token_option(&self, key: &str, value: &str) {
        self.edit_config(&format!("\n{key} = "), &format!("\n# {key} = "));
        self.edit_config("[token]\n", &format!("[token]\n{key} = {value}\n"));
    }

    /// Adds an environment variable for its shim, from its next start.
    pub fn set_shim_variable(&self, name: &str, value: &str) {
        self.edit_config("environment = {", &format!("environment = {{ {name} = {value:?},"));
    }

    /// Sets the port at which it listens on 127.0.0.1.
    pub(crate) fn set_port(&self, port: u16) {
        let config = fs::read_to_string(self.dir.join("keyraft.toml")).expect("is there");
        let old = config.lines().find(|line| line.starts_with("listen = ")).expect("listens");
        self.edit_config(old, &format!("listen = \"127.0.0.1:{port}\""));
    }

    /// The arguments with which `init` and `join` get its token.
    fn token_arguments(&self) -> &'static [&'static str] {
        // The token was created with a tool of its vendor.
        if self.kind == TokenKind::Protected { &[] } else { &crate::locked::CREATE_TOKEN }
    }

    /// Replaces a text in its configuration, from its next start.
    pub fn edit_config(&self, old: &str, new: &str) {
        let path = self.dir.join("keyraft.toml");
        write_private(&path, &fs::read_to_string(&path).expect("is there").replace(old, new));
    }

    /// The id of the member's own process, which is a child of its supervisor. None if it is not running.
    pub fn process(&self) -> Option<u32> {
        self.child.as_ref()?.id()
    }
}

/// All members. Their processes end and the directory is deleted when this is dropped.
pub struct Group {
    /// The program for commands, and for members from their next start.
    pub program: PathBuf,
    dir: TempDir,
    is_as_shipped: bool,
    /// Whether new tokens import ready-made RSA keys instead of generating them.
    pub has_test_keys: bool,
    /// The label of the group's token. It has to be set before the group is created.
    pub label: &'static str,
    /// Additional environment variables for the members.
    pub environment: Vec<(String, String)>,
    /// The members, ordered by name.
    pub members: Vec<Member>,
    /// The ports of the prepared group of which this is a copy.
    pub(crate) reservation: Option<Reservation>,
    /// The numbers that its next tokens get before any new ones.
    pub(crate) token_numbers: Mutex<Range<usize>>,
    _permit: Arc<Permit>,
}

/// A PKCS#11 module of the workspace. Cargo builds it in the directory of the test binaries, because it is their dependency.
pub fn built_module(name: &str) -> PathBuf {
    let own = std::env::current_exe().expect("a test knows its own path");
    let module = other_build(name).unwrap_or_else(|| own.with_file_name(name));
    assert!(
        module.is_file(),
        "{} is missing: 'cargo test --package keyraft-tests' builds it",
        module.display()
    );
    module
}

/// A program that was built with this test.
pub(crate) fn built_program(name: &str) -> PathBuf {
    let own = std::env::current_exe().expect("a test knows its own path");
    own.parent().expect("tests are in target/*/deps").with_file_name(name)
}

/// The program or a module in the directory `KEYRAFT_TEST_BINARIES`, with which a benchmark measures a release build.
fn other_build(name: &str) -> Option<PathBuf> {
    std::env::var_os("KEYRAFT_TEST_BINARIES").map(|dir| PathBuf::from(dir).join(name))
}

/// The tested program.
pub fn program() -> PathBuf {
    let program = other_build("keyraft").unwrap_or_else(|| built_program("keyraft"));
    assert!(
        program.is_file(),
        "{} is missing: build it first by 'cargo build --package keyraft-node --bin keyraft' (with --release if the tests are)",
        program.display()
    );
    program
}

impl Group {
    /// Creates directories, configurations and secrets without starting anything. The group has long election
    /// timeouts, files in memory, and ready-made RSA keys for its tokens.
    pub fn prepare(kinds: &[TokenKind]) -> Self {
        Self::prepare_with(kinds, false)
    }

    /// The same with the default timeouts, files on disk and generated keys, for tests of elections and installations.
    pub fn prepare_as_shipped(kinds: &[TokenKind]) -> Self {
        Self::prepare_with(kinds, true)
    }

    fn prepare_with(kinds: &[TokenKind], is_as_shipped: bool) -> Self {
        if kinds.iter().any(|kind| *kind != TokenKind::Embedded) {
            assert!(Path::new(SOFTHSM).is_file(), "{SOFTHSM} is missing: apt-get install softhsm2");
        }
        // The path of a socket must be short, whatever TMPDIR contains.
        let parent = if is_as_shipped { "/tmp" } else { memory_directory() };
        let dir = tempfile::Builder::new().prefix("kr").tempdir_in(parent).expect("creates a directory");
        let ((environment, members, reservation, token_numbers), _permit) =
            (Default::default(), group_permit());
        let (program, label, has_test_keys) = (program(), "test", !is_as_shipped);
        let mut group = Self {
            program,
            dir,
            is_as_shipped,
            has_test_keys,
            label,
            environment,
            members,
            reservation,
            token_numbers,
            _permit,
        };
        write_private(&group.path("domain-secret"), "a secret of the tests, long enough");
        write_private(&group.path("so-pin"), "so-pin-5678");
        for (index, kind) in kinds.iter().enumerate() {
            let member = group.prepare_member(index, *kind);
            group.members.push(member);
        }
        group
    }

    /// Creates the first member, lets the others join, and waits until all are in sync.
    pub async fn create_group(&mut self) {
        self.create_group_with(&[]).await;
    }

    /// Like [`Group::create_group`], with additional arguments for `init`.
    pub async fn create_group_with(&mut self, arguments: &[&str]) {
        self.init(arguments).await;
        self.start(0).await;
        for index in 1..self.members.len() {
            self.join(index, 0, self.members[index].token_arguments()).await.assert_success();
            self.start(index).await;
        }
        self.wait_formed().await;
    }

    /// Creates the first member without starting it.
    pub(crate) async fn init(&self, arguments: &[&str]) {
        let token = self.members[0].token_arguments();
        self.json(0, &[&["init", "--label", self.label][..], token, arguments].concat()).await;
    }

    /// Waits until all members are in sync and vote, and notes their ids.
    pub(crate) async fn wait_formed(&mut self) {
        self.wait_in_sync().await;
        for index in 0..self.members.len() {
            // With cloning, every join starts a rotation. A member can be in sync before it votes.
            self.members[index].id = eventually(async || {
                let status = self.status(index).await;
                let voters = status.members.iter().filter(|member| member.voter).count();
                if status.smk.is_rotating() || voters < status.members.len().min(VOTERS_MAX) {
                    Err(format!("{status:#?}"))
                } else {
                    Ok(status.answered_by)
                }
            })
            .await;
        }
    }

    /// Lets a member join with an invitation of another one, without starting it.
    pub async fn join(&self, index: usize, inviter: usize, arguments: &[&str]) -> CommandOutput {
        let invitation = self.json(inviter, &["invite"]).await;
        let path = self.path("invitation");
        write_private(&path, invitation["invitation"].as_str().expect("is text"));
        let path = path.display().to_string();
        self.run(index, &[&["join", &path][..], arguments].concat()).await
    }

    /// A path in the group's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn prepare_member(&self, index: usize, kind: TokenKind) -> Member {
        let name = char::from(b'a' + u8::try_from(index).expect("few members")).to_string();
        let dir = self.path(&name);
        let shim = matches!(kind, TokenKind::Shim | TokenKind::Protected)
            .then(|| built_module("libkeyraft_shim.so"));
        let library = match &shim {
            Some(shim) => TokenLibrary::Shim { shim, library: SOFTHSM },
            None if kind == TokenKind::SoftHsm => TokenLibrary::Direct(SOFTHSM),
            None => TokenLibrary::Embedded,
        };
        let files = MemberFiles {
            name: &name,
            listen: &format!("127.0.0.1:{}", free_port()),
            library,
            pin: PIN,
            domain: "test",
            domain_secret: &self.path("domain-secret"),
            sections: if self.is_as_shipped { "" } else { TIMINGS },
        };
        files.write(&dir).expect("creates a member's directory");
        let socket = SocketClient::new(dir.join("sock"));
        let member = Member {
            name,
            dir,
            socket,
            id: MemberId(0),
            kind,
            namespace: None,
            clock: None,
            capabilities: None,
            child: None,
        };
        if kind == TokenKind::Protected {
            create_token(&member.dir.join("softhsm2.conf"), &format!("token-{}", member.name));
            member.edit_config("pin_file = \"pin\"", "login = \"protected\"");
            member.set_shim_variable("KEYRAFT_SHIM_PIN", PIN);
        }
        member
    }

    fn command(&self, index: usize) -> Command {
        let mut command = match &self.members[index].namespace {
            // The command executes the program in the same process, so the child is the member itself.
            Some(name) => {
                let mut in_namespace = Command::new("ip");
                in_namespace.args(["netns", "exec", name]);
                if let Some(set) = self.members[index].capabilities {
                    in_namespace.args(["setpriv", "--reuid=65534", "--inh-caps", set, "--ambient-caps", set]);
                }
                in_namespace.arg(&self.program);
                in_namespace
            }
            None => Command::new(&self.program),
        };
        if let Some(offset) = self.members[index].clock {
            // The monotonic clock is not changed.
            command
                .env("LD_PRELOAD", crate::wall_clock::library())
                .env("FAKETIME", offset)
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        select_member(&mut command, &self.members[index].dir);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.current_dir(self.dir.path());
        command
    }

    /// Permits this user id to use the sockets of a group that was not started yet.
    pub fn allow_user(&self, user: u32) {
        let make_accessible = |dir: &Path| fs::set_permissions(dir, fs::Permissions::from_mode(0o711));
        make_accessible(self.dir.path()).expect("changes the permissions");
        for member in &self.members {
            make_accessible(&member.dir).expect("changes the permissions");
            member.edit_config("[member]\n", &format!("[member]\nsocket_users = [{user}]\n"));
        }
    }

    /// Runs a command with a member's configuration.
    pub async fn run(&self, index: usize, arguments: &[&str]) -> CommandOutput {
        let mut command = self.command(index);
        command.args(arguments);
        if arguments.contains(&"init") {
            // Earlier releases would refuse the option, and ignore its variable.
            command.env("KEYRAFT_NO_RECOVERY_KEY", "true");
        }
        if arguments.contains(&"init") && !arguments.contains(&"--replication") {
            command.args(["--replication", &replication().to_string()]);
        }
        if arguments.iter().any(|word| ["init", "join", "--create-token"].contains(word))
            && self.has_test_keys
        {
            let number = self.token_numbers.lock().expect("is not poisoned").next();
            command
                .env("KEYRAFT_TEST_TOKEN", number.unwrap_or_else(|| new_token_numbers(1).start).to_string());
        }
        let running = tokio::process::Command::from(command).kill_on_drop(true).output();
        let output: Output = tokio::time::timeout(STEP_LIMIT, running)
            .await
            .unwrap_or_else(|_| {
                panic!("'keyraft {}' has not ended after {STEP_LIMIT:?}", arguments.join(" "))
            })
            .expect("runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let code = output.status.code().unwrap_or(-1);
        CommandOutput { code, stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }

    /// Runs a command that must succeed, and returns its JSON output. `status` may report any verdict.
    pub async fn json(&self, index: usize, arguments: &[&str]) -> Value {
        let output = self.run(index, &[&["--json"][..], arguments].concat()).await;
        let command = arguments.join(" ");
        let is_verdict =
            [Exit::Degraded, Exit::Down].iter().any(|exit| output.code == i32::from(exit.code()));
        assert!(
            output.code == 0 || is_verdict,
            "'keyraft {command}' at {}: {}",
            self.members[index].name,
            output.text()
        );
        serde_json::from_str(&output.stdout)
            .unwrap_or_else(|e| panic!("'keyraft {command}' printed no JSON: {e}"))
    }

    /// Starts a member's process.
    pub fn spawn(&mut self, index: usize) {
        let member = &self.members[index];
        assert!(!member.is_running(), "member {} runs already", member.name);
        self.members[index].child =
            Some(MemberProcess::start(self.command(index), &member.dir).expect("starts"));
    }

    /// Starts a member, and waits until it answers.
    pub async fn start(&mut self, index: usize) {
        self.spawn(index);
        self.wait_started(index).await;
    }

    /// Waits until a member whose process was started answers.
    pub(crate) async fn wait_started(&mut self, index: usize) {
        let end = Clock.now() + STEP_LIMIT;
        while self.members[index].socket.connect().await.is_err() {
            let member = &mut self.members[index];
            let status = member.child.as_mut().and_then(MemberProcess::exit_status);
            assert!(status.is_none(), "member {} ended ({status:?}): {}", member.name, member.log());
            assert!(Clock.now() < end, "member {} does not answer: {}", member.name, member.log());
            tokio::time::sleep(crate::POLL_INTERVAL).await;
        }
    }

    /// Kills a member and its supervisor with SIGKILL, and waits for their end.
    pub fn kill(&mut self, index: usize) {
        self.members[index].child = None;
    }

    /// Stops a member with SIGSTOP. Its connections stay open.
    pub fn pause(&self, index: usize) {
        self.signal(index, rustix::process::Signal::STOP);
    }

    /// Continues a stopped member with SIGCONT.
    pub fn resume(&self, index: usize) {
        self.signal(index, rustix::process::Signal::CONT);
    }

    /// Sends a signal to a running member, but not to its supervisor.
    pub fn signal(&self, index: usize, signal: rustix::process::Signal) {
        let running = self.members[index].child.as_ref().filter(|child| child.id().is_some());
        running.expect("the member runs").signal(signal).expect("can be signalled");
    }

    /// Stops a member with SIGTERM, and waits until it has ended normally.
    pub async fn stop(&mut self, index: usize) {
        let Some(mut child) = self.members[index].child.take() else { return };
        child.signal_supervisor(rustix::process::Signal::TERM).expect("can be signalled");
        let end = Clock.now() + STEP_LIMIT;
        loop {
            if let Some(status) = child.exit_status() {
                assert!(status.success(), "{} ended badly: {status}", self.members[index].name);
                return;
            }
            assert!(Clock.now() < end, "{} does not stop", self.members[index].name);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// The status of the group, according to a member.
    pub async fn status(&self, index: usize) -> GroupStatus {
        let socket = &self.members[index].socket;
        status(socket, STEP_LIMIT).await.unwrap_or_else(|e| panic!("status at {index}: {e}"))
    }

    /// A plain status may be from before the member's restart, or lack a change that another member has answered.
    async fn status_at_read_index(&self, index: usize) -> Result<GroupStatus, String> {
        match request(&self.members[index].socket, STEP_LIMIT, ClientRequest::StatusAtReadIndex).await {
            Ok(Answer::Status(status)) => Ok(*status),
            other => Err(format!("status at {index}: {other:?}")),
        }
    }

    /// Waits until every running member has applied all acknowledged changes.
    pub async fn wait_applied(&self) {
        for index in (0..self.members.len()).filter(|index| self.members[*index].is_running()) {
            eventually(async || self.status_at_read_index(index).await).await;
        }
    }

    /// The primary, according to a member. Waits during an election.
    pub async fn primary(&self, reported_by: usize) -> usize {
        let primary = eventually(async || {
            self.status(reported_by).await.primary.ok_or(format!("member {reported_by} knows no primary"))
        })
        .await;
        self.members.iter().position(|member| member.id == primary).expect("the primary is a member")
    }

    /// Waits until every running member reports that all members are in sync, no object is pending, and there
    /// is one primary.
    pub async fn wait_in_sync(&self) {
        self.wait_count_in_sync(self.members.len()).await;
    }

    /// Waits until every running member reports this number of members in sync, no pending object, and a
    /// primary.
    pub async fn wait_count_in_sync(&self, count: usize) {
        let all: Vec<usize> = (0..self.members.len()).filter(|i| self.members[*i].is_running()).collect();
        self.wait_members_report(&all, count).await;
    }

    /// Waits until each of these members reports this number of members in sync, no pending object, and a
    /// primary. If it is in sync itself, it must also be ready to use keys.
    pub async fn wait_members_report(&self, indexes: &[usize], count: usize) {
        for index in indexes.iter().copied() {
            eventually(async || {
                let status = self.status_at_read_index(index).await?;
                let in_sync = status.members.iter().filter(|m| m.in_sync).count();
                if in_sync == count && status.pending == 0 && status.primary.is_some() {
                    return self.check_ready_if_in_sync(index, &status).await;
                }
                Err(format!("member {} sees {status:#?}", self.members[index].name))
            })
            .await;
        }
    }

    /// A member that restarts stays in sync, but uses no key until it has heard from a quorum or has a new lease.
    async fn check_ready_if_in_sync(&self, index: usize, status: &GroupStatus) -> Result<(), String> {
        let me = status.answered_by;
        if !status.members.iter().any(|row| row.member == me && row.in_sync) {
            return Ok(());
        }
        let is_ready = |row: &MemberHealth| {
            row.member == me && row.report.as_ref().is_some_and(|report| report.refuses.is_none())
        };
        match request(&self.members[index].socket, STEP_LIMIT, ClientRequest::HealthReports).await {
            Ok(Answer::HealthReports(rows)) if rows.iter().any(is_ready) => Ok(()),
            other => Err(format!("{me} is in sync, but uses no keys: {other:#?}")),
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for member in &mut self.members {
            member.child = None;
        }
        if std::thread::panicking() {
            for member in &self.members {
                let log = member.log();
                let lines: Vec<&str> = log.lines().collect();
                eprintln!("--- the end of the log of member {}", member.name);
                lines.iter().rev().take(15).rev().for_each(|line| eprintln!("{line}"));
            }
        }
    }
}

/// Creates a token with SoftHSM's own tool.
pub fn create_token(conf: &Path, label: &str) {
    let mut command = Command::new("softhsm2-util");
    command.args(["--init-token", "--free", "--label", label, "--pin", PIN, "--so-pin", "so-pin-5678"]);
    let output =
        command.env("SOFTHSM2_CONF", conf).output().expect("softhsm2-util runs: apt-get install softhsm2");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Writes a file that only its owner can read.
pub fn write_private(path: &Path, text: &str) {
    keyraft_launcher::write_private(path, text).expect("writes a file");
}
