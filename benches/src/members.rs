//! A group of members, which are processes of the program `keyraft`.

use crate::table::print_progress;
use crate::{Options, programs};
use keyraft_client::objects::NewObject;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{AttributeType, AttributeValue, Curve, KeyAlgorithm, ObjectClass, ObjectId};
use keyraft_launcher::{self as launcher, MemberFiles, MemberProcess, TokenLibrary, free_port};
use keyraft_node::engine::SocketClient;
use keyraft_node::exit::{CommandError, Exit};
use keyraft_node::member_client::{Objects, objects, status};
use keyraft_protocol::{GroupStatus, MemberStatus, ObjectRow};
use rustix::process::Signal;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The user's PIN of the token and of the group.
pub const PIN: &str = "1234";
/// The timeout of one step.
pub const STEP_LIMIT: Duration = Duration::from_secs(600);
/// Interval in which conditions are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A process that is killed when this is dropped.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        // There is nothing else to do if this fails.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A directory that is deleted when this is dropped.
pub struct TempDirectory {
    path: PathBuf,
    keep: bool,
}

impl TempDirectory {
    /// Creates a directory with a new name.
    pub fn new(parent: &Path, name: &str, keep: bool) -> Result<Self, CommandError> {
        // A benchmark may have several groups at the same time.
        static NEXT_NUMBER: AtomicUsize = AtomicUsize::new(0);
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("keyraft-bench-{}-{number}-{name}", std::process::id()));
        launcher::create_private_dir(&path).map_err(|e| CommandError::io("creating a directory", &e))?;
        Ok(Self { path, keep })
    }

    /// Its path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TempDirectory {
    fn drop(&mut self) {
        if self.keep {
            print_progress(format!("not deleted: {}", self.path.display()));
        } else if let Err(error) = fs::remove_dir_all(&self.path) {
            eprintln!("warning: {} could not be removed: {error}", self.path.display());
        }
    }
}

/// Writes a file that only its owner can read.
pub fn write_private(path: &Path, text: &str) -> Result<(), CommandError> {
    launcher::write_private(path, text).map_err(|e| CommandError::io("writing a file", &e))
}

struct Member {
    name: String,
    home: PathBuf,
    socket: SocketClient,
    process: Option<MemberProcess>,
}

/// A group. Its processes end and its directory is deleted when this is dropped.
pub struct Group {
    // Dropped before the directory, so that the processes end first.
    members: Vec<Member>,
    dir: TempDirectory,
    module: String,
    /// The library between a member and its token.
    shim: Option<PathBuf>,
    /// The members' `token.residency`, unless it is the default.
    residency: Option<&'static str>,
    /// Further sections of the members' configuration.
    pub sections: String,
    /// The members' program.
    pub program: PathBuf,
    /// The command under which the members run, such as valgrind with its arguments.
    pub wrapper: Vec<String>,
    /// For each member, keys that replace or extend those of its `[token]` section.
    pub token_keys: Vec<toml::Table>,
    /// For each member, its HTTP port.
    pub http_ports: Vec<u16>,
    /// For each member, its KMIP port.
    pub kmip_ports: Vec<u16>,
}

impl Group {
    /// Creates a group with this number of members, all in sync.
    pub async fn form(options: &Options, module: &str, count: usize) -> Result<Self, CommandError> {
        Self::form_with(options, module, count, None, None).await
    }

    /// The same with a library that simulates [`Group::set_token_faults`], or with a `token.residency`.
    pub async fn form_with(
        options: &Options,
        module: &str,
        count: usize,
        shim: Option<PathBuf>,
        residency: Option<&'static str>,
    ) -> Result<Self, CommandError> {
        let mut group = Self { shim, residency, ..Self::empty(options, module)? };
        group.start_members(count, &[]).await?;
        for index in 0..count {
            group.wait_in_sync(index).await?;
        }
        Ok(group)
    }

    /// Creates the directory and the secrets.
    pub fn empty(options: &Options, module: &str) -> Result<Self, CommandError> {
        let dir = TempDirectory::new(&options.dir, "group", options.log.is_some())?;
        let mut secret = [0; 32];
        keyraft_node::secret::fill_random(&mut secret)?;
        write_private(&dir.path().join("domain-secret"), &keyraft_node::encoding::hex(&secret))?;
        write_private(&dir.path().join("so-pin"), "12345678")?;
        let log = options.log.as_ref().map(|filter| format!("[log]\nfilter = {filter:?}\n"));
        Ok(Self {
            members: Vec::new(),
            dir,
            module: module.into(),
            shim: None,
            residency: None,
            sections: log.unwrap_or_default(),
            program: programs::keyraft(),
            wrapper: Vec::new(),
            token_keys: Vec::new(),
            http_ports: Vec::new(),
            kmip_ports: Vec::new(),
        })
    }

