//! The timers of periodic tasks. Waking a process costs more than most of these tasks do, so all count their periods
//! from the same instant, and run together.

use keyraft_core::simulation;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep};

/// Ticks at once, and at the end of each period. It does not make up for ticks that a pause of the process has missed.
pub fn ticks(period: Duration) -> Interval {
    let mut interval = tokio::time::interval_at(start_of_period(period), period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}

/// Sleeps until the current period ends.
pub fn next_tick(period: Duration) -> Sleep {
    tokio::time::sleep_until(start_of_period(period) + period)
}

fn start_of_period(period: Duration) -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    // Simulated members share a process, and would all act at the same instants.
    if simulation::is_on() {
        return Instant::now();
    }
    let (origin, now) = (*ORIGIN, Instant::now());
    now - Duration::from_nanos_u128(
        now.saturating_duration_since(origin).as_nanos() % period.as_nanos().max(1),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timers_that_start_at_different_times_end_together() {
        let first = next_tick(Duration::from_millis(300)).deadline();
        tokio::time::sleep(Duration::from_millis(3)).await;
        let second = ticks(Duration::from_millis(200)).tick().await;
        assert_eq!((first.max(second) - first.min(second)).as_nanos() % 100_000_000, 0);
    }
}
