//! Ends setup, and the process that it waits for, at SIGTERM and SIGINT. The kernel ends no process 1 that lacks a
//! handler. The handler has a thread of its own, because setup may be waiting for a name server or for its input.

use crate::exit::{CommandError, Exit, Result};
use crate::serve::supervisor::StopSignals;
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use std::io::{self, Write};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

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

pub(super) fn start_handler(json: bool) -> Result<()> {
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
pub(super) fn finish(step: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut target = TARGET.lock();
    let next =
        if let Target::Setup(Some(child)) = *target { Target::Supervisor(child) } else { Target::Finished };
    step().inspect(|()| *target = next)
}
