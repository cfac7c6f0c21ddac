//! Watches values. A watch keeps only its position and one page of changes.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};
use std::thread::Thread;
use std::time::Duration;

use data_encoding::HEXLOWER;
use keyraft_client::clock::Clock;
use keyraft_client::protocol::{ChangePage, Position, check_value_name};
use keyraft_macros::interface;
use parking_lot::Mutex;

use super::handle::{Values, read};
use super::long_polls::{Outcome, WaitEnd, Waiter, is_unreported};
use crate::calls::{Call, Handle, begin, offload, run};
use crate::{Error, Revision, ValueChange};

/// # Watches
#[interface]
impl Values {
    /// Reports every change of the values whose names begin with `prefix`, after a [`Revision`](crate::Revision) or a
    /// [`WatchPosition`]. To keep a copy of values, [list](Self::list) them, and watch from the listing's revision.
    ///
    /// # Errors
    /// Like [`Watch::recv`]. Members keep the changes of at most an hour, so revision 0 does not mean "all".
    pub async fn watch(&self, call: &Call, prefix: &str, after: WatchPosition) -> Result<Watch, Error> {
        self.begin_watch(call, prefix, Some(after.0)).await
    }

    /// The same for the changes that are made after this call.
    ///
    /// # Errors
    /// Like [`Values::get`].
    pub async fn watch_from_now(&self, call: &Call, prefix: &str) -> Result<Watch, Error> {
        self.begin_watch(call, prefix, None).await
    }

    /// The first request is the watch's own, because a shared one would not notice a revision from the future.
    async fn begin_watch(&self, call: &Call, prefix: &str, after: Option<Position>) -> Result<Watch, Error> {
        let page = changes(call, prefix, after.clone(), Duration::ZERO).await?;
        let (values, position) = (self.clone(), after.unwrap_or_else(|| page.next.clone()));
        let state = State::Idle { has_failed: false };
        let mut watch = Watch { values, prefix: prefix.into(), position, unread: VecDeque::new(), state };
        watch.accept(Ok(Arc::new(page)))?;
        Ok(watch)
    }
}

async fn changes(
    call: &Call,
    prefix: &str,
    after: Option<Position>,
    wait: Duration,
) -> Result<ChangePage, Error> {
    read(call, async |objects| objects.value_changes(prefix, after, wait).await).await
}

/// The changes of values, from [`Values::watch`]. Each is reported once and in order, also across failovers. That
/// includes the changes that the PKCS#11 module and the commands make.
///
/// The watches of a [`Group`] and its clones wait together, in at most nine threads with a connection each,
/// which end a few seconds after the last watch. Up to eight different prefixes have one of their own. Further ones share
/// a request for all changes of the partition, so the audit log then records reads of values that nobody watches.
///
/// A watch reads at most one page ahead of its caller. If the caller stays away for longer than the members keep changes,
/// the watch may become [too old](Error::RevisionTooOld).
///
/// ```
/// # doc_group::run(async |group| {
/// let values = group.values();
/// values.put("db/user", "shop").await?;
/// let mut watch = values.watch_from_now("db/").await?;
/// values.put("db/password", "first").await?;
/// values.delete("db/password").await?;
/// assert_eq!(watch.recv().await?.value.ok_or("is deleted")?.data(), b"first");
///
/// // Another watch, also in another process, continues at its position.
/// let deletion = values.watch("db/", watch.position()).await?.recv().await?;
/// assert_eq!((deletion.name.as_str(), deletion.value), ("db/password", None));
/// # Ok(()) });
/// ```
#[interface]
pub(crate) struct Watch {
    values: Values,
    prefix: String,
    /// Everything up to here was returned.
    position: Position,
    /// Each change with the position after it.
    unread: VecDeque<(ValueChange, Position)>,
    state: State,
}

