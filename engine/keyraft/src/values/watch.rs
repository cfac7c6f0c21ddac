//! Watches values. A watch keeps only its position and its unread changes.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use data_encoding::HEXLOWER;
use futures_core::Stream;
use keyraft_client::clock::Clock;
use keyraft_client::protocol::{Position, check_value_name};
use keyraft_macros::interface;
use parking_lot::Mutex;

use super::handle::{Values, convert, read};
use super::inbox::{Detached, Fetched, Inbox, Moment, Selection};
use crate::calls::{Call, Handle, begin, offload, run, wait, wait_timeout};
use crate::{ChangeBatch, Error, Revision, ValueChange};

/// # Watches
#[interface]
impl Values {
    /// Reports every change of the values whose names begin with `prefix`, after a [`Revision`](crate::Revision) or a
    /// [`WatchPosition`]. To keep a copy of values, [list](Self::list) them, and watch from the listing's revision.
    ///
    /// # Errors
    /// Like [`Watch::recv`]. Members keep the changes of at most an hour, so revision 0 does not mean "all".
    pub async fn watch(&self, call: &Call, prefix: &str, after: WatchPosition) -> Result<Watch, Error> {
        self.begin_watch(call, Selection::Prefix(prefix.into()), Some(after.0)).await
    }

    /// The same for the changes that are made after this call.
    ///
    /// # Errors
    /// Like [`Values::get`].
    pub async fn watch_from_now(&self, call: &Call, prefix: &str) -> Result<Watch, Error> {
        self.begin_watch(call, Selection::Prefix(prefix.into()), None).await
    }

    /// Like [`Values::watch`] for exactly one name. The library also receives the changes of longer names that begin with
    /// it, and drops them, so the audit log records them as read.
    ///
    /// # Errors
    /// Like [`Values::watch`].
    pub async fn watch_name(&self, call: &Call, name: &str, after: WatchPosition) -> Result<Watch, Error> {
        self.begin_watch(call, Selection::Name(name.into()), Some(after.0)).await
    }

    /// The same for the changes that are made after this call.
    ///
    /// # Errors
    /// Like [`Values::get`].
    pub async fn watch_name_from_now(&self, call: &Call, name: &str) -> Result<Watch, Error> {
        self.begin_watch(call, Selection::Name(name.into()), None).await
    }

    /// The first request is the watch's own, because a shared one would not notice a revision from the future.
    async fn begin_watch(
        &self,
        call: &Call,
        names: Selection,
        after: Option<Position>,
    ) -> Result<Watch, Error> {
        if let Selection::Name(name) = &names {
            check_value_name(name).map_err(|invalid| convert(name, invalid.into()))?;
        }
        let first = changes(call, names.prefix(), after.clone(), Duration::ZERO).await?;
        let mut inbox = Inbox::new(names, after.unwrap_or_else(|| first.page.next.clone()));
        inbox.accept(&first);
        Ok(Watch::new(self.clone(), inbox))
    }
}

async fn changes(
    call: &Call,
    prefix: &str,
    after: Option<Position>,
    wait: Duration,
) -> Result<Fetched, Error> {
    let sent = now();
    let page = read(call, async |objects| objects.value_changes(prefix, after, wait).await).await?;
    Ok(Fetched { page, sent })
}

pub(super) fn now() -> Moment {
    Moment { instant: Clock.now(), boot: Clock.boot() }
}

/// The changes of values, from [`Values::watch`]. Each is reported once and in order, also across failovers. That
/// includes expiry, and the changes that the PKCS#11 module and the commands make.
///
/// It is a [`Stream`] of the results of [`Watch::recv_batch`]. The stream continues after [`Error::Unavailable`], and
/// ends after any other error. If a future that waits for a change is dropped, for example by a timeout, nothing is lost.
///
/// The watches of a [`Group`] and its clones wait together, in at most nine threads with a connection each,
/// which end a few seconds after the last watch. Up to eight different prefixes have one of their own. Further ones share
/// a request for all changes of the partition, so the audit log then records reads of values that nobody watches.
///
/// A watch stops reading when it is 1,024 changes or 1 MiB ahead of its caller. If the caller then stays away for longer
/// than the members keep changes, the watch becomes [too old](Error::RevisionTooOld). So does one that has not
/// received a version of a secret before that is deleted or destroyed.
///
/// ```
/// # doc_group::run(async |group| {
/// let values = group.values();
/// values.put("db/user", "shop").await?;
/// let mut watch = values.watch_from_now("db/").await?;
/// values.put("db/password", "first").await?;
/// let revision = values.txn().delete("db/password").delete("db/user").commit().await?;
/// assert_eq!(watch.recv().await?.value.ok_or("is deleted")?.data(), b"first");
///
/// // Another watch, also in another process, continues at its position.
/// let batch = values.watch("db/", watch.position()).await?.recv_batch().await?;
/// assert_eq!((batch.revision, batch.changes.len()), (revision, 2));
/// assert!(batch.changes.iter().all(|change| change.value.is_none()));
/// # Ok(()) });
/// ```
#[interface]
pub(crate) struct Watch {
    values: Values,
    pub(super) inbox: Arc<Mutex<Inbox>>,
    source: Source,
    has_stream_ended: bool,
}

