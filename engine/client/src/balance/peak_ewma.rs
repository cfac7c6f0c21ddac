//! Response time estimate that is sensitive to peaks: a longer time replaces the estimate, a shorter one lets
//! it decay. Without answers it decays towards the usual time of the other members, so that a single slow
//! answer does not exclude a member for long.

use std::time::{Duration, Instant};

/// Time constant of the response time estimate: after this time, a measurement has lost two thirds of its
/// weight.
const ESTIMATE_DECAY: Duration = Duration::from_secs(10);

/// The estimate for one member and one class.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeakEwma {
    seconds: f64,
    at: Instant,
}

impl PeakEwma {
    /// The estimate after an answer that took `took` seconds.
    pub fn after(before: Option<Self>, seconds_taken: f64, now: Instant) -> Self {
        let seconds = before.map_or(seconds_taken, |before| {
            if seconds_taken >= before.seconds {
                seconds_taken
            } else {
                decayed(before.seconds, seconds_taken, since(before.at, now))
            }
        });
        Self { seconds, at: now }
    }

    /// The current estimate. `usual` is the usual time of the other members.
    pub fn at(self, now: Instant, usual_time: f64) -> f64 {
        if usual_time >= self.seconds {
            self.seconds
        } else {
            decayed(self.seconds, usual_time, since(self.at, now))
        }
    }

    /// The estimate as of the last answer.
    pub fn raw(self) -> f64 {
        self.seconds
    }
}

fn since(at: Instant, now: Instant) -> Duration {
    now.saturating_duration_since(at)
}

/// Exponential decay from one value to a lower one.
fn decayed(from: f64, to: f64, after: Duration) -> f64 {
    to + (from - to) * (-after.as_secs_f64() / ESTIMATE_DECAY.as_secs_f64()).exp()
}

/// The lower median, or 0 for an empty list.
pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len().saturating_sub(1) / 2).copied().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::super::tests::cases;
    use super::*;
    use keyraft_core::clock::Clock;

    #[test]
    fn matches_peak_ewma_vectors() {
        for case in cases(include_str!("../../vectors/peak_ewma.json")) {
            let number = |key: &str| case[key].as_f64();
            let seconds = |key: &str| Duration::from_secs_f64(number(key).expect("is a number"));
            let at = Clock.now();
            let before = PeakEwma { seconds: number("estimate_ms").expect("is a number"), at };
            let estimate = match number("rtt_ms") {
                Some(seconds_taken) => {
                    PeakEwma::after(Some(before), seconds_taken, at + seconds("after_s")).raw()
                }
                None => before.at(at + seconds("idle_s"), number("median_ms").expect("is a number")),
            };
            let expected = number("then_ms").expect("is a number");
            assert!((estimate - expected).abs() < 0.001, "{case}: {estimate}");
        }
    }
}
