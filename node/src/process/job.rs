//! Runs a user's command so that none of its processes outlives the permission to run.
//!
//! A process that is killed cannot end others. So a *supervisor*, a second process of this program, stands between the
//! caller and the command. It adopts the orphans among its descendants, and ends all of them when the command has exited,
//! when the caller asks for that, or when the caller has died or is silent. If the supervisor is killed, the caller does that itself.
//!
//! The command stays in the caller's process group, and so can use the terminal. A group of its own would not even contain
//! all of its processes, because shells and `timeout` start further groups.

use super::{children, signals};
use crate::exit::{CommandError, Exit, Result};
use futures::future::select_all;
use keyraft_core::clock::Clock;
use rustix::process::{self, Pid, Signal, WaitOptions, kill_process};
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::Duration;
use tokio::signal::unix::{self, SignalKind};

/// The signals that the command gets in place of this program.
const FORWARDED: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];
/// Makes a supervisor end its command.
const END: Signal = Signal::ALARM;
/// Tells a supervisor that its caller still runs. A process that does not expect it yet ignores it.
const ALIVE: Signal = Signal::URG;
/// How often a supervisor looks whether the processes that it ends are gone.
const END_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// How long it repeats SIGKILL. A process of another user, or one that hangs in the kernel, survives that.
const KILL_WAIT: Duration = Duration::from_secs(5);

fn receive(signal: Signal) -> Result<unix::Signal> {
    signals::receive(SignalKind::from_raw(signal.as_raw()))
        .map_err(|error| CommandError::io("receiving signals", &error))
}

/// Receives the forwarded signals. One that is ignored, as under `nohup`, stays ignored for the command too.
pub(crate) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    pub fn receive() -> Result<Self> {
        let ending = FORWARDED.into_iter().filter(|signal| signals::ends_process(&signal.as_raw()));
        let noted = ending.inspect(|signal| signals::note_senders(signal.as_raw()));
        noted.map(|signal| Ok((signal, receive(signal)?))).collect::<Result<_>>().map(Self)
    }

    pub async fn recv(&mut self) -> Signal {
        if self.0.is_empty() {
            return std::future::pending().await;
        }
        let (_, index, _) = select_all(self.0.iter_mut().map(|(_, stream)| Box::pin(stream.recv()))).await;
        self.0[index].0
    }
}

fn forward(signal: Signal, to: Pid) {
    // A terminal sends these to its whole foreground group, and many programs skip their cleanup at a second Ctrl-C.
    let has_it = signals::is_typed(signal.as_raw()) && process::getpgid(Some(to)) == Ok(process::getpgrp());
    if !has_it {
        // The process may have ended already.
        _ = kill_process(to, signal);
    }
}

fn to_pid(id: u32) -> Option<Pid> {
    Pid::from_raw(id.try_into().ok()?)
}

/// A supervisor with its command, as its caller sees it.
pub(crate) struct Job {
    supervisor: tokio::process::Child,
    signals: Signals,
    /// The children that this process had before, such as the `tee` of a shell's redirection.
    others: Vec<u32>,
    grace: Duration,
}

impl Job {
    /// Starts this program with arguments that make it call [`supervise`]. The command inherits the variables.
    pub fn start<'a>(
        arguments: impl IntoIterator<Item = OsString>,
        variables: impl IntoIterator<Item = (&'a str, String)>,
        signals: Signals,
        grace: Duration,
    ) -> Result<Self> {
        // A stopped caller would lose its permission, while the processes in other groups go on.
        drop(receive(Signal::TSTP)?);
        adopt_orphans()?;
        let others = children(std::process::id());
        // This path also works after an upgrade has replaced the file. With these names, `killall keyraft` spares it.
        let mut command = tokio::process::Command::new("/proc/self/exe");
        let supervisor = command.arg0("supervisor").args(arguments).envs(variables).spawn();
        let supervisor = supervisor.map_err(|error| CommandError::io("starting the command", &error))?;
        Ok(Self { supervisor, signals, others, grace })
    }

    /// Returns a function that lets the command go on for the supervisor's patience.
    pub fn extender(&self) -> impl Fn() + use<> {
        let supervisor = self.supervisor.id().and_then(to_pid);
        move || supervisor.into_iter().for_each(|supervisor| forward(ALIVE, supervisor))
    }

    /// Forwards signals until all processes have ended, and returns the status of the command.
    pub async fn wait(&mut self) -> Result<ExitStatus> {
        loop {
            let supervisor = self.supervisor.id().and_then(to_pid);
            tokio::select! {
                status = self.supervisor.wait() => {
                    end_descendants(&self.others, self.grace, || !descendants(&self.others).is_empty()).await;
                    return status.map_err(|error| CommandError::io("waiting for the command", &error));
                }
                signal = self.signals.recv() => {
                    if let Some(supervisor) = supervisor {
                        forward(signal, supervisor);
                    }
                }
            }
        }
    }

