//! The workload for keyraft's partitions, which are called tenants here, because `partition` is a network fault.
//! Simulated and real runs share all of it but an [`Environment`].
//!
//! Workers send requests to the members' sockets, as an operator and as one client. They use no module, because members
//! must enforce the rules themselves. They change no key of `default`, where the other workloads run meanwhile.

mod call; // calls, and their events
mod plan; // selects the next calls
mod requests; // the request for each call
mod worker; // executes calls

pub use call::{Action, Ending, RecordedCall, TenantCall, recorded_calls, required_calls};
pub use plan::TenantKeys;
pub use worker::{Environment, TenantWorker, WORKERS};
