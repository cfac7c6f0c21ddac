//! How a call of the library reaches its group.
//!
//! # One source for two interfaces
//!
//! Each operation is written once, as an `async fn` of a private handle such as `keys::Key`. The attribute `#[interface]`
//! of `engine/macros` generates the public `blocking::Key` and `Key` from it, with the same documentation.
//!
//! The operations are async only because `engine/client` is: the simulator runs the same failover on a virtual clock.
//! Here, every step of such a future blocks its thread, in a socket or while it waits for the member in this process. So
//! the library needs no async runtime, and [`run`] completes an operation with a single poll. A blocking function does
//! that on the caller's thread. An async function does it through [`offload`] on a thread of its group, and wakes the
//! caller's task afterwards. Each group has its own threads, so a group that does not answer delays no other.
//!
//! A function that waits without a limit, such as one for a lock or a change, must not keep such a thread. It has no
//! [`Call`], and is a real future, which [offloads](offload) its steps. Its blocking form is [`wait`].
//!
//! # The deadline
//!
//! An operation may send many requests: it finds the partition, logs in, asks for a request id, and only then does what
//! it is for. The program has set one timeout for all of that. So each operation gets a [`Call`], which knows when it has
//! begun, and every request is sent through that call. The time begins before the wait for a thread. The call also knows
//! whether one of its changes has succeeded, because a later failure must not claim that nothing was changed.
//!
//! What outlives a call is in the [`PartitionClient`]: the connections, the chosen partition and the login. No lock is
//! held while the group is asked, so one caller's timeout never depends on another's. The only exception is the login,
//! because simultaneous attempts with a wrong PIN would lock the client out.
//!
//! # Commands
//!
//! A command of the program `keyraft` is one [`Call`] too, in which each request has its own timeout. Its futures really
//! wait, because the fault tester runs the same commands on a virtual clock. What a command and a public function both do
//! is a hidden method of [`Requests`] in the folder of its topic. Such a method fails with the group's own error, from
//! which the command derives its exit code, and the function its [`Error`](crate::Error).

mod bridge; // runs an operation for async or blocking code
mod call; // the deadline, and the requests within it
mod client; // what the calls of a group share, and their link to it
pub(crate) mod waiting; // alarms and signals for any async runtime, and for none
pub(crate) mod worker_pool; // the threads of async calls

pub(crate) use bridge::{Handle, begin, offload, offload_to, run};
#[doc(hidden)]
pub use call::Call;
pub(crate) use call::try_join;
#[doc(hidden)]
pub use call::{Objects, Requests};
pub(crate) use client::{Link, PartitionClient};
pub(crate) use waiting::{wait, wait_timeout};