    /// Ends all processes, and waits for that.
    pub async fn end(&mut self) -> Result<ExitStatus> {
        if let Some(supervisor) = self.supervisor.id().and_then(to_pid) {
            forward(END, supervisor);
        }
        self.wait().await
    }
}

/// The work of a supervisor for the process `caller`. Processes get `grace` between SIGTERM and SIGKILL. They are
/// also ended if the caller is silent for `patience`, because a stopped caller cannot ask for that.
pub(crate) async fn supervise(
    command: &[OsString],
    caller: u32,
    grace: Duration,
    patience: Duration,
) -> Result<ExitStatus> {
    let (mut forwarded, mut exits, mut end) = (Signals::receive()?, receive(Signal::CHILD)?, receive(END)?);
    let (mut stops, mut alive) = (receive(Signal::TSTP)?, receive(ALIVE)?);
    adopt_orphans()?;
    process::set_parent_process_death_signal(Some(END))
        .map_err(|error| CommandError::io("supervising the command", &error.into()))?;
    let check_caller = || match process::getppid() == to_pid(caller) {
        true => Ok(()),
        false => Err(CommandError::new(Exit::LockLost, "keyraft was killed, so its command was ended", "")),
    };
    check_caller()?;
    let (child, mut status) = (spawn(command)?, None);
    let (mut silence, mut was_silent) = (std::pin::pin!(tokio::time::sleep(patience)), false);
    while status.is_none() && !was_silent {
        tokio::select! {
            _ = alive.recv() => silence.set(tokio::time::sleep(patience)),
            () = &mut silence => was_silent = true,
            _ = exits.recv() => {
                reap(child, &mut status);
            }
            signal = forwarded.recv() => forward(signal, child),
            // The shell would go on waiting for the caller, which does not stop.
            _ = stops.recv() => signal_descendants(&[], Signal::CONT),
            _ = end.recv() => break,
        }
    }
    end_descendants(&[], grace, || reap(child, &mut status)).await;
    check_caller()?;
    if was_silent {
        return Err(CommandError::new(Exit::LockLost, "keyraft was paused, so its command was ended", ""));
    }
    status.ok_or_else(|| CommandError::unexpected("the command is still running"))
}

fn adopt_orphans() -> Result<()> {
    process::set_child_subreaper(Some(process::getpid()))
        .map_err(|error| CommandError::io("adopting the command's orphans", &error.into()))
}

async fn end_descendants(spared: &[u32], grace: Duration, mut is_any_left: impl FnMut() -> bool) {
    signal_descendants(spared, Signal::TERM);
    let kill_at = Clock.now() + grace;
    while is_any_left() {
        if Clock.now() >= kill_at + KILL_WAIT {
            eprintln!(
                "warning: these processes of the command could not be killed: {:?}",
                descendants(spared)
            );
            return;
        }
        if Clock.now() >= kill_at {
            signal_descendants(spared, Signal::KILL);
        }
        tokio::time::sleep(END_CHECK_INTERVAL).await;
    }
}

fn spawn(words: &[OsString]) -> Result<Pid> {
    let (program, arguments) = words.split_first().ok_or_else(|| CommandError::unexpected("no command"))?;
    let mut command = Command::new(program);
    // This covers the case that the supervisor is killed too.
    signals::kill_with_parent(command.args(arguments));
    command.spawn().map(|child| Pid::from_child(&child)).map_err(|error| {
        let help = "name a program after --. For a line of the shell, write: -- sh -c 'LINE'";
        CommandError::usage(format!("cannot run {program:?}: {error}"), help)
    })
}

/// Collects the children that have exited, and the status of one of them. True if any child is left.
fn reap(child: Pid, status: &mut Option<ExitStatus>) -> bool {
    loop {
        match process::wait(WaitOptions::NOHANG) {
            Ok(Some((id, exit))) if id == child => *status = Some(ExitStatus::from_raw(exit.as_raw())),
            Ok(Some(_)) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

/// The running descendants, without these children and theirs.
fn descendants(spared: &[u32]) -> Vec<u32> {
    let (mut all, mut open) = (Vec::new(), children(std::process::id()));
    open.retain(|id| !spared.contains(id));
    while let Some(id) = open.pop() {
        all.push(id);
        open.extend(children(id));
    }
    all
}

fn signal_descendants(spared: &[u32], signal: Signal) {
    descendants(spared).into_iter().filter_map(to_pid).for_each(|id| forward(signal, id));
}

/// The number that a shell reports for this status.
pub(crate) fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default())
}

/// Ends this process with the status of another.
pub(crate) fn exit_like(status: ExitStatus) -> ! {
    if status.signal() == Some(Signal::INT.as_raw()) {
        signals::end_by(Signal::INT.as_raw());
    }
    std::process::exit(exit_code(status))
}
