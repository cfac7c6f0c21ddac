//! The members of the demo: processes of this program, each with a directory, a token and a socket.

use super::arguments::{Demo, Settings};
use crate::command::client::client_config;
use crate::exit::{CommandError, Exit, Result};
use crate::files::text_file::{Access, absolute, create_file, replace_file};
use crate::member_client::Requests;
use crate::member_client::SocketClient;
use crate::process::{exit_of, kill_member};
use crate::secret::random_hex;
use keyraft_core::bounded_read;
use keyraft_core::clock::Clock;
use keyraft_core::limits::SYSTEM_FILE_MAX_BYTES;
use keyraft_core::temporary::TemporaryPath;
use keyraft_engine::transport::PortKind;
use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

/// The timeout of one step, such as an import on a slow machine, an election, or the return of a member.
pub const STEP_LIMIT: Duration = Duration::from_secs(60);
/// How often a condition is checked during a step.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum time from a member's start to its first answer. Testing the token takes one or two seconds.
const START_LIMIT: Duration = Duration::from_secs(60);

const DOMAIN_SECRET_BYTES: usize = 32;

/// The client of the HTTP ports, and its partition.
pub const HTTP_CLIENT: &str = "web";

/// The names of the members, and of their directories.
const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

pub struct Member {
    /// Its name, which is also that of its directory.
    pub name: String,
    dir: PathBuf,
    child: Option<Child>,
    pub socket: SocketClient,
    /// Its HTTP port, if it has one.
    pub http: Option<SocketAddr>,
}

impl Member {
    fn open(name: &str, dir: PathBuf) -> Result<Self> {
        // Loading the configuration detects invalid values, such as a socket's path that is too long.
        let config = crate::config::Config::load(&dir.join("keyraft.toml"))?;
        let http =
            config.member.ports.iter().find(|port| port.kind == PortKind::Http).map(|port| port.listen);
        Ok(Self {
            name: name.into(),
            socket: SocketClient::new(config.member.socket),
            http,
            dir,
            child: None,
        })
    }

    /// Requests to it, each of which is one step.
    pub fn requests(&self) -> Requests<'_> {
        Requests::new(&self.socket, STEP_LIMIT)
    }

    pub fn config(&self) -> PathBuf {
        self.dir.join("keyraft.toml")
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    fn pid_file(&self) -> PathBuf {
        self.dir.join("pid")
    }

    /// The process that a demo has started for it, if that still runs.
    pub fn supervisor(&self) -> Option<u32> {
        let process: u32 =
            bounded_read::text(self.pid_file(), SYSTEM_FILE_MAX_BYTES).ok()?.trim().parse().ok()?;
        // After a kill or a reboot, the number may belong to any other process.
        let command_line =
            bounded_read::file(format!("/proc/{process}/cmdline"), SYSTEM_FILE_MAX_BYTES).ok()?;
        let arguments = format!("\0--config\0{}\0serve\0", self.config().display());
        command_line.ends_with(arguments.as_bytes()).then_some(process)
    }

    /// Deletes the number of its ended process, so that no user sends a signal to that number.
    pub fn forget_process(&self) {
        // The file may be missing.
        let _ = fs::remove_file(self.pid_file());
    }

    /// True if its process should be running.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }
}

/// What is deleted at the end.
enum Cleanup {
    Nothing,
    /// The user has made the directory, which was empty.
    Contents,
    Directory(TemporaryPath),
}

/// All members. Dropping this ends their processes and deletes the directory, unless they were released.
pub struct Group {
    program: PathBuf,
    dir: PathBuf,
    cleanup: Cleanup,
    /// True if the members outlive this process.
    is_lasting: bool,
    /// Keeps a second demo out of the directory.
    _lock: File,
    /// The members, by name.
    pub members: Vec<Member>,
}

impl Group {
    /// Creates directories, configurations and secrets without starting anything.
    pub fn prepare(options: &Demo, kind: &TokenKind) -> Result<Self> {
        let dir = (options.start.clone())
            .or_else(|| options.dir.clone())
            .unwrap_or_else(|| std::env::temp_dir().join(format!("keyraft-demo-{}", std::process::id())));
        let dir = absolute(&dir)?;
        let is_new = !dir.exists();
        create_dir(&dir)?;
        let mut group = Self::lock(dir)?;
        group.cleanup = match (options.keep, is_new) {
            (true, _) => Cleanup::Nothing,
            (false, false) => Cleanup::Contents,
            (false, true) => Cleanup::Directory(TemporaryPath::of(group.dir.clone())),
        };
        group.is_lasting = options.is_lasting();
        let options = &options.settings;
        create_file(&group.dir.join("domain-secret"), &random_hex(DOMAIN_SECRET_BYTES)?)?;
        create_file(&group.dir.join("so-pin"), &options.so_pin)?;
        create_file(&group.pin_file(), &options.pin)?;
        let ports = free_ports(2 * usize::from(options.members))?;
        for (name, ports) in NAMES.into_iter().zip(ports.as_chunks::<2>().0) {
            let member = prepare_member(&group.dir, name, *ports, options, kind)?;
            group.members.push(member);
        }
        let sockets: Vec<PathBuf> = group.members.iter().map(|m| m.socket.path().to_path_buf()).collect();
        create_file(&group.client_config(), &(client_config(&sockets).text + "\n"))?;
        Ok(group)
    }

