//! The health of one member: healthy, ejected until some time, probed by one caller, or readmitted with a
//! growing share.

use std::time::{Duration, Instant};

use keyraft_core::limits;
use keyraft_protocol::ListedState;

use super::hedge::Suspicion;
use super::{Call, CallOutcome, Class, HealthState, Probe};

/// A readmitted member that stays healthy for this long is ejected for the shortest time again.
const EJECTION_RESET: Duration = Duration::from_secs(60);

/// Why a member is not used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EjectionCause {
    /// Its connections broke, or nothing listens at its address.
    Gone,
    /// It does not respond: each probe costs a timeout.
    Silent,
    /// It responds, but with errors or slowly.
    Outlier,
}

impl EjectionCause {
    /// How long it is not used the first time, and the maximum. The time doubles with each ejection.
    fn pauses(self) -> (Duration, Duration) {
        match self {
            Self::Gone => (limits::DOWN_PAUSE_MIN, limits::DOWN_PAUSE_MAX),
            Self::Silent => (limits::SILENT_MIN, limits::SILENT_MAX),
            Self::Outlier => (limits::OUTLIER_EJECTION_MIN, limits::OUTLIER_EJECTION_MAX),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum State {
    Admitted {
        since: Option<Instant>,
    },
    Ejected {
        at: Instant,
        until: Instant,
        cause: EjectionCause,
    },
    /// Callers probe the member one at a time. The next may start at `next`.
    Probing {
        since: Instant,
        next: Instant,
        cause: EjectionCause,
    },
}

/// One member's state.
#[derive(Clone, Debug)]
pub(super) struct MemberHealth {
    cluster: usize,
    state: State,
    /// Its state according to the group.
    listed: ListedState,
    /// True if it has answered a call since it was last down.
    has_answered: bool,
    /// Number of ejections without a long healthy period in between.
    ejections: u32,
    /// Failures since the last answer. A late answer counts as several.
    failures: u32,
    /// It reported that it does not serve: the time until which it is skipped, and the number of such reports
    /// in a row.
    not_serving: Option<(Instant, u32)>,
    /// Calls in progress.
    pending: u32,
    /// The last sign of life while calls were in progress, or the start of the first of them.
    last_contact: Option<Instant>,
    /// Set from a hedged call until the next sign of life or the ejection.
    suspicion: Option<Suspicion>,
    pub response_times: ResponseTimes,
}

impl MemberHealth {
    /// A member of this cluster that was not used yet.
    pub fn new(cluster: usize) -> Self {
        Self {
            cluster,
            state: State::Admitted { since: None },
            listed: ListedState::InSync,
            has_answered: false,
            ejections: 0,
            failures: 0,
            not_serving: None,
            pending: 0,
            last_contact: None,
            suspicion: None,
            response_times: ResponseTimes::default(),
        }
    }

    /// Takes the member's state from a new topology, and continues with what was observed before.
    pub fn inherit(&mut self, old: Option<&Self>, listed: ListedState) {
        // What was observed while a member was away is outdated once the group has readmitted it.
        let has_returned = |old: &Self| old.listed != listed && listed == ListedState::InSync;
        if let Some(old) = old.filter(|old| !has_returned(old)) {
            // Calls in progress end in the old list.
            *self = Self { cluster: self.cluster, pending: 0, ..old.clone() };
        }
        self.listed = listed;
    }

    /// It gets no call before it has answered a probe.
    pub fn require_probe(&mut self, now: Instant) {
        self.state = State::Ejected { at: now, until: now, cause: EjectionCause::Gone };
    }

    /// True if it has answered a call since it was last down.
    pub fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// True if it counts for the failover threshold of its cluster.
    pub fn is_available(&self) -> bool {
        (self.is_admitted() || self.is_outlier()) && self.is_expected_to_serve() && self.not_serving.is_none()
    }

    fn is_expected_to_serve(&self) -> bool {
        match self.listed {
            ListedState::InSync => true,
            // A member that the leader cannot reach may still serve this client.
            ListedState::OutOfSync => self.has_answered,
            ListedState::Standby => false,
        }
    }

    /// True if it has refused its last call, and it is time to try again.
    pub fn is_retry_due(&self, now: Instant) -> bool {
        self.is_admitted()
            && self.is_expected_to_serve()
            && self.not_serving.is_some_and(|(until, _)| now >= until)
    }

    /// One of its calls is hedged. It is ejected if it stays silent for `silence_left`. True if it becomes
    /// suspected, which it does not if it has just answered other calls.
    pub fn suspect(&mut self, silence_left: Duration, now: Instant) -> bool {
        let is_new =
            self.is_admitted() && self.suspicion.is_none() && self.is_silent(limits::WORKING_INTERVAL, now);
        if is_new {
            self.suspicion = Some(Suspicion::new(silence_left, now));
        }
        is_new
    }

    /// True if it is suspected after a hedged call, and a caller may probe it now.
    pub fn is_suspect_probe_due(&self, now: Instant) -> bool {
        self.suspicion.is_some_and(|suspicion| suspicion.is_probe_due(now))
    }

    pub fn cluster(&self) -> usize {
        self.cluster
    }

    /// The current state. `none_healthy` means that no member is healthy: then an ejected member is probed sooner.
    pub fn health_state(&self, now: Instant, none_healthy: bool) -> HealthState {
        match self.state {
            State::Ejected { at, until, cause } => {
                let until = if none_healthy { until.min(at + limits::NONE_HEALTHY_PAUSE) } else { until };
                match cause {
                    _ if now >= until => HealthState::ProbeDue,
                    EjectionCause::Outlier => HealthState::Ejected,
                    EjectionCause::Gone | EjectionCause::Silent => HealthState::Down,
                }
            }
            State::Probing { next, .. } if now >= next => HealthState::ProbeDue,
            State::Probing { cause: EjectionCause::Outlier, .. } => HealthState::Ejected,
            State::Probing { .. } => HealthState::Down,
            State::Admitted { .. } if self.not_serving.is_some_and(|(until, _)| now < until) => {
                HealthState::NotServing
            }
            State::Admitted { .. } if !self.is_expected_to_serve() => HealthState::NotServing,
            State::Admitted { .. }
                if self.suspicion.is_some() || self.is_silent(limits::SUSPECT_AFTER, now) =>
            {
                HealthState::Suspect
            }
            State::Admitted { since } => HealthState::Healthy(since.map_or(1.0, |since| share(now, since))),
        }
    }

    /// True if it accepts calls from everyone.
    pub fn is_admitted(&self) -> bool {
        matches!(self.state, State::Admitted { .. })
    }

    /// True if it was ejected for errors or slow answers.
    pub fn is_outlier(&self) -> bool {
        matches!(
            self.state,
            State::Ejected { cause: EjectionCause::Outlier, .. }
                | State::Probing { cause: EjectionCause::Outlier, .. }
        )
    }

    fn is_silent(&self, limit: Duration, now: Instant) -> bool {
        let is_too_long = |time| now.saturating_duration_since(time) >= limit;
        self.pending > 0 && self.last_contact.is_some_and(is_too_long)
    }

    /// Starts a probe by one caller. None if another caller is already probing.
    pub fn begin_probe(&mut self, now: Instant, none_healthy: bool) -> Option<Probe> {
        if let Some(suspicion) = &mut self.suspicion {
            return suspicion.is_probe_due(now).then(|| Probe::Greet(suspicion.begin_probe(now)));
        }
        if self.is_retry_due(now) {
            self.not_serving =
                self.not_serving.map(|(_, count)| (now + limits::NOT_SERVING_PAUSE_MAX, count));
            return Some(Probe::Call);
        }
        if self.health_state(now, none_healthy) != HealthState::ProbeDue {
            return None;
        }
        let (since, cause) = match self.state {
            State::Ejected { cause, .. } => (now, cause),
            State::Probing { since, cause, .. } => (since, cause),
            State::Admitted { .. } => return None,
        };
        // The process of the caller that probes may end during the probe.
        self.state = State::Probing { since, next: now + limits::PROBE_LEASE, cause };
        Some(match cause {
            EjectionCause::Outlier => Probe::Call,
            // Increasing, so that a stopped member costs little and a distant one is still detected.
            EjectionCause::Gone | EjectionCause::Silent => {
                Probe::Greet((limits::PROBE_TIMEOUT_STEP * self.ejections.max(1)).min(limits::CONNECT))
            }
        })
    }

    /// The probe has no result yet: the next caller continues it. True if it timed out.
    pub fn probe_pending(&mut self, now: Instant) -> bool {
        if let Some(suspicion) = &mut self.suspicion {
            let is_dead = suspicion.probe_pending(now);
            if is_dead {
                self.eject(EjectionCause::Silent, now);
            }
            return is_dead;
        }
        match &mut self.state {
            State::Probing { since, next, .. } if now < *since + limits::CONNECT => {
                *next = now + limits::PROBE_CHECK_INTERVAL;
                return false;
            }
            State::Probing { .. } => self.eject(EjectionCause::Silent, now),
            State::Admitted { .. } | State::Ejected { .. } => {}
        }
        true
    }

    /// A call starts. Returns the number of calls in progress.
    pub fn begin(&mut self, now: Instant) -> u32 {
        if self.pending == 0 {
            self.last_contact = Some(now);
        }
        self.pending += 1;
        self.pending
    }

    /// The member sent something.
    pub fn record_contact(&mut self, now: Instant) {
        (self.last_contact, self.suspicion) = (Some(now), None);
    }

    /// A call has ended. `is_slow` is true if the member is slow compared with the others. `may_eject` is true
    /// if another member may be ejected for errors or slow answers.
    pub fn end(&mut self, outcome: CallOutcome, is_slow: bool, may_eject: bool, now: Instant) {
        self.pending = self.pending.saturating_sub(1);
        match outcome {
            CallOutcome::Lost => return self.eject(EjectionCause::Gone, now),
            CallOutcome::Silent => return self.eject(EjectionCause::Silent, now),
            CallOutcome::Unknown => return,
            CallOutcome::Answered | CallOutcome::NotServing | CallOutcome::Failed | CallOutcome::Late => {
                self.record_contact(now);
            }
        }
        if matches!(self.state, State::Ejected { .. }) {
            // The call was started before the member was ejected.
            return;
        }
        match outcome {
            CallOutcome::Answered => (self.failures, self.not_serving, self.has_answered) = (0, None, true),
            CallOutcome::NotServing => {
                let count = self.not_serving.map_or(0, |(_, count)| count);
                let pause = doubled(limits::NOT_SERVING_PAUSE_MIN, limits::NOT_SERVING_PAUSE_MAX, count);
                self.not_serving = Some((now + pause, count.saturating_add(1)));
            }
            CallOutcome::Failed => self.failures += 1,
            _ => self.failures += limits::FAILURES_MAX.div_ceil(2),
        }
        // A readmitted member that was ejected for errors is ejected again on its first failed or late
        // answer.
        let fails_again = self.is_outlier() && matches!(outcome, CallOutcome::Failed | CallOutcome::Late);
        let must_eject = is_slow || fails_again || self.failures >= limits::FAILURES_MAX;
        if must_eject && (may_eject || self.is_outlier()) {
            self.eject(EjectionCause::Outlier, now);
        } else {
            self.readmit(now);
        }
    }

    /// It sent its greeting: it is readmitted.
    pub fn readmit(&mut self, now: Instant) {
        self.record_contact(now);
        if !self.is_admitted() {
            self.state = State::Admitted { since: Some(now) };
            self.failures = 0;
            self.response_times.reset();
        }
    }

    /// A probe failed.
    pub fn eject(&mut self, cause: EjectionCause, now: Instant) {
        match self.state {
            // Calls that were in progress when the member was ejected provide no new information.
            State::Ejected { cause: previous, .. }
                if previous != EjectionCause::Outlier || cause == EjectionCause::Outlier =>
            {
                return;
            }
            State::Admitted { since } => {
                let was_stable =
                    since.is_none_or(|since| now.saturating_duration_since(since) >= EJECTION_RESET);
                if was_stable {
                    self.ejections = 0;
                }
            }
            State::Ejected { .. } | State::Probing { .. } => {}
        }
        let (min, max) = cause.pauses();
        let until = now + doubled(min, max, self.ejections);
        self.ejections = self.ejections.saturating_add(1);
        (self.failures, self.not_serving, self.suspicion) = (0, None, None);
        self.has_answered &= cause == EjectionCause::Outlier;
        self.state = State::Ejected { at: now, until, cause };
    }
}

/// The share of calls for a member that was readmitted at `since`.
fn share(now: Instant, since: Instant) -> f64 {
    let ramp = limits::SLOW_START.as_secs_f64();
    let progress = now.saturating_duration_since(since).as_secs_f64() / ramp;
    (limits::SLOW_START_SHARE + (1.0 - limits::SLOW_START_SHARE) * progress).min(1.0)
}

fn doubled(min: Duration, max: Duration, times: u32) -> Duration {
    min.saturating_mul(1 << times.min(16)).min(max)
}

// Detects members that are repeatedly much slower than the others.

/// Consecutive slow answers after which a member is ejected.
const SLOW_ANSWERS: u32 = 3;
/// An answer is slow if it takes this many times the usual response time of the other members,
const SLOW_FACTOR: f64 = 3.0;
/// and at least this much longer.
const SLOW_MARGIN: Duration = Duration::from_millis(5);
/// Weight of one answer in the average.
const WEIGHT: f64 = 0.1;

/// Duration of an answer, seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Times {
    /// The total duration.
    total: f64,
    /// The duration divided by the calls in progress: a member with much work is not slow.
    per_call: f64,
}

impl Times {
    fn of(call: &Call, now: Instant) -> Self {
        let total = now.saturating_duration_since(call.started).as_secs_f64();
        Self { total, per_call: total / f64::from(call.concurrent_calls.max(1)) }
    }

    fn averaged_with(self, next: Self) -> Self {
        let step = |from: f64, to: f64| from + (to - from) * WEIGHT;
        Self { total: step(self.total, next.total), per_call: step(self.per_call, next.per_call) }
    }

    /// The median of each duration.
    pub fn median(all: &[Self]) -> Option<Self> {
        let middle = |mut values: Vec<f64>| {
            values.sort_by(f64::total_cmp);
            let high = values.get(values.len() / 2).copied()?;
            let low = values.get(values.len().saturating_sub(1) / 2).copied()?;
            Some((low + high) / 2.0)
        };
        let total = middle(all.iter().map(|times| times.total).collect())?;
        Some(Self { total, per_call: middle(all.iter().map(|times| times.per_call).collect())? })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Slow,
    /// Slow for its amount of work, but not slower than members with more work.
    Undecided,
    Normal,
}

fn compare(times: Times, others: Times) -> Comparison {
    let is_above =
        |value: f64, average: f64, factor: f64| value > average * factor + SLOW_MARGIN.as_secs_f64();
    let slow_per_call = is_above(times.per_call, others.per_call, SLOW_FACTOR);
    let slow_in_total = is_above(times.total, others.total, SLOW_FACTOR);
    let half_as_slow_in_total = is_above(times.total, others.total, SLOW_FACTOR / 2.0);
    match (slow_per_call, slow_in_total, half_as_slow_in_total) {
        (_, true, _) | (true, _, true) => Comparison::Slow,
        (true, false, false) => Comparison::Undecided,
        (false, false, _) => Comparison::Normal,
    }
}

/// Average response times of a member by class, and the number of slow answers in a row.
#[derive(Clone, Debug, Default)]
pub(super) struct ResponseTimes {
    averages: [Option<Times>; Class::COUNT],
    slow_streak: Option<SlowStreak>,
}

#[derive(Clone, Copy, Debug)]
struct SlowStreak {
    first: Instant,
    count: u32,
}

impl ResponseTimes {
    /// The average. None if there was no answer of this class.
    pub fn average(&self, class: Class) -> Option<Times> {
        self.averages[class.index()]
    }

    /// Adds an answer. True if the member is slow compared with the others. A single delay that affects
    /// several calls at once is not sufficient.
    pub fn record_answer(&mut self, call: &Call, others: Option<Times>, now: Instant) -> bool {
        let times = Times::of(call, now);
        let average = &mut self.averages[call.class.index()];
        *average = Some(average.map_or(times, |before| before.averaged_with(times)));
        let Some(others) = others.filter(|_| call.class.is_comparable()) else { return false };
        match compare(times, others) {
            Comparison::Normal => self.slow_streak = None,
            Comparison::Undecided => {}
            Comparison::Slow => {
                self.slow_streak.get_or_insert(SlowStreak { first: now, count: 0 }).count += 1
            }
        }
        self.slow_streak.is_some_and(|slow_streak| {
            slow_streak.count >= SLOW_ANSWERS
                && now.saturating_duration_since(slow_streak.first) >= limits::SLOW_SPAN
        })
    }

    /// Resets the averages, when the member is readmitted.
    pub fn reset(&mut self) {
        *self = Self::default();
    }
}
