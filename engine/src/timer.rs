//! The timer of periodic tasks.

use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// An interval that does not make up for the ticks that a pause of the process has missed.
pub(crate) fn ticks(period: Duration) -> tokio::time::Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
