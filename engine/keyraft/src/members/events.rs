//! Watches the status of a group on a thread of its own, and queues the changes.

use super::group_event::advance;
use crate::calls::{Call, begin};
use crate::group::Admin;
use crate::{Error, GroupEvent, Status};
use keyraft_macros::interface;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, SyncSender, TryRecvError};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The pause between two requests for the status.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// While this many events are unread, the group is not asked.
const UNREAD_EVENTS_MAX: usize = 64;

/// # Events
#[interface]
impl Admin {
    /// Reports changes of the primary, of the members and their sync, of the problems and of the verdict, from now on.
    ///
    /// A thread asks for the [status](Self::status) once a second until the [`Events`] are dropped, and reports how it
    /// differs from the one before. So the events always lead to the present state, but they are no history: what is
    /// undone within a second is not reported. While 64 events are unread, the thread waits, and afterwards reports the
    /// difference as a whole. Warnings, changes of keys, and other lines of the members' logs are not reported.
    ///
    /// # Errors
    /// Like [`Admin::status`].
    pub async fn events(&self, call: &Call) -> Result<Events, Error> {
        let first_status = self.status(call).await?;
        let ((sender, queue), (running, dropped)) = (mpsc::sync_channel(UNREAD_EVENTS_MAX), mpsc::channel());
        let reader = Arc::new(Mutex::new(Waker::noop().clone()));
        let (admin, known, waker) = (self.clone(), first_status.clone(), reader.clone());
        std::thread::Builder::new()
            .name("keyraft-events".into())
            .spawn(move || {
                let wake = || {
                    let waker = waker.lock().unwrap_or_else(PoisonError::into_inner).clone();
                    waker.wake();
                };
                watch(&admin, known, sender, &dropped, wake);
                wake();
            })
            .map_err(|error| {
                Error::Unavailable(format!("the thread for events cannot be started: {error}"))
            })?;
        Ok(Events { first_status, queue, reader, _running: running })
    }
}

/// Ends when the reader is dropped, or after a refusal.
fn watch(
    admin: &Admin,
    mut known: Status,
    queue: SyncSender<Result<GroupEvent, Error>>,
    dropped: &Receiver<()>,
    wake: impl Fn(),
) {
    let send = |item| queue.send(item).inspect(|()| wake()).is_ok();
    let (mut is_unavailable, mut goes_on) = (false, true);
    while goes_on && dropped.recv_timeout(STATUS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        goes_on = match admin.run_status(&begin(admin)) {
            Ok(status) => advance(&mut known, status, std::mem::take(&mut is_unavailable))
                .into_iter()
                .map(Ok)
                .all(&send),
            Err(refusal @ Error::Refused(_)) => {
                send(Err(refusal));
                false
            }
            Err(error) => std::mem::replace(&mut is_unavailable, true) || send(Err(error)),
        };
    }
}

/// The changes in a group, from [`Admin::events`].
///
/// ```
/// # doc_group::with_member(async |a| {
/// # let b = doc_group::options("b").join(&a.invite().await?).await?;
/// # b.ready().await?;
/// # let admin = a.group().admin();
/// let mut events = admin.events().await?;
/// assert_eq!(events.first_status().label, "shop");
///
/// admin.standby_member("b").await?;
/// while !matches!(events.recv().await?, keyraft::GroupEvent::MemberChanged(it) if it.is_standby) {}
/// # Ok(()) });
/// ```
#[interface]
#[derive(Debug)]
pub(crate) struct Events {
    first_status: Status,
    queue: Receiver<Result<GroupEvent, Error>>,
    /// The task that waits for an event.
    reader: Arc<Mutex<Waker>>,
    /// The thread ends when this is dropped.
    _running: Sender<()>,
}

#[interface]
impl Events {
    /// The status from which the first event starts.
    pub fn first_status(&self) -> &Status {
        &self.first_status
    }

    /// Waits for the next event.
    ///
    /// # Errors
    /// [`Error::Unavailable`] is returned once when no member answers any more. The events continue when one does, and
    /// then include [`GroupEvent::VerdictChanged`] even if the verdict is the same. [`Error::Refused`] ends them, for
    /// example because the member in this process was stopped.
    #[blocking_only]
    pub fn recv(&mut self) -> Result<GroupEvent, Error> {
        self.queue.recv().map_err(|_| ended())?
    }

    /// Like [`Events::recv`], but returns None if nothing happens in this time.
    ///
    /// # Errors
    /// Like [`Events::recv`].
    #[blocking_only]
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<GroupEvent>, Error> {
        match self.queue.recv_timeout(timeout) {
            Ok(item) => item.map(Some),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => Err(ended()),
        }
    }

    fn poll_recv(&mut self, context: &Context<'_>) -> Poll<Result<GroupEvent, Error>> {
        // Before the queue is read, so that an event in between wakes this task.
        self.reader.lock().unwrap_or_else(PoisonError::into_inner).clone_from(context.waker());
        match self.queue.try_recv() {
            Ok(item) => Poll::Ready(item),
            Err(TryRecvError::Empty) => Poll::Pending,
            Err(TryRecvError::Disconnected) => Poll::Ready(Err(ended())),
        }
    }
}

impl crate::Events {
    /// Waits for the next event, without occupying a thread for calls. If the future is dropped, for example by a
    /// timeout, no event is lost.
    ///
    /// # Errors
    /// Those of the [blocking form](crate::blocking::Events::recv).
    pub async fn recv(&mut self) -> Result<GroupEvent, Error> {
        std::future::poll_fn(|context| self.0.0.poll_recv(context)).await
    }
}

fn ended() -> Error {
    Error::Refused("these events have ended with an earlier error: call Admin::events again".into())
}