    /// The lasting group in this directory, without the members whose directories were deleted.
    pub fn open(dir: &Path) -> Result<Self> {
        let mut group = Self::lock(dir.into())?;
        for name in NAMES.into_iter().filter(|name| dir.join(name).join("keyraft.toml").exists()) {
            group.members.push(Member::open(name, dir.join(name))?);
        }
        Ok(group)
    }

    fn lock(dir: PathBuf) -> Result<Self> {
        let lock =
            File::open(&dir).map_err(|e| CommandError::io(format!("opening {}", dir.display()), &e))?;
        if let Err(fs::TryLockError::WouldBlock) = lock.try_lock() {
            let what = format!("another 'keyraft demo' is working in {}", dir.display());
            return Err(CommandError::new(Exit::TryAgain, what, "wait until it has finished"));
        }
        let program = crate::process::own_path()?;
        Ok(Self {
            program,
            dir,
            cleanup: Cleanup::Nothing,
            is_lasting: true,
            _lock: lock,
            members: Vec::new(),
        })
    }

    pub fn pin_file(&self) -> PathBuf {
        self.dir.join("pin")
    }

    /// The CA of the HTTP ports.
    pub fn http_authority(&self) -> PathBuf {
        self.dir.join("http-ca.pem")
    }

    /// The directory with both halves of the recovery key.
    pub fn recovery_dir(&self) -> PathBuf {
        self.dir.join("recovery")
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The configuration of the PKCS#11 module for this group.
    pub fn client_config(&self) -> PathBuf {
        self.dir.join("client.toml")
    }

    fn command(&self, index: usize) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("--config").arg(self.members[index].config());
        // The caller's environment must not influence the members of the demo.
        command.env_remove("KEYRAFT_MEMBER_CONFIG").env_remove("KEYRAFT_SOCKET").env_remove("NOTIFY_SOCKET");
        // Ctrl-C is handled by the demo.
        command.process_group(0).stdin(Stdio::null());
        command
    }

    /// Executes a command of a member, and returns its JSON output.
    pub async fn run(&self, index: usize, arguments: &[&str]) -> Result<serde_json::Value> {
        let mut command = self.command(index);
        command.arg("--json").args(arguments);
        let subcommand = arguments.first().copied().unwrap_or_default();
        let output: Output = tokio::process::Command::from(command)
            .kill_on_drop(true)
            .output()
            .await
            .map_err(|e| CommandError::io(format!("running 'keyraft {subcommand}'"), &e))?;
        if !output.status.success() {
            return Err(failed_command(subcommand, &self.members[index].name, &output));
        }
        serde_json::from_slice(&output.stdout)
            .map_err(|e| CommandError::unexpected(format!("'keyraft {subcommand}' printed no JSON: {e}")))
    }

    /// Starts a member's process, and waits until it answers.
    pub async fn start(&mut self, index: usize) -> Result<()> {
        let log = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(self.members[index].log())
            .map_err(|e| CommandError::io("opening a member's log", &e))?;
        let mut command = self.command(index);
        command.arg("serve").stdout(Stdio::null()).stderr(log);
        if !self.is_lasting {
            command.arg("--end-with-parent").arg(std::process::id().to_string());
        }
        let child = command.spawn().map_err(|e| CommandError::io("starting a member", &e))?;
        let process = self.members[index].child.insert(child).id();
        replace_file(&self.members[index].pid_file(), &format!("{process}\n"), Access::PRIVATE)?;
        self.wait_until_ready(index).await
    }

