//! Runs this program as the member's user, to whom its files and its token belong, and starts the member.

use super::files::{self, Installation};
use super::plan::INVITATION_VARIABLE;
use super::signals::{self, Watch};
use crate::exit::{CommandError, Exit, Result};
use crate::serve::restart_note::RestartNote;
use keyraft_core::limits;
use keyraft_protocol::GroupStatus;
use rustix::process::{Pid, Signal, kill_process};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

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
    exit_code(signals::run_supervisor(&mut command).map_err(|e| start_error(&command, &e))?)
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
        signals::spawn(command.args([verb, "--quiet", UNIT])).map_err(|e| start_error(&command, &e))?;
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
        signals::output(command.args(arguments).arg(BACKUP_TIMER)).map_err(|e| start_error(&command, &e))
    };
    if run(&["is-enabled"])?.stdout.trim_ascii() != b"disabled" {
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
            let (child, _watch) = signals::spawn(&mut command).map_err(|e| start_error(&command, &e))?;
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
