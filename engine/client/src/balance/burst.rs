//! A burst: calls of one thread that follow each other without a pause. They stay at one member for a moment, and on one
//! connection. That connection's thread may still poll it, while any other one has to be woken. And on one machine, two
//! threads that only call each other stay on one processor, which spares them interrupts and cold caches.

use crate::health::{Call, Class};
use keyraft_core::limits::SPIN_MAX;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// How long the calls of a busy thread stay at one member.
pub(crate) const BURST_MAX: Duration = Duration::from_millis(10);
/// A shorter series is spread call by call, which also gives every member a response time.
const BURST_AFTER_CALLS: u32 = 256;

/// The threads that have bursts of their own. Further ones share them, and mostly end each other's.
pub(super) const THREADS_MAX: usize = 64;

/// The number of the calling thread, which is below [`THREADS_MAX`].
pub(crate) fn thread_number() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static NUMBER: usize = THREADS.fetch_add(1, Ordering::Relaxed) % THREADS_MAX);
    NUMBER.with(|number| *number)
}

#[derive(Clone, Debug, Default)]
pub(super) struct Burst {
    calls_in_progress: usize,
    /// The calls in a row. A pause halves them, because the scheduler makes pauses in any thread.
    series: u32,
    began: Option<Instant>,
    /// The member that has answered the last call, and when.
    answered: Option<(usize, Instant)>,
}

impl Burst {
    /// The member at which a call would continue it.
    pub fn member(&self, class: Class, now: Instant) -> Option<usize> {
        let is_due = self.series >= BURST_AFTER_CALLS && now < self.began? + BURST_MAX;
        self.just_answered_by(now).filter(|_| is_due && is_short_use(class))
    }

    fn just_answered_by(&self, now: Instant) -> Option<usize> {
        let (member, at) = self.answered?;
        (self.calls_in_progress == 0 && now < at + SPIN_MAX).then_some(member)
    }

    pub fn begin(&mut self, call: &Call) {
        if self.member(call.class, call.started) != Some(call.member) {
            self.began = Some(call.started);
        }
        let continued = self.just_answered_by(call.started).map(|_| self.series + 1);
        self.series = continued.unwrap_or(self.series / 2).min(4 * BURST_AFTER_CALLS);
        self.calls_in_progress += 1;
    }

    pub fn end(&mut self, call: &Call, is_answered: bool, now: Instant) {
        self.calls_in_progress = self.calls_in_progress.saturating_sub(1);
        self.answered = (is_answered && is_short_use(call.class)).then_some((call.member, now));
    }
}

/// Searches, changes and the parts of a stream go to a certain member, and must not draw other calls there.
fn is_short_use(class: Class) -> bool {
    matches!(class, Class::Quick | Class::Signing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{CallClass, HealthTracker};
    use keyraft_core::clock::Clock;

    #[test]
    fn begins_after_many_calls_and_ends_with_its_time_a_pause_a_second_caller_or_an_error() {
        let (mut burst, start, quick) = (Burst::default(), Clock.now(), CallClass::Quick.class());
        let at = |step: u32| start + BURST_MAX / 4 * step;
        let call = |step| HealthTracker::new(&[0; 3]).begin(2, quick, at(step));
        for _ in 0..BURST_AFTER_CALLS {
            burst.begin(&call(0));
            burst.end(&call(0), true, start);
            assert_eq!(burst.member(quick, start), None);
        }
        let members = [0, 1, 2, 3, 4].map(|step| {
            burst.begin(&call(step));
            assert_eq!(burst.member(quick, at(step)), None);
            burst.end(&call(step), true, at(step + 1));
            assert_eq!(burst.member(quick, at(step + 1) + SPIN_MAX), None);
            burst.member(quick, at(step + 1))
        });
        assert_eq!(members, [Some(2), Some(2), Some(2), None, Some(2)]);
        burst.begin(&call(5));
        burst.end(&call(5), false, at(6));
        assert_eq!(burst.member(quick, at(6)), None);
    }

    #[test]
    fn uses_do_not_follow_calls_that_go_to_a_certain_member() {
        for other in [CallClass::Search, CallClass::Slow, CallClass::Heavy] {
            let (mut burst, now) = (Burst::default(), Clock.now());
            for kind in [other, CallClass::Signing].repeat(BURST_AFTER_CALLS as usize) {
                assert_eq!(burst.member(kind.class(), now), None);
                let call = HealthTracker::new(&[0; 3]).begin(2, kind.class(), now);
                burst.begin(&call);
                burst.end(&call, true, now);
            }
        }
    }
}
