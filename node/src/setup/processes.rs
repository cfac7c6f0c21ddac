//! Runs this program as the member's user, to whom its files and its token belong, starts the member, and ends these
//! processes with setup.

use std::io::{self, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use keyraft_core::clock::Clock;
use keyraft_core::limits;
use keyraft_protocol::GroupStatus;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use super::files::{self, Installation};
use super::plan::INVITATION_VARIABLE;
use crate::exit::{CommandError, Exit, Result};
use crate::serve::supervisor::{RestartNote, StopSignals};

// Runs this program as the member's user, to whom its files and its token belong, and starts the member.

pub(super) const UNIT: &str = "keyraft.service";
const BACKUP_TIMER: &str = "keyraft-backup.timer";
const JOURNAL: &str = "'journalctl -u keyraft'";

/// This program as the member's user, with the member's configuration.
pub(super) fn keyraft(installation: &Installation) -> Result<Command> {
    let program = crate::process::own_path()?;
    let mut command = Command::new(&program);
    if installation.has_own_user() {
        // Unlike the standard library, setpriv sets the user's other groups, which a token may require.
        command = Command::new("setpriv");
        let user = files::MEMBER_USER;
        command.args(["--reuid", user, "--regid", user, "--init-groups", "--"]).arg(program);
    }
    if installation.uses_systemd {
        // Libraries look for their configuration there, and have to find the same as in the unit.
        command.env("HOME", "/var/lib/keyraft");
    }
    command.arg("--config").arg(&installation.config).current_dir("/").env_remove(INVITATION_VARIABLE);
    Ok(command)
}

pub(super) fn start_error(command: &Command, error: &std::io::Error) -> CommandError {
    CommandError::io(format_args!("running {}", command.get_program().display()), error)
}

/// Replaces this process with `serve`. Returns only if that fails.
pub(super) fn serve(installation: &Installation) -> CommandError {
    match keyraft(installation) {
        Ok(mut command) => {
            let error = command.arg("serve").exec();
            start_error(&command, &error)
        }
        Err(problem) => problem,
    }
}

/// Runs `serve` until it ends, and returns its exit code. If it replaced this process, a signal that arrives at that
/// moment would be lost with the thread that handles it.
pub(super) fn serve_as_child(installation: Installation) -> Result<u8> {
    let mut command = keyraft(&installation)?;
    drop(installation);
    command.args(["serve", "--end-with-parent", &std::process::id().to_string()]);
    exit_code(run_supervisor(&mut command).map_err(|e| start_error(&command, &e))?)
}

fn exit_code(status: ExitStatus) -> Result<u8> {
    // The signal may have come before the supervisor handled signals.
    if [Signal::TERM, Signal::INT].iter().any(|signal| status.signal() == Some(signal.as_raw())) {
        return Ok(Exit::Done.code());
    }
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    code.ok_or_else(|| CommandError::unexpected(format!("the member's supervisor has ended ({status})")))
}

/// An error if the supervisor has to restart the member. Setup has just used the token, so waiting would not help.
fn check_not_restarted(socket: &Path, log: &str) -> Result<()> {
    let Some(reason) = RestartNote::read(socket) else { return Ok(()) };
    let help = format!("{log} shows more. Correct it, then run 'keyraft setup' again");
    Err(CommandError::new(Exit::Unreachable, format!("the member does not start: {reason}"), help))
}

/// Runs `systemctl`, whose `start` does not return while the member waits for a token that its unit cannot reach.
pub(super) fn systemctl(verb: &str, socket: &Path) -> Result<()> {
    let mut command = Command::new("systemctl");
    let (mut child, _watch) =
        spawn(command.args([verb, "--quiet", UNIT])).map_err(|e| start_error(&command, &e))?;
    let status = loop {
        if let Some(status) = child.try_wait().map_err(|e| start_error(&command, &e))? {
            break status;
        }
        if verb == "start" {
            check_not_restarted(socket, JOURNAL)
                .inspect_err(|_| _ = child.kill().and_then(|()| child.wait()))?;
        }
        std::thread::sleep(limits::RECONNECT_MIN);
    };
    if status.success() {
        return Ok(());
    }
    let help = format!("{JOURNAL} shows why. Correct it, then run 'keyraft setup' again");
    Err(CommandError::new(Exit::Unreachable, format!("'systemctl {verb} {UNIT}' failed"), help))
}

/// Starts the timer for backups, unless it runs or is masked, or the group has no backups. Backups do not belong beside
/// the private key that opens them. Returns true if it was started.
pub(super) fn enable_backups(installation: &Installation, group: &GroupStatus) -> Result<bool> {
    if !installation.uses_systemd
        || group.recovery.is_empty()
        || installation.private_recovery_key().is_some()
    {
        return Ok(false);
    }
    let run = |arguments: &[&str]| {
        let mut command = Command::new("systemctl");
        output(command.args(arguments).arg(BACKUP_TIMER)).map_err(|e| start_error(&command, &e))
    };
    let answer = run(&["is-enabled"])?;
    if let Some(warning) = missing_timer_warning(&answer.stdout, &answer.stderr) {
        eprintln!("{warning}");
    }
    if answer.stdout.trim_ascii() != b"disabled" {
        return Ok(false);
    }
    let enabled = run(&["enable", "--now"])?;
    if enabled.status.success() {
        return Ok(true);
    }
    let why = String::from_utf8_lossy(&enabled.stderr);
    let what = format!("'systemctl enable --now {BACKUP_TIMER}' failed: {}", why.trim());
    Err(CommandError::new(Exit::Unexpected, what, "correct it, then run 'keyraft setup' again"))
}

/// Reads the answer of `systemctl is-enabled`. For a missing unit, older versions of systemd print only an error.
fn missing_timer_warning(stdout: &[u8], stderr: &[u8]) -> Option<String> {
    let why = match stdout.trim_ascii() {
        b"not-found" => "it is not installed".into(),
        b"" => String::from_utf8_lossy(stderr.trim_ascii()),
        _ => return None,
    };
    Some(format!(
        "warning: this machine writes no daily backups, because setup cannot enable {BACKUP_TIMER} ({why}). Copy it and \
         keyraft-backup.service from keyraft's archive or source to /etc/systemd/system, then run 'keyraft setup' again"
    ))
}

pub(super) enum StartedMember {
    /// It runs as a service from now on.
    Unit,
    /// It runs until setup has added the client, or goes on for `--serve`.
    Temporary { child: Child, _watch: Watch },
}

impl StartedMember {
    /// Enables and starts the unit, or else starts a process that ends with this one.
    pub fn start(installation: &Installation, socket: &Path, keeps_running: bool) -> Result<Self> {
        if !installation.uses_systemd {
            eprintln!("starting the member");
            let mut command = keyraft(installation)?;
            command
                .args(["serve", "--end-with-parent", &std::process::id().to_string()])
                .stdin(Stdio::null());
            if !keeps_running {
                // If `setup --serve` runs as a service, the start and the end of this process are not those of the service.
                command.env_remove("NOTIFY_SOCKET");
            }
            let (child, _watch) = spawn(&mut command).map_err(|e| start_error(&command, &e))?;
            return Ok(Self::Temporary { child, _watch });
        }
        eprintln!("starting {UNIT}");
        // The unit of a failed attempt may still run with an earlier configuration.
        for verb in ["enable", "stop", "start"] {
            systemctl(verb, socket)?;
        }
        installation.set_restart_due(false).map(|()| Self::Unit)
    }

    /// An error if the temporary process has ended, or the member is being restarted.
    pub fn check_running(&mut self, socket: &Path) -> Result<()> {
        let Self::Temporary { child, .. } = self else { return check_not_restarted(socket, JOURNAL) };
        match child.try_wait().map_err(|e| CommandError::io("waiting for the member", &e))? {
            Some(status) => Err(CommandError::new(
                Exit::Unreachable,
                format!("the member has ended ({status})"),
                "its log above shows why. Correct it, then run 'keyraft setup' again",
            )),
            None => check_not_restarted(socket, "its log above"),
        }
    }

    /// Waits for the end of the process, and returns its exit code.
    pub fn wait(self) -> Result<u8> {
        let Self::Temporary { mut child, _watch } = self else { return Ok(Exit::Done.code()) };
        exit_code(child.wait().map_err(|e| CommandError::io("waiting for the member", &e))?)
    }

    /// Stops the temporary process, and waits for its end.
    pub fn stop_if_temporary(self) -> Result<()> {
        let Self::Temporary { mut child, _watch } = self else { return Ok(()) };
        let mut stop = || {
            // The id of a process that was waited for may belong to another one.
            if child.try_wait()?.is_none() {
                kill_process(Pid::from_child(&child), Signal::TERM)?;
            }
            child.wait().map(drop)
        };
        stop().map_err(|e| CommandError::io("stopping the member", &e))
    }
}

// Ends setup, and the process that it waits for, at SIGTERM and SIGINT. The kernel ends no process 1 that lacks a
// handler. The handler has a thread of its own, because setup may be waiting for a name server or for its input.

/// How long a child process has to end after the signal, before it is killed.
const CHILD_END_WAIT: Duration = Duration::from_secs(5);

/// After a signal, the handler keeps this locked until the process ends. So the main thread begins no further step,
/// and does not report the end of its child as a failure.
static TARGET: Mutex<Target> = Mutex::new(Target::Setup(None));

/// What a signal concerns.
#[derive(Clone, Copy)]
enum Target {
    /// Setup, and the child that it waits for.
    Setup(Option<Pid>),
    /// Nothing is left to resume.
    Finished,
    /// The supervisor of `--serve`, which decides when and how this process ends.
    Supervisor(Pid),
}

pub(super) fn handle_signals(json: bool) -> Result<()> {
    let start = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let mut signals = runtime.block_on(async { StopSignals::new() })?;
        std::thread::Builder::new().name("signals".into()).spawn(move || {
            loop {
                handle(runtime.block_on(signals.next()), json);
            }
        })
    };
    start().map(drop).map_err(|error| CommandError::io("listening for signals", &error))
}

