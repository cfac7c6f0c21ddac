//! Locks and elections. `engine/protocol/src/values` explains the queue of a lock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use keyraft_client::objects::{Contender, LockRequest};
use keyraft_client::protocol::SecretBytes;
use keyraft_macros::interface;
use parking_lot::Mutex;

use super::handle::{Values, read};
use super::renewal::{Held, Owner, RETRY_PAUSE, clean_up_in_background};
use crate::calls::{Call, Handle, begin, run, wait_timeout};
use crate::{Error, Revision, Value};

/// How long a member waits for a contender's turn. After that, the contender notices a member that has stopped answering.
const TURN_WAIT: Duration = Duration::from_secs(1);

/// # Locks and elections
#[interface]
impl Values {
    /// Waits for a lock, in the order of arrival. If its holder dies or is cut off, the next one gets it when `life` has
    /// passed since the last renewal, and never earlier.
    ///
    /// The wait has no timeout, and continues through outages of the group. If one has cost the caller its place, it
    /// queues again. Dropping the future leaves the queue. A second call for a lock waits for the first like any other.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at once if 64 calls of this [`Group`] already wait, each of which has a thread and a
    /// connection. [`Error::Refused`] unless the name has 1 to 234 bytes, if the member in this process was stopped, or
    /// like [`Values::put_expiring`].
    pub async fn lock(&self, name: impl Into<String>, life: Duration) -> Result<Lock, Error> {
        self.campaign(name, life, b"").await
    }

    /// The same, and others can read `data`, such as an address, [while this caller holds the lock](Self::lock_holder).
    ///
    /// # Errors
    /// Like [`Values::lock`].
    pub async fn campaign(
        &self,
        name: impl Into<String>,
        life: Duration,
        data: impl AsRef<[u8]>,
    ) -> Result<Lock, Error> {
        let (threads, data) = (&self.client().value_threads, SecretBytes(data.as_ref().to_vec().into()));
        let _permit = threads.lock_waiters.take()?;
        let caller = Caller(Arc::new(Contention { values: self.clone(), place: Mutex::default() }));
        let (contention, request) = (caller.0.clone(), LockRequest::new(&name.into(), data, life));
        threads.lock_waits.run(Duration::MAX, move || contention.wait_for_turn(request)).await
    }

    /// Like [`Values::lock`], but leaves the queue and returns None if it does not get the lock in this time.
    ///
    /// # Errors
    /// Like [`Values::lock`].
    #[blocking_only]
    pub fn lock_timeout(
        &self,
        name: impl Into<String>,
        life: Duration,
        timeout: Duration,
    ) -> Result<Option<Lock>, Error> {
        wait_timeout(timeout, self.lock(name, life)).transpose()
    }

    /// Takes a lock without waiting. None if another caller holds it, or has asked for it earlier.
    ///
    /// # Errors
    /// Like [`Values::put_expiring`].
    pub async fn try_lock(&self, call: &Call, name: &str, life: Duration) -> Result<Option<Lock>, Error> {
        let mut request = LockRequest::new(name, SecretBytes(Vec::new().into()), life);
        let holder =
            read(call, async |objects| objects.ask_for_lock(&mut request, Duration::ZERO).await).await;
        // A remaining entry would make the next attempt fail although the lock is free.
        if let (Ok(None) | Err(_), Some(entry)) = (&holder, request.entry())
            && remove_entry(call, entry).await.is_err()
        {
            remove_in_background(self, entry.into());
        }
        Ok(holder?.map(|holder| Lock::new(self, holder)))
    }

    /// Who holds a lock. None if it is free. A watch of the prefix `NAME#lock-` reports when to ask again.
    ///
    /// # Errors
    /// Like [`Values::list`].
    pub async fn lock_holder(&self, call: &Call, name: &str) -> Result<Option<LockHolder>, Error> {
        let entry =
            read(call, async |objects| objects.lock_holder(name, true, self.consistency).await).await?;
        Ok(entry.map(Value::of_row).transpose()?.map(LockHolder))
    }
}

async fn remove_entry(call: &Call, entry: &str) -> Result<(), Error> {
    read(call, async |objects| objects.remove_lock_entry(entry).await).await
}

fn remove_in_background(values: &Values, entry: String) {
    clean_up_in_background(values, move |call| run(remove_entry(call, &entry)));
}

/// What the thread that waits for a lock shares with its caller.
struct Contention {
    values: Values,
    place: Mutex<Place>,
}

#[derive(Default)]
struct Place {
    /// The entry that the queue may have, while the thread waits.
    entry: Option<String>,
    has_caller_left: bool,
}

/// Leaves the queue when it is dropped. That also ends the request in which the thread waits.
struct Caller(Arc<Contention>);

