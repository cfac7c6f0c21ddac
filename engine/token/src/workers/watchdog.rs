//! Tracks the calls that are in progress at the token, and detects those that hang.

use crate::{Pace, Result, TokenError, TokenTimeouts};
use keyraft_core::clock::Clock;
use parking_lot::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};

/// A task may exceed its timeout by this factor while other tasks still return from the token. Some tokens
/// process one call at a time, so the factor covers as many tasks as can be queued there.
const TOKEN_TURNS_MAX: u32 = 8;
/// Tasks that may start after an overdue task and return before it, until the token counts as hung.
const TOKEN_OVERTAKEN_MAX: u32 = 64;
/// Timeout of a search over all objects in a token.
const TOKEN_SEARCH: Duration = Duration::from_secs(120);

/// The kind of a call, which determines its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// An operation with a key, or anything that is as fast.
    Use,
    HealthCheck,
    /// Creating or deleting one object.
    Write,
    /// Generating keys, and signatures that take as long.
    Generate,
    /// Generating an RSA key of more than 4,096 bits, or a transport key, which all members do at once.
    GenerateLarge,
    /// Searching the whole token.
    Search,
    /// A sequence of calls that are counted separately.
    Batch,
}

impl Work {
    pub fn pace(self) -> Pace {
        match self {
            Self::Generate => Pace::Slow,
            Self::GenerateLarge => Pace::Slowest,
            Self::Use | Self::HealthCheck | Self::Write | Self::Search | Self::Batch => Pace::Quick,
        }
    }

    fn limit(self, timeouts: TokenTimeouts) -> Option<Duration> {
        match self {
            Self::Use => Some(timeouts.use_key),
            Self::HealthCheck => Some(timeouts.health_check()),
            Self::Write => Some(timeouts.write),
            Self::Generate => Some(timeouts.generate),
            Self::GenerateLarge => Some(timeouts.generate_large()),
            Self::Search => Some(timeouts.open.max(TOKEN_SEARCH)),
            Self::Batch => None,
        }
    }
}

#[derive(Clone, Copy)]
struct Running {
    number: u64,
    work: Work,
    limit: Option<Duration>,
    since: Instant,
    /// How long it has waited for a longer call. This does not count against its timeout.
    waited: Duration,
    /// The number of calls that started later and have returned.
    overtaken: u32,
    /// It was found to hang. This only ends when it returns.
    hangs: bool,
}

#[derive(Default)]
struct Inner {
    next: u64,
    running: Vec<Running>,
    /// The number of calls that have returned, except health checks: those may succeed while all other calls
    /// hang.
    ended: u64,
    /// That number at the last check, and the last time a check found that it had increased.
    last_progress: (u64, Option<Instant>),
}

#[derive(Default)]
pub(crate) struct RunningCalls {
    pub timeouts: TokenTimeouts,
    inner: Mutex<Inner>,
    /// While a call hangs: how long it had been in progress when this was detected.
    hangs: watch::Sender<Option<Duration>>,
    /// Notified when an error suggests that the token is broken.
    pub failure_suspected: Notify,
}

/// A call in progress, until this is dropped.
pub(crate) struct Call<'a> {
    calls: &'a RunningCalls,
    number: u64,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let mut inner = self.calls.inner.lock();
        let Some(index) = inner.running.iter().position(|running| running.number == self.number) else {
            return;
        };
        if inner.running.swap_remove(index).work == Work::HealthCheck {
            return;
        }
        inner.ended += 1;
        for earlier in inner.running.iter_mut().filter(|running| running.number < self.number) {
            earlier.overtaken = earlier.overtaken.saturating_add(1);
        }
    }
}

impl RunningCalls {
    pub fn new(timeouts: TokenTimeouts) -> Self {
        Self { timeouts, ..Self::default() }
    }

