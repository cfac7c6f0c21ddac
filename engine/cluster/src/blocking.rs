//! Blocking work on separate threads, so that it never blocks the async threads that answer requests.

use keyraft_core::simulation;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::task::JoinHandle;

/// Blocking work in progress. It continues if this handle is dropped. Its result is an error if the work
/// panicked, or if the runtime shut down.
#[must_use = "if it is dropped, its result is lost"]
pub enum BlockingTask<T> {
    /// Runs on a separate thread.
    Thread(JoinHandle<T>),
    /// Has already run, in a simulation. None once its result was taken.
    Done(Option<T>),
}

/// Starts blocking work.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    if simulation::is_on() {
        BlockingTask::Done(Some(work()))
    } else {
        BlockingTask::Thread(tokio::task::spawn_blocking(work))
    }
}

/// The result is moved out as a whole, so nothing inside is pinned.
impl<T> Unpin for BlockingTask<T> {}

impl<T> Future for BlockingTask<T> {
    type Output = io::Result<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        match self.get_mut() {
            Self::Thread(handle) => Pin::new(handle).poll(context).map_err(io::Error::other),
            Self::Done(outcome) => {
                Poll::Ready(outcome.take().ok_or_else(|| io::Error::other("its result was taken before")))
            }
        }
    }
}
