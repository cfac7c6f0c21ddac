//! A running member consists of two processes: a supervisor, which is started here, and the member's own process, which
//! ends with it.

use crate::files::about;
use keyraft_node::process::{children, is_alive};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// How long the kernel may take to end the child of a killed process, milliseconds.
const END_LIMIT_MS: usize = 5_000;

/// Makes a command that starts the program use the member in this directory, whatever the caller's environment selects.
pub fn select_member(command: &mut Command, dir: &Path) {
    command.arg("--config").arg(dir.join("keyraft.toml")).stdin(Stdio::null());
    for name in
        ["KEYRAFT_CONFIG", "KEYRAFT_MEMBER_CONFIG", "KEYRAFT_SOCKET", "NOTIFY_SOCKET", "SOFTHSM2_CONF"]
    {
        command.env_remove(name);
    }
}

/// The processes of a member. When this is dropped, they are killed with SIGKILL, and their end is awaited.
#[derive(Debug)]
pub struct MemberProcess {
    supervisor: Child,
}

impl MemberProcess {
    /// Starts the member in this directory with a command of [`select_member`]. It appends to its log, and ends at the
    /// latest with the calling thread.
    pub fn start(mut command: Command, dir: &Path) -> io::Result<Self> {
        let path = dir.join("log");
        let log = File::options().create(true).append(true).mode(0o600).open(&path).map_err(about(&path))?;
        let parent = std::process::id().to_string();
        command.args(["serve", "--end-with-parent", &parent]).stdout(Stdio::null()).stderr(log);
        Ok(Self { supervisor: command.spawn().map_err(about(command.get_program().as_ref()))? })
    }

    /// The id of the supervisor.
    pub fn supervisor_id(&self) -> u32 {
        self.supervisor.id()
    }

    /// The id of the member's own process. None if that is not running.
    pub fn id(&self) -> Option<u32> {
        children(self.supervisor.id()).first().copied()
    }

    /// How the supervisor has ended. None while it is running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.supervisor.try_wait().ok().flatten()
    }

    /// Sends a signal to the member's own process, if that is running.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let process = self.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(process.map_or(Ok(()), |process| kill_process(process, signal))?)
    }

    /// Sends a signal to the supervisor.
    pub fn signal_supervisor(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.supervisor), signal)?)
    }
}

impl Drop for MemberProcess {
    fn drop(&mut self) {
        let member = self.id();
        // There is nothing else to do if this fails.
        let _ = self.supervisor.kill();
        let _ = self.supervisor.wait();
        for _ in (0..END_LIMIT_MS).take_while(|_| member.is_some_and(is_alive)) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}
