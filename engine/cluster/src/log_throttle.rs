//! Limits how often a repeated event is logged.

use keyraft_core::limits::{REPEATED_EVENT_PAUSE, REPEATED_EVENTS_MAX};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Instant;

/// When an event was last logged for each subject.
#[derive(Debug)]
pub struct LogThrottle<S>(Mutex<BTreeMap<S, Instant>>);

impl<S> Default for LogThrottle<S> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<S: Ord> LogThrottle<S> {
    /// True if the event should be logged now: not if it was logged for this subject recently, or for too
    /// many others.
    pub fn should_log(&self, subject: S, now: Instant) -> bool {
        self.should_log_unless(subject, now, |logged| logged.len() >= REPEATED_EVENTS_MAX)
    }

    fn should_log_unless(
        &self,
        subject: S,
        now: Instant,
        is_full: impl Fn(&BTreeMap<S, Instant>) -> bool,
    ) -> bool {
        let mut last_logged = self.0.lock();
        last_logged.retain(|_, at| now.saturating_duration_since(*at) < REPEATED_EVENT_PAUSE);
        if last_logged.contains_key(&subject) || is_full(&last_logged) {
            return false;
        }
        last_logged.insert(subject, now);
        true
    }
}

impl<C: Ord + Clone, S: Ord> LogThrottle<(C, S)> {
    /// The same with a limit for each client, so that one cannot hide the events of another.
    pub fn should_log_for(&self, client: &C, subject: S, now: Instant) -> bool {
        self.should_log_unless((client.clone(), subject), now, |logged| {
            logged.len() >= REPEATED_EVENTS_MAX.pow(2)
                || logged.keys().filter(|(other, _)| other == client).count() >= REPEATED_EVENTS_MAX
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::Clock;

    #[test]
    fn one_client_cannot_hide_the_events_of_another() {
        let (throttle, now) = (LogThrottle::default(), Clock.now());
        for client in ["web", "ca"] {
            let logged = (0..1000).filter(|subject| throttle.should_log_for(&client, *subject, now)).count();
            assert_eq!(logged, REPEATED_EVENTS_MAX, "{client}");
        }
    }

    #[test]
    fn repeated_events_are_limited_per_subject_and_in_total() {
        let (throttle, now) = (LogThrottle::default(), Clock.now());
        assert!(throttle.should_log(0, now) && throttle.should_log(1, now));
        assert!(!throttle.should_log(0, now) && !throttle.should_log(0, now + REPEATED_EVENT_PAUSE / 2));
        assert!(throttle.should_log(0, now + REPEATED_EVENT_PAUSE));
        let logged =
            (0..1000).filter(|subject| throttle.should_log(*subject, now + REPEATED_EVENT_PAUSE * 3)).count();
        assert_eq!(logged, REPEATED_EVENTS_MAX);
    }
}
