//! The leases of values, and the locks that are built on them. These steps start no thread and no timer: the library, the
//! command line and the simulated applications each call them when [`LeaseTerm::renews_in`] has passed.
//!
//! The owner counts a lease's time from before it sends the request, and members count it from after they have applied it,
//! with a margin. So the owner gives a lease up before the group ends it. A process that is paused cannot notice that in
//! time, which is why a write can require the lock.

use super::values::failure_of;
use super::{ObjectClient, SendRequest, ValueError};
use cryptoki_sys::CKR_RANDOM_NO_RNG;
use keyraft_core::clock::{BootTime, Clock};
use keyraft_core::domain::{Expiry, Revision, ValueLeaseId, ValueOutcome};
use keyraft_protocol::{
    ApiError, Consistency, InvalidValue, LOCK_NAME_MAX_BYTES, ListedValue, LockTurn, SecretBytes,
    Transaction, ValueAnswer, ValueCall, ValueCondition, ValuePut, check_life, lock_entry, lock_entry_prefix,
    lock_of,
};
use std::time::Duration;

/// A lease is renewed this often in its lifetime, so that it survives a failover during one renewal.
const RENEWALS_PER_LIFE: u32 = 3;

/// A lease, and until when it lasts for certain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTerm {
    pub id: ValueLeaseId,
    pub life: Duration,
    /// When the last request was sent that the group has confirmed.
    pub renewed: BootTime,
}

impl LeaseTerm {
    /// For how long the lease still lasts at least. Zero if it may have ended.
    pub fn left(&self) -> Duration {
        (self.renewed.0 + self.life).saturating_sub(Clock.boot().0)
    }

    /// Zero if a renewal is due.
    pub fn renews_in(&self) -> Duration {
        (self.renewed.0 + self.life / RENEWALS_PER_LIFE).saturating_sub(Clock.boot().0)
    }
}

/// One who holds a lock, or waits for it. Ending its lease gives up either.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contender {
    /// The name of its value in the lock's queue.
    pub entry: String,
    /// The revision of that value. Each holder of a lock has a greater one than all before it.
    pub token: Revision,
    pub lease: LeaseTerm,
}

impl Contender {
    /// Once it has got the lock, this holds for exactly as long as it has the lock.
    pub fn condition(&self) -> (String, ValueCondition) {
        (self.entry.clone(), ValueCondition::IfRevision(self.token))
    }

    /// The error that says that it has lost its place.
    pub fn lost(&self) -> ValueError {
        ValueError::LockLost(lock_of(&self.entry).unwrap_or(&self.entry).into())
    }
}

/// All attempts of one caller to get a lock. An entry that it has forgotten would block the lock for a whole lifetime, so
/// this has the name of its entry before the group does.
pub struct LockRequest {
    lock: String,
    data: SecretBytes,
    life: Duration,
    /// Some once the group may have it.
    entry: Option<String>,
    /// Some while its place is known.
    contender: Option<Contender>,
}

impl LockRequest {
    /// Others can read `data`, such as an address, while this caller holds the lock.
    pub fn new(lock: &str, data: SecretBytes, life: Duration) -> Self {
        Self { lock: lock.into(), data, life, entry: None, contender: None }
    }

    /// The entry that a caller who gives up has to [remove](ObjectClient::remove_lock_entry).
    pub fn entry(&self) -> Option<&str> {
        self.entry.as_deref()
    }
}

impl<R: SendRequest> ObjectClient<R> {
    /// Creates a lease that ends `life` after its last renewal. It needs the role officer.
    ///
    /// # Errors
    /// `life` is out of range, the group refuses it, or it does not answer in time.
    pub async fn grant_lease(&self, life: Duration) -> Result<LeaseTerm, ValueError> {
        let (life_ms, renewed) = (check_life(life)?, Clock.boot());
        match self.change_values(|change| ValueCall::GrantLease(change, life_ms)).await? {
            ValueAnswer::Written(ValueOutcome::Leased(id)) => Ok(LeaseTerm { id, life, renewed }),
            other => Err(failure_of(&other)),
        }
    }

    /// Lets the time of a lease begin anew.
    ///
    /// # Errors
    /// [`ValueError::LeaseEnded`]. After [`ValueError::Failed`], the call can be repeated.
    pub async fn renew_lease(&self, lease: &mut LeaseTerm) -> Result<(), ValueError> {
        let sent = Clock.boot();
        match self.read_values(ValueCall::RenewLease(lease.id)).await? {
            ValueAnswer::Written(ValueOutcome::Leased(_)) => {
                lease.renewed = sent;
                Ok(())
            }
            other => Err(failure_of(&other)),
        }
    }

