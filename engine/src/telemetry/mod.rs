//! Diagnostics of a member: events with stable codes for the log, metrics, and a limited history of recent
//! operations. It contains no labels or secrets of keys, and does not grow with the number of objects.

mod callers; // counts the processes that members serve
mod client_table; // the operations and errors of each client
mod group_metrics; // metrics of backups and partitions
mod latency; // a histogram of durations
pub mod metrics; // metrics for Prometheus
pub(crate) mod process_table; // a bounded table of processes
mod rate; // operations per second
mod recent_events; // the latest log events
mod repeats; // limits repeated log messages
mod ring; // a ring buffer
mod scrub_metrics; // metrics of scrubs
mod steps; // the steps of a change

pub use callers::{CallerTable, count_processes};
pub use client_table::ClientTable;
pub use group_metrics::group_metrics;
pub use latency::percentiles;
pub use metrics::{GaugeValues, Kind, Metrics, OperationResult};
pub use rate::Rate;
pub use recent_events::{recent_events, record_event};
pub use repeats::LogThrottle;
pub use ring::Ring;
pub use scrub_metrics::scrub_metrics;
pub use steps::step_ended;
