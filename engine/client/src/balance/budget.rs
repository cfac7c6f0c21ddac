//! A retry budget: limits retries at healthy members to a share of all calls plus a fixed rate, so that
//! retries do not overload a slow group. Retries after the loss of a member are free, because a dead member
//! does no work.

use std::time::Instant;

/// Retries at healthy members that are always allowed, per second.
const RETRIES_PER_SECOND: f64 = 10.0;
/// Additional retries for each call.
const RETRIES_PER_CALL: f64 = 0.2;
/// Maximum number of retries that can accumulate.
const RETRY_BUDGET_MAX: f64 = 100.0;

/// The remaining retries.
#[derive(Clone, Debug)]
pub struct RetryBudget {
    tries: f64,
    at: Instant,
}

impl RetryBudget {
    /// A full budget.
    pub fn new(now: Instant) -> Self {
        Self { tries: RETRY_BUDGET_MAX, at: now }
    }

    /// Adds the share of one call.
    pub fn deposit(&mut self) {
        self.add(RETRIES_PER_CALL);
    }

    /// Takes one retry. False if none is left.
    pub fn take(&mut self, now: Instant) -> bool {
        let elapsed = now.saturating_duration_since(self.at).as_secs_f64();
        self.at = now;
        self.add(elapsed * RETRIES_PER_SECOND);
        if self.tries < 1.0 {
            return false;
        }
        self.tries -= 1.0;
        true
    }

    fn add(&mut self, tries: f64) {
        self.tries = (self.tries + tries).min(RETRY_BUDGET_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::Clock;
    use std::time::Duration;

    #[test]
    fn allows_a_fifth_of_all_calls_plus_ten_per_second() {
        let start = Clock.now();
        let mut budget = RetryBudget::new(start);
        while budget.take(start) {}
        let mut taken = 0;
        for call in 0..1000u32 {
            budget.deposit();
            // A thousand calls within one second.
            taken += u32::from(budget.take(start + Duration::from_millis(call.into())));
        }
        assert!((205..=210).contains(&taken), "{taken}");
    }

    #[test]
    fn saved_retries_are_limited() {
        let start = Clock.now();
        let mut budget = RetryBudget::new(start);
        let later = start + Duration::from_secs(3600);
        let taken = (0..1000).filter(|_| budget.take(later)).count();
        assert_eq!(taken as f64, RETRY_BUDGET_MAX);
    }
}