    /// Ends a lease and deletes its values. Returns the revision of that, or None if it had ended already.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn end_lease(&self, lease: ValueLeaseId) -> Result<Option<Revision>, ValueError> {
        match self.change_values(|change| ValueCall::EndLease(change, lease)).await? {
            ValueAnswer::Written(ValueOutcome::Committed { revision, .. }) => Ok(Some(revision)),
            ValueAnswer::Written(ValueOutcome::NoLease(_)) => Ok(None),
            other => Err(failure_of(&other)),
        }
    }

    /// One step towards a lock: joins its queue without waiting, or waits there like [`ObjectClient::wait_for_lock`].
    /// Some if the caller holds the lock. If it has lost its place, the next step joins again.
    ///
    /// # Errors
    /// Like [`ObjectClient::transact`]. After [`ValueError::Failed`], the call can be repeated.
    pub async fn ask_for_lock(
        &self,
        request: &mut LockRequest,
        wait: Duration,
    ) -> Result<Option<Contender>, ValueError> {
        let step = async {
            let (mut contender, wait) = match request.contender.clone() {
                Some(contender) => (contender, wait),
                None => (self.contend_for_lock(request).await?, Duration::ZERO),
            };
            let is_held = self.wait_for_lock(&mut contender, wait).await?;
            request.contender = Some(contender.clone());
            Ok::<_, ValueError>(is_held.then_some(contender))
        };
        match step.await {
            Err(ValueError::LockLost(_)) => {
                request.contender = None;
                Ok(None)
            }
            result => result,
        }
    }

    /// Joins the end of a lock's queue. It removes the entry of an earlier attempt, which it must not adopt: a restore
    /// gives all entries the same revision, and so the same token.
    ///
    /// # Errors
    /// Like [`ObjectClient::transact`]. After [`ValueError::Failed`] and [`ValueError::LockLost`], it can be repeated.
    pub async fn contend_for_lock(&self, request: &mut LockRequest) -> Result<Contender, ValueError> {
        check_lock_name(&request.lock)?;
        let (life, earlier) = (request.life, request.entry.clone());
        let put = ValuePut { data: request.data.clone(), expiry: Expiry::After(check_life(life)?) };
        let entry = match &earlier {
            // With the same name, an attempt that is still on its way cannot add a second entry.
            Some(entry) => self.remove_lock_entry(entry).await.map(|()| entry.clone())?,
            None => {
                let random = getrandom::u64().map_err(|error| ApiError::pkcs11(CKR_RANDOM_NO_RNG, error))?;
                lock_entry(&request.lock, random)
            }
        };
        request.entry = Some(entry.clone());
        let (conditions, renewed) = (vec![(entry.clone(), ValueCondition::IfAbsent)], Clock.boot());
        let transaction = Transaction { conditions, writes: vec![(entry.clone(), Some(put))] };
        let committed = match self.transact(&transaction).await {
            Ok(committed) => committed,
            // That attempt has arrived just now, or another has written a value with this name.
            Err(ValueError::Unmet { .. }) => {
                self.remove_lock_entry(&entry).await?;
                request.entry = None;
                return Err(ValueError::LockLost(request.lock.clone()));
            }
            Err(error) => {
                if !matches!(&error, ValueError::Failed(failure) if failure.may_have_happened()) {
                    request.entry = earlier;
                }
                return Err(error);
            }
        };
        let object = committed.objects.first().copied().flatten().ok_or_else(ApiError::unexpected_answer)?;
        let lease = LeaseTerm { id: object.into(), life, renewed };
        Ok(request.contender.insert(Contender { entry, token: committed.revision, lease }).clone())
    }

    /// Removes an entry from the queue of its lock, if it exists. Unlike a deletion, this needs no approval.
    ///
    /// # Errors
    /// Like [`ObjectClient::end_lease`].
    pub async fn remove_lock_entry(&self, entry: &str) -> Result<(), ValueError> {
        let page = self.list_values(entry, None, false, Consistency::Linearizable).await?;
        if let Some(row) = page.values.first().filter(|row| row.name == entry) {
            self.end_lease(row.object.into()).await?;
        }
        Ok(())
    }

    /// Waits for a contender's turn, at most for `wait` and until its next renewal, and renews its lease if that is due.
    /// True if it holds the lock, which it then does for [`LeaseTerm::left`]. A holder calls this too when its renewal is
    /// due, and so learns whether its entry was changed.
    ///
    /// # Errors
    /// [`ValueError::LockLost`], after which its lease has to be ended, because that survives a restore. After
    /// [`ValueError::Failed`], the call can be repeated.
    pub async fn wait_for_lock(&self, contender: &mut Contender, wait: Duration) -> Result<bool, ValueError> {
        let mut renewed = contender.lease;
        if renewed.renews_in().is_zero() {
            match self.renew_lease(&mut renewed).await {
                Err(ValueError::LeaseEnded(_)) => return Err(contender.lost()),
                result => result?,
            }
        }
        let wait_ms =
            u32::try_from(wait.min(renewed.renews_in()).as_micros().div_ceil(1000)).unwrap_or(u32::MAX);
        let call = ValueCall::AwaitLock { name: contender.entry.clone(), token: contender.token, wait_ms };
        match self.read_values(call).await? {
            ValueAnswer::Turn(LockTurn::Lost) => Err(contender.lost()),
            ValueAnswer::Turn(turn) => {
                contender.lease = renewed;
                Ok(turn == LockTurn::Held && !renewed.left().is_zero())
            }
            other => Err(failure_of(&other)),
        }
    }

    /// The entry of a lock's holder, whose revision is its token. None if the lock is free.
    ///
    /// # Errors
    /// Like [`ObjectClient::list_values`].
    pub async fn lock_holder(
        &self,
        lock: &str,
        with_data: bool,
        consistency: Consistency,
    ) -> Result<Option<ListedValue>, ValueError> {
        check_lock_name(lock)?;
        let (prefix, mut after, mut holder) = (lock_entry_prefix(lock), None, None);
        loop {
            let page = self.list_values(&prefix, after, with_data, consistency).await?;
            let entries = page.values.into_iter().filter(|row| row.contended_lock() == Some(lock));
            holder = holder.into_iter().chain(entries).min_by_key(|row: &ListedValue| row.revision);
            after = page.next;
            if after.is_none() {
                return Ok(holder);
            }
        }
    }
}

fn check_lock_name(lock: &str) -> Result<(), InvalidValue> {
    if (1..=LOCK_NAME_MAX_BYTES).contains(&lock.len()) {
        Ok(())
    } else {
        Err(InvalidValue::LockName(lock.len()))
    }
}
