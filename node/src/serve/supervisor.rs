//! The parent of a member's process. A PKCS#11 library can hang, crash or end the process that uses it. This
//! process never loads a library, and restarts the member's process after every end that the member has not
//! chosen. If this process is killed, the kernel kills the member's process.

use std::ffi::OsString;
use std::fmt;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use keyraft_core::clock::Clock;
use keyraft_core::events::Event;
use keyraft_core::{bounded_read, limits};
use keyraft_engine::member::RestartBackoff;
use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use rustix::io::FdFlags;
use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};
use tokio::signal::unix::{Signal as SignalStream, SignalKind};

use crate::addresses::release_addresses_of;
use crate::exit::{CommandError, Exit, Result};
use crate::process::notify_systemd;
use crate::process::signals::receive;

/// Rust's exit code after a panic.
const PANICKED: i32 = 101;

/// Tells systemd that the service ends. It kills a service that still runs after its stop timeout.
const STOPPING: &str = "STOPPING=1";

/// How a member's process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProcessEnd {
    /// The member has chosen this exit code, whatever the token's library did afterwards.
    Chosen(u8),
    /// Something else has ended the process with this status.
    Code(i32),
    Signal(i32),
}

impl From<ExitStatus> for ProcessEnd {
    fn from(status: ExitStatus) -> Self {
        match (status.code(), status.signal()) {
            (Some(code), _) => Self::Code(code),
            (None, signal) => Self::Signal(signal.unwrap_or_default()),
        }
    }
}

impl fmt::Display for ProcessEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(PANICKED) => f.write_str("it panicked"),
            Self::Chosen(0) => f.write_str("it was stopped by a signal that its parent did not get"),
            Self::Chosen(code) if *code == Exit::Again.code() => f.write_str("it asked for a restart"),
            Self::Chosen(code) => write!(f, "it exited with {code}"),
            Self::Code(code) => write!(f, "it exited with {code}, which keyraft did not choose"),
            Self::Signal(signal) => write!(f, "it was killed by signal {signal}"),
        }
    }
}

/// The numbers of SIGTERM and SIGINT.
const TERM: i32 = 15;
const INT: i32 = 2;

impl ProcessEnd {
    /// The exit code for this process. None if the member has to be restarted.
    fn exit_code(self, stopping: bool) -> Option<u8> {
        match self {
            // A member ends without an error only after a signal, which somebody else may have sent.
            Self::Chosen(code @ 1..) if code != Exit::Again.code() => Some(code),
            _ if !stopping => None,
            // The signal may have come before the member handled signals.
            Self::Chosen(_) | Self::Code(0) | Self::Signal(TERM | INT) => Some(Exit::Done.code()),
            Self::Code(_) | Self::Signal(_) => Some(Exit::Unexpected.code()),
        }
    }
}

/// Receives SIGTERM and SIGINT.
pub(crate) struct StopSignals {
    terminate: SignalStream,
    interrupt: SignalStream,
}

impl StopSignals {
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            terminate: receive(SignalKind::terminate())?,
            interrupt: receive(SignalKind::interrupt())?,
        })
    }

    pub async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.terminate.recv() => Signal::TERM,
            _ = self.interrupt.recv() => Signal::INT,
        }
    }
}

/// Runs the member's process, and restarts it if necessary. Returns the exit code.
pub async fn supervise(socket: &Path, open_timeout: Duration) -> Result<u8> {
    let mut signals = StopSignals::new().map_err(|e| CommandError::io("listening for signals", &e))?;
    let mut backoff = RestartBackoff::default();
    // systemd stops a unit that takes too long to start, unless its timeout is extended.
    let start_timeout = open_timeout.max(limits::TOKEN_OPEN) * 2;
    if open_timeout > limits::TOKEN_OPEN {
        notify_systemd(&format!("EXTEND_TIMEOUT_USEC={}", start_timeout.as_micros()));
    }
    // Without a note, commands only say less about a member that does not answer yet.
    let (mut again, mut note) = (false, RestartNote::write(socket, "").ok());
    loop {
        let start = Clock.now();
        let (reason, message) = match spawn(again) {
            Ok((mut child, exit_pipe)) => {
                let process = child.id();
                let (end, stopping) = wait_for_end(&mut child, &mut signals, &mut note)
                    .await
                    .map_err(|e| CommandError::io("waiting for the member's process", &e))?;
                let (code, message) = exit_pipe.receive().unzip();
                let end = code.map_or(end, ProcessEnd::Chosen);
                if let Some(process) = process.filter(|_| end != ProcessEnd::Chosen(0)) {
                    release_addresses(process);
                }
                if let Some(code) = end.exit_code(stopping) {
                    if !stopping {
                        notify_systemd(STOPPING);
                    }
                    return Ok(code);
                }
                (end.to_string(), message)
            }
            // The system may temporarily be unable to start a process. The member was running before, so it
            // can be started later.
            Err(error) if again => (format!("it could not be started: {error}"), None),
            Err(error) => return Err(CommandError::io("starting the member's process", &error)),
        };
        let pause = backoff.next(Clock.now().saturating_duration_since(start));
        tracing::warn!(
            code = Event::MemberRestarted.code(),
            "restarting the member's process in {} ms: {reason}",
            pause.as_millis()
        );
        let message = message.filter(|message| !message.is_empty()).unwrap_or(reason).replace('\n', " ");
        drop(note.take());
        // The log has the same information.
        note = RestartNote::write(socket, &message).ok();
        let extension = pause + start_timeout;
        notify_systemd(&format!("EXTEND_TIMEOUT_USEC={}\nSTATUS=waits: {message}", extension.as_micros()));
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            _ = signals.next() => {
                notify_systemd(STOPPING);
                return Ok(Exit::Done.code());
            }
        }
        again = true;
    }
}

