//! The requests that wait for changes of values. Watches share them, so idle watches need few threads and connections.

use crate::Error;
use keyraft_client::clock::Clock;
use keyraft_client::domain::Revision;
use keyraft_client::protocol::{ChangePage, Position, ValueChange};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

/// This many prefixes have a poll of their own. The watches of all others share the poll of the empty prefix, which also
/// reads values that nobody watches.
const OWN_POLLS_MAX: usize = 8;
/// How long a member waits for a change. A poll cannot be interrupted, so its thread outlives the last watch by this time.
const POLL_WAIT: Duration = Duration::from_secs(3);
/// A poll that fails takes at least this long, so that callers can repeat it without a pause.
const FAILURE_TIME_MIN: Duration = Duration::from_millis(250);

/// How a poll has ended.
pub(crate) type Outcome = Result<Arc<ChangePage>, Error>;

/// Why the wait of a watch has ended.
pub(crate) enum WaitEnd {
    Polled(Outcome),
    /// The shared request says nothing certain about this watch's position or prefix, so the watch has to send its own.
    Undecided,
}

/// The polls of one partition, by their prefixes. Each has a thread, which ends when no watch waits for it.
#[derive(Clone, Default)]
pub(crate) struct LongPolls(Arc<Mutex<BTreeMap<String, LongPoll>>>);

struct LongPoll {
    /// Where the present request begins, if it waits. A watch that is behind it would get its changes late.
    waits_after: Option<Position>,
    waiters: Vec<Weak<Mutex<Waiter>>>,
}

/// A watch that has returned all changes that it knows. It waits until its wait has an end, or it is dropped.
pub(crate) struct Waiter {
    prefix: String,
    /// It advances while only other values change, so that an idle watch does not become too old.
    pub position: Position,
    pub end: Option<WaitEnd>,
    pub waker: Waker,
}

/// Orders positions. One without a name follows all changes of its revision.
fn order(position: &Position) -> (Revision, bool, Option<&str>) {
    (position.revision, position.name.is_none(), position.name.as_deref())
}

/// True if a watch of this prefix at this position has yet to report the change.
pub(crate) fn is_unreported(change: &ValueChange, prefix: &str, position: &Position) -> bool {
    change.name.starts_with(prefix) && (change.revision, false, Some(change.name.as_str())) > order(position)
}

impl Waiter {
    /// Takes the outcome of a request for the changes after a position. True if that ends the wait.
    fn offer(&mut self, after: &Position, outcome: &Outcome) -> bool {
        let is_wanted = |change: &ValueChange| is_unreported(change, &self.prefix, &self.position);
        match outcome {
            Ok(_) if order(&self.position) < order(after) => {}
            // A restore can lower the revisions. Only the watch's own request shows whether it is from before that.
            Ok(page) if page.next.revision < self.position.revision => self.end = Some(WaitEnd::Undecided),
            Ok(page) if !page.changes.iter().any(is_wanted) => {
                if order(&page.next) > order(&self.position) {
                    self.position = page.next.clone();
                }
            }
            Err(Error::RevisionTooOld(_) | Error::ForeignRevision(_)) => self.end = Some(WaitEnd::Undecided),
            _ => self.end = Some(WaitEnd::Polled(outcome.clone())),
        }
        self.end.is_some()
    }
}

