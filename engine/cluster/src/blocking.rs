//! Work on other threads, so that it never blocks the async threads that answer requests.

use keyraft_core::simulation;
pub use keyraft_state::raft::in_place;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, JoinSet};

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

/// Runs a future in a runtime, or else in this task. The tasks that it starts stay there. It ends when this is dropped.
pub async fn run_in<T: Send + 'static>(
    runtime: Option<&Handle>,
    work: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    let Some(runtime) = runtime else { return Ok(work.await) };
    let mut task = JoinSet::new();
    task.spawn_on(work, runtime);
    task.join_next().await.expect("has one task").map_err(io::Error::other)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::runtime_builder;

    #[test]
    fn long_work_in_the_runtime_of_raft_does_not_stop_its_other_tasks() {
        let raft = runtime_builder().build().expect("starts");
        let work = async {
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(std::thread::current().name().map(String::from)) });
            in_place(|| receiver.recv_timeout(keyraft_core::limits::OVERALL))
        };
        let caller = tokio::runtime::Builder::new_current_thread().build().expect("starts");
        let name = caller.block_on(run_in(Some(raft.handle()), work)).expect("does not panic");
        assert_eq!(name, Ok(Some("keyraft-raft".into())));
    }
}
