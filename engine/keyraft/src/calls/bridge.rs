//! The one place where the callers' code, async or blocking, meets the futures of the operations.

use super::call::Call;
use super::client::PartitionClient;
use super::worker_pool::WorkerPool;
use crate::Error;
use std::sync::Arc;

/// What belongs to a group, and has operations.
pub(crate) trait Handle: Clone + Send + Sync + 'static {
    /// The client whose threads and timeout its calls use.
    fn client(&self) -> &Arc<PartitionClient>;
}

/// Begins the timeout of a call.
pub(crate) fn begin(handle: &impl Handle) -> Call {
    Call::begin(handle.client().clone())
}

/// Completes an operation on this thread, which it blocks.
pub(crate) fn run<T>(operation: impl Future<Output = T>) -> T {
    keyraft_client::run_blocking(operation)
}

/// Gives a function that [runs](run) an operation to a thread of the handle's group. Works in any async runtime.
pub(crate) async fn offload<H: Handle, T: Send + 'static>(
    handle: &H,
    function: impl FnOnce(H, &Call) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    offload_to(&handle.client().workers, handle, function).await
}

/// The same with other threads than those for calls.
pub(crate) async fn offload_to<H: Handle, T: Send + 'static>(
    workers: &WorkerPool,
    handle: &H,
    function: impl FnOnce(H, &Call) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (client, call, handle) = (handle.client(), begin(handle), handle.clone());
    // Under overload, every call would otherwise be sent at its last moment, and end undecided.
    let wait_max = client.timeout() * 9 / 10;
    workers.run(wait_max, move || function(handle, &call)).await
}
