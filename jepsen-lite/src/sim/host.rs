//! Simulated machines. Each has its own runtime with tokio's paused clock, which is advanced one tick at a
//! time. Within a tick, timers fire in their exact order. Messages between machines take at least one tick.

use std::fmt;
use std::fs::File;
use std::future::Future;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use keyraft_core::domain::Release;
use keyraft_core::simulation::RELEASE;
use tokio::runtime::{Builder, Runtime};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use super::entropy;

/// The interval by which all clocks advance. tokio's timers have the same resolution.
pub const TICK: Duration = Duration::from_millis(1);

/// A machine, or a process on it. Its tasks end with the runtime.
#[derive(Debug, Default)]
pub struct Host {
    runtime: Option<Runtime>,
    paused: bool,
    /// The ticks that have passed while it was paused, or had no task.
    missed: u32,
    /// The release that its processes claim to be, if it is not the built one.
    pub release: Option<Release>,
}

impl Host {
    /// Starts a process with this task.
    pub fn start(&mut self, main: impl Future<Output = ()> + Send + 'static) -> Result<(), String> {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.map_err(|error| format!("a runtime: {error}"))?;
        runtime.spawn(main);
        self.missed = 0;
        self.runtime = Some(runtime);
        Ok(())
    }

    /// Adds a task to the process, if there is one.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = &self.runtime {
            runtime.spawn(task);
        }
    }

    /// Kills the process: all tasks are dropped.
    pub fn kill(&mut self) {
        self.runtime = None;
        self.missed = 0;
    }

    /// Stops or continues the process, like SIGSTOP and SIGCONT. It notices the elapsed time afterwards.
    pub fn pause(&mut self, paused: bool) {
        self.paused = paused;
    }

    /// True while it is stopped.
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// Advances the clock by one tick.
    pub fn step(&mut self) {
        let Some(runtime) = &self.runtime else { return };
        // Without a task nothing can happen, and an idle tick costs as much as a message.
        if self.paused || runtime.metrics().num_alive_tasks() == 0 {
            self.missed += 1;
            return;
        }
        let missed = std::mem::take(&mut self.missed);
        let outside = RELEASE.replace(self.release);
        runtime.block_on(async {
            if missed > 0 {
                tokio::time::advance(TICK * missed).await;
            }
            tokio::time::sleep(TICK).await;
        });
        RELEASE.set(outside);
    }

    /// Advances the clock by one tick, in which a task of the caller runs. True if that has ended.
    pub fn step_task(&mut self, task: &mut (impl Future<Output = ()> + Unpin)) -> bool {
        let run =
            |runtime: &Runtime| runtime.block_on(async { tokio::time::timeout(TICK, task).await.is_ok() });
        self.runtime.as_ref().is_some_and(run)
    }
}

// The logs of simulated members, with the simulated time and the index of the machine.

/// The variable for the log level, as in `keyraft serve`.
const LOG: &str = "KEYRAFT_LOG";
/// The name of the log file.
const FILE: &str = "members.log";

/// The index of the machine that is currently executed.
static MACHINE: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Sets the machine that is currently executed.
pub fn set_machine(machine: usize) {
    MACHINE.store(machine, Ordering::Relaxed);
}

struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, to: &mut Writer<'_>) -> fmt::Result {
        let machine = MACHINE.load(Ordering::Relaxed);
        write!(to, "{:.3} m{machine}", entropy::elapsed().as_secs_f64())
    }
}

/// Writes all further log messages to a file in this directory.
pub fn start_logging(dir: &Path) -> Result<(), String> {
    let file_error = |error: &dyn fmt::Display| format!("{}: {error}", dir.display());
    std::fs::create_dir_all(dir).map_err(|error| file_error(&error))?;
    let file = File::create(dir.join(FILE)).map_err(|error| file_error(&error))?;
    let filter = EnvFilter::try_from_env(LOG).unwrap_or_else(|_| EnvFilter::new("info"));
    let subscriber =
        tracing_subscriber::fmt().with_env_filter(filter).with_timer(SimulatedTime).with_ansi(false);
    // Only the process of a single seed does this, once.
    subscriber.with_writer(Mutex::new(file)).try_init().map_err(|error| file_error(&error))
}
