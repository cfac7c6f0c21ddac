//! Repeats the steps of a rotation. They are separate tasks, so that a long one never delays those that requests
//! wait for.

use crate::api::Core;
use crate::telemetry::LogThrottle;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, warn};

#[derive(Clone, Copy, Debug)]
enum Task {
    Install,
    Import,
    Rewrap,
    CleanUp,
}

/// Runs on every member until `stop`. `dir` is its data directory.
pub async fn run_rotation(core: Arc<Core>, dir: PathBuf, mut stop: watch::Receiver<bool>) {
    let tasks =
        [Task::Install, Task::Import, Task::Rewrap, Task::CleanUp].map(|task| repeat(&core, &dir, task));
    // Every step may be interrupted at any point, as by a crash.
    tokio::select! {
        _ = futures::future::join_all(tasks) => {}
        _ = stop.changed() => {}
    }
}

/// Independent steps all run, even if an earlier one fails.
async fn run_once(core: &Core, dir: &Path, task: Task) -> Result<(), ApiError> {
    match task {
        Task::Install | Task::Rewrap if !core.leads() => Ok(()),
        Task::Install => core.rotate_if_due().await.and(core.deliver_missing_copy().await),
        Task::Import => core.import_generation(dir).await.and(core.confirm_generation().await),
        Task::Rewrap => core.rewrap_objects().await.and(core.retire_generation().await),
        Task::CleanUp => core.rewrap_member_objects().await.and(core.destroy_retired_generation(dir).await),
    }
}

async fn repeat(core: &Core, dir: &Path, task: Task) {
    let mut applied = match task {
        Task::Install | Task::Import => core.state.last_non_routine(),
        // A generation is in use until its last object is gone.
        Task::Rewrap | Task::CleanUp => core.state.applied(),
    };
    let mut imported = core.local.keys.changes();
    let mut leadership = core.consensus.leadership();
    let warnings = LogThrottle::default();
    let mut last_success = core.clock.now();
    loop {
        match run_once(core, dir, task).await {
            Ok(()) => {
                last_success = core.clock.now();
                if matches!(task, Task::Rewrap | Task::CleanUp) {
                    sleep(limits::ROTATION_TASK_PAUSE).await;
                }
                tokio::select! {
                    Ok(()) = applied.changed() => {}
                    Ok(()) = imported.changed() => {}
                    Ok(()) = leadership.changed() => {}
                    () = sleep(limits::ROTATION_CHECK_INTERVAL) => {}
                }
            }
            Err(failure) if is_transient(&failure) && core.clock.now() < last_success + limits::OVERALL => {
                debug!(?task, %failure, "a step of the rotation is repeated");
                sleep(limits::RETRY_PAUSE).await;
            }
            Err(failure) => {
                if warnings.should_log((), core.clock.now()) {
                    warn!(code = Event::RotationDelayed.code(), ?task, %failure, "a step of the SMK's rotation failed");
                }
                sleep(limits::ROTATION_CHECK_INTERVAL).await;
            }
        }
    }
}

/// True for the errors of an election or a concurrent change, which need no operator unless they last.
fn is_transient(failure: &ApiError) -> bool {
    use FailureKind::{Busy, Deadline, MemberLost, NoQuorum, NotInSync, NotPrimary, Stopping};
    matches!(failure.kind, Busy | Deadline | MemberLost | NoQuorum | NotInSync | NotPrimary { .. } | Stopping)
}
