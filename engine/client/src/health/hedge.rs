//! Hedged requests: when a silent member's call is also sent to another member, and how the silent one is
//! probed afterwards.

use keyraft_core::limits;
use std::time::{Duration, Instant};

/// The silence after which a call is hedged. It is longer for a distant or overloaded member, whose
/// `response_time` (in seconds) is long. None if the member would count as dead by then.
pub fn hedge_delay(response_time: f64, silence_max: Duration) -> Option<Duration> {
    let delay = Duration::try_from_secs_f64(response_time * limits::HEDGE_DELAY_FACTOR).ok()?;
    Some(delay.max(limits::HEDGE_DELAY_MIN)).filter(|delay| *delay < silence_max)
}

/// A member has sent nothing since one of its calls was hedged. The connection of that call is closed once the
/// other member has answered, so a probe has to find out whether the member is alive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Suspicion {
    /// The silence that is still missing for an ejection.
    silence_left: Duration,
    /// When the probe was first and last checked. Only the time between them counts, because a client without
    /// calls does not listen.
    checked: Option<(Instant, Instant)>,
    next_check: Instant,
}

impl Suspicion {
    pub fn new(silence_left: Duration, now: Instant) -> Self {
        Self { silence_left, checked: None, next_check: now }
    }

    /// True if a caller may start or continue the probe.
    pub fn is_probe_due(&self, now: Instant) -> bool {
        now >= self.next_check
    }

    /// One caller starts or continues the probe. Returns how long the greeting may take.
    pub fn begin_probe(&mut self, now: Instant) -> Duration {
        self.checked = Some((self.checked.map_or(now, |(first, _)| first), now));
        self.next_check = now + limits::PROBE_LEASE;
        self.silence_left
    }

    /// The probe has no result yet. True if the member counts as dead.
    pub fn probe_pending(&mut self, now: Instant) -> bool {
        self.next_check = now + limits::PROBE_CHECK_INTERVAL;
        self.checked.is_some_and(|(first, last)| last >= first + self.silence_left)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{CallOutcome, Class, DEAD_AFTER, HealthState, HealthTracker, Probe};
    use super::*;
    use keyraft_core::clock::Clock;

    const SILENCE_LEFT: Duration = DEAD_AFTER.saturating_sub(limits::HEDGE_DELAY_MIN);

    fn first_state(tracker: &HealthTracker, now: Instant) -> HealthState {
        tracker.health_states(now).next().expect("has members")
    }

    /// Two members, after the second has answered a call of the first.
    fn after_hedge() -> (HealthTracker, Instant) {
        let (mut tracker, start) = (HealthTracker::new(&[0; 2]), Clock.now());
        let (call, now) = (tracker.begin(0, Class::Quick, start), start + limits::HEDGE_DELAY_MIN);
        assert!(tracker.suspect(0, SILENCE_LEFT, now));
        tracker.end(&call, CallOutcome::Unknown, now);
        (tracker, now)
    }

    #[test]
    fn delay_grows_with_the_response_time() {
        assert_eq!(hedge_delay(0.0, DEAD_AFTER), Some(limits::HEDGE_DELAY_MIN));
        assert_eq!(hedge_delay(0.25, DEAD_AFTER), Some(Duration::from_millis(500)));
        assert_eq!(hedge_delay(0.5, DEAD_AFTER), None);
    }

    #[test]
    fn working_member_reports_before_its_call_is_hedged() {
        assert!(limits::WORKING_INTERVAL + limits::WORKING_CHECK_INTERVAL * 2 < limits::HEDGE_DELAY_MIN);
    }

    #[test]
    fn member_is_suspected_until_it_is_heard() {
        let (mut tracker, now) = after_hedge();
        let later = now + DEAD_AFTER * 100;
        assert_eq!(first_state(&tracker, later), HealthState::Suspect);
        assert!(tracker.availability().all(|is_available| is_available), "its cluster still serves");
        assert_eq!(tracker.begin_probe(0, later), Some(Probe::Greet(SILENCE_LEFT)));
        assert_eq!(tracker.begin_probe(0, later), None, "one probe at a time");
        assert!(!tracker.probe_pending(0, later + DEAD_AFTER), "the caller's own delays do not count");
        tracker.probe_succeeded(0, later);
        assert_eq!(first_state(&tracker, later), HealthState::Healthy(1.0));
        let (mut tracker, now) = after_hedge();
        tracker.record_progress(0, now);
        assert_eq!(first_state(&tracker, now), HealthState::Healthy(1.0));
    }

    #[test]
    fn suspected_member_is_ejected_after_the_whole_silence() {
        let (mut tracker, now) = after_hedge();
        let mut is_ejected_after = |time: Duration| {
            assert!(tracker.begin_probe(0, now + time).is_some());
            tracker.probe_pending(0, now + time)
        };
        assert!(!is_ejected_after(Duration::ZERO));
        assert!(!is_ejected_after(SILENCE_LEFT - limits::PROBE_CHECK_INTERVAL));
        assert!(is_ejected_after(SILENCE_LEFT));
        assert_eq!(first_state(&tracker, now + SILENCE_LEFT), HealthState::Down);
    }

    #[test]
    fn member_that_answers_other_calls_is_not_suspected() {
        let (mut tracker, start) = (HealthTracker::new(&[0; 2]), Clock.now());
        let now = start + limits::HEDGE_DELAY_MIN;
        tracker.begin(0, Class::Quick, start);
        tracker.record_progress(0, now);
        assert!(!tracker.suspect(0, SILENCE_LEFT, now));
        assert_eq!(first_state(&tracker, now), HealthState::Healthy(1.0));
    }
}