impl Drop for Caller {
    fn drop(&mut self) {
        let mut place = self.0.place.lock();
        place.has_caller_left = true;
        if let Some(entry) = place.entry.take() {
            remove_in_background(&self.0.values, entry);
        }
    }
}

impl Contention {
    /// The lock is renewed from the moment of its turn, even if the caller's task runs much later.
    fn wait_for_turn(&self, mut request: LockRequest) -> Result<Lock, Error> {
        let failure = loop {
            let call = begin(&self.values);
            let holder =
                run(read(&call, async |objects| objects.ask_for_lock(&mut request, TURN_WAIT).await));
            if let Err(Error::Unavailable(_)) = holder {
                std::thread::sleep(RETRY_PAUSE);
            }
            let mut place = self.place.lock();
            place.entry = None;
            match holder {
                Ok(Some(holder)) => return Ok(Lock::new(&self.values, holder)),
                _ if place.has_caller_left => break Error::Unavailable("the wait was cancelled".into()),
                Ok(None) | Err(Error::Unavailable(_)) => place.entry = request.entry().map(String::from),
                Err(refusal) => break refusal,
            }
        };
        // Also after the caller's own attempt, because the last step may have joined the queue since.
        if let Some(entry) = request.entry() {
            remove_in_background(&self.values, entry.into());
        }
        Err(failure)
    }
}

/// A lock that this program holds, or an election that it has won. From [`Values::lock`].
///
/// It renews itself like a [`Lease`]. The program learns of its loss before another gets it, unless the process is
/// paused, an operator deletes it, or the group is restored or its quorum forced. So let writes of values
/// [require it](Transaction::holding), and give its [token](Self::token) to other systems.
///
/// Dropping it releases it in the background. Call [`Lock::release`] before the program exits, or the next holder waits
/// until it expires. Holders and waiters are values whose names begin with `NAME#lock-`, which listings and watches show.
///
/// ```
/// # doc_group::run(async |group| {
/// let (values, life) = (group.values(), std::time::Duration::from_secs(30));
/// let lock = values.campaign("leader", life, "10.0.0.1:80").await?;
/// assert!(values.try_lock("leader", life).await?.is_none());
/// let holder = values.lock_holder("leader").await?.ok_or("is free")?;
/// assert_eq!((holder.token(), holder.data()), (lock.token(), &b"10.0.0.1:80"[..]));
///
/// let job = values.txn().holding(&lock).put("job", "done");
/// tokio::select! {
///     why = lock.lost() => return Err(why.into()),
///     written = job.commit() => written?,
/// };
/// lock.release().await?;
/// assert!(values.lock("leader", life).await?.token() > holder.token());
/// # Ok(()) });
/// ```
#[interface]
pub(crate) struct Lock {
    pub(super) contender: Contender,
    pub(super) owner: Owner,
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Lock");
        fields.field("entry", &self.contender.entry).field("token", &self.token()).finish_non_exhaustive()
    }
}

#[interface]
impl Lock {
    /// Its fencing token, which is greater than those of all earlier holders. Another system is safe from an earlier
    /// holder if it refuses a token that is less than the greatest that it has seen.
    pub fn token(&self) -> Revision {
        Revision::new(self.contender.token)
    }

    /// False for good once it is [lost](Self::lost). This asks nobody.
    pub fn is_held(&self) -> bool {
        self.owner.renewal().left().is_ok()
    }

    /// Waits until the lock is lost, and returns [`Error::LockLost`] with the reason. If no renewal succeeds, that is
    /// before the group gives it to another. If an operator deletes it, restores the group or forces a quorum, or if the
    /// member in this process stops, that is at the next renewal.
    pub async fn lost(&self) -> Error {
        self.owner.renewal().lost().await
    }

    /// Like [`Lock::lost`], but returns None if it is still held after this time.
    #[blocking_only]
    pub fn lost_timeout(&self, timeout: Duration) -> Option<Error> {
        wait_timeout(timeout, self.lost())
    }

    /// Gives the lock to the next one in its queue.
    ///
    /// # Errors
    /// [`Error::LockLost`] if it was lost before. Otherwise like [`Values::delete`], and it expires by itself then.
    pub async fn release(self) -> Result<(), Error> {
        self.owner.end().await
    }

    fn new(values: &Values, contender: Contender) -> Self {
        Self { owner: Owner::new(values.clone(), Held::Lock(contender.clone())), contender }
    }
}

/// The holder of a lock, from [`Values::lock_holder`](crate::Values::lock_holder).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockHolder(Value);

impl LockHolder {
    /// Its [fencing token](crate::Lock::token).
    pub fn token(&self) -> Revision {
        self.0.revision()
    }

    /// What it has given to [`Values::campaign`](crate::Values::campaign). Otherwise it is empty.
    pub fn data(&self) -> &[u8] {
        self.0.data()
    }
}