    async fn wait_until_ready(&mut self, index: usize) -> Result<()> {
        let end = Clock.now() + START_LIMIT;
        loop {
            if self.members[index].socket.connect().await.is_ok() {
                return Ok(());
            }
            let member = &mut self.members[index];
            let ended = member.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
            if let Some(status) = ended {
                member.child = None;
                member.forget_process();
                return Err(CommandError::unexpected(format!("member {} exited: {status}", member.name)));
            }
            if Clock.now() >= end {
                return Err(CommandError::new(
                    Exit::Unreachable,
                    format!(
                        "member {} did not answer within {} s of its start",
                        member.name,
                        START_LIMIT.as_secs()
                    ),
                    "",
                ));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Kills a process with SIGKILL, and waits for its end.
    pub fn kill(&mut self, index: usize) {
        if let Some(child) = self.members[index].child.take() {
            kill_member(child);
            self.members[index].forget_process();
        }
    }

    /// The last log lines of the members, which may explain a failure.
    pub fn last_log_lines(&self) -> String {
        let mut out = String::new();
        for member in &self.members {
            let Ok(text) = bounded_read::text(member.log(), SYSTEM_FILE_MAX_BYTES) else { continue };
            let lines: Vec<&str> = text
                .lines()
                .filter(|l| !l.contains(" openraft::") && (l.contains(" WARN ") || l.contains("rror")))
                .collect();
            for line in lines.iter().rev().take(LOG_LINES_MAX).rev() {
                out.push_str(&format!("  {}: {line}\n", member.name));
            }
        }
        out
    }

    /// Leaves the processes and the directory to the user.
    pub fn release(mut self) {
        if let Cleanup::Directory(dir) = std::mem::replace(&mut self.cleanup, Cleanup::Nothing) {
            dir.release();
        }
        self.members.iter_mut().for_each(|member| member.child = None);
    }
}

/// The error in the JSON output of a command.
fn failed_command(command: &str, member: &str, output: &Output) -> CommandError {
    let stderr = String::from_utf8_lossy(&output.stderr);
    let error = stderr.find('{').and_then(|at| serde_json::from_str::<serde_json::Value>(&stderr[at..]).ok());
    let field = |name: &str| error.as_ref().and_then(|e| e["error"][name].as_str()).unwrap_or_default();
    let message = if field("message").is_empty() { stderr.trim_end() } else { field("message") };
    let what = format!("'keyraft {command}' of member {member} failed: {message}");
    CommandError::new(exit_of(output.status), what, field("help"))
}

const LOG_LINES_MAX: usize = 8;

impl Drop for Group {
    fn drop(&mut self) {
        (0..self.members.len()).for_each(|index| self.kill(index));
        let remove = |entry: std::io::Result<fs::DirEntry>| {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
        };
        let result = match &self.cleanup {
            Cleanup::Nothing => Ok(()),
            Cleanup::Contents => fs::read_dir(&self.dir).and_then(|mut entries| entries.try_for_each(remove)),
            Cleanup::Directory(dir) => fs::remove_dir_all(dir.path()),
        };
        if let Err(error) = result {
            eprintln!("warning: {} could not be removed: {error}", self.dir.display());
        }
    }
}

/// Creates the directory, or uses an empty one.
fn create_dir(dir: &Path) -> Result<()> {
    match fs::DirBuilder::new().recursive(false).mode(0o700).create(dir) {
        Ok(()) => Ok(()),
        Err(e) if e.kind() == std::io::ErrorKind::AlreadyExists => {
            let empty = fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none());
            if empty {
                return Ok(());
            }
            let what = format!("{} is not empty", dir.display());
            Err(CommandError::usage(what, "name a directory that does not exist yet"))
        }
        Err(e) => Err(CommandError::usage(
            format!("cannot create the directory {}: {e}", dir.display()),
            "name a directory whose parent exists and that you can write to",
        )),
    }
}

/// Free ports. All of them are bound until the last one is found, so that they differ.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    let listeners: Result<Vec<TcpListener>, _> =
        (0..count).map(|_| TcpListener::bind(("127.0.0.1", 0))).collect();
    let ports = listeners.and_then(|l| l.iter().map(|l| l.local_addr().map(|a| a.port())).collect());
    ports.map_err(|e| CommandError::io("looking for free ports on 127.0.0.1", &e))
}

fn prepare_member(
    dir: &Path,
    name: &str,
    [port, http]: [u16; 2],
    options: &Settings,
    kind: &TokenKind,
) -> Result<Member> {
    let member_dir = dir.join(name);
    create_dir(&member_dir)?;
    create_file(&member_dir.join("pin"), &options.pin)?;
    let section = |keys: &[(&str, &str)]| -> toml::Table {
        keys.iter().map(|&(key, value)| (key.into(), value.into())).collect()
    };
    let (label, listen) = (format!("demo-{name}"), format!("127.0.0.1:{port}"));
    let (module, secret) = (kind.module(), dir.join("domain-secret").display().to_string());
    let mut token = section(&[("module", module.as_str()), ("label", label.as_str()), ("pin_file", "pin")]);
    if let TokenKind::Library(_) = kind {
        let conf = softhsm_conf(&member_dir)?.display().to_string();
        token.insert("environment".into(), toml::toml! { SOFTHSM2_CONF = conf }.into());
    }
    let mut member =
        section(&[("name", name), ("data", "data"), ("listen", listen.as_str()), ("socket", "sock")]);
    if options.http {
        member.insert("http".into(), format!("127.0.0.1:{http}").into());
    }
    let domain = section(&[("name", "demo"), ("secret_file", secret.as_str())]);
    let sections = [("member", member), ("token", token), ("domain", domain)];
    let file: toml::Table = sections.into_iter().map(|(name, keys)| (name.into(), keys.into())).collect();
    create_file(&member_dir.join("keyraft.toml"), &file.to_string())?;
    Member::open(name, member_dir)
}

/// Writes a SoftHSM configuration, with its tokens in the same directory.
pub fn softhsm_conf(home: &Path) -> Result<PathBuf> {
    let (tokens, conf) = (home.join("softhsm"), home.join("softhsm2.conf"));
    create_dir(&tokens)?;
    let tokens = tokens.display();
    let text = format!("directories.tokendir = {tokens}\nobjectstore.backend = file\nlog.level = ERROR\n");
    create_file(&conf, &text)?;
    Ok(conf)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind {
    Embedded,
    /// SoftHSM or another library, with a separate SOFTHSM2_CONF for each member.
    Library(PathBuf),
}

/// The directories in which distributions install PKCS#11 libraries.
const LIBRARY_DIRS: &[&str] = &[
    "/usr/lib/softhsm",
    "/usr/lib/x86_64-linux-gnu/softhsm",
    "/usr/lib/aarch64-linux-gnu/softhsm",
    "/usr/lib64/softhsm",
    "/usr/lib64/pkcs11",
    "/usr/lib/pkcs11",
    "/usr/local/lib/softhsm",
    "/opt/homebrew/lib/softhsm",
];

impl TokenKind {
    /// Finds a library by its path or name.
    pub fn find(name: &str) -> Result<Self> {
        Self::find_in(name, LIBRARY_DIRS)
    }

    fn find_in(name: &str, dirs: &[&str]) -> Result<Self> {
        if name == "embedded" {
            return Ok(Self::Embedded);
        }
        let path = Path::new(name);
        if path.is_file() {
            return absolute(path).map(Self::Library);
        }
        let found = dirs.iter().map(|dir| Path::new(dir).join(name)).find(|path| path.is_file());
        match found {
            Some(path) if !name.contains('/') => Ok(Self::Library(path)),
            _ => Err(CommandError::new(
                Exit::NotFound,
                format!("there is no PKCS#11 library '{name}' (looked in {})", dirs.join(", ")),
                "install SoftHSM with: apt-get install softhsm2   (or use the full path of the library)",
            )),
        }
    }

    /// The value of `token.module`.
    pub fn module(&self) -> String {
        match self {
            Self::Embedded => "embedded".into(),
            Self::Library(path) => path.display().to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_ports_are_unique() {
        let mut ports = free_ports(5).expect("finds ports");
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 5);
    }

    #[test]
    fn only_an_empty_directory_is_accepted() {
        let dir = tempfile::tempdir().expect("creates a directory");
        assert_eq!(create_dir(&dir.path().join("new")), Ok(()));
        assert_eq!(create_dir(&dir.path().join("new")), Ok(()));
        assert_eq!(create_dir(dir.path()).expect_err("is refused").exit, Exit::Usage);
        assert!(
            create_dir(&dir.path().join("a/b")).expect_err("is refused").help.contains("whose parent exists")
        );
    }

    #[test]
    fn a_library_is_found_by_name_or_path() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let path = dir.path().join("libx.so");
        std::fs::write(&path, "").expect("writes");
        let dir_text = dir.path().display().to_string();
        let shown = path.display().to_string();
        assert_eq!(TokenKind::find_in("embedded", &[]), Ok(TokenKind::Embedded));
        assert_eq!(TokenKind::find_in("libx.so", &[&dir_text]), Ok(TokenKind::Library(path.clone())));
        assert_eq!(TokenKind::find_in(&shown, &[]), Ok(TokenKind::Library(path)));
        let problem = TokenKind::find_in("liby.so", &[&dir_text]).expect_err("is missing");
        assert!(problem.help.contains("apt-get install softhsm2"), "{problem}");
    }
}