    /// Registers a call.
    pub fn begin(&self, work: Work, now: Instant) -> Call<'_> {
        let mut inner = self.inner.lock();
        let number = inner.next;
        inner.next += 1;
        inner.running.push(Running {
            number,
            work,
            limit: work.limit(self.timeouts),
            since: now,
            waited: Duration::ZERO,
            overtaken: 0,
            hangs: false,
        });
        Call { calls: self, number }
    }

    /// Registers a step of an operation that creates keys: an import, or a test of the token. It can take many calls of
    /// the library, so the operation must not count as hanging before the timeout of a write.
    pub fn begin_write(&self) -> Call<'_> {
        self.begin(Work::Write, Clock.now())
    }

    /// Returns how long a hanging call has been in progress, if there is one, and notifies those who wait for
    /// the token.
    pub fn check_hanging(&self, now: Instant) -> Option<Duration> {
        let overdue = {
            let mut inner = self.inner.lock();
            if inner.last_progress.0 != inner.ended {
                inner.last_progress = (inner.ended, Some(now));
            }
            let last_return = inner.last_progress.1;
            overdue(&mut inner.running, last_return, now)
        };
        self.hangs.send_if_modified(|hangs| {
            let changed = hangs.is_some() != overdue.is_some();
            *hangs = overdue;
            changed
        });
        overdue
    }

    /// The timeout of this kind of call, if one is in progress.
    pub fn limit_of_running(&self, work: Work) -> Option<Duration> {
        self.inner.lock().running.iter().find(|call| call.work == work)?.limit
    }

    /// Refuses new calls while one hangs, because they would hang too.
    pub fn refuse_hanging(&self) -> Result<()> {
        match *self.hangs.borrow() {
            Some(time) => Err(TokenError::Hangs(time.as_secs())),
            None => Ok(()),
        }
    }

    /// True if a call was hanging at the last check.
    pub fn is_hung(&self) -> bool {
        self.hangs.borrow().is_some()
    }

    /// Notifies when a call hangs.
    pub fn hangs(&self) -> watch::Receiver<Option<Duration>> {
        self.hangs.subscribe()
    }
}

/// The longest time among the calls that exceed their timeout, if no call returns any more. `last_return` is the
/// last time one returned. Some tokens process one call at a time, so calls that wait for a long one are not
/// counted as hanging.
fn overdue(running: &mut [Running], last_return: Option<Instant>, now: Instant) -> Option<Duration> {
    let is_writing = running
        .iter()
        .any(|call| call.work == Work::Write && call.limit.is_some_and(|limit| now < call.since + limit));
    let mut longest = None;
    for index in 0..running.len() {
        let call = running[index];
        let Some(limit) = call.limit.filter(|limit| now >= call.since + *limit) else { continue };
        let waiting = wait_for_longer_call(&call, limit, running, now);
        let call = &mut running[index];
        call.waited = call.waited.max(waiting.unwrap_or_default());
        let time = now.saturating_duration_since(call.since + call.waited);
        // Operations that each import a key take turns, and one turn can exceed the timeout of the others.
        let last_return = if is_writing && call.work == Work::Use { Some(now) } else { last_return };
        call.hangs = waiting.is_none() && time >= limit && !may_be_queued(call, limit, last_return, now);
        longest = longest.max(call.hangs.then_some(time));
    }
    longest
}

/// How long a call has run beside a longer one that is still within its timeout. One that began after the call's
/// own timeout does not count, or a series of them would hide a hang for ever.
fn wait_for_longer_call(
    call: &Running,
    limit: Duration,
    running: &[Running],
    now: Instant,
) -> Option<Duration> {
    let longer = running.iter().filter(|other| {
        // The health check is as fast as an operation, but may have to wait longer.
        let longer = other.limit.filter(|longer| *longer > limit && other.work != Work::HealthCheck);
        longer.is_some_and(|longer| other.since <= call.since + limit && now < other.since + longer)
    });
    longer.map(|other| now.saturating_duration_since(other.since.max(call.since))).max()
}

