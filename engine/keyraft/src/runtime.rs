//! The threads of this library. Members and async calls use them, so that callers need no async runtime, and may
//! block any of their own threads.

#[cfg(feature = "hsm-member")]
use std::pin::Pin;
use std::sync::LazyLock;
use tokio::runtime::{Builder, Runtime};

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let built = Builder::new_multi_thread().thread_name("keyraft").enable_all().build();
    built.expect("the operating system starts threads")
});

/// A future without the types of what it waits for, which would burden the compiler in the caller's crate.
#[cfg(feature = "hsm-member")]
pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Runs a task, and waits for its result in any async runtime.
#[cfg(feature = "hsm-member")]
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> BoxFuture<T> {
    let running = RUNTIME.spawn(task);
    Box::pin(async move { running.await.expect("the task does not panic") })
}

/// Runs a task, and blocks this thread until it ends. Works inside async functions too.
#[cfg(feature = "hsm-member")]
pub(crate) fn block_on<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> T {
    let (sender, result) = std::sync::mpsc::sync_channel(1);
    RUNTIME.spawn(async move { drop(sender.send(task.await)) });
    result.recv().expect("the task does not panic")
}

/// Runs a blocking function, and waits for its result in any async runtime.
pub(crate) async fn spawn_blocking<T: Send + 'static>(function: impl FnOnce() -> T + Send + 'static) -> T {
    RUNTIME.spawn_blocking(function).await.expect("the function does not panic")
}

/// The same for a method of a blocking handle.
pub(crate) async fn call<H: Clone + Send + 'static, T: Send + 'static>(
    handle: &H,
    method: impl FnOnce(H) -> T + Send + 'static,
) -> T {
    let handle = handle.clone();
    spawn_blocking(move || method(handle)).await
}