/// Where further changes come from. The watch owns the request, so a caller that stops waiting loses nothing.
enum State {
    Idle { has_failed: bool },
    Waiting(Arc<Mutex<Waiter>>),
    Fetching(Pin<Box<dyn Future<Output = Outcome> + Send>>),
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Watch");
        fields.field("prefix", &self.prefix).field("position", &self.position).finish_non_exhaustive()
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

#[interface]
impl Watch {
    /// Waits for the next change, for as long as the group answers.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no member with a quorum has answered within the timeout. Call it again, without a
    /// pause: the watch continues where it was. After [`Error::RevisionTooOld`] and [`Error::ForeignRevision`], list the
    /// values again and begin a new watch. [`Error::Refused`] if the client has lost its role, or the member in this
    /// process was stopped.
    #[blocking_only]
    pub fn recv(&mut self) -> Result<ValueChange, Error> {
        loop {
            if let Some(change) = self.recv_timeout(Duration::MAX)? {
                return Ok(change);
            }
        }
    }

    /// Like [`Watch::recv`], but returns None if no change arrives in this time. That does not prove that there is none.
    ///
    /// # Errors
    /// Like [`Watch::recv`].
    #[blocking_only]
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<ValueChange>, Error> {
        let (began, waker) = (Clock.now(), Waker::from(Arc::new(Unpark(std::thread::current()))));
        loop {
            if let Poll::Ready(change) = self.poll_recv(&mut Context::from_waker(&waker)) {
                return change.map(Some);
            }
            match timeout.saturating_sub(Clock.now().saturating_duration_since(began)) {
                Duration::ZERO => return Ok(None),
                left => std::thread::park_timeout(left),
            }
        }
    }

    /// The position after the last change that was returned. A watch from it, in any process, continues with the next
    /// one. The revision of that change is not enough for this, because the next one can have the same.
    pub fn position(&self) -> WatchPosition {
        WatchPosition(self.position.clone())
    }

    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<ValueChange, Error>> {
        loop {
            if let Some((change, position)) = self.unread.pop_front() {
                self.position = position;
                return Poll::Ready(Ok(change));
            }
            match &mut self.state {
                &mut State::Idle { has_failed } => self.state = self.wait(has_failed)?,
                State::Waiting(waiter) => {
                    let end = {
                        let mut waiter = waiter.lock();
                        waiter.waker.clone_from(context.waker());
                        self.position.clone_from(&waiter.position);
                        waiter.end.take()
                    };
                    match end {
                        None => return Poll::Pending,
                        Some(WaitEnd::Undecided) => self.state = self.fetch(),
                        Some(WaitEnd::Polled(outcome)) => self.accept(outcome)?,
                    }
                }
                State::Fetching(request) => {
                    let outcome = ready!(request.as_mut().poll(context));
                    self.accept(outcome)?;
                }
            }
        }
    }

    fn wait(&self, has_failed: bool) -> Result<State, Error> {
        let (values, polls) = (self.values.clone(), &self.values.client().long_polls);
        let waiter = polls.join((&self.prefix, &self.position), has_failed, move |prefix, after, wait| {
            run(changes(&begin(&values), prefix, Some(after), wait))
        })?;
        Ok(waiter.map_or_else(|| self.fetch(), State::Waiting))
    }

    /// This request does not wait for a change, so it may use a thread for calls.
    fn fetch(&self) -> State {
        let (values, prefix, after) = (self.values.clone(), self.prefix.clone(), self.position.clone());
        State::Fetching(Box::pin(async move {
            offload(&values, move |_, call| {
                run(changes(call, &prefix, Some(after), Duration::ZERO)).map(Arc::new)
            })
            .await
        }))
    }

    fn accept(&mut self, outcome: Outcome) -> Result<(), Error> {
        self.state = State::Idle { has_failed: outcome.is_err() };
        let page = outcome?;
        let own = page.changes.iter().filter(|change| is_unreported(change, &self.prefix, &self.position));
        self.unread = own.map(|change| (ValueChange::new(change), change.position())).collect();
        match self.unread.back_mut() {
            Some((_, position)) => position.clone_from(&page.next),
            None => self.position.clone_from(&page.next),
        }
        Ok(())
    }
}

impl crate::Watch {
    /// Waits for the next change, without occupying a thread for calls. If the future is dropped, for example by a
    /// timeout, no change is lost.
    ///
    /// # Errors
    /// Those of the [blocking form](crate::blocking::Watch::recv). After [`Error::Unavailable`], call it again.
    pub async fn recv(&mut self) -> Result<ValueChange, Error> {
        std::future::poll_fn(|context| self.0.0.poll_recv(context)).await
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
