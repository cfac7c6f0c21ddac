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
use crate::calls::waiting::{Alarm, Alarms, Signal};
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
pub(super) struct Owner {
    renewal: Arc<Renewal>,
    has_ended: bool,
}

impl Owner {
    pub fn new(values: Values, held: Held) -> Self {
        let (lease, renews_in) = (held.term().id, held.term().renews_in());
        let state = Mutex::new(State { held, loss: None, last_failure: None, next: None });
        let renewal = Arc::new(Renewal { values, lease, state, is_lost: Signal::default() });
        renewal.renew_after(renews_in);
        Self { renewal, has_ended: false }
    }

    pub fn renewal(&self) -> &Arc<Renewal> {
        &self.renewal
    }

    /// Fails if it was lost before. If the request fails or is cancelled, the destructor sends another.
    pub async fn end(mut self) -> Result<(), Error> {
        let (left, lease) = (self.renewal.left(), self.renewal.lease);
        self.renewal.lose(GIVEN_UP);
        left?;
        let has_existed = offload(&self.renewal.values, move |_, call| run(end_lease(call, lease))).await?;
        self.has_ended = true;
        if has_existed { Ok(()) } else { Err(self.renewal.state.lock().held.loss(GONE)) }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.renewal.lose(GIVEN_UP);
        if !self.has_ended {
            self.renewal.end_in_background();
        }
    }
}

const GIVEN_UP: &str = "this program has given it up";
const GONE: &str = "it has expired or was deleted, or the group was restored: ask for a new one";

/// False if it had ended already.
async fn end_lease(call: &Call, lease: ValueLeaseId) -> Result<bool, Error> {
    let ended = call.objects().await?.end_lease(lease).await;
    Ok(ended.map_err(|error| convert("", error))?.is_some())
}

/// Ends a lease or removes an entry. If that fails, it expires by itself.
pub(super) fn clean_up_in_background(
    values: &Values,
    end: impl FnOnce(&Call) -> Result<(), Error> + Send + 'static,
) {
    let own = values.clone();
    drop(values.client().value_threads.renewals.run_detached(move || {
        if let Err(error) = end(&begin(&own)) {
            tracing::debug!("a lease or the entry of a lock is left to expire: {error}");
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
        let check = self.is_lost.until(|waker| {
            match self.left().map(|left| self.alarms().after(left, waker.clone())) {
                Ok(Ok(next)) => {
                    alarm.replace(next);
                    None
                }
                Ok(Err(failure)) => Some(self.lose(failure)),
                Err(loss) => Some(loss),
            }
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
        is_meant.then(|| self.lose_by_answer())
    }

    /// After a restore, the entry of a lost lock is still the first in its queue. It must not wait for the destructor,
    /// because the program may keep the lost lock while it asks for a new one.
    fn lose_by_answer(&self) -> Error {
        let loss = self.lose(GONE);
        self.end_in_background();
        loss
    }

    fn end_in_background(&self) {
        let lease = self.lease;
        clean_up_in_background(&self.values, move |call| run(end_lease(call, lease)).map(drop));
    }

    fn alarms(&self) -> &Arc<Alarms> {
        &self.values.client().value_threads.alarms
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
        match self.alarms().after(time, self.clone().into()) {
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
        state.last_failure = is_held.as_ref().err().map(Error::to_string);
        let renews_in = held.term().renews_in();
        if let Ok(true) = is_held {
            state.held = held;
        }
        drop(state);
        match is_held {
            Ok(true) => self.renew_after(renews_in),
            Err(Error::Unavailable(_)) => self.renew_after(RETRY_PAUSE),
            Ok(false) | Err(Error::LeaseEnded(_) | Error::LockLost(_)) => drop(self.lose_by_answer()),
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
