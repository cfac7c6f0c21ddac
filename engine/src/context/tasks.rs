//! The background tasks of a member.

use futures::FutureExt;
use keyraft_core::events::Event;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::error;

/// Dropping it ends all tasks at once, like the end of the process.
#[derive(Default)]
pub(crate) struct Tasks {
    running: JoinSet<()>,
    stop: CancellationToken,
}

impl Tasks {
    /// Starts a task that may be interrupted at any point, as by a crash.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_graceful(|stop| stop.run_until_cancelled_owned(task.boxed()).map(drop));
    }

    /// Starts a task that ends by itself after its token was cancelled.
    pub fn spawn_graceful<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        task: impl FnOnce(CancellationToken) -> F,
    ) {
        let task = AssertUnwindSafe(task(self.stop.child_token()).boxed()).catch_unwind();
        self.running.spawn(async {
            if let Err(panic) = task.await {
                let error = panic.downcast_ref().map(String::as_str).or(panic.downcast_ref().copied());
                error!(
                    code = Event::BackgroundTaskFailed.code(),
                    error, "a background loop of the member failed: restart the member"
                );
            }
        });
    }

    /// Cancels the tasks. False if some still run after `limit`.
    pub async fn stop(&mut self, limit: Duration) -> bool {
        self.stop.cancel();
        timeout(limit, async { while self.running.join_next().await.is_some() {} }).await.is_ok()
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.running.abort_all();
        // For the connections that these tasks have started.
        self.stop.cancel();
    }
}
