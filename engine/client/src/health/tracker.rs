//! The health of all members of a group, as one client sees it.

use super::member::{EjectionCause, MemberHealth, Times};
use super::{Call, CallOutcome, Class, HealthState, Probe};
use keyraft_protocol::ListedState;
use std::time::{Duration, Instant};

/// The health of each member, by its index in the caller's configuration.
#[derive(Clone, Debug)]
pub struct HealthTracker(Vec<MemberHealth>);

impl HealthTracker {
    /// Members that are assumed to be healthy, by their clusters.
    pub fn new(clusters: &[usize]) -> Self {
        Self(clusters.iter().map(|cluster| MemberHealth::new(*cluster)).collect())
    }

    /// The current health of each member.
    pub fn health_states(&self, now: Instant) -> impl Iterator<Item = HealthState> {
        let none_healthy = self.has_no_healthy();
        self.0.iter().map(move |health| health.health_state(now, none_healthy))
    }

    /// Continues with what was observed for an earlier list. For each member, `old_indexes` has its index in
    /// that list, and `states` its state according to the group.
    pub fn inherit(&mut self, old: &Self, old_indexes: &[Option<usize>], states: &[ListedState]) {
        for ((health, old_index), listed) in self.0.iter_mut().zip(old_indexes).zip(states) {
            health.inherit(old_index.and_then(|index| old.0.get(index)), *listed);
        }
    }

    /// Whether each member is available: connected, or not tried yet and in sync. Slow members are available.
    /// Members that are down, refuse calls or are on standby are not.
    pub fn availability(&self) -> impl Iterator<Item = bool> {
        self.0.iter().map(MemberHealth::is_available)
    }

    /// True if a member has refused its last call, and it is time to try again.
    pub fn is_retry_due(&self, member: usize, now: Instant) -> bool {
        self.0.get(member).is_some_and(|health| health.is_retry_due(now))
    }

    /// A call of a member is hedged: others are tried first until it is heard. It is ejected if a probe gets no
    /// answer for `silence_left`. True if it was not suspected before.
    pub fn suspect(&mut self, member: usize, silence_left: Duration, now: Instant) -> bool {
        self.0.get_mut(member).is_some_and(|health| health.suspect(silence_left, now))
    }

    /// True if a member is suspected after a hedged call, and a caller may probe it now.
    pub fn is_suspect_probe_due(&self, member: usize, now: Instant) -> bool {
        self.0.get(member).is_some_and(|health| health.is_suspect_probe_due(now))
    }

    /// True if a member was ejected for errors or slow answers.
    pub fn is_outlier(&self, member: usize) -> bool {
        self.0.get(member).is_some_and(MemberHealth::is_outlier)
    }

    /// These members may be out of reach: they get no call before they have answered a probe.
    pub(crate) fn require_probes(&mut self, members: std::ops::Range<usize>, now: Instant) {
        self.0[members].iter_mut().for_each(|health| health.require_probe(now));
    }

    /// True if a member has answered a call since it was last down.
    pub(crate) fn has_answered(&self, member: usize) -> bool {
        self.0.get(member).is_some_and(MemberHealth::has_answered)
    }

    /// True if a member accepts calls from everyone.
    pub(crate) fn is_admitted(&self, member: usize) -> bool {
        self.0.get(member).is_some_and(MemberHealth::is_admitted)
    }

    /// True if no member is healthy.
    pub fn has_no_healthy(&self) -> bool {
        !self.0.iter().any(MemberHealth::is_admitted)
    }

    /// True if a member other than this one is healthy.
    pub fn has_other_healthy(&self, member: usize, now: Instant) -> bool {
        let is_healthy =
            |health: &MemberHealth| matches!(health.health_state(now, false), HealthState::Healthy(_));
        self.0.iter().enumerate().any(|(other, health)| other != member && is_healthy(health))
    }

    /// Starts to check whether a member that is [`HealthState::ProbeDue`] is back. Only one caller may do
    /// this at a time. It must report the result with [`HealthTracker::probe_succeeded`],
    /// [`HealthTracker::probe_pending`], [`HealthTracker::probe_failed`] or at the end of a call. None if
    /// another caller is already checking.
    pub fn begin_probe(&mut self, member: usize, now: Instant) -> Option<Probe> {
        let none_healthy = self.has_no_healthy();
        self.0.get_mut(member)?.begin_probe(now, none_healthy)
    }

