//! The threads and sessions that call the token.

pub(crate) mod fair_share; // shares the threads among clients
mod health; // whether the token works or hangs
mod scheduling; // passes tasks to the threads
pub(crate) mod session_pool; // sessions, and the queue of tasks
pub(crate) mod watchdog; // detects calls that hang
pub(crate) mod worker_pool; // the threads that call the token
