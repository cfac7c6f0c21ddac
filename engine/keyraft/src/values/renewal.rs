//! Renews a lease or a lock until its owner ends it, and decides when it is lost.

use std::fmt::Display;
use std::sync::Arc;
use std::task::Wake;
use std::time::Duration;

use keyraft_client::domain::ValueLeaseId;
use keyraft_client::objects::{Contender, LeaseTerm, ValueError};
use keyraft_client::protocol::lock_of;
use parking_lot::Mutex;

use super::handle::{Values, convert, read};
use crate::Error;
use crate::calls::waiting::{Alarm, Signal};
use crate::calls::{Call, Handle, begin, offload, run};

/// The pause before a request about a lease or a lock is repeated. The failover has paused between its own attempts.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What is renewed.
#[derive(Clone)]
pub(super) enum Held {
    Lease(LeaseTerm),
    Lock(Contender),
}

impl Held {
    fn term(&self) -> &LeaseTerm {
        match self {
            Self::Lease(term) | Self::Lock(Contender { lease: term, .. }) => term,
        }
    }

    fn loss(&self, why: impl Display) -> Error {
        match self {
            Self::Lease(term) => Error::LeaseEnded(format!("the lease {} has ended, because {why}", term.id)),
            Self::Lock(contender) => {
                let name = lock_of(&contender.entry).unwrap_or(&contender.entry);
                Error::LockLost(format!("the lock {name:?} is lost, because {why}"))
            }
        }
    }
}

/// Ends its lease or lock when it is dropped. Transactions and alarms only refer to the renewal.
pub(super) struct Owner(Arc<Renewal>);

impl Owner {
    pub fn new(values: Values, held: Held) -> Self {
        let (lease, renews_in) = (held.term().id, held.term().renews_in());
        let state = Mutex::new(State { held, loss: None, last_failure: None, is_gone: false, next: None });
        let renewal = Arc::new(Renewal { values, lease, state, is_lost: Signal::default() });
        renewal.renew_after(renews_in);
        Self(renewal)
    }

    pub fn renewal(&self) -> &Arc<Renewal> {
        &self.0
    }

    /// Fails if it was lost before. If the request fails or is cancelled, the destructor sends another.
    pub async fn end(self) -> Result<(), Error> {
        let (left, lease) = (self.0.left(), self.0.lease);
        self.0.lose(GIVEN_UP);
        left?;
        let has_existed = offload(&self.0.values, move |_, call| run(end_lease(call, lease))).await?;
        let mut state = self.0.state.lock();
        state.is_gone = true;
        if has_existed { Ok(()) } else { Err(state.held.loss(GONE)) }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.lose(GIVEN_UP);
        let is_gone = self.0.state.lock().is_gone;
        if !is_gone {
            end_in_background(&self.0.values, self.0.lease);
        }
    }
}

const GIVEN_UP: &str = "this program has given it up";
const GONE: &str = "it has expired or was deleted, or the group was restored: ask for a new one";

/// False if it had ended already.
pub(super) async fn end_lease(call: &Call, lease: ValueLeaseId) -> Result<bool, Error> {
    let ended = call.objects().await?.end_lease(lease).await;
    Ok(ended.map_err(|error| convert("", error))?.is_some())
}

/// If this fails, the lease expires by itself.
pub(super) fn end_in_background(values: &Values, lease: ValueLeaseId) {
    let own = values.clone();
    drop(values.client().value_threads.renewals.run_detached(move || {
        if let Err(error) = run(end_lease(&begin(&own), lease)) {
            tracing::debug!("the lease {lease} is left to expire: {error}");
        }
    }));
}

pub(super) struct Renewal {
    pub values: Values,
    pub lease: ValueLeaseId,
    state: Mutex<State>,
    is_lost: Signal,
}

struct State {
    held: Held,
    /// Once it is set, no late answer takes it back.
    loss: Option<Error>,
    last_failure: Option<String>,
    /// True if the group has said that it has no such lease or entry.
    is_gone: bool,
    next: Option<Alarm>,
}