    /// A member that was down sent its greeting.
    pub fn probe_succeeded(&mut self, member: usize, now: Instant) {
        if let Some(health) = self.0.get_mut(member) {
            health.readmit(now);
        }
    }

    /// The check has no result yet: another caller may continue it soon. True if it timed out.
    pub fn probe_pending(&mut self, member: usize, now: Instant) -> bool {
        self.0.get_mut(member).is_none_or(|health| health.probe_pending(now))
    }

    /// The check failed. `silent` is true if it had to wait for a timeout.
    pub fn probe_failed(&mut self, member: usize, silent: bool, now: Instant) {
        if let Some(health) = self.0.get_mut(member) {
            health.eject(if silent { EjectionCause::Silent } else { EjectionCause::Gone }, now);
        }
    }

    /// A call to a member starts. It must end with [`HealthTracker::end`].
    pub fn begin(&mut self, member: usize, class: Class, now: Instant) -> Call {
        let concurrent_calls = self.0.get_mut(member).map_or(0, |health| health.begin(now));
        Call { member, class, started: now, concurrent_calls, thread: 0 }
    }

    /// A member sent a sign of life while a call is in progress.
    pub fn record_progress(&mut self, member: usize, now: Instant) {
        if let Some(health) = self.0.get_mut(member) {
            health.record_contact(now);
        }
    }

    /// A call has ended. True if this readmits the member.
    pub fn end(&mut self, call: &Call, outcome: CallOutcome, now: Instant) -> bool {
        let answered = outcome == CallOutcome::Answered;
        // Members at another site have other response times.
        let cluster = self.0.get(call.member).map(MemberHealth::cluster);
        let average = |(member, health): (usize, &MemberHealth)| {
            let is_comparable =
                member != call.member && health.is_admitted() && Some(health.cluster()) == cluster;
            is_comparable.then(|| health.response_times.average(call.class)).flatten()
        };
        let others = if answered && call.class.is_comparable() {
            Times::median(&self.0.iter().enumerate().filter_map(average).collect::<Vec<_>>())
        } else {
            None
        };
        let may_eject = self.may_eject(call.member);
        let Some(health) = self.0.get_mut(call.member) else { return false };
        let was_admitted = health.is_admitted();
        let is_slow = answered && health.response_times.record_answer(call, others, now);
        health.end(outcome, is_slow, may_eject, now);
        health.is_admitted() && !was_admitted
    }

