//! Repeats the steps of a rotation. They are separate tasks, so that a long one never delays those that requests
//! wait for.

use super::Rotation;
use crate::context::Tasks;
use crate::telemetry::LogThrottle;
use crate::timer::next_tick;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::State;
use std::sync::Arc;
use tokio::time::sleep;
use tracing::{debug, warn};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    Install,
    Import,
    Rewrap,
    CleanUp,
}

/// True for the errors of an election or a concurrent change, which need no operator unless they last.
pub(crate) fn is_transient(failure: &ApiError) -> bool {
    use FailureKind::{Busy, Deadline, MemberLost, NoQuorum, NotInSync, NotPrimary, Stopping};
    matches!(failure.kind, Busy | Deadline | MemberLost | NoQuorum | NotInSync | NotPrimary { .. } | Stopping)
}

impl Rotation {
    /// Why this member does not get on with the rotation to the current generation.
    pub fn failure(&self) -> Option<String> {
        let current = self.cx.state.read(State::generation);
        self.failures
            .lock()
            .values()
            .find(|(generation, _)| *generation == current)
            .map(|(_, text)| text.clone())
    }

    /// Independent steps all run, even if an earlier one fails.
    async fn run_once(&self, task: Task) -> ApiResult<()> {
        match task {
            Task::Install | Task::Rewrap if !self.cx.leads() => Ok(()),
            Task::Install => self.rotate_if_due().await.and(self.deliver_missing_copy().await),
            Task::Import => self.import_generation().await.and(self.confirm_generation().await),
            Task::Rewrap => self.rewrap_objects().await.and(self.retire_generation().await),
            Task::CleanUp => self.rewrap_member_objects().await.and(self.destroy_retired_generation().await),
        }
    }

    async fn repeat(self: Arc<Self>, task: Task) {
        let mut applied = match task {
            Task::Install | Task::Import => self.cx.state.last_non_routine(),
            // A generation is in use until its last object is gone.
            Task::Rewrap | Task::CleanUp => self.cx.state.applied(),
        };
        let mut imported = self.keys.changes();
        let mut leadership = self.cx.consensus.leadership();
        let warnings = LogThrottle::default();
        let mut last_success = self.cx.clock.now();
        loop {
            let generation = self.cx.state.read(State::generation);
            match self.run_once(task).await {
                Ok(()) => {
                    self.failures.lock().remove(&task);
                    last_success = self.cx.clock.now();
                    if matches!(task, Task::Rewrap | Task::CleanUp) {
                        next_tick(limits::ROTATION_TASK_PAUSE).await;
                    }
                    tokio::select! {
                        Ok(()) = applied.changed() => {}
                        Ok(()) = imported.changed() => {}
                        Ok(()) = leadership.changed() => {}
                        () = next_tick(limits::ROTATION_CHECK_INTERVAL) => {}
                    }
                }
                Err(failure)
                    if is_transient(&failure)
                        && self.cx.clock.now() < last_success + self.cx.timeouts.change() =>
                {
                    debug!(?task, %failure, "a step of the rotation is repeated");
                    sleep(limits::RETRY_PAUSE).await;
                }
                Err(failure) => {
                    self.failures.lock().insert(task, (generation, failure.to_string()));
                    if warnings.should_log((), self.cx.clock.now()) {
                        warn!(code = Event::RotationDelayed.code(), ?task, %failure, "a step of the SMK's rotation failed");
                    }
                    sleep(limits::ROTATION_CHECK_INTERVAL).await;
                }
            }
        }
    }

    pub fn spawn_tasks(self: &Arc<Self>, tasks: &mut Tasks) {
        for task in [Task::Install, Task::Import, Task::Rewrap, Task::CleanUp] {
            tasks.spawn(self.clone().repeat(task));
        }
    }
}