/// Waits for the end of the process, and forwards signals. Returns true if there was one.
async fn wait_for_end(
    child: &mut Child,
    signals: &mut StopSignals,
    note: &mut Option<RestartNote>,
) -> std::io::Result<(ProcessEnd, bool)> {
    let mut stopping = false;
    loop {
        tokio::select! {
            status = child.wait() => return Ok((status?.into(), stopping)),
            signal = signals.next() => {
                if !std::mem::replace(&mut stopping, true) {
                    notify_systemd(STOPPING);
                    *note = None;
                }
                let pid = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
                if let Some(pid) = pid {
                    // This fails only if the process has ended, which the next iteration detects.
                    let _ = rustix::process::kill_process(pid, signal);
                }
            }
        }
    }
}

/// Removes the virtual addresses of a process that could not release them itself.
fn release_addresses(process: u32) {
    match release_addresses_of(process) {
        Ok(addresses) => {
            for address in addresses {
                tracing::info!(
                    code = Event::AddressReleased.code(), %address,
                    "released a virtual address: the member's process has ended"
                );
            }
        }
        Err(error) => tracing::warn!(
            code = Event::AddressNotReleased.code(), %error,
            "cannot release the member's virtual addresses: if it held any, they end with their leases"
        ),
    }
}

fn spawn(again: bool) -> std::io::Result<(Child, ExitReceiver)> {
    let (exit_pipe, inherited) = ExitReceiver::new()?;
    let mut command = Command::new(program_path()?);
    command
        .args(std::env::args_os().skip(1))
        .args(member_arguments(std::process::id(), inherited.as_raw_fd(), again))
        .kill_on_drop(true);
    Ok((command.spawn()?, exit_pipe))
}

/// Tests whether a new process can use the token. Called by the member's process, with whose arguments it is started.
/// None if that process gives no result.
pub async fn try_token_in_new_process(limit: Duration) -> Option<Result<(), String>> {
    let mut command = Command::new(program_path().ok()?);
    command.args(std::env::args_os().skip(1)).arg("--try-token").stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(limit, command.output()).await.ok()?.ok()?;
    if output.status.success() {
        return Some(Ok(()));
    }
    // The token's library may print lines of its own.
    let text = String::from_utf8_lossy(&output.stderr);
    text.lines().rev().find_map(|line| line.strip_prefix("error: ")).map(|reason| Err(reason.into()))
}

/// The path of this program. If the file was replaced, the kernel's link to the original.
fn program_path() -> std::io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    Ok(if path.is_file() { path } else { "/proc/self/exe".into() })
}

/// Additional arguments for the member's process. They follow `serve`, which is the last command.
fn member_arguments(parent: u32, exit_pipe: RawFd, again: bool) -> Vec<OsString> {
    let mut arguments: Vec<OsString> = vec![
        "--supervised".into(),
        parent.to_string().into(),
        "--exit-pipe".into(),
        exit_pipe.to_string().into(),
    ];
    arguments.extend(again.then(|| OsString::from("--again")));
    arguments
}

// The pipe on which the member's process tells its supervisor which exit code it has chosen. The exit status
// alone does not show that, because a token's library can pass any number to exit().

/// The supervisor's end.
pub struct ExitReceiver(PipeReader);

impl ExitReceiver {
    /// Creates a pipe. A new process inherits its other end.
    pub fn new() -> io::Result<(Self, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        rustix::io::fcntl_setfd(&writer, FdFlags::empty())?;
        // A process that the token's library has started may keep the pipe open.
        rustix::fs::fcntl_setfl(&reader, OFlags::NONBLOCK)?;
        Ok((Self(reader), writer))
    }