    /// At most half of the members are ejected for errors or slow answers, and never the last healthy one.
    fn may_eject(&self, member: usize) -> bool {
        let outliers = self.0.iter().filter(|health| health.is_outlier()).count();
        let others =
            self.0.iter().enumerate().filter(|(other, health)| *other != member && health.is_admitted());
        (outliers + 1) * 2 <= self.0.len() && others.count() > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::Clock;
    use keyraft_core::limits;
    use proptest::prelude::*;

    const QUICK: Duration = Duration::from_millis(1);

    /// One call.
    fn call(tracker: &mut HealthTracker, member: usize, outcome: CallOutcome, took: Duration, now: Instant) {
        let call = tracker.begin(member, Class::Signing, now);
        tracker.end(&call, outcome, now + took);
    }

    fn health_state(tracker: &HealthTracker, member: usize, now: Instant) -> HealthState {
        tracker.health_states(now).nth(member).expect("is a member")
    }

    #[test]
    fn lost_member_is_probed_by_one_caller_and_returns_slowly() {
        let (mut tracker, now) = (HealthTracker::new(&[0; 2]), Clock.now());
        call(&mut tracker, 0, CallOutcome::Lost, QUICK, now);
        let later = now + QUICK;
        assert_eq!(health_state(&tracker, 0, later), HealthState::Down);
        assert_eq!(tracker.begin_probe(0, later), None);
        let due = later + limits::DOWN_PAUSE_MIN;
        assert_eq!(health_state(&tracker, 0, due), HealthState::ProbeDue);
        assert!(tracker.begin_probe(0, due).is_some());
        assert_eq!(tracker.begin_probe(0, due), None, "one probe at a time");
        tracker.probe_failed(0, false, due);
        assert_eq!(
            health_state(&tracker, 0, due + limits::DOWN_PAUSE_MIN),
            HealthState::Down,
            "the pause has doubled"
        );
        let due = due + 2 * limits::DOWN_PAUSE_MIN;
        assert!(tracker.begin_probe(0, due).is_some());
        tracker.probe_succeeded(0, due);
        assert_eq!(health_state(&tracker, 0, due), HealthState::Healthy(limits::SLOW_START_SHARE));
        let HealthState::Healthy(half) = health_state(&tracker, 0, due + limits::SLOW_START / 2) else {
            panic!("is healthy")
        };
        assert!(half > limits::SLOW_START_SHARE && half < 1.0, "{half}");
        assert_eq!(health_state(&tracker, 0, due + limits::SLOW_START), HealthState::Healthy(1.0));
    }

    #[test]
    fn unfinished_probe_is_taken_over_by_another_caller() {
        let (mut tracker, now) = (HealthTracker::new(&[0; 2]), Clock.now());
        call(&mut tracker, 0, CallOutcome::Silent, QUICK, now);
        let due = now + QUICK + limits::SILENT_MIN;
        assert_eq!(tracker.begin_probe(0, due), Some(Probe::Greet(limits::PROBE_TIMEOUT_STEP)));
        assert_eq!(tracker.begin_probe(0, due), None);
        assert!(tracker.begin_probe(0, due + limits::PROBE_LEASE).is_some());
    }

    #[test]
    fn probe_passes_between_callers_until_its_timeout() {
        let (mut tracker, now) = (HealthTracker::new(&[0; 2]), Clock.now());
        call(&mut tracker, 0, CallOutcome::Silent, QUICK, now);
        let due = now + QUICK + limits::SILENT_MIN;
        assert!(tracker.begin_probe(0, due).is_some());
        assert!(!tracker.probe_pending(0, due));
        assert_eq!(tracker.begin_probe(0, due), None, "the next check is later");
        let next = due + limits::PROBE_CHECK_INTERVAL;
        assert!(tracker.begin_probe(0, next).is_some());
        assert!(tracker.probe_pending(0, due + limits::CONNECT), "the probe has timed out");
        assert_eq!(health_state(&tracker, 0, due + limits::CONNECT), HealthState::Down);
    }

    #[test]
    fn all_members_are_probed_soon_if_none_is_healthy() {
        let (mut tracker, now) = (HealthTracker::new(&[0; 2]), Clock.now());
        for member in 0..2 {
            call(&mut tracker, member, CallOutcome::Silent, QUICK, now);
        }
        let soon = now + QUICK + limits::NONE_HEALTHY_PAUSE;
        assert!(tracker.health_states(soon).all(|health_state| health_state == HealthState::ProbeDue));
    }

    #[test]
    fn errors_eject_at_most_half_and_never_the_last_member() {
        let (mut tracker, now) = (HealthTracker::new(&[0; 3]), Clock.now());
        for member in 0..3 {
            for _ in 0..limits::FAILURES_MAX {
                call(&mut tracker, member, CallOutcome::Failed, QUICK, now);
            }
        }
        let then: Vec<_> = tracker.health_states(now + QUICK).collect();
        assert_eq!(then, [HealthState::Ejected, HealthState::Healthy(1.0), HealthState::Healthy(1.0)]);
        let due = now + QUICK + limits::OUTLIER_EJECTION_MIN;
        assert_eq!(tracker.begin_probe(0, due), Some(Probe::Call));
        call(&mut tracker, 0, CallOutcome::Failed, QUICK, due);
        assert_eq!(
            health_state(&tracker, 0, due + QUICK),
            HealthState::Ejected,
            "a single failure is enough after a readmission"
        );
        let mut one = HealthTracker::new(&[0; 1]);
        for _ in 0..limits::FAILURES_MAX {
            call(&mut one, 0, CallOutcome::Failed, QUICK, now);
        }
        assert_eq!(health_state(&one, 0, now + QUICK), HealthState::Healthy(1.0));
    }

    #[test]
    fn successful_answer_resets_the_error_count() {
        let (mut tracker, now) = (HealthTracker::new(&[0; 2]), Clock.now());
        for _ in 0..3 {
            for _ in 1..limits::FAILURES_MAX {
                call(&mut tracker, 0, CallOutcome::Failed, QUICK, now);
            }
            call(&mut tracker, 0, CallOutcome::Answered, QUICK, now);
        }
        assert_eq!(health_state(&tracker, 0, now + QUICK), HealthState::Healthy(1.0));
        call(&mut tracker, 0, CallOutcome::Late, QUICK, now);
        call(&mut tracker, 0, CallOutcome::Late, QUICK, now);
        assert_eq!(health_state(&tracker, 0, now + QUICK), HealthState::Ejected, "two late answers");
    }

    #[test]
    fn slow_member_is_ejected_but_a_short_delay_is_ignored() {
        let (mut tracker, now) = (HealthTracker::new(&[0; 3]), Clock.now());
        for member in 0..3 {
            call(&mut tracker, member, CallOutcome::Answered, QUICK, now);
        }
        let slow = Duration::from_millis(50);
        for _ in 0..20 {
            call(&mut tracker, 0, CallOutcome::Answered, slow, now);
        }
        assert_eq!(
            health_state(&tracker, 0, now + slow),
            HealthState::Healthy(1.0),
            "delays at the same time count once"
        );
        let later = now + limits::SLOW_SPAN;
        call(&mut tracker, 0, CallOutcome::Answered, slow, later);
        let due = later + slow + limits::OUTLIER_EJECTION_MIN;
        assert_eq!(health_state(&tracker, 0, later + slow), HealthState::Ejected);
        assert_eq!(tracker.begin_probe(0, due), Some(Probe::Call));
        call(&mut tracker, 0, CallOutcome::Answered, slow, due);
        assert_eq!(health_state(&tracker, 0, due + slow), HealthState::Ejected, "it is still slow");
        let due = due + slow + 2 * limits::OUTLIER_EJECTION_MIN;
        assert_eq!(tracker.begin_probe(0, due), Some(Probe::Call));
        call(&mut tracker, 0, CallOutcome::Answered, QUICK, due);
        assert_eq!(health_state(&tracker, 0, due + QUICK), HealthState::Healthy(limits::SLOW_START_SHARE));
    }

    #[test]
    fn long_calls_do_not_make_a_member_slow() {
        let (mut tracker, now) = (HealthTracker::new(&[0; 2]), Clock.now());
        for step in 0..50 {
            let now = now + limits::SLOW_SPAN * step;
            for (member, took) in [(0, QUICK), (1, QUICK * 5000)] {
                let call = tracker.begin(member, Class::Long, now);
                tracker.end(&call, CallOutcome::Answered, now + took);
            }
        }
        assert_eq!(health_state(&tracker, 1, now + limits::SLOW_SPAN * 50), HealthState::Healthy(1.0));
    }

    #[test]
    fn not_serving_or_late_member_is_temporarily_unhealthy() {
        let (mut tracker, now) = (HealthTracker::new(&[0; 2]), Clock.now());
        call(&mut tracker, 0, CallOutcome::NotServing, QUICK, now);
        assert_eq!(health_state(&tracker, 0, now + QUICK), HealthState::NotServing);
        assert_eq!(
            health_state(&tracker, 0, now + QUICK + limits::NOT_SERVING_PAUSE_MIN),
            HealthState::Healthy(1.0)
        );
        tracker.begin(1, Class::Quick, now);
        assert_eq!(health_state(&tracker, 1, now + limits::SUSPECT_AFTER), HealthState::Suspect);
        assert!(!tracker.has_other_healthy(0, now + limits::SUSPECT_AFTER));
        tracker.record_progress(1, now + limits::SUSPECT_AFTER);
        assert_eq!(health_state(&tracker, 1, now + limits::SUSPECT_AFTER), HealthState::Healthy(1.0));
    }

    fn outcomes() -> impl Strategy<Value = CallOutcome> {
        use CallOutcome::{Answered, Failed, Late, Lost, NotServing, Silent, Unknown};
        prop::sample::select(vec![Answered, NotServing, Failed, Late, Lost, Silent, Unknown])
    }

    proptest! {
        /// In every situation one member stays healthy, and every ejected member is probed again within a
        /// limited time.
        #[test]
        fn every_ejected_member_is_probed_again(
            calls in prop::collection::vec((0usize..4, outcomes(), 0u64..3000), 1..200),
        ) {
            let (mut tracker, mut now) = (HealthTracker::new(&[0; 4]), Clock.now());
            for (member, outcome, pause) in calls {
                now += Duration::from_millis(pause);
                let _ = tracker.begin_probe(member, now);
                call(&mut tracker, member, outcome, QUICK, now);
                now += QUICK;
                let outliers = tracker.0.iter().filter(|health| health.is_outlier()).count();
                prop_assert!(outliers <= 2);
                let end = now + limits::SILENT_MAX.max(limits::PROBE_LEASE);
                for health_state in tracker.health_states(end) {
                    prop_assert!(!matches!(health_state, HealthState::Down | HealthState::Ejected));
                }
            }
        }
    }
}