/// True if a call may be late because others are processed first by a slow token. This is limited, because a
/// single session can hang while others work.
fn may_be_queued(call: &Running, limit: Duration, last_return: Option<Instant>, now: Instant) -> bool {
    !call.hangs
        && last_return.is_some_and(|last_return| now < last_return + limit)
        && now < call.since + call.waited + limit * TOKEN_TURNS_MAX
        && call.overtaken < TOKEN_OVERTAKEN_MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::limits;

    const MOMENT: Duration = Duration::from_millis(1);

    #[test]
    fn call_past_its_limit_hangs_until_it_returns() {
        let (calls, start) = (RunningCalls::default(), Clock.now());
        let call = calls.begin(Work::Use, start);
        let _batch = calls.begin(Work::Batch, start);
        assert_eq!(calls.check_hanging(start + limits::ATTEMPT - MOMENT), None);
        assert!(calls.refuse_hanging().is_ok());
        assert_eq!(calls.check_hanging(start + limits::ATTEMPT), Some(limits::ATTEMPT));
        assert!(matches!(calls.refuse_hanging(), Err(TokenError::Hangs(_))));
        assert!(calls.hangs().borrow().is_some());
        drop(call);
        assert_eq!(calls.check_hanging(start + limits::ATTEMPT * 2), None);
        assert!(calls.refuse_hanging().is_ok());
    }

    #[test]
    fn each_kind_of_call_hangs_at_its_configured_timeout() {
        let [use_key, write, generate, open] = [1, 40, 90, 200].map(Duration::from_secs);
        let (calls, start) =
            (RunningCalls::new(TokenTimeouts { use_key, write, generate, open }), Clock.now());
        for (work, limit) in
            [(Work::Use, use_key), (Work::Write, write), (Work::Generate, generate), (Work::Search, open)]
        {
            let _call = calls.begin(work, start);
            assert_eq!(calls.check_hanging(start), None);
            assert_eq!(calls.check_hanging(start + limit - MOMENT), None, "{work:?}");
            assert_eq!(calls.check_hanging(start + limit), Some(limit), "{work:?}");
        }
    }

    #[test]
    fn calls_waiting_for_a_key_generation_do_not_hang() {
        let (calls, start) = (RunningCalls::default(), Clock.now());
        let _generate = calls.begin(Work::Generate, start);
        let _use = calls.begin(Work::Use, start + MOMENT);
        assert_eq!(calls.check_hanging(start + limits::ATTEMPT * 2), None);
        let late = start + limits::GENERATE_ATTEMPT;
        assert_eq!(calls.check_hanging(late), Some(limits::GENERATE_ATTEMPT));
    }

    #[test]
    fn wait_for_a_key_generation_does_not_count_once_that_has_returned() {
        for work in [Work::Use, Work::Write, Work::HealthCheck] {
            let (calls, start) = (RunningCalls::default(), Clock.now());
            let limit = work.limit(calls.timeouts).expect("has a timeout");
            let generate = calls.begin(Work::GenerateLarge, start);
            let _waits = calls.begin(work, start);
            let returned = start + calls.timeouts.generate_large() - MOMENT;
            assert_eq!(calls.check_hanging(returned), None, "{work:?}");
            drop(generate);
            assert_eq!(calls.check_hanging(returned), None, "{work:?}");
            let _next = calls.begin(Work::GenerateLarge, returned);
            assert_eq!(calls.check_hanging(returned + limit - MOMENT), None, "{work:?}");
            assert_eq!(calls.check_hanging(returned + limit), Some(limit), "{work:?}");
        }
    }

    #[test]
    fn quick_key_generation_excuses_no_more_than_its_own_time() {
        let (calls, start) = (RunningCalls::default(), Clock.now());
        let (_hangs, end) = (calls.begin(Work::Use, start), start + limits::ATTEMPT);
        for _ in 0..TOKEN_OVERTAKEN_MAX {
            drop(calls.begin(Work::Use, start));
        }
        let generate = calls.begin(Work::Generate, end - MOMENT);
        assert_eq!(calls.check_hanging(end), None);
        drop(generate);
        assert_eq!(calls.check_hanging(end + MOMENT), Some(limits::ATTEMPT));
    }

    #[test]
    fn health_check_does_not_excuse_hanging_calls() {
        let (calls, start) = (RunningCalls::default(), Clock.now());
        let _use = calls.begin(Work::Use, start);
        let _health_check = calls.begin(Work::HealthCheck, start);
        assert_eq!(calls.check_hanging(start + limits::ATTEMPT), Some(limits::ATTEMPT));
    }

    #[test]
    fn later_key_generation_does_not_excuse_hanging_calls() {
        let (calls, start) = (RunningCalls::default(), Clock.now());
        let _use = calls.begin(Work::Use, start);
        let _later = calls.begin(Work::Generate, start + limits::ATTEMPT + MOMENT);
        let now = start + limits::ATTEMPT + MOMENT * 2;
        assert_eq!(calls.check_hanging(now), Some(limits::ATTEMPT + MOMENT * 2));
    }

    #[test]
    fn slow_token_does_not_hang_while_calls_return() {
        let (calls, start) = (RunningCalls::default(), Clock.now());
        let _waits = calls.begin(Work::Use, start);
        let step = limits::ATTEMPT / 2;
        for step_number in 1..TOKEN_TURNS_MAX * 2 {
            drop(calls.begin(Work::Use, start));
            assert_eq!(calls.check_hanging(start + step * step_number), None, "step {step_number}");
        }
        // By now it would have been processed.
        drop(calls.begin(Work::Use, start));
        let late = limits::ATTEMPT * TOKEN_TURNS_MAX;
        assert_eq!(calls.check_hanging(start + late), Some(late));
    }

    #[test]
    fn operations_may_take_turns_to_import_their_keys() {
        let (calls, start) = (RunningCalls::default(), Clock.now());
        let _last = calls.begin(Work::Use, start);
        let (turn, end) = (limits::IMPORT - MOMENT, start + limits::ATTEMPT * TOKEN_TURNS_MAX);
        for begin in [start, start + turn, start + turn * 2] {
            let _import = calls.begin(Work::Write, begin);
            assert_eq!(calls.check_hanging(begin), None);
            assert_eq!(calls.check_hanging(begin + turn), None);
        }
        // A series of writes does not hide a hang for ever.
        let late = end + turn;
        let _import = calls.begin(Work::Write, late - MOMENT);
        assert_eq!(calls.check_hanging(late), Some(end - start));
    }

    #[test]
    fn token_hangs_one_attempt_timeout_after_the_last_answer() {
        let (calls, start) = (RunningCalls::default(), Clock.now());
        let _hangs = calls.begin(Work::Use, start);
        drop(calls.begin(Work::Use, start));
        assert_eq!(calls.check_hanging(start + limits::ATTEMPT), None);
        // A successful health check says nothing about the other calls.
        drop(calls.begin(Work::HealthCheck, start));
        assert_eq!(calls.check_hanging(start + limits::ATTEMPT * 2 - MOMENT), None);
        assert_eq!(calls.check_hanging(start + limits::ATTEMPT * 2), Some(limits::ATTEMPT * 2));
        // Neither do calls that return later: the hanging one is still in progress.
        drop(calls.begin(Work::Write, start));
        assert_eq!(calls.check_hanging(start + limits::ATTEMPT * 3), Some(limits::ATTEMPT * 3));
    }

    #[test]
    fn single_hanging_session_is_detected_on_a_fast_token() {
        let (calls, start) = (RunningCalls::default(), Clock.now());
        let _hangs = calls.begin(Work::Use, start);
        for _ in 0..TOKEN_OVERTAKEN_MAX {
            drop(calls.begin(Work::Use, start));
        }
        assert_eq!(calls.check_hanging(start + limits::ATTEMPT - MOMENT), None);
        assert_eq!(calls.check_hanging(start + limits::ATTEMPT), Some(limits::ATTEMPT));
    }
}
