//! The requests that wait for changes of values. Watches share them, so they need few threads and connections. A watch
//! stays with its poll while its caller handles a change, so the next request is sent at once, and serves all again.

use super::inbox::{Fetched, Inbox, order};
use crate::Error;
use crate::calls::waiting::start_thread;
use keyraft_client::clock::Clock;
use keyraft_client::protocol::Position;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

/// This many prefixes have a poll of their own. The watches of all others share the poll of the empty prefix, which also
/// reads values that nobody watches.
const OWN_POLLS_MAX: usize = 8;
/// How long a member waits for a change. An idle watch is confirmed this often. A poll cannot be interrupted, so its
/// thread outlives the last watch by this time.
const POLL_WAIT: Duration = Duration::from_secs(1);
/// A poll that fails takes at least this long, so that callers can repeat it without a pause.
const FAILURE_TIME_MIN: Duration = Duration::from_millis(250);

/// The polls of one partition, by their prefixes. Each has a thread, which ends when it serves no watch.
#[derive(Clone, Default)]
pub(super) struct LongPolls(Arc<Mutex<BTreeMap<String, LongPoll>>>);

struct LongPoll {
    /// Where the present request begins, if it waits. A watch that is behind it would get its changes late.
    waits_after: Option<Position>,
    inboxes: Vec<Weak<Mutex<Inbox>>>,
}

impl LongPolls {
    /// Fills an inbox, whose position the group has accepted, until it is detached or dropped. False if the poll is ahead,
    /// so that the watch has to fetch changes itself first. `fetch` gets a prefix, a position and the time to wait.
    pub fn join(
        &self,
        inbox: &Arc<Mutex<Inbox>>,
        has_failed: bool,
        fetch: impl Fn(&str, Position, Duration) -> Result<Fetched, Error> + Send + 'static,
    ) -> Result<bool, Error> {
        let mut polls = self.0.lock();
        let own = inbox.lock();
        let (prefix, position) = (own.selection.prefix(), &own.received);
        let prefix = if polls.len() < OWN_POLLS_MAX || polls.contains_key(prefix) { prefix } else { "" };
        if let Some(poll) = polls.get_mut(prefix) {
            if poll.waits_after.as_ref().is_some_and(|after| order(position) < order(after)) {
                return Ok(false);
            }
            poll.inboxes.push(Arc::downgrade(inbox));
            return Ok(true);
        }
        // After a failure, the request does not wait, and so every watch can join it. Otherwise those that are behind
        // would occupy the threads for calls until the group answers again.
        let (wait, waits_after) =
            if has_failed { (Duration::ZERO, None) } else { (POLL_WAIT, Some(position.clone())) };
        let (all, polled, after) = (self.clone(), prefix.to_owned(), position.clone());
        start_thread("keyraft-watch", move || all.run(&polled, Some((after, wait)), fetch))?;
        polls.insert(prefix.into(), LongPoll { waits_after, inboxes: vec![Arc::downgrade(inbox)] });
        Ok(true)
    }

    fn run(
        &self,
        prefix: &str,
        mut request: Option<(Position, Duration)>,
        fetch: impl Fn(&str, Position, Duration) -> Result<Fetched, Error>,
    ) {
        while let Some((after, wait)) = request {
            let earliest_failure = Clock.now() + FAILURE_TIME_MIN;
            let outcome = fetch(prefix, after.clone(), wait);
            if outcome.is_err() {
                std::thread::sleep(earliest_failure.saturating_duration_since(Clock.now()));
            }
            let (wakers, next) = self.distribute(prefix, &after, &outcome);
            wakers.into_iter().for_each(Waker::wake);
            // On a busy machine, the callers that were just woken go before the next request.
            std::thread::yield_now();
            request = next.map(|after| (after, POLL_WAIT));
        }
    }

    /// Returns the wakers of the watches with news, and the earliest position of those that stay.
    fn distribute(
        &self,
        prefix: &str,
        after: &Position,
        outcome: &Result<Fetched, Error>,
    ) -> (Vec<Waker>, Option<Position>) {
        let (mut polls, mut wakers, mut inboxes) = (self.0.lock(), Vec::new(), Vec::new());
        let mut earliest: Option<Position> = None;
        for shared in polls.remove(prefix).iter().flat_map(|poll| &poll.inboxes).filter_map(Weak::upgrade) {
            let mut inbox = shared.lock();
            wakers.extend(inbox.offer(after, outcome));
            if inbox.detached.is_some() {
                continue;
            }
            if earliest.as_ref().is_none_or(|earliest| order(&inbox.received) < order(earliest)) {
                earliest = Some(inbox.received.clone());
            }
            inboxes.push(Arc::downgrade(&shared));
        }
        if earliest.is_some() {
            polls.insert(prefix.into(), LongPoll { waits_after: earliest.clone(), inboxes });
        }
        (wakers, earliest)
    }
}
