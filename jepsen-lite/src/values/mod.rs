//! The workload for values: puts, gets, deletes, listings and watches, in the partition `default` beside its keys.
//! Simulated and real runs differ only in the connections that they give to the client.

mod call; // calls, their endings, and their events
mod worker; // selects and executes calls

pub use call::{Call, Condition, Content, Ending, REQUIRED_CALLS, Row, ValueCall, recorded_calls};
pub use worker::{ValueWorker, member_of, workers};
