//! Diagnostics of a member: events with stable codes for the log, metrics, and a limited history of recent operations.
//! It contains no labels or secrets of keys, and does not grow with the number of objects.
//!
//! Most of this runs for every use of a key, so the counters are atomic and exist from the start. Clients choose how
//! many processes they have and how often they fail, so every table has a bound, and a busy client displaces only its
//! own entries where that matters. The gauges are not kept at all: each scrape formats the answers that the member
//! gives to `status`.

mod callers; // counts the processes that members serve
mod client_table; // the operations and errors of each client
mod latency; // a histogram of durations
pub mod metrics; // the counters of operations
pub(crate) mod process_table; // a bounded table of processes
mod rate; // operations per second
mod recent_events; // the latest log events
mod ring; // a ring buffer
mod status; // the metrics that state the status
mod steps; // the steps of a change

pub use callers::{CallerTable, count_processes};
pub use client_table::ClientTable;
pub use keyraft_engine_cluster::log_throttle::LogThrottle;
pub use latency::percentiles;
pub use metrics::{Kind, Metrics, OperationResult};
pub use rate::Rate;
pub use recent_events::{recent_events, record_event};
pub use ring::Ring;
pub use status::{OwnStatus, status_metrics};
pub use steps::step_ended;
