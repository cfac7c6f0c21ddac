//! A burst: calls that follow each other without a pause, while the process makes no others. They stay at one member for
//! a moment, because its thread still polls the connection, and that of any other member has to be woken.

use crate::health::Call;
use keyraft_core::limits::{BURST_MAX, SPIN_MAX};
use std::time::Instant;

/// A shorter series is spread call by call, which also gives every member a response time.
const BURST_AFTER_CALLS: u32 = 256;

#[derive(Debug, Default)]
pub(super) struct Burst {
    calls_in_progress: usize,
    /// The calls since the last pause.
    series: u32,
    began: Option<Instant>,
    /// The member that has answered the last call, and when.
    answered: Option<(usize, Instant)>,
}

impl Burst {
    /// The member at which a call would continue it.
    pub fn member(&self, now: Instant) -> Option<usize> {
        let is_due = self.series >= BURST_AFTER_CALLS && now < self.began? + BURST_MAX;
        self.just_answered_by(now).filter(|_| is_due)
    }

    fn just_answered_by(&self, now: Instant) -> Option<usize> {
        let (member, at) = self.answered?;
        (self.calls_in_progress == 0 && now < at + SPIN_MAX).then_some(member)
    }

    pub fn begin(&mut self, call: &Call) {
        if self.member(call.started) != Some(call.member) {
            self.began = Some(call.started);
        }
        self.series = self.just_answered_by(call.started).map_or(0, |_| self.series.saturating_add(1));
        self.calls_in_progress += 1;
    }

    pub fn end(&mut self, call: &Call, is_answered: bool, now: Instant) {
        self.calls_in_progress = self.calls_in_progress.saturating_sub(1);
        self.answered = is_answered.then_some((call.member, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{CallClass, HealthTracker};
    use keyraft_core::clock::Clock;

    #[test]
    fn begins_after_many_calls_and_ends_with_its_time_a_pause_a_second_caller_or_an_error() {
        let (mut burst, start) = (Burst::default(), Clock.now());
        let at = |step: u32| start + BURST_MAX / 4 * step;
        let call = |step| HealthTracker::new(&[0; 3]).begin(2, CallClass::Quick.class(), at(step));
        for _ in 0..BURST_AFTER_CALLS {
            burst.begin(&call(0));
            burst.end(&call(0), true, start);
            assert_eq!(burst.member(start), None);
        }
        let members = [0, 1, 2, 3, 4].map(|step| {
            burst.begin(&call(step));
            assert_eq!(burst.member(at(step)), None);
            burst.end(&call(step), true, at(step + 1));
            assert_eq!(burst.member(at(step + 1) + SPIN_MAX), None);
            burst.member(at(step + 1))
        });
        assert_eq!(members, [Some(2), Some(2), Some(2), None, Some(2)]);
        burst.begin(&call(5));
        burst.end(&call(5), false, at(6));
        assert_eq!(burst.member(at(6)), None);
    }
}