/// Where further changes come from. The watch owns the request, so a caller that stops waiting loses nothing.
enum Source {
    Idle { has_failed: bool },
    SharedPoll,
    OwnRequest(Pin<Box<dyn Future<Output = Result<Fetched, Error>> + Send>>),
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (inbox, mut fields) = (self.inbox.lock(), f.debug_struct("Watch"));
        fields.field("names", &inbox.selection).field("position", &inbox.returned).finish_non_exhaustive()
    }
}

#[interface]
impl Watch {
    /// Waits for the next change, for as long as the group answers. It occupies no thread for calls.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no member with a quorum has answered within the timeout. Call it again, without a
    /// pause: the watch continues where it was. After [`Error::RevisionTooOld`] and [`Error::ForeignRevision`], list the
    /// values again and begin a new watch. [`Error::Refused`] if the client has lost its role, or the member in this
    /// process was stopped.
    pub async fn recv(&mut self) -> Result<ValueChange, Error> {
        poll_fn(|context| self.poll_inbox(context, Inbox::take_change)).await
    }

    /// Waits for the next revision with changes, and returns all of them that were not returned yet. A copy that applies
    /// them together never shows a part of a transaction.
    ///
    /// # Errors
    /// Like [`Watch::recv`].
    pub async fn recv_batch(&mut self) -> Result<ChangeBatch, Error> {
        poll_fn(|context| self.poll_inbox(context, Inbox::take_batch)).await
    }

    /// Like [`Watch::recv`], but returns None if no change arrives in this time. That does not prove that there is none.
    ///
    /// # Errors
    /// Like [`Watch::recv`].
    #[blocking_only]
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<ValueChange>, Error> {
        wait_timeout(timeout, self.recv()).transpose()
    }

    /// The same for [`Watch::recv_batch`].
    ///
    /// # Errors
    /// Like [`Watch::recv`].
    #[blocking_only]
    pub fn recv_batch_timeout(&mut self, timeout: Duration) -> Result<Option<ChangeBatch>, Error> {
        wait_timeout(timeout, self.recv_batch()).transpose()
    }

    /// The results of [`Watch::recv_batch`]. They continue after [`Error::Unavailable`], and end after any other error.
    // As an `Iterator` itself, a `&mut Watch` would call that trait's `position` instead of its own.
    #[blocking_only]
    pub fn batches(&mut self) -> impl Iterator<Item = Result<ChangeBatch, Error>> {
        std::iter::from_fn(|| wait(poll_fn(|context| self.poll_stream(context))))
    }

    /// The position after the last change that was returned. A watch from it, in any process, continues with the next
    /// one. The revision of that change is not enough for this, because the next one can have the same.
    pub fn position(&self) -> WatchPosition {
        WatchPosition(self.inbox.lock().returned.clone())
    }

    /// The watch has returned every change that was acknowledged before this time. None until it has caught up once.
    ///
    /// While a caller waits for a change, it also advances if nothing changes, and is then at most about two seconds ago.
    /// It stands still while the group does not answer or a change is unread, and may do so while no caller waits.
    pub fn confirmed_at(&self) -> Option<Instant> {
        self.inbox.lock().confirmed.map(|moment| moment.instant)
    }

    /// The time since [that confirmation](Self::confirmed_at), including any in which the machine was suspended.
    pub fn age(&self) -> Option<Duration> {
        self.inbox.lock().confirmed.map(Moment::age)
    }

    pub(super) fn new(values: Values, inbox: Inbox) -> Self {
        let (inbox, source) = (Arc::new(Mutex::new(inbox)), Source::Idle { has_failed: false });
        Self { values, inbox, source, has_stream_ended: false }
    }

