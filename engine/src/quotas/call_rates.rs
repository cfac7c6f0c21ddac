//! Limits the calls per second of each client with the generic cell rate algorithm, a form of token bucket. Pure.

use keyraft_core::domain::Principal;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A client that was idle may make the calls of this time at once.
const QUOTA_BURST: Duration = Duration::from_secs(1);

/// For each client: when its calls so far would end if it had made them at exactly its rate.
#[derive(Default)]
pub(super) struct CallRates(BTreeMap<Principal, Instant>);

impl CallRates {
    /// Counts a call, and returns how long it has to wait. A call that would wait longer than `delay_max` is not
    /// counted, and gets None. What it costs beyond one call delays the following ones.
    pub fn schedule_call(
        &mut self,
        client: &Principal,
        per_second: u64,
        cost: u32,
        now: Instant,
        delay_max: Duration,
    ) -> Option<Duration> {
        if !self.0.contains_key(client) {
            self.0.retain(|_, end| *end > now);
        }
        let end = self.0.entry(client.clone()).or_insert(now);
        let interval = Duration::from_secs(1).checked_div(u32::try_from(per_second).unwrap_or(u32::MAX))?;
        let next_end = now.max(*end) + interval;
        let delay = next_end.saturating_duration_since(now + QUOTA_BURST);
        if delay > delay_max {
            return None;
        }
        *end = next_end + interval * cost.saturating_sub(1);
        Some(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::Clock;

    #[test]
    fn calls_over_the_quota_are_delayed_and_then_refused() {
        let (mut rates, start) = (CallRates::default(), Clock.now());
        let mut call = |client: &str, at_ms| {
            let now = start + Duration::from_millis(at_ms);
            let delay = rates.schedule_call(&Principal(client.into()), 2, 1, now, Duration::from_secs(1));
            delay.map(|delay| delay.as_millis())
        };
        assert_eq!([0; 6].map(|at| call("a", at)), [Some(0), Some(0), Some(500), Some(1000), None, None]);
        assert_eq!(call("b", 0), Some(0));
        assert_eq!(call("a", 500), Some(1000), "refused calls are not counted");
        assert_eq!([60_000; 3].map(|at| call("a", at)), [Some(0), Some(0), Some(500)], "one burst is saved");
        assert_eq!(call("c", 120_000), Some(0));
        assert_eq!(rates.0.len(), 1, "idle clients are dropped");
    }

    #[test]
    fn slow_call_runs_at_once_and_delays_the_following_ones() {
        let (mut rates, start) = (CallRates::default(), Clock.now());
        let mut call = |cost, at| {
            rates.schedule_call(
                &Principal("a".into()),
                5,
                cost,
                start + Duration::from_secs(at),
                Duration::ZERO,
            )
        };
        assert_eq!(
            [call(200, 0), call(1, 38), call(1, 40)].map(|delay| delay.is_some()),
            [true, false, true]
        );
    }
}
