//! The changes that a watch has received and not yet returned, and what it may claim after each of them.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::{Duration, Instant};

use keyraft_client::clock::{BootTime, Clock};
use keyraft_client::domain::Revision;
use keyraft_client::protocol::{self, ChangePage, Position};

use crate::{ChangeBatch, Error, ValueChange};

/// With this many unread changes or bytes, a watch gets no further page until its caller has caught up.
const UNREAD_MAX: usize = 1024;
const UNREAD_MAX_BYTES: usize = 1 << 20;

/// A reading of both clocks. Only the boot clock counts the time in which the machine was suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Moment {
    pub instant: Instant,
    pub boot: BootTime,
}

impl Moment {
    pub fn age(self) -> Duration {
        Clock.boot().0.saturating_sub(self.boot.0)
    }
}

/// A page, and when its request was sent. If it is complete, it has every change that was acknowledged before then.
pub(super) struct Fetched {
    pub page: ChangePage,
    pub sent: Moment,
}

/// The names that a watch reports.
#[derive(Clone, Debug)]
pub(super) enum Selection {
    Prefix(String),
    Name(String),
}

impl Selection {
    /// Requests know only prefixes.
    pub fn prefix(&self) -> &str {
        let (Self::Prefix(prefix) | Self::Name(prefix)) = self;
        prefix
    }

    fn contains(&self, name: &str) -> bool {
        match self {
            Self::Prefix(prefix) => name.starts_with(prefix),
            Self::Name(own) => name == own,
        }
    }
}

/// Why a shared poll no longer serves a watch.
#[derive(Debug)]
pub(super) enum Detached {
    /// The watch is full, or the shared request says nothing certain about its position or prefix.
    MustFetch,
    /// None if nobody was waiting. A caller who comes later wants to know whether the group answers then.
    Failed(Option<Error>),
}

pub(super) struct Inbox {
    pub selection: Selection,
    /// Everything up to here is unread or returned. It advances while only other values change, so that an idle watch does
    /// not become too old.
    pub received: Position,
    pub returned: Position,
    /// Every change that was acknowledged before this was returned.
    pub confirmed: Option<Moment>,
    unread: VecDeque<Unread>,
    unread_bytes: usize,
    pub detached: Option<Detached>,
    /// Set while a caller waits.
    pub waker: Option<Waker>,
    /// True if that caller is also woken by a page without changes.
    pub wakes_when_idle: bool,
}

/// A change, and what holds once it is returned.
struct Unread {
    change: ValueChange,
    position: Position,
    confirmed: Option<Moment>,
}

/// Orders positions. One without a name follows all changes of its revision.
pub(super) fn order(position: &Position) -> (Revision, bool, Option<&str>) {
    (position.revision, position.name.is_none(), position.name.as_deref())
}

fn bytes(change: &ValueChange) -> usize {
    change.value.as_ref().map_or(0, |value| value.data().len())
}

impl Inbox {
    pub fn new(selection: Selection, position: Position) -> Self {
        Self {
            selection,
            received: position.clone(),
            returned: position,
            confirmed: None,
            unread: VecDeque::new(),
            unread_bytes: 0,
            detached: None,
            waker: None,
            wakes_when_idle: false,
        }
    }

    /// Takes the outcome of a shared request for the changes after a position. Returns the waker of a caller with news.
    pub fn offer(&mut self, after: &Position, outcome: &Result<Fetched, Error>) -> Option<Waker> {
        match outcome {
            Ok(_) if order(&self.received) < order(after) => return None,
            // A restore can lower the revisions. Only the watch's own request shows whether it is from before that.
            Ok(fetched) if fetched.page.next.revision < self.received.revision => {
                self.detached = Some(Detached::MustFetch);
            }
            Ok(fetched) => {
                self.accept(fetched);
                if self.unread.len() >= UNREAD_MAX || self.unread_bytes >= UNREAD_MAX_BYTES {
                    self.detached = Some(Detached::MustFetch);
                }
            }
            Err(Error::RevisionTooOld(_) | Error::ForeignRevision(_)) => {
                self.detached = Some(Detached::MustFetch)
            }
            Err(error) => self.detached = Some(Detached::Failed(self.waker.is_some().then(|| error.clone()))),
        }
        let has_news = self.wakes_when_idle || self.detached.is_some() || !self.unread.is_empty();
        self.waker.take_if(|_| has_news)
    }

