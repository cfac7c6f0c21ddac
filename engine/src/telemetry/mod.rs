//! Diagnostics of a member: events with stable codes for the log, metrics, and a limited history of recent
//! operations. It contains no labels or secrets of keys, and does not grow with the number of objects.

mod latency; // a histogram of durations
pub mod metrics; // metrics for Prometheus
mod rate; // operations per second
mod repeats; // limits repeated log messages
mod ring; // a ring buffer
mod steps; // the steps of a change

pub use metrics::{GaugeValues, Kind, Metrics, OperationResult};
pub use rate::Rate;
pub use repeats::LogThrottle;
pub use ring::Ring;
pub use steps::step_ended;