    /// The code that a process has chosen before it ended, and its error message.
    pub fn receive(mut self) -> Option<(u8, String)> {
        let mut bytes = [0; limits::RESTART_REASON_MAX_BYTES];
        let length = self.0.read(&mut bytes).ok()?;
        let (code, message) = bytes[..length].split_first()?;
        Some((*code, String::from_utf8_lossy(message).into_owned()))
    }
}

/// The end of the member's process.
pub struct ExitSender(File);

impl ExitSender {
    /// Opens the inherited descriptor.
    pub fn open(descriptor: u32) -> Result<Self> {
        let file = File::options().write(true).open(format!("/proc/self/fd/{descriptor}"));
        file.map(Self).map_err(|e| CommandError::io("opening the pipe to the supervisor", &e))
    }

    /// Tells the supervisor the exit code and the error message.
    pub fn send(mut self, code: u8, message: &str) {
        let bytes: Vec<u8> =
            [code].into_iter().chain(message.bytes()).take(limits::RESTART_REASON_MAX_BYTES).collect();
        // Without the code, the supervisor restarts the member.
        let _ = self.0.write_all(&bytes);
    }
}

// A file beside the socket that says that a supervisor starts the member, and why again, for commands that get no answer. It
// counts only while the supervisor locks it, so a file that a killed one has left misleads nobody.

/// The note of a running supervisor. Dropping it removes the file.
pub struct RestartNote {
    path: PathBuf,
    _locked: File,
}

fn path_of(socket: &Path) -> PathBuf {
    let mut path = socket.as_os_str().to_owned();
    path.push(".restart");
    path.into()
}

impl RestartNote {
    /// Writes the note for the member of this socket. The reason is empty at its first start.
    pub fn write(socket: &Path, reason: &str) -> io::Result<Self> {
        let path = path_of(socket);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::open(&path, flags, Mode::RUSR | Mode::WUSR)?);
        // First, because the note may belong to a supervisor that runs already.
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        file.set_len(0)?;
        file.write_all(reason.as_bytes())?;
        Ok(Self { path, _locked: file })
    }

    /// Why the member of this socket was last restarted, if its supervisor still runs.
    pub fn read(socket: &Path) -> Option<String> {
        let reason = bounded_read::part(Self::open(socket)?, limits::RESTART_REASON_MAX_BYTES).ok()?;
        (!reason.is_empty()).then(|| String::from_utf8_lossy(&reason).into_owned())
    }

    /// True if a supervisor runs for the member of this socket, which is starting if nothing listens there.
    pub fn is_supervised(socket: &Path) -> bool {
        Self::open(socket).is_some()
    }

    fn open(socket: &Path) -> Option<File> {
        let file = File::open(path_of(socket)).ok()?;
        flock(&file, FlockOperation::NonBlockingLockShared).is_err().then_some(file)
    }
}

impl Drop for RestartNote {
    fn drop(&mut self) {
        // A file without a lock is ignored.
        let _ = std::fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_restarts_on_request_and_after_every_end_that_it_did_not_choose() {
        for status in 0..=255 {
            assert_eq!(ProcessEnd::Code(status).exit_code(false), None, "{status}");
        }
        for end in [
            ProcessEnd::Signal(6),
            ProcessEnd::Signal(9),
            ProcessEnd::Code(PANICKED),
            ProcessEnd::Chosen(Exit::Again.code()),
            ProcessEnd::Chosen(Exit::Done.code()),
        ] {
            assert_eq!(end.exit_code(false), None, "{end}");
            assert!(end.exit_code(true).is_some(), "{end}: it was asked to stop");
        }
        for exit in [Exit::Config, Exit::Token, Exit::CheckFailed, Exit::Unexpected] {
            assert_eq!(ProcessEnd::Chosen(exit.code()).exit_code(false), Some(exit.code()));
        }
    }

    #[test]
    fn restart_pause_grows_until_the_member_stays_up() {
        let mut backoff = RestartBackoff::default();
        let short: Vec<Duration> = (0..3).map(|_| backoff.next(Duration::ZERO)).collect();
        assert_eq!(short, [limits::RESTART_MIN, limits::RESTART_MIN * 2, limits::RESTART_MIN * 4]);
        for _ in 0..20 {
            backoff.next(Duration::ZERO);
        }
        assert_eq!(backoff.next(Duration::ZERO), limits::RESTART_MAX);
        assert_eq!(backoff.next(limits::RESTART_PAUSE_RESET), limits::RESTART_MIN);
    }
}