    /// Creates a recovery key for `init`, and returns the path of its public part.
    pub async fn create_recovery_key(&self) -> Result<String, CommandError> {
        let folder = self.dir.path().join("offline").display().to_string();
        let mut command = tokio::process::Command::new(&self.program);
        command.args(["recovery-key", "create", "--out", &folder]);
        let output = command.output().await.map_err(|e| CommandError::io("creating a recovery key", &e))?;
        let path = output.status.success().then(|| format!("{folder}/recovery.pem"));
        path.ok_or_else(|| CommandError::unexpected(String::from_utf8_lossy(&output.stderr)))
    }

    /// Creates and starts the members of an empty group, with additional arguments for `init`.
    pub async fn start_members(&mut self, count: usize, init: &[&str]) -> Result<(), CommandError> {
        self.prepare()?;
        self.run(0, &[&["init", "--label", "bench", "--create-token"], init].concat()).await?;
        self.start(0).await?;
        for _ in 1..count {
            let index = self.add().await?;
            self.start(index).await?;
        }
        Ok(())
    }

    /// Creates the directory of the next member, and returns its index.
    fn prepare(&mut self) -> Result<usize, CommandError> {
        let index = self.members.len();
        let name = char::from(b'a' + index as u8).to_string();
        let home = self.dir.path().join(&name);
        let library = match &self.shim {
            Some(shim) => TokenLibrary::Shim { shim, library: &self.module },
            None if self.module == "embedded" => TokenLibrary::Embedded,
            None => TokenLibrary::Direct(&self.module),
        };
        let files = MemberFiles {
            name: &name,
            listen: &format!("127.0.0.1:{}", free_port()),
            library,
            pin: "1234",
            domain: "bench",
            domain_secret: &self.dir.path().join("domain-secret"),
            sections: &self.sections,
        };
        let path = home.join("keyraft.toml");
        let text = files.write(&home).and_then(|()| fs::read_to_string(&path));
        let text = text.map_err(|e| CommandError::io("creating a member's directory", &e))?;
        let mut config: toml::Table = text.parse().map_err(CommandError::unexpected)?;
        let token = config["token"].as_table_mut().expect("the launcher writes this section");
        token.extend(self.residency.map(|residency| ("residency".into(), residency.into())));
        token.extend(self.token_keys.get(index).cloned().unwrap_or_default());
        let member = config["member"].as_table_mut().expect("the launcher writes this section");
        for (key, ports) in [("http", &self.http_ports), ("kmip", &self.kmip_ports)] {
            member.extend(ports.get(index).map(|port| (key.into(), format!("127.0.0.1:{port}").into())));
        }
        write_private(&path, &config.to_string())?;
        let socket = SocketClient::new(home.join("sock"));
        self.members.push(Member { name, home, socket, process: None });
        Ok(index)
    }

    fn command(&self, wrapper: &[String], index: usize) -> Command {
        let mut command = programs::wrapped_command(wrapper, &self.program);
        launcher::select_member(command.process_group(0), &self.members[index].home);
        command
    }