impl LongPolls {
    /// Lets a watch wait for the changes after a position that the group has accepted. None if the poll is ahead, so that
    /// the watch has to fetch changes itself first. `fetch` gets a prefix, a position and the time to wait.
    pub fn join(
        &self,
        (prefix, position): (&str, &Position),
        has_failed: bool,
        fetch: impl Fn(&str, Position, Duration) -> Result<ChangePage, Error> + Send + 'static,
    ) -> Result<Option<Arc<Mutex<Waiter>>>, Error> {
        let waker = Waker::noop().clone();
        let waiter = Waiter { prefix: prefix.into(), position: position.clone(), end: None, waker };
        let waiter = Arc::new(Mutex::new(waiter));
        let mut polls = self.0.lock();
        let prefix = if polls.len() < OWN_POLLS_MAX || polls.contains_key(prefix) { prefix } else { "" };
        if let Some(poll) = polls.get_mut(prefix) {
            if poll.waits_after.as_ref().is_some_and(|after| order(position) < order(after)) {
                return Ok(None);
            }
            poll.waiters.push(Arc::downgrade(&waiter));
            return Ok(Some(waiter));
        }
        // After a failure, the request does not wait, and so every watch can join it. Otherwise those that are behind
        // would occupy the threads for calls until the group answers again.
        let (wait, waits_after) =
            if has_failed { (Duration::ZERO, None) } else { (POLL_WAIT, Some(position.clone())) };
        let (all, polled, after) = (self.clone(), prefix.to_owned(), position.clone());
        std::thread::Builder::new()
            .name("keyraft-watch".into())
            .spawn(move || all.run(&polled, Some((after, wait)), fetch))
            .map_err(|error| {
                Error::Unavailable(format!("no thread can be started for the watch: {error}"))
            })?;
        polls.insert(prefix.into(), LongPoll { waits_after, waiters: vec![Arc::downgrade(&waiter)] });
        Ok(Some(waiter))
    }

    fn run(
        &self,
        prefix: &str,
        mut request: Option<(Position, Duration)>,
        fetch: impl Fn(&str, Position, Duration) -> Result<ChangePage, Error>,
    ) {
        while let Some((after, wait)) = request {
            let earliest_failure = Clock.now() + FAILURE_TIME_MIN;
            let outcome = fetch(prefix, after.clone(), wait).map(Arc::new);
            if outcome.is_err() {
                std::thread::sleep(earliest_failure.saturating_duration_since(Clock.now()));
            }
            let (wakers, next) = self.distribute(prefix, &after, &outcome);
            wakers.into_iter().for_each(Waker::wake);
            request = next.map(|after| (after, POLL_WAIT));
        }
    }

    /// Returns the wakers of the watches whose wait has ended, and the earliest position of the others.
    fn distribute(
        &self,
        prefix: &str,
        after: &Position,
        outcome: &Outcome,
    ) -> (Vec<Waker>, Option<Position>) {
        let (mut polls, mut wakers, mut waiters) = (self.0.lock(), Vec::new(), Vec::new());
        let mut earliest: Option<Position> = None;
        for shared in polls.remove(prefix).iter().flat_map(|poll| &poll.waiters).filter_map(Weak::upgrade) {
            let mut waiter = shared.lock();
            if waiter.offer(after, outcome) {
                wakers.push(waiter.waker.clone());
                continue;
            }
            if earliest.as_ref().is_none_or(|earliest| order(&waiter.position) < order(earliest)) {
                earliest = Some(waiter.position.clone());
            }
            waiters.push(Arc::downgrade(&shared));
        }
        if earliest.is_some() {
            polls.insert(prefix.into(), LongPoll { waits_after: earliest.clone(), waiters });
        }
        (wakers, earliest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(revision: u64, name: Option<&str>) -> Position {
        Position { revision: Revision(revision), name: name.map(Into::into) }
    }

    #[test]
    fn waiter_takes_its_own_changes_and_advances_over_others() {
        let change = |name: &str| ValueChange {
            name: name.into(),
            revision: Revision(7),
            value: None,
            ends_revision: false,
        };
        let next = at(7, Some("b/2"));
        let page = ChangePage { changes: vec![change("a/1"), change("b/2")], next: next.clone() };
        let outcome = Ok(Arc::new(page));
        for (prefix, position, expected) in [
            ("a/", at(5, None), (true, at(5, None))),
            ("b/", at(7, Some("b/1")), (true, at(7, Some("b/1")))),
            ("a/", at(7, Some("a/1")), (false, next.clone())),
            ("c/", at(5, None), (false, next.clone())),
            ("b/", at(7, None), (false, at(7, None))),
            // No member has accepted this position.
            ("c/", at(8, None), (true, at(8, None))),
            // The page says nothing about revision 5.
            ("a/", at(4, None), (false, at(4, None))),
            ("c/", at(5, Some("c/1")), (false, at(5, Some("c/1")))),
        ] {
            let waker = Waker::noop().clone();
            let mut waiter = Waiter { prefix: prefix.into(), position, end: None, waker };
            assert_eq!((waiter.offer(&at(5, None), &outcome), waiter.position), expected, "{prefix}");
        }
    }
}
