//! What scenarios are written with. Members are named by the index of their machine, from 0.

mod group; // the clock, the faults and the logs
mod load; // calls that are repeated in the background
mod operator; // requests to one member
mod process; // one process for each seed

pub use group::Group;
pub use keyraft_jepsen_lite::life::{Action, Site};
pub use load::*;
pub use operator::*;
pub use process::*;

use keyraft_jepsen_lite::sim::parts::{LATENCY_MS, SYNC, TICK};
use std::ops::RangeBounds;
use std::time::Duration;

/// The longest time from a request to the tick after its answer, if the receiver does not wait.
pub const ROUND_TRIP: Duration = Duration::from_millis(2 * LATENCY_MS.1).saturating_add(TICK);
/// The longest time from a proposal to its commit. Each disk may have to end another sync first.
pub const COMMIT: Duration = ROUND_TRIP.saturating_add(SYNC.saturating_mul(4));

/// The time between two heartbeats of an idle group.
pub const RAFT_TICK: Duration = keyraft_core::limits::RAFT_HEARTBEAT.saturating_mul(2);

/// Asserts that a time is in the window that the protocol allows.
#[track_caller]
pub fn assert_within(time: Duration, window: impl RangeBounds<Duration> + std::fmt::Debug) {
    println!("{}: {time:?} of {window:?}", std::panic::Location::caller());
    assert!(window.contains(&time), "{time:?} is not within {window:?}");
}
