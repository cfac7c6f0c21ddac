//! The background tasks of a member.

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use keyraft_core::events::Event;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::error;

/// Dropping it ends all tasks at once, like the end of the process.
pub(crate) struct Tasks {
    running: JoinSet<()>,
    stop: CancellationToken,
    gate: Shared<BoxFuture<'static, ()>>,
}

impl Tasks {
    /// The tasks begin when `gate` has resolved, except those that are started at once.
    pub fn behind(gate: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { running: JoinSet::new(), stop: CancellationToken::new(), gate: gate.boxed().shared() }
    }

    /// Starts a task that may be interrupted at any point, as by a crash.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        let (gate, task) = (self.gate.clone(), task.boxed());
        self.spawn_at_once(gate.then(|()| task));
    }

    /// Starts a task that ends by itself after its token was cancelled.
    pub fn spawn_graceful<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        task: impl FnOnce(CancellationToken) -> F,
    ) {
        let gate = self.gate.clone();
        self.spawn_graceful_at_once(|stop| {
            let task = task(stop.clone()).boxed();
            async move {
                // An open gate comes first, so that a task that is cancelled at once still does its last work.
                tokio::select! {
                    biased;
                    () = gate => task.await,
                    () = stop.cancelled() => {}
                }
            }
        });
    }

    /// [`Self::spawn`] for a task that the upgrade of an old group needs.
    pub fn spawn_at_once(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_graceful_at_once(|stop| stop.run_until_cancelled_owned(task.boxed()).map(drop));
    }

    /// The same for [`Self::spawn_graceful`].
    pub fn spawn_graceful_at_once<F: Future<Output = ()> + Send + 'static>(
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
