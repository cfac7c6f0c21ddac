//! The parent of a member's process. A PKCS#11 library can hang or crash the process that uses it. This
//! process never loads a library, and restarts the member's process if that happens. It exits when the member
//! stops normally. If this process is killed, the kernel kills the member's process.

use crate::addresses::release_addresses_of;
use crate::exit::{CommandError, Exit};
use keyraft_core::clock::Clock;
use keyraft_core::events::Event;
use keyraft_core::limits;
use rustix::process::{Pid, Signal};
use std::ffi::OsString;
use std::fmt;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};

/// Rust's exit code after a panic.
const PANICKED: i32 = 101;

/// How a member's process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProcessEnd {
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
            Self::Code(code) if *code == i32::from(Exit::Again.code()) => {
                f.write_str("it asked for a restart")
            }
            Self::Code(code) => write!(f, "it exited with {code}"),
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
            Self::Code(code) if code == i32::from(Exit::Again.code()) => {
                if stopping {
                    Some(Exit::Done.code())
                } else {
                    None
                }
            }
            Self::Code(PANICKED) | Self::Signal(_) if !stopping => None,
            // It was stopped before it handled signals.
            Self::Signal(TERM | INT) => Some(Exit::Done.code()),
            Self::Code(code) => Some(u8::try_from(code).unwrap_or(Exit::Unexpected.code())),
            Self::Signal(_) => Some(Exit::Unexpected.code()),
        }
    }
}

/// The pauses between restarts.
#[derive(Debug)]
struct RestartBackoff(Duration);

impl RestartBackoff {
    fn new() -> Self {
        Self(limits::RESTART_MIN)
    }

    /// The pause after a process that has run for this long.
    fn next(&mut self, uptime: Duration) -> Duration {
        if uptime >= limits::RESTART_PAUSE_RESET {
            *self = Self::new();
        }
        let pause = self.0;
        self.0 = (pause * 2).min(limits::RESTART_MAX);
        pause
    }
}

/// Receives SIGTERM and SIGINT, and forwards them to the member.
struct StopSignals {
    terminate: SignalStream,
    interrupt: SignalStream,
}

impl StopSignals {
    fn new() -> std::io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.terminate.recv() => Signal::TERM,
            _ = self.interrupt.recv() => Signal::INT,
        }
    }
}

/// Runs the member's process, and restarts it if necessary. Returns the exit code.
pub async fn supervise() -> Result<u8, CommandError> {
    let mut signals = StopSignals::new().map_err(|e| CommandError::io("listening for signals", &e))?;
    let mut backoff = RestartBackoff::new();
    let mut again = false;
    loop {
        let start = Clock.now();
        let reason = match spawn(again) {
            Ok(mut child) => {
                let process = child.id();
                let (end, stopping) = wait_for_end(&mut child, &mut signals)
                    .await
                    .map_err(|e| CommandError::io("waiting for the member's process", &e))?;
                if let Some(process) = process.filter(|_| end != ProcessEnd::Code(0)) {
                    release_addresses(process);
                }
                if let Some(code) = end.exit_code(stopping) {
                    return Ok(code);
                }
                end.to_string()
            }
            // The system may temporarily be unable to start a process. The member was running before, so it
            // can be started later.
            Err(error) if again => format!("it could not be started: {error}"),
            Err(error) => return Err(CommandError::io("starting the member's process", &error)),
        };
        let pause = backoff.next(Clock.now().saturating_duration_since(start));
        tracing::warn!(
            code = Event::MemberRestarted.code(),
            "restarting the member's process in {} ms: {reason}",
            pause.as_millis()
        );
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            _ = signals.next() => return Ok(Exit::Done.code()),
        }
        again = true;
    }
}

/// Waits for the end of the process, and forwards signals. Returns true if there was one.
async fn wait_for_end(child: &mut Child, signals: &mut StopSignals) -> std::io::Result<(ProcessEnd, bool)> {
    let mut stopping = false;
    loop {
        tokio::select! {
            status = child.wait() => return Ok((status?.into(), stopping)),
            signal = signals.next() => {
                stopping = true;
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

fn spawn(again: bool) -> std::io::Result<Child> {
    let mut command = Command::new(program_path()?);
    command
        .args(std::env::args_os().skip(1))
        .args(member_arguments(std::process::id(), again))
        .kill_on_drop(true);
    command.spawn()
}

/// The path of this program. If the file was replaced, the kernel's link to the original.
fn program_path() -> std::io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    Ok(if path.is_file() { path } else { "/proc/self/exe".into() })
}

/// Additional arguments for the member's process. They follow `serve`, which is the last command.
fn member_arguments(parent: u32, again: bool) -> Vec<OsString> {
    let mut arguments: Vec<OsString> = vec!["--supervised".into(), parent.to_string().into()];
    arguments.extend(again.then(|| OsString::from("--again")));
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_restarts_only_after_a_crash_or_on_request() {
        let again = i32::from(Exit::Again.code());
        for end in [
            ProcessEnd::Signal(6),
            ProcessEnd::Signal(9),
            ProcessEnd::Code(PANICKED),
            ProcessEnd::Code(again),
        ] {
            assert_eq!(end.exit_code(false), None, "{end}");
            assert!(end.exit_code(true).is_some(), "{end}: it was asked to stop");
        }
        for exit in [Exit::Done, Exit::Config, Exit::Token, Exit::CheckFailed, Exit::Unexpected] {
            assert_eq!(ProcessEnd::Code(exit.code().into()).exit_code(false), Some(exit.code()));
        }
    }

    #[test]
    fn restart_pause_grows_until_the_member_stays_up() {
        let mut backoff = RestartBackoff::new();
        let short: Vec<Duration> = (0..3).map(|_| backoff.next(Duration::ZERO)).collect();
        assert_eq!(short, [limits::RESTART_MIN, limits::RESTART_MIN * 2, limits::RESTART_MIN * 4]);
        for _ in 0..20 {
            backoff.next(Duration::ZERO);
        }
        assert_eq!(backoff.next(Duration::ZERO), limits::RESTART_MAX);
        assert_eq!(backoff.next(limits::RESTART_PAUSE_RESET), limits::RESTART_MIN);
    }
}