fn handle(signal: Signal, json: bool) {
    let target = TARGET.lock();
    match *target {
        Target::Supervisor(supervisor) => {
            // This fails only if it has ended, which the main thread sees.
            let _ = kill_process(supervisor, signal);
        }
        Target::Finished => exit(Exit::Done),
        Target::Setup(child) => {
            child.into_iter().for_each(end_child);
            let help = "run the same command again: it continues where it stopped";
            let error = CommandError::new(Exit::Interrupted, "setup was stopped by a signal", help);
            let text = if json { format!("{:#}", error.to_json()) } else { format!("error: {error}") };
            // A closed standard error must not prevent the exit.
            let _ = writeln!(io::stderr(), "{text}");
            exit(error.exit);
        }
    }
}

fn exit(exit: Exit) -> ! {
    keyraft_core::temporary::remove_all();
    std::process::exit(exit.code().into())
}

/// Waits for its end, so that it no longer uses the data directory when setup is run again.
fn end_child(child: Pid) {
    let is_running = || matches!(waitpid(Some(child), WaitOptions::NOHANG), Ok(None));
    for (signal, limit) in [(Signal::TERM, CHILD_END_WAIT), (Signal::KILL, limits::CLOSE_GRACE)] {
        let deadline = Clock.now() + limit;
        // The id of a process that was waited for may belong to another one.
        if !is_running() || kill_process(child, signal).is_err() {
            return;
        }
        while is_running() && Clock.now() < deadline {
            std::thread::sleep(limits::RECONNECT_MIN);
        }
    }
}

