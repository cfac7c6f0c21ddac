//! Detects members that are repeatedly much slower than the others.

use super::{Call, Class};
use keyraft_core::limits;
use std::time::{Duration, Instant};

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
