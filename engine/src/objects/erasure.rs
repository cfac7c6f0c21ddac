//! Erases purged objects, and the earlier versions of keys that have lost a permission, from this member's files.

use crate::context::Context;
use crate::raft::ConsensusError;
use keyraft_core::domain::LogIndex;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_state::State;
use keyraft_state::store::is_disk_full;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use tracing::{debug, error, warn};

/// After this time, a member reports an erasure that it cannot complete.
const ERASE_OVERDUE: Duration = Duration::from_secs(10);
/// How often a member rewrites its files for expired and evicted objects.
const ERASE_EXPIRED_INTERVAL: Duration = Duration::from_secs(3600);
/// The shortest time between two such rewrites for purged objects. Each also drops the log.
const ERASE_PURGED_INTERVAL: Duration = Duration::from_secs(60);
/// After an erasure for a locked key, the next one waits this many times as long as it took.
const PAUSE_FACTOR: u32 = 10;

/// The last entries that have left something to erase, the most urgent kind first: a key was locked, an object was purged
/// or has lost a permission, and a kept one has expired.
type Marks = [LogIndex; 3];

fn marks_of(state: &State) -> Marks {
    let (kept, erasure) = (state.deleted().marks(), state.erasure());
    [erasure.locked, kept.purged.max(erasure.restricted), kept.expired]
}

/// Begins anew after a start, because the last process may have been interrupted.
pub(super) async fn erase_unused_envelopes(cx: Arc<Context>) {
    let (mut schedule, mut due_since) = (ErasureSchedule::default(), None);
    loop {
        let marks = cx.state.read(marks_of);
        // Meanwhile the other members receive these entries, so that they need no snapshot.
        sleep(limits::KEPT_CHECK_INTERVAL).await;
        let start = cx.clock.now();
        if !schedule.is_due(marks, start) {
            continue;
        }
        let due = *due_since.get_or_insert(start);
        let result = cx.consensus.erase_up_to(last(marks)).await;
        let why = match &result {
            Ok(true) => {
                schedule.record(marks, start, cx.clock.now());
                due_since = None;
                cx.consensus.set_postponed_erasure(None);
                continue;
            }
            Ok(false) => "a backup or another member still reads an earlier state: let that end".into(),
            Err(error) => error.to_string(),
        };
        if cx.clock.now().saturating_duration_since(due) >= ERASE_OVERDUE {
            report_postponed_erasure(&cx, &why);
        }
        match result {
            Err(ConsensusError::Store(error)) if !is_disk_full(error.kind()) => {
                error!(code = Event::ContentsNotDeleted.code(), %error, "unused envelopes could not be erased");
                report_postponed_erasure(&cx, &why);
                sleep(limits::KEPT_AGING_INTERVAL).await;
            }
            _ => debug!(why, "the erasure of unused envelopes is repeated"),
        }
    }
}

fn report_postponed_erasure(cx: &Context, why: &str) {
    let me = cx.named(cx.me);
    let text =
        format!("{me} cannot erase purged objects and earlier versions of keys from its files yet: {why}");
    if cx.consensus.set_postponed_erasure(Some(text.clone())).is_none() {
        warn!(code = Event::ErasurePostponed.code(), "{text}");
    }
}

fn last(marks: Marks) -> LogIndex {
    marks.into_iter().max().unwrap_or_default()
}

/// Spaces erasures, because each drops the log and rewrites files.
#[derive(Default)]
struct ErasureSchedule {
    erased: LogIndex,
    /// The earliest time for each kind of mark.
    next: [Option<Instant>; 3],
}

impl ErasureSchedule {
    fn is_due(&self, marks: Marks, now: Instant) -> bool {
        marks.into_iter().zip(self.next).any(|(mark, next)| mark > self.erased && next <= Some(now))
    }

    fn record(&mut self, marks: Marks, start: Instant, end: Instant) {
        let pause: Duration =
            (end.saturating_duration_since(start) * PAUSE_FACTOR).min(ERASE_PURGED_INTERVAL);
        let after =
            |kind: usize, pause| (marks[kind] > self.erased).then_some(end + pause).or(self.next[kind]);
        self.next = [after(0, pause), after(1, ERASE_PURGED_INTERVAL), Some(end + ERASE_EXPIRED_INTERVAL)];
        self.erased = last(marks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::Clock;

    #[test]
    fn first_purge_is_erased_at_once_and_the_next_after_an_interval() {
        let (mut schedule, now) = (ErasureSchedule::default(), Clock.now());
        for first in [[0, 0, 1], [0, 2, 1]].map(|marks| marks.map(LogIndex)) {
            assert!(schedule.is_due(first, now));
            schedule.record(first, now, now);
        }
        let times = [now, now + ERASE_PURGED_INTERVAL, now + ERASE_EXPIRED_INTERVAL];
        let due = |marks: [u64; 3]| times.map(|at| schedule.is_due(marks.map(LogIndex), at));
        assert_eq!(due([0, 2, 1]), [false; 3]);
        assert_eq!(due([3, 3, 1]), [true; 3]);
        assert_eq!(due([0, 3, 1]), [false, true, true]);
        assert_eq!(due([0, 2, 3]), [false, false, true]);
    }
}