    /// Executes a command of a member, and returns its JSON output.
    pub async fn run(&self, index: usize, arguments: &[&str]) -> Result<serde_json::Value, CommandError> {
        let mut command = self.command(&[], index);
        command.arg("--json").args(arguments).env("KEYRAFT_NO_RECOVERY_KEY", "true");
        if arguments.contains(&"--create-token") {
            command.arg("--token-so-pin-file").arg(self.dir.path().join("so-pin"));
        }
        let output = tokio::process::Command::from(command).kill_on_drop(true).output().await;
        let output =
            output.map_err(|e| CommandError::io(format!("running 'keyraft {}'", arguments[0]), &e))?;
        if output.status.code() == Some(Exit::Degraded.code().into()) && arguments == ["status"] {
            print_progress("warning: the group is degraded");
        } else if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let what =
                format!("'keyraft {}' failed ({}):\n{}", arguments[0], output.status, stderr.trim_end());
            return Err(CommandError::unexpected(what));
        }
        serde_json::from_slice(&output.stdout).map_err(CommandError::unexpected)
    }

    /// Adds a member: creates its token and joins the group, without starting it. Returns its index.
    pub async fn add(&mut self) -> Result<usize, CommandError> {
        let index = self.prepare()?;
        let output = self.run(0, &["invite"]).await?;
        let invitation = self.members[index].home.join("invitation");
        write_private(&invitation, output["invitation"].as_str().unwrap_or_default())?;
        let path = invitation.display().to_string();
        self.run(index, &["join", &path, "--create-token"]).await?;
        Ok(index)
    }

    /// Starts a member's process. Returns the time until it answers.
    pub async fn start(&mut self, index: usize) -> Result<Duration, CommandError> {
        let begin = Clock.now();
        let started = MemberProcess::start(self.command(&self.wrapper, index), &self.members[index].home);
        let member = &mut self.members[index];
        let process = member.process.insert(started.map_err(|e| CommandError::io("starting a member", &e))?);
        member.socket = SocketClient::new(member.socket.path().into());
        while member.socket.connect().await.is_err() {
            if let Some(status) = process.exit_status() {
                let what = format!("member {} ended: {status}", member.name);
                return Err(CommandError::unexpected(what));
            }
            check_time_limit(begin, "waiting for a member's first answer")?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(Clock.now() - begin)
    }

    /// Kills a member.
    pub fn kill_process(&mut self, index: usize) {
        self.members[index].process = None;
    }

    /// Sends a signal to a member's process, or to its supervisor, which ends both.
    fn signal(&self, index: usize, signal: Signal, to_supervisor: bool) -> Result<(), CommandError> {
        let Some(process) = &self.members[index].process else { return Ok(()) };
        let sent = if to_supervisor { process.signal_supervisor(signal) } else { process.signal(signal) };
        sent.map_err(|e| CommandError::io("signalling a member", &e))
    }

    /// Kills a member without waiting, unlike [`Group::kill_process`].
    pub fn kill_now(&self, index: usize) -> Result<(), CommandError> {
        self.signal(index, Signal::KILL, true)
    }

    /// Stops (SIGSTOP) or continues (SIGCONT) a member.
    pub fn set_paused(&self, index: usize, is_paused: bool) -> Result<(), CommandError> {
        self.signal(index, if is_paused { Signal::STOP } else { Signal::CONT }, false)
    }

    /// Kills a member, and waits until the group has detected it.
    pub async fn kill(&mut self, index: usize) -> Result<(), CommandError> {
        let id = self.status(index).await?.answered_by;
        self.kill_process(index);
        let begin = Clock.now();
        loop {
            let status = self.status(self.primary().await?).await?;
            if status.members.iter().any(|m| m.member == id && !m.in_sync) {
                return Ok(());
            }
            check_time_limit(begin, "waiting until the group has detected a lost member")?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The status of the group, according to a member.
    pub async fn status(&self, index: usize) -> Result<GroupStatus, CommandError> {
        status(&self.members[index].socket, STEP_LIMIT).await
    }

    /// The index of the primary.
    pub async fn primary(&self) -> Result<usize, CommandError> {
        let begin = Clock.now();
        loop {
            for index in (0..self.members.len()).filter(|i| self.members[*i].process.is_some()) {
                let status = self.status(index).await?;
                if status.primary == Some(status.answered_by) {
                    return Ok(index);
                }
            }
            check_time_limit(begin, "waiting for a primary")?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a member is in sync according to the primary.
    pub async fn wait_in_sync(&self, index: usize) -> Result<(), CommandError> {
        let name = &self.members[index].name;
        let begin = Clock.now();
        let mut primary = self.primary().await?;
        loop {
            let status = self.status(primary).await?;
            if status.primary != Some(status.answered_by) {
                primary = self.primary().await?;
            }
            let is_in_sync = |m: &MemberStatus| m.name == *name && m.in_sync;
            if status.members.iter().any(is_in_sync) {
                return Ok(());
            }
            check_time_limit(begin, "waiting until a member is in sync")?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// A new connection to a member.
    pub fn connect(&self, index: usize) -> SocketClient {
        SocketClient::new(self.members[index].socket.path().into())
    }

    /// A member's directory.
    pub fn home(&self, index: usize) -> &Path {
        &self.members[index].home
    }

    /// Writes the module's configuration for this group, and returns its path.
    pub fn client_config(&self) -> Result<PathBuf, CommandError> {
        let path = self.dir.path().join("client.toml");
        let sockets: Vec<&Path> = self.members.iter().map(|member| member.socket.path()).collect();
        write_private(&path, &format!("[[group]]\nsockets = {sockets:?}\n")).map(|()| path)
    }

    /// Sets the user's PIN, and adds a client that connects over TLS. Returns the path of its configuration.
    pub async fn add_application(&self) -> Result<PathBuf, CommandError> {
        self.set_pin(0, PIN).await?;
        let folder = self.home(0).join("application");
        self.run(0, &["client", "add", "application", "--out", &folder.display().to_string()]).await?;
        Ok(folder.join("client.toml"))
    }

    /// Sets the PIN of the group's user.
    pub async fn set_pin(&self, index: usize, pin: &str) -> Result<(), CommandError> {
        let file = self.dir.path().join("user-pin");
        write_private(&file, pin)?;
        let file = file.display().to_string();
        self.run(index, &["pin", "set", "--role", "user", "--pin-file", &file]).await.map(|_| ())
    }

    /// Sets an option of the group.
    pub async fn set_option(&self, name: &str, value: &str) -> Result<(), CommandError> {
        self.run(0, &["option", "set", name, value]).await.map(|_| ())
    }

    /// Sets the faults of a member's token: rules of the shim.
    pub fn set_token_faults(&self, index: usize, rules: &str) -> Result<(), CommandError> {
        launcher::set_token_faults(self.home(index), rules)
            .map_err(|e| CommandError::io("setting faults", &e))
    }

    /// The resident memory of a member's process, KiB.
    pub fn resident(&self, index: usize) -> Result<u64, CommandError> {
        self.members[index].process.as_ref().and_then(MemberProcess::id).map_or(Ok(0), resident)
    }

    /// The ids of the members' processes, without their supervisors.
    pub fn process_ids(&self) -> impl Iterator<Item = u32> {
        self.members.iter().filter_map(|member| member.process.as_ref()?.id())
    }

    /// For each running member, the ids of its process and its supervisor.
    pub fn processes(&self) -> Vec<Vec<u32>> {
        let running = self.members.iter().filter_map(|member| member.process.as_ref());
        running.map(|process| process.id().into_iter().chain([process.supervisor_id()]).collect()).collect()
    }

    /// The processor time that each member has used.
    pub fn processor_times(&self) -> Result<Vec<Duration>, CommandError> {
        self.processes().into_iter().map(|ids| ids.into_iter().map(processor_time).sum()).collect()
    }

    /// The number of members.
    pub fn len(&self) -> usize {
        self.members.len()
    }
}

/// The resident memory of a process, KiB.
pub fn resident(process: u32) -> Result<u64, CommandError> {
    memory(process, "VmRSS:")
}

/// A field of proc_pid_status(5), KiB.
pub fn memory(process: u32, field: &str) -> Result<u64, CommandError> {
    let path = format!("/proc/{process}/status");
    let text = fs::read_to_string(&path).map_err(|e| CommandError::io(format!("reading {path}"), &e))?;
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    Ok(line.and_then(|l| l.split_whitespace().next()).and_then(|n| n.parse().ok()).unwrap_or(0))
}

/// The processor time that a process has used, in the kernel and outside, to 10 ms.
pub fn processor_time(process: u32) -> Result<Duration, CommandError> {
    let path = format!("/proc/{process}/stat");
    let text = fs::read_to_string(&path).map_err(|e| CommandError::io(format!("reading {path}"), &e))?;
    // The fields utime and stime of proc_pid_stat(5), counted from the end of the name.
    let fields = text.rsplit(") ").next().unwrap_or_default().split(' ').skip(11).take(2);
    Ok(Duration::from_millis(10 * fields.filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>()))
}

/// The seconds of processor time that each member has used.
pub fn used_since(before: &[Duration], after: &[Duration]) -> Vec<f64> {
    before.iter().zip(after).map(|(before, after)| after.saturating_sub(*before).as_secs_f64()).collect()
}

/// An error if a step has taken too long.
pub fn check_time_limit(begin: Instant, what: &str) -> Result<(), CommandError> {
    if Clock.now() - begin < STEP_LIMIT {
        return Ok(());
    }
    Err(CommandError::new(Exit::TryAgain, format!("timeout of {} s: {what}", STEP_LIMIT.as_secs()), ""))
}

/// A caller that creates keys over one connection.
pub struct KeyCreator<'a> {
    objects: Objects<'a>,
    name: String,
    count: usize,
}

impl<'a> KeyCreator<'a> {
    /// Does not connect yet.
    pub fn new(socket: &'a SocketClient, name: String) -> Result<Self, CommandError> {
        Ok(Self { objects: objects(socket, STEP_LIMIT)?, name, count: 0 })
    }

    /// One for each socket, named by this prefix and its index.
    pub fn for_each(sockets: &'a [SocketClient], prefix: &str) -> Result<Vec<Self>, CommandError> {
        sockets.iter().zip(0..).map(|(socket, index)| Self::new(socket, format!("{prefix}{index}"))).collect()
    }

    /// Creates a key, and returns its private or secret object.
    pub async fn create(&mut self) -> Result<ObjectId, CommandError> {
        self.count += 1;
        let label = AttributeValue::Bytes(format!("{}-{}", self.name, self.count).into_bytes());
        let rows =
            self.objects.create(&NewObject::Generated(P256), &[(AttributeType::LABEL, label)].into()).await?;
        let key = rows.iter().find(|row| row.class != ObjectClass::PublicKey).map(|row| row.object);
        key.ok_or_else(|| CommandError::unexpected("the member answered a creation without a key"))
    }
}

/// P-256, the measured key type.
pub const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

/// The number of keys among these objects. A pair counts once.
pub fn count_keys(rows: &[ObjectRow]) -> usize {
    rows.iter().filter(|row| row.class != ObjectClass::PublicKey).count()
}