impl State {
    fn left(&mut self) -> Result<Duration, Error> {
        let left = self.held.term().left();
        if left.is_zero() && self.loss.is_none() {
            let why =
                self.last_failure.as_deref().unwrap_or("the group was slow, or this process was paused");
            self.loss = Some(self.held.loss(format_args!("it was not renewed in time: {why}")));
        }
        self.loss.clone().map_or(Ok(left), Err)
    }
}

impl Renewal {
    /// For how long it lasts at least, or why it is lost.
    pub fn left(&self) -> Result<Duration, Error> {
        self.state.lock().left()
    }

    /// Each caller has an alarm at the deadline, and so depends on no renewal to return.
    pub async fn lost(&self) -> Error {
        let mut alarm = None;
        let check =
            self.is_lost.until(|waker| match self.left().map(|left| Alarm::after(left, waker.clone())) {
                Ok(Ok(next)) => {
                    alarm.replace(next);
                    None
                }
                Ok(Err(failure)) => Some(self.lose(failure)),
                Err(loss) => Some(loss),
            });
        check.await
    }

    /// Returns its loss if the refusal of a request means that.
    pub fn learn_from(&self, refusal: &ValueError) -> Option<Error> {
        let is_meant = match (&self.state.lock().held, refusal) {
            (Held::Lease(term), ValueError::LeaseEnded(lease)) => term.id == *lease,
            (Held::Lock(contender), ValueError::Unmet { name, .. }) => contender.entry == *name,
            _ => false,
        };
        is_meant.then(|| self.lose(GONE))
    }

    /// Returns the first reason.
    fn lose(&self, why: impl Display) -> Error {
        let mut state = self.state.lock();
        let loss = state.left().err().unwrap_or_else(|| state.held.loss(why));
        (state.loss, state.next) = (Some(loss.clone()), None);
        drop(state);
        self.is_lost.notify();
        loss
    }

    fn renew_after(self: &Arc<Self>, time: Duration) {
        let mut state = self.state.lock();
        if state.left().is_err() {
            return;
        }
        match Alarm::after(time, self.clone().into()) {
            Ok(alarm) => state.next = Some(alarm),
            Err(failure) => state.last_failure = Some(failure.to_string()),
        }
    }

    fn renew(self: &Arc<Self>) {
        let Ok(left) = self.left() else { return };
        let (mut held, call) = (self.state.lock().held.clone(), begin(&self.values));
        let is_held = run(read(&call, async |objects| {
            // A later answer is of no use, and other leases need the thread.
            let objects = objects.through(call.requests().within(left));
            match &mut held {
                Held::Lease(term) => objects.renew_lease(term).await.map(|()| true),
                Held::Lock(contender) => objects.wait_for_lock(contender, Duration::ZERO).await,
            }
        }));
        let mut state = self.state.lock();
        if state.left().is_err() {
            return;
        }
        state.is_gone = matches!(is_held, Err(Error::LeaseEnded(_) | Error::LockLost(_)));
        state.last_failure = is_held.as_ref().err().map(Error::to_string);
        let renews_in = held.term().renews_in();
        if let Ok(true) = is_held {
            state.held = held;
        }
        drop(state);
        match is_held {
            Ok(true) => self.renew_after(renews_in),
            Err(Error::Unavailable(_)) => self.renew_after(RETRY_PAUSE),
            Ok(false) | Err(Error::LeaseEnded(_) | Error::LockLost(_)) => drop(self.lose(GONE)),
            Err(refusal) => drop(self.lose(format_args!("it cannot be renewed: {refusal}"))),
        }
    }
}

/// The alarm of the next renewal.
impl Wake for Renewal {
    fn wake(self: Arc<Self>) {
        let own = self.clone();
        if self.values.client().value_threads.renewals.run_detached(move || own.renew()).is_err() {
            self.renew_after(RETRY_PAUSE);
        }
    }
}