    /// Takes a page that begins at what was received, or before it.
    pub fn accept(&mut self, Fetched { page, sent }: &Fetched) {
        let is_new = |change: &&protocol::ValueChange| {
            self.selection.contains(&change.name)
                && (change.revision, false, Some(change.name.as_str())) > order(&self.received)
        };
        for change in page.changes.iter().filter(is_new) {
            let unread =
                Unread { change: ValueChange::new(change), position: change.position(), confirmed: None };
            self.unread_bytes += bytes(&unread.change);
            self.unread.push_back(unread);
        }
        if order(&page.next) > order(&self.received) {
            self.received.clone_from(&page.next);
        }
        let (position, confirmed) = match self.unread.back_mut() {
            Some(last) => (&mut last.position, &mut last.confirmed),
            None => (&mut self.returned, &mut self.confirmed),
        };
        position.clone_from(&self.received);
        *confirmed = (*confirmed).max(page.is_complete().then_some(*sent));
    }

    pub fn take_change(&mut self) -> Option<ValueChange> {
        let Unread { change, position, confirmed } = self.unread.pop_front()?;
        self.unread_bytes -= bytes(&change);
        self.returned = position;
        self.confirmed = self.confirmed.max(confirmed);
        Some(change)
    }

    /// None also while a further change of the oldest unread revision may follow.
    pub fn take_batch(&mut self) -> Option<ChangeBatch> {
        let revision = self.unread.front()?.change.revision;
        if self.received.complete_up_to() < revision.inner() {
            return None;
        }
        let count = self.unread.iter().take_while(|unread| unread.change.revision == revision).count();
        Some(ChangeBatch { revision, changes: (0..count).filter_map(|_| self.take_change()).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_client::limits::VALUE_PAGE_MAX;

    fn at(revision: u64, name: Option<&str>) -> Position {
        Position { revision: Revision(revision), name: name.map(Into::into) }
    }

    /// Deletions with the revision of `next`.
    fn page(names: &[&str], next: Position) -> Fetched {
        let change = |name: &&str| protocol::ValueChange {
            name: (*name).into(),
            revision: next.revision,
            value: None,
            ends_revision: next.name.is_none() && names.last() == Some(name),
        };
        let changes = names.iter().map(change).collect();
        Fetched {
            page: ChangePage { changes, next },
            sent: Moment { instant: Clock.now(), boot: Clock.boot() },
        }
    }

    fn waiting(prefix: &str, position: Position) -> Inbox {
        Inbox { waker: Some(Waker::noop().clone()), ..Inbox::new(Selection::Prefix(prefix.into()), position) }
    }

    #[test]
    fn watch_takes_its_own_changes_and_advances_over_others() {
        let next = at(7, Some("b/2"));
        let outcome = Ok(page(&["a/1", "b/2"], next.clone()));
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
            let mut inbox = waiting(prefix, position);
            assert_eq!((inbox.offer(&at(5, None), &outcome).is_some(), inbox.returned), expected, "{prefix}");
        }
    }

    #[test]
    fn batch_and_confirmation_wait_for_the_rest_of_a_revision() {
        let mut inbox = waiting("a/", at(5, None));
        let names: Vec<_> = (0..VALUE_PAGE_MAX).map(|number| format!("a/{number:03}")).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        let middle = at(7, names.last().copied());
        inbox.accept(&page(&names, middle.clone()));
        assert_eq!(inbox.take_batch(), None);

        // The rest has none of this watch's names.
        let rest = page(&["b"], at(7, None));
        let sent = rest.sent;
        assert!(inbox.offer(&middle, &Ok(rest)).is_some());
        assert_eq!((inbox.confirmed, &inbox.returned), (None, &at(5, None)));
        assert_eq!(inbox.take_batch().map(|batch| batch.changes.len()), Some(VALUE_PAGE_MAX));
        assert_eq!((inbox.confirmed, &inbox.returned), (Some(sent), &at(7, None)));

        // A full page may be followed by changes that were acknowledged before its request.
        inbox.accept(&page(&names, at(8, None)));
        assert!(inbox.take_batch().is_some());
        assert_eq!(inbox.confirmed, Some(sent));
    }

    #[test]
    fn unread_changes_are_bounded_and_an_unnoticed_outage_is_not_reported() {
        let mut inbox = waiting("", at(0, None));
        for revision in 1..=UNREAD_MAX as u64 {
            assert!(inbox.detached.is_none());
            inbox.offer(&at(revision - 1, None), &Ok(page(&["a"], at(revision, None))));
        }
        assert!(matches!(inbox.detached, Some(Detached::MustFetch)));

        let (mut inbox, outage) = (waiting("", at(0, None)), Err(Error::Unavailable("no quorum".into())));
        inbox.offer(&at(0, None), &outage);
        assert!(matches!(inbox.detached, Some(Detached::Failed(Some(_)))));
        inbox.offer(&at(0, None), &outage);
        assert!(matches!(inbox.detached, Some(Detached::Failed(None))));
    }
}
