//! The only place that reads the real clock. Pure code is given the time as an argument.

use crate::limits;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Wall-clock time in milliseconds since 1970, as it is stored in log entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnixMillis(pub u64);

impl UnixMillis {
    /// The milliseconds since this stored time. None if it lies so far in the future that a wrong clock has made it.
    pub fn age(self, now: Self) -> Option<u64> {
        let ahead = u128::from(self.0.saturating_sub(now.0));
        (ahead <= crate::limits::DATE_AHEAD_MAX.as_millis()).then(|| now.0.saturating_sub(self.0))
    }
}

/// How far a wall clock differs from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockOffset {
    /// It is ahead of them.
    Ahead(Duration),
    /// It is behind them.
    Behind(Duration),
}

impl fmt::Display for ClockOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (by, side) = match self {
            Self::Ahead(by) => (by.as_secs(), "ahead of"),
            Self::Behind(by) => (by.as_secs(), "behind"),
        };
        let (count, unit) = match by {
            0..120 => (by, "s"),
            120..7_200 => (by / 60, "min"),
            7_200..172_800 => (by / 3_600, "h"),
            _ => (by / 86_400, "days"),
        };
        write!(f, "{count} {unit} {side}")
    }
}

impl ClockOffset {
    /// A message for the operator about the member whose clock this is.
    pub fn finding(self, member: &str) -> String {
        format!("the clock of {member} is {self} the other members' clocks: synchronize it, best by NTP")
    }
}

/// The members whose wall clocks differ by more than [`limits::CLOCK_TOLERANCE`] from the median of the
/// others, and by how much. If there are only two clocks and they differ, both are returned, because it is
/// unknown which one is right.
pub fn wrong_clocks<M: Copy>(clocks: &[(M, UnixMillis)]) -> Vec<(M, ClockOffset)> {
    let offset = |at: usize, own: u64| {
        let mut others: Vec<u64> =
            clocks.iter().enumerate().filter(|(n, _)| *n != at).map(|(_, c)| c.1.0).collect();
        others.sort_unstable();
        // An even number of clocks has two medians: the closer one counts.
        let middle = [others.len().checked_sub(1)? / 2, others.len() / 2];
        let nearest = middle.into_iter().map(|at| others[at]).min_by_key(|other| other.abs_diff(own))?;
        let by = Duration::from_millis(nearest.abs_diff(own));
        let offset = if own > nearest { ClockOffset::Ahead(by) } else { ClockOffset::Behind(by) };
        (by > limits::CLOCK_TOLERANCE).then_some(offset)
    };
    let rows = clocks.iter().enumerate();
    rows.filter_map(|(at, (member, own))| Some((*member, offset(at, own.0)?))).collect()
}

/// A reading of the boot clock: the time since the machine started, including the time it was suspended.
/// Leases are measured on it, because the monotonic clock stops while a machine is suspended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootTime(pub Duration);

/// Reads the time: the machine's, or in a simulation tokio's, which advances only while all tasks are idle.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock;

impl Clock {
    /// A reading of the monotonic clock.
    #[expect(clippy::disallowed_methods, reason = "the one real clock")]
    pub fn now(&self) -> Instant {
        #[cfg(feature = "test-hooks")]
        if let Some(now) = simulated::now() {
            return now;
        }
        Instant::now()
    }

    /// Advances the monotonic clock of this thread. From the first call on, nothing else does.
    #[cfg(feature = "test-hooks")]
    pub fn advance(&self, time: Duration) {
        simulated::THREAD_TIME.set(Some(self.now() + time));
    }

    /// A reading of the boot clock.
    pub fn boot(&self) -> BootTime {
        #[cfg(feature = "test-hooks")]
        if crate::simulation::is_on() {
            return BootTime(crate::simulation::elapsed());
        }
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        let seconds = u64::try_from(now.tv_sec).unwrap_or_default();
        BootTime(Duration::new(seconds, u32::try_from(now.tv_nsec).unwrap_or_default()))
    }

    /// The wall clock, or 0 if it is set to a date before 1970.
    #[expect(clippy::disallowed_methods, reason = "the one real clock")]
    pub fn unix(&self) -> UnixMillis {
        #[cfg(feature = "test-hooks")]
        if crate::simulation::is_on() {
            return simulated::unix();
        }
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        UnixMillis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }
}

/// One member's clocks: those of the process, or in a simulation clocks with a deliberate error.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemberClock {
    #[cfg(feature = "test-hooks")]
    skew: Option<&'static Skew>,
}

impl MemberClock {
    /// Clocks that are wrong by `skew`.
    #[cfg(feature = "test-hooks")]
    pub fn skewed(skew: &'static Skew) -> Self {
        Self { skew: Some(skew) }
    }

    /// Like [`Clock::now`]: the clock by which a process measures its own timeouts.
    pub fn now(&self) -> Instant {
        Clock.now()
    }

