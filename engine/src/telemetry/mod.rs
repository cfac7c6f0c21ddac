//! Diagnostics of a member: events with stable codes for the log, metrics, and a limited history of recent operations.
//! It contains no labels or secrets of keys, and does not grow with the number of objects.
//!
//! Most of this runs for every use of a key, so the counters are atomic and exist from the start. Clients choose how
//! many processes they have and how often they fail, so every table has a bound, and a busy client displaces only its
//! own entries where that matters. The gauges are not kept at all: each scrape formats the answers that the member
//! gives to `status`.

mod client_table; // the operations and errors of each client
pub mod metrics; // the counters, durations and rates of operations
pub(crate) mod process_table; // a bounded table of processes
mod status; // the metrics that state the status

pub use client_table::ClientTable;
pub use keyraft_engine_cluster::log_throttle::LogThrottle;
pub use metrics::{Kind, Metrics, OperationResult, Rate, percentiles};
pub use process_table::{CallerTable, count_processes};
pub use status::{OwnStatus, status_metrics};

use std::collections::VecDeque;
use std::sync::LazyLock;

use keyraft_core::escape::shortened;
use keyraft_core::limits;
use keyraft_protocol::LoggedEvent;
use parking_lot::Mutex;

// The latest log events, for the dashboard. Like the log, they belong to the process and not to a member. The
// program that sets up the log records them.

static EVENTS: LazyLock<Ring<LoggedEvent>> = LazyLock::new(|| Ring::new(limits::RECENT_EVENTS_MAX));

/// The message and the fields of an event together, bytes. The events of the largest group must fit into one frame.
pub const EVENT_MAX_BYTES: usize = 2048;
const _: () =
    assert!(limits::MEMBERS_MAX * limits::RECENT_EVENTS_MAX * EVENT_MAX_BYTES < limits::FRAME_MAX_BYTES);

/// Remembers an event.
pub fn record_event(event: LoggedEvent) {
    let message = shortened(&event.message, EVENT_MAX_BYTES - limits::TEXT_MAX_BYTES);
    let fields = shortened(&event.fields, EVENT_MAX_BYTES - message.len());
    EVENTS.push(LoggedEvent { message, fields, ..event });
}

/// The remembered events, oldest first.
pub fn recent_events() -> Vec<LoggedEvent> {
    EVENTS.last(limits::RECENT_EVENTS_MAX, |_| true)
}

// A ring buffer: a new entry replaces the oldest.

/// A ring buffer with a maximum length.
#[derive(Debug)]
pub struct Ring<T> {
    max: usize,
    entries: Mutex<VecDeque<T>>,
}

impl<T: Clone> Ring<T> {
    /// An empty buffer for `max` entries.
    pub fn new(max: usize) -> Self {
        Self { max, entries: Mutex::new(VecDeque::new()) }
    }

    pub fn push(&self, entry: T) {
        let mut entries = self.entries.lock();
        let oldest = if entries.len() >= self.max { entries.pop_front() } else { None };
        entries.push_back(entry);
        drop(entries);
        // Dropped after the lock is released.
        drop(oldest);
    }

    /// The last `count` entries for which `filter` returns true, oldest first.
    pub fn last(&self, count: usize, filter: impl Fn(&T) -> bool) -> Vec<T> {
        let entries = self.entries.lock();
        let mut found: Vec<T> =
            entries.iter().rev().filter(|entry| filter(entry)).take(count).cloned().collect();
        drop(entries);
        found.reverse();
        found
    }

    /// What `select` returns for the entries, oldest first, without copying them.
    pub fn select<R>(&self, select: impl Fn(&T) -> Option<R>) -> Vec<R> {
        self.entries.lock().iter().filter_map(select).collect()
    }
}

// The steps of a change, for measurements: `dev/create-steps.py` computes their durations from the log.

/// Logs that a step has ended, if the log filter contains `keyraft::steps=trace`.
pub fn step_ended(step: &'static str) {
    tracing::trace!(target: "keyraft::steps", step);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_the_latest_entries() {
        let ring = Ring::new(3);
        (1..=5).for_each(|n| ring.push(n));
        assert_eq!(ring.last(9, |_| true), [3, 4, 5]);
        assert_eq!(ring.last(1, |n| n % 2 == 1), [5]);
    }
}
