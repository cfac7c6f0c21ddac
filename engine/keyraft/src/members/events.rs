//! The events of a group. A thread of its own watches the status, and queues what has changed.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, SyncSender, TryRecvError};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use keyraft_client::events::Event;
use keyraft_macros::interface;

use crate::calls::{Call, begin};
use crate::group::Admin;
use crate::{Error, MemberStatus, Problem, Status, Verdict};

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

// What has changed between two statuses of a group. Pure.

/// A change in a group. See [`Admin::events`](crate::Admin::events).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupEvent {
    /// The member with this name is the primary. None if no primary is known.
    PrimaryChanged(Option<String>),
    /// The group has a new member, which may be in sync already.
    MemberJoined(MemberStatus),
    /// A member was removed. This is its last known state.
    MemberRemoved(MemberStatus),
    /// A member has entered the in-sync set.
    JoinedInSync(MemberStatus),
    /// A member has left the in-sync set.
    LeftInSync(MemberStatus),
    /// Something else about a member has changed, such as its health, its role or its address.
    MemberChanged(MemberStatus),
    /// The group has a new problem. It is not reported again when only its message changes.
    ProblemFound(Problem),
    /// The group does not have this problem any more.
    ProblemEnded(Problem),
    /// The verdict has changed. It follows the events that explain it.
    VerdictChanged(Verdict),
}

impl GroupEvent {
    /// The code with which members log this, if it has one. The manual's page "Events" explains each.
    pub fn code(&self) -> Option<&'static str> {
        let event = match self {
            Self::PrimaryChanged(Some(_)) => Event::PrimaryChanged,
            Self::PrimaryChanged(None) => Event::PrimaryUnknown,
            Self::MemberJoined(_) => Event::MemberAdmitted,
            Self::MemberRemoved(_) => Event::LogMemberRemoved,
            Self::JoinedInSync(_) => Event::JoinedInSync,
            Self::LeftInSync(_) => Event::LeftInSync,
            Self::ProblemFound(problem) => return problem.code,
            Self::MemberChanged(_) | Self::ProblemEnded(_) | Self::VerdictChanged(_) => return None,
        };
        Some(event.code())
    }
}

/// Replaces the known status, and returns the changes. `was_unavailable` repeats the verdict.
pub(crate) fn advance(known: &mut Status, mut new: Status, was_unavailable: bool) -> Vec<GroupEvent> {
    // After a failover, a member that is behind may answer. A new member that it lacks was not removed.
    if new.id == known.id && new.position < known.position {
        (new.members, new.position) = (known.members.clone(), known.position);
    }
    let old = std::mem::replace(known, new);
    let mut events = Vec::new();
    if old.primary != known.primary {
        events.push(GroupEvent::PrimaryChanged(known.primary.clone()));
    }
    let removed = old.members.iter().filter(|member| known.members.iter().all(|other| other.id != member.id));
    events.extend(removed.cloned().map(GroupEvent::MemberRemoved));
    for member in &known.members {
        let event = match old.members.iter().find(|before| before.id == member.id) {
            None => GroupEvent::MemberJoined,
            Some(before) if before == member => continue,
            Some(before) if before.is_in_sync == member.is_in_sync => GroupEvent::MemberChanged,
            Some(_) if member.is_in_sync => GroupEvent::JoinedInSync,
            Some(_) => GroupEvent::LeftInSync,
        };
        events.push(event(member.clone()));
    }
    events.extend(only_in(&old, known).map(GroupEvent::ProblemEnded));
    events.extend(only_in(known, &old).map(GroupEvent::ProblemFound));
    if was_unavailable || old.verdict != known.verdict {
        events.push(GroupEvent::VerdictChanged(known.verdict));
    }
    events
}

fn only_in(status: &Status, other: &Status) -> impl Iterator<Item = Problem> {
    let is_shared =
        |one: &Problem| other.problems.iter().any(|it| it.cause == one.cause && it.member == one.member);
    status.problems.iter().filter(move |problem| !is_shared(problem)).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::status::Cause;
    use crate::{MemberHealth, MemberRole};

    fn member(id: &str) -> MemberStatus {
        MemberStatus {
            id: id.into(),
            name: "same name".into(),
            address: String::new(),
            role: MemberRole::Voter,
            is_standby: false,
            is_in_sync: true,
            reason: None,
            health: MemberHealth::Healthy,
            is_starting: false,
            version: String::new(),
        }
    }

    fn status(index: u64, ids: &[&str]) -> Status {
        Status {
            verdict: Verdict::Degraded,
            summary: String::new(),
            problems: Vec::new(),
            warnings: Vec::new(),
            attention: Vec::new(),
            is_starting: false,
            can_change: true,
            id: "group".into(),
            label: String::new(),
            primary: None,
            answered_by: String::new(),
            members: ids.iter().copied().map(member).collect(),
            position: Some((1, index)),
        }
    }

    #[test]
    fn only_a_newer_list_of_the_group_changes_the_members() {
        let mut known = status(9, &["m1", "m2"]);
        assert_eq!(advance(&mut known, status(7, &["m1"]), false), []);
        assert_eq!(advance(&mut known, status(8, &["m1"]), false), []);
        assert_eq!(advance(&mut known, Status { position: None, ..status(99, &["m1"]) }, false), []);
        let replaced = [GroupEvent::MemberRemoved(member("m2")), GroupEvent::MemberJoined(member("m3"))];
        assert_eq!(advance(&mut known, status(10, &["m1", "m3"]), false), replaced);
    }

    #[test]
    fn problem_is_reported_once_while_its_message_changes() {
        let problem = |message: &str| Problem {
            message: message.into(),
            member: None,
            code: None,
            cause: Cause::Clock,
        };
        let with = |message| Status { problems: vec![problem(message)], ..status(1, &[]) };
        let mut known = status(1, &[]);
        assert_eq!(advance(&mut known, with("4 s"), false), [GroupEvent::ProblemFound(problem("4 s"))]);
        assert_eq!(advance(&mut known, with("5 s"), false), []);
        assert_eq!(advance(&mut known, with("6 s"), true), [GroupEvent::VerdictChanged(Verdict::Degraded)]);
        assert_eq!(advance(&mut known, status(1, &[]), false), [GroupEvent::ProblemEnded(problem("6 s"))]);
    }
}