    /// Like [`Clock::boot`].
    pub fn boot(&self) -> BootTime {
        #[cfg(feature = "test-hooks")]
        if let Some(skew) = self.skew {
            return skew.boot(Clock.boot());
        }
        Clock.boot()
    }

    /// Like [`Clock::unix`].
    pub fn unix(&self) -> UnixMillis {
        #[cfg(feature = "test-hooks")]
        if let Some(skew) = self.skew {
            return skew.unix(Clock.unix());
        }
        Clock.unix()
    }
}

#[cfg(feature = "test-hooks")]
pub use simulated::Skew;

#[cfg(feature = "test-hooks")]
mod simulated {
    use super::{BootTime, Clock, UnixMillis};
    use parking_lot::Mutex;
    use std::cell::Cell;
    use std::time::{Duration, Instant};

    /// Every simulation starts on 2026-01-01, whenever it is run.
    const BEGIN: UnixMillis = UnixMillis(1_767_225_600_000);
    const MILLION: u64 = 1_000_000;

    thread_local! {
        pub(super) static THREAD_TIME: Cell<Option<Instant>> = const { Cell::new(None) };
    }

    pub(super) fn now() -> Option<Instant> {
        if crate::simulation::is_on() {
            Some(tokio::time::Instant::now().into_std())
        } else {
            THREAD_TIME.get()
        }
    }

    pub(super) fn unix() -> UnixMillis {
        let elapsed = u64::try_from(crate::simulation::elapsed().as_millis()).unwrap_or(u64::MAX);
        UnixMillis(BEGIN.0.saturating_add(elapsed))
    }

    /// The error of a member's clocks: an offset of the wall clock, and a rate of the boot clock. It can
    /// change while the member runs.
    #[derive(Debug, Default)]
    pub struct Skew(Mutex<Drift>);

    #[derive(Debug)]
    struct Drift {
        /// The last change of the boot clock's rate: the true time, and the time that the clock showed.
        since: (Duration, Duration),
        /// How much the boot clock advances while one million units of true time pass.
        rate: u64,
        /// Milliseconds by which the wall clock is ahead.
        wall: i64,
    }

    impl Default for Drift {
        fn default() -> Self {
            Self { since: (Duration::ZERO, Duration::ZERO), rate: MILLION, wall: 0 }
        }
    }

    impl Drift {
        fn reading(&self, truth: Duration) -> Duration {
            let elapsed = truth.saturating_sub(self.since.0);
            let elapsed = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
            let advance = u128::from(elapsed) * u128::from(self.rate) / u128::from(MILLION);
            self.since.1 + Duration::from_nanos(u64::try_from(advance).unwrap_or(u64::MAX))
        }
    }

    impl Skew {
        /// From now on the boot clock advances by `rate` microseconds per true second.
        pub fn set_rate(&self, rate: u64) {
            let truth = Clock.boot().0;
            let mut drift = self.0.lock();
            drift.since = (truth, drift.reading(truth));
            drift.rate = rate;
        }

        /// From now on the wall clock is this many milliseconds ahead, or behind if negative.
        pub fn set_wall(&self, ahead: i64) {
            self.0.lock().wall = ahead;
        }

        pub(super) fn boot(&self, truth: BootTime) -> BootTime {
            BootTime(self.0.lock().reading(truth.0))
        }

        pub(super) fn unix(&self, truth: UnixMillis) -> UnixMillis {
            UnixMillis(truth.0.saturating_add_signed(self.0.lock().wall))
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn clock_does_not_jump_when_its_rate_changes() {
            let second = Duration::from_secs(1);
            let mut drift = Drift { rate: 1_100_000, ..Drift::default() };
            assert_eq!(drift.reading(second * 10), second * 11);
            drift.since = (second * 10, second * 11);
            drift.rate = 500_000;
            assert_eq!(drift.reading(second * 12), second * 12);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn describe_wrong_clocks(clocks: &[u64]) -> Vec<(usize, String)> {
        let clocks: Vec<_> = clocks.iter().map(|at| UnixMillis(*at)).enumerate().collect();
        wrong_clocks(&clocks).into_iter().map(|(member, offset)| (member, offset.to_string())).collect()
    }

    #[test]
    fn member_with_a_wrong_clock_is_reported() {
        let now = 1_000_000 * HOUR;
        assert_eq!(describe_wrong_clocks(&[]), []);
        assert_eq!(describe_wrong_clocks(&[now]), []);
        assert_eq!(
            describe_wrong_clocks(&[now, now + 20_000, now - 5_000]),
            [],
            "answers come at different moments"
        );
        assert_eq!(describe_wrong_clocks(&[now, now + 24 * HOUR, now]), [(1, "24 h ahead of".into())]);
        assert_eq!(describe_wrong_clocks(&[now, now, now, now - 960 * HOUR]), [(3, "40 days behind".into())]);
        let both = describe_wrong_clocks(&[now, now + 60_000]);
        assert_eq!(both, [(0, "60 s behind".into()), (1, "60 s ahead of".into())]);
    }
}
