//! The threads of the members in this process. Callers need no async runtime, and may block any of their own threads.

use super::log_filter;
use std::pin::Pin;
use std::sync::LazyLock;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    // The program may set its subscriber after these threads have started.
    builder.on_thread_start(log_filter::apply_to_thread).on_thread_unpark(log_filter::apply_to_thread);
    builder.thread_name("keyraft").enable_all().build().expect("the operating system starts threads")
});

/// A future without the types of what it waits for, which would burden the compiler in the caller's crate.
pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Runs a task, and waits for its result in any async runtime. The task continues if the future is dropped.
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> BoxFuture<T> {
    let running = RUNTIME.spawn(task);
    Box::pin(async move { running.await.expect("the task does not panic") })
}

/// Like [`spawn`] for a task that only waits. It ends when the future is dropped.
pub(crate) fn spawn_cancellable<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> BoxFuture<T> {
    let mut running = JoinSet::new();
    running.spawn_on(task, RUNTIME.handle());
    Box::pin(async move { running.join_all().await.pop().expect("has one task") })
}

/// Runs a task, and blocks this thread until it ends, or for at most `limit`. Works inside async functions too.
pub(crate) fn block_on<T: Send + 'static>(
    limit: Duration,
    task: impl Future<Output = T> + Send + 'static,
) -> Result<T, RecvTimeoutError> {
    let (sender, result) = sync_channel(1);
    RUNTIME.spawn(async move { drop(sender.send(task.await)) });
    result.recv_timeout(limit)
}

/// Runs blocking work that asks no group, and waits for its result in any async runtime.
pub(crate) async fn spawn_blocking<T: Send + 'static>(function: impl FnOnce() -> T + Send + 'static) -> T {
    RUNTIME.spawn_blocking(function).await.expect("the function does not panic")
}