    fn poll_stream(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ChangeBatch, Error>>> {
        if self.has_stream_ended {
            return Poll::Ready(None);
        }
        let batch = ready!(self.poll_inbox(context, Inbox::take_batch));
        self.has_stream_ended = !matches!(batch, Ok(_) | Err(Error::Unavailable(_)));
        Poll::Ready(Some(batch))
    }

    /// Has the inbox filled until `take` finds something in it.
    pub(super) fn poll_inbox<T>(
        &mut self,
        context: &mut Context<'_>,
        take: fn(&mut Inbox) -> Option<T>,
    ) -> Poll<Result<T, Error>> {
        loop {
            let detached = {
                let mut inbox = self.inbox.lock();
                if let Some(taken) = take(&mut inbox) {
                    inbox.waker = None;
                    return Poll::Ready(Ok(taken));
                }
                inbox.waker = Some(context.waker().clone());
                inbox.detached.take()
            };
            match (&mut self.source, detached) {
                (&mut Source::Idle { has_failed }, _) => self.source = self.join_poll(has_failed)?,
                (Source::SharedPoll, None) => return Poll::Pending,
                (Source::SharedPoll, Some(Detached::MustFetch)) => self.source = self.fetch(),
                (Source::SharedPoll, Some(Detached::Failed(error))) => {
                    self.source = Source::Idle { has_failed: true };
                    if let Some(error) = error {
                        return Poll::Ready(Err(error));
                    }
                }
                (Source::OwnRequest(request), _) => {
                    let outcome = ready!(request.as_mut().poll(context));
                    self.source = Source::Idle { has_failed: outcome.is_err() };
                    self.inbox.lock().accept(&outcome?);
                }
            }
        }
    }

    fn join_poll(&self, has_failed: bool) -> Result<Source, Error> {
        let (values, polls) = (self.values.clone(), &self.values.client().value_threads.long_polls);
        let has_joined = polls.join(&self.inbox, has_failed, move |prefix, after, wait| {
            run(changes(&begin(&values), prefix, Some(after), wait))
        })?;
        Ok(if has_joined { Source::SharedPoll } else { self.fetch() })
    }

    /// This request does not wait for a change, so it may use a thread for calls.
    fn fetch(&self) -> Source {
        let (values, inbox) = (self.values.clone(), self.inbox.lock());
        let (prefix, after) = (inbox.selection.prefix().to_owned(), inbox.received.clone());
        Source::OwnRequest(Box::pin(async move {
            offload(&values, move |_, call| run(changes(call, &prefix, Some(after), Duration::ZERO))).await
        }))
    }
}

impl Stream for crate::Watch {
    type Item = Result<ChangeBatch, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().0.0.poll_stream(context)
    }
}

// Where a watch continues, and its text.

/// Where a watch continues: after a [`Revision`], or between two changes that have the same one. Store it as its text,
/// which consists of ASCII letters, digits and a dot. The text of a revision is a position too.
///
/// ```
/// # doc_group::blocking(|group| {
/// let values = group.values();
/// let stored = values.watch_from_now("db/")?.position().to_string();
/// values.put("db/password", "first")?;
/// let mut watch = values.watch("db/", stored.parse::<keyraft::WatchPosition>()?)?;
/// assert_eq!(watch.recv()?.name, "db/password");
/// # Ok(()) });
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchPosition(pub(crate) Position);

impl From<Revision> for WatchPosition {
    fn from(revision: Revision) -> Self {
        Self(revision.inner().into())
    }
}

impl fmt::Display for WatchPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Position { revision, name: None } => write!(f, "{revision}"),
            Position { revision, name: Some(name) } => {
                write!(f, "{revision}.{}", HEXLOWER.encode(name.as_bytes()))
            }
        }
    }
}

impl FromStr for WatchPosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        parse(text).map(Self).ok_or_else(|| {
            Error::Refused("this is neither a revision nor a position that a watch has reported".into())
        })
    }
}

fn parse(text: &str) -> Option<Position> {
    let (revision, name) = match text.split_once('.') {
        None => (text, None),
        Some((revision, hex)) => {
            let name = String::from_utf8(HEXLOWER.decode(hex.as_bytes()).ok()?).ok()?;
            check_value_name(&name).ok()?;
            (revision, Some(name))
        }
    };
    Some(Position { revision: revision.parse::<Revision>().ok()?.inner(), name })
}

/// The position as requests have it.
#[doc(hidden)]
pub fn to_position(position: WatchPosition) -> Position {
    position.0
}

/// The position as users store it.
#[doc(hidden)]
pub fn to_watch_position(position: Position) -> WatchPosition {
    WatchPosition(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Programs store these texts.
    #[test]
    fn text_is_stable() {
        for (text, name) in [("42", None), ("42.612f1bc3a4", Some("a/\x1bä"))] {
            let position = Position { revision: Revision::from(42).inner(), name: name.map(Into::into) };
            assert_eq!(parse(text), Some(position.clone()));
            assert_eq!(WatchPosition(position).to_string(), text);
        }
        for wrong in ["", "now", "-1", "42.", ".61", "42.6", "42.ff", &format!("42.{}", "61".repeat(257))] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