/// While it exists, a signal also ends a child process.
pub(super) struct Watch(());

impl Drop for Watch {
    fn drop(&mut self) {
        *TARGET.lock() = Target::Setup(None);
    }
}

/// Starts a child process. Setup has one at a time.
pub(super) fn spawn(command: &mut Command) -> io::Result<(Child, Watch)> {
    let mut target = TARGET.lock();
    let child = command.spawn()?;
    *target = Target::Setup(Some(Pid::from_child(&child)));
    Ok((child, Watch(())))
}

/// Runs a child process, and returns what it has printed.
pub(super) fn output(command: &mut Command) -> io::Result<Output> {
    let (child, _watch) = spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    child.wait_with_output()
}

/// Runs the supervisor, and passes all signals on to it.
pub(super) fn run_supervisor(command: &mut Command) -> io::Result<ExitStatus> {
    let mut target = TARGET.lock();
    let mut child = command.spawn()?;
    *target = Target::Supervisor(Pid::from_child(&child));
    drop(target);
    child.wait()
}

/// Executes the last step, which cannot be resumed. A signal takes effect before or after it. A child that still runs
/// is the supervisor.
pub(super) fn run_last_step(step: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut target = TARGET.lock();
    let next =
        if let Target::Setup(Some(child)) = *target { Target::Supervisor(child) } else { Target::Finished };
    step().inspect(|()| *target = next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_timer_gets_a_warning() {
        for (stdout, stderr, why) in
            [("not-found\n", "", "(it is not installed)"), ("", "No such file\n", "(No such file)")]
        {
            let warning = missing_timer_warning(stdout.as_bytes(), stderr.as_bytes()).expect("warns");
            assert!(warning.contains(why) && warning.contains("/etc/systemd/system"), "{warning}");
        }
        for state in ["enabled\n", "disabled\n", "masked\n"] {
            assert_eq!(missing_timer_warning(state.as_bytes(), b""), None);
        }
    }
}
