//! How async functions call blocking ones, in any async runtime.

use crate::Error;
use crate::partition::PartitionClient;
use crate::requests::Call;
use keyraft_client::clock::Clock;

/// A blocking type that belongs to a group.
#[diagnostic::on_unimplemented(note = "implement `runtime::Handle` beside `{Self}`, as for `blocking::Key`")]
pub(crate) trait Handle: Clone + Send + Sync + 'static {
    /// The client whose threads and timeout its calls use.
    fn client(&self) -> &PartitionClient;
}

/// Runs a method of a blocking handle on a thread of its group. The timeout begins here.
pub(crate) async fn call<H: Handle, T: Send + 'static>(
    handle: &H,
    method: impl FnOnce(H) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (requests, handle, began) = (handle.client().requests(), handle.clone(), Clock.now());
    // Under overload, every call would otherwise be sent at its last moment, and end undecided.
    let wait_max = requests.timeout() * 9 / 10;
    let function = move || {
        let _call = Call::since(began);
        method(handle)
    };
    requests.workers.run(wait_max, function).await
}
