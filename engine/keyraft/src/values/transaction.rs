//! Changes several values together.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use keyraft_client::domain::Expiry;
use keyraft_client::objects::ValueError;
use keyraft_client::protocol::{self, InvalidValue, SecretBytes, ValueCondition, ValuePut, check_life};
use keyraft_macros::interface;

use super::handle::{Values, convert};
use super::lease::Lease;
use super::lock::Lock;
use super::renewal::Renewal;
use crate::calls::{Call, Handle, PartitionClient};
use crate::{Error, Revision};

/// # Transactions
#[interface]
impl Values {
    /// A transaction without conditions and writes. Nothing is sent before its [commit](Transaction::commit).
    #[must_use = "a transaction does nothing until it is committed"]
    pub fn txn(&self) -> Transaction {
        Transaction { values: self.clone(), steps: Default::default(), required: Vec::new(), invalid: None }
    }
}

/// Conditions on values, and puts and deletes that all take effect if those hold, under one revision. From
/// [`Values::txn`].
///
/// The conditions are about the values before the writes, in whichever order they were added. A transaction has at most
/// 128 conditions and 128 writes with 512 KiB, and writes each name once. One without writes checks its conditions at one
/// moment.
///
/// ```
/// # doc_group::run(async |group| {
/// let values = group.values();
/// let first = values.txn().require_absent("tls/leaf").put("tls/leaf", "1").put("tls/chain", "1").commit().await?;
///
/// let renewal = values.txn().require("tls/leaf", first).put("tls/leaf", "2").put("tls/chain", "2");
/// let second = renewal.commit().await?;
/// assert!(values.list("tls/").await?.values.iter().all(|value| value.revision() == second));
///
/// let again = renewal.commit().await;
/// assert!(matches!(again, Err(keyraft::Error::ConditionFailed { name, .. }) if name == "tls/leaf"));
/// values.txn().require_version("tls/leaf", 2).require_present("tls/chain").delete("tls/leaf").commit().await?;
/// assert_eq!(values.names("tls/").await?, ["tls/chain"]);
/// # Ok(()) });
/// ```
#[interface]
#[derive(Clone)]
pub(crate) struct Transaction {
    pub(super) values: Values,
    steps: protocol::Transaction,
    /// Its locks and leases.
    required: Vec<Arc<Renewal>>,
    /// A lifetime that was out of range.
    invalid: Option<InvalidValue>,
}

impl Handle for Transaction {
    fn client(&self) -> &Arc<PartitionClient> {
        self.values.client()
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.steps.fmt(f)
    }
}

#[interface]
impl Transaction {
    /// Requires that the value exists, and has this revision.
    #[must_use]
    pub fn require(self, name: impl Into<String>, revision: Revision) -> Self {
        self.with_condition(name.into(), ValueCondition::IfRevision(revision.inner()))
    }

    /// Requires that there is no value with this name.
    #[must_use]
    pub fn require_absent(self, name: impl Into<String>) -> Self {
        self.with_condition(name.into(), ValueCondition::IfAbsent)
    }

    /// Requires that there is a value with this name.
    #[must_use]
    pub fn require_present(self, name: impl Into<String>) -> Self {
        self.with_condition(name.into(), ValueCondition::IfPresent)
    }

    /// Requires that the value exists, and has this [version](crate::Value::version). Unlike a revision, a version recurs
    /// if the value is deleted and created again.
    #[must_use]
    pub fn require_version(self, name: impl Into<String>, version: u32) -> Self {
        self.with_condition(name.into(), ValueCondition::IfVersion(version))
    }

    /// Requires that this lock is still held. The group checks that, so a holder that was paused
    /// cannot write after its successor has begun. It counts as one condition.
    #[must_use]
    pub fn holding(self, lock: &Lock) -> Self {
        let mut transaction = self;
        // The group names the first condition that fails, and a lost lock matters most.
        transaction.steps.conditions.insert(0, lock.contender.condition());
        transaction.required.push(lock.owner.renewal().clone());
        transaction
    }

    /// Creates or replaces a value, like [`Values::put`].
    #[must_use]
    pub fn put(self, name: impl Into<String>, data: impl AsRef<[u8]>) -> Self {
        self.with_put(name.into(), data.as_ref(), Expiry::Never)
    }

    /// Creates or replaces a value with a lifetime, like [`Values::put_expiring`].
    #[must_use]
    pub fn put_expiring(self, name: impl Into<String>, data: impl AsRef<[u8]>, life: Duration) -> Self {
        match check_life(life) {
            Ok(life_ms) => self.with_put(name.into(), data.as_ref(), Expiry::After(life_ms)),
            Err(invalid) => Self { invalid: Some(invalid), ..self },
        }
    }

    /// Creates or replaces a value that belongs to a lease, like [`Lease::put`].
    #[must_use]
    pub fn put_leased(self, name: impl Into<String>, data: impl AsRef<[u8]>, lease: &Lease) -> Self {
        let renewal = lease.0.renewal();
        let mut transaction = self.with_put(name.into(), data.as_ref(), Expiry::With(renewal.lease));
        transaction.required.push(renewal.clone());
        transaction
    }

    /// Deletes a value, if it exists.
    #[must_use]
    pub fn delete(self, name: impl Into<String>) -> Self {
        let mut transaction = self;
        transaction.steps.writes.push((name.into(), None));
        transaction
    }

    /// Checks the conditions, makes all writes, and returns their revision. It takes effect once, also if a failover
    /// repeats it.
    ///
    /// # Errors
    /// [`Error::ConditionFailed`] names a value whose condition does not hold. After that, [`Error::LockLost`] and
    /// [`Error::LeaseEnded`], nothing was changed. [`Error::Refused`] if a lock or a lease is not from the same
    /// [`Group`] or a clone of it. Otherwise like [`Values::put`].
    pub async fn commit(&self, call: &Call) -> Result<Revision, Error> {
        self.check()?;
        let committed = call.objects().await?.transact(&self.steps).await;
        committed.map(|committed| Revision::new(committed.revision)).map_err(|error| self.explain(error))
    }

    /// Repeats an undecided commit under its request id, for as long as that is wanted.
    pub(super) async fn commit_until_decided(
        &self,
        call: &Call,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Revision, Error> {
        self.check()?;
        let objects = call.objects().await?;
        call.end_shared_timeout();
        let committed = objects.transact_until_decided(&self.steps, is_wanted).await;
        committed.map(|committed| Revision::new(committed.revision)).map_err(|error| self.explain(error))
    }

    fn check(&self) -> Result<(), Error> {
        if let Some(invalid) = &self.invalid {
            return Err(convert("", invalid.clone().into()));
        }
        // Another partition does not have it, and its refusal would count as the loss.
        if !self.required.iter().all(|renewal| Arc::ptr_eq(renewal.values.client(), self.client())) {
            let text = "nothing was changed, because a lock or a lease of the transaction is from another Group: use \
                        the Group that has granted it, or a clone";
            return Err(Error::Refused(text.into()));
        }
        self.required.iter().try_for_each(|renewal| renewal.left().map(drop))
    }

    fn explain(&self, error: ValueError) -> Error {
        let loss = self.required.iter().find_map(|renewal| renewal.learn_from(&error));
        loss.unwrap_or_else(|| convert("", error))
    }

    pub(super) fn with_condition(mut self, name: String, condition: ValueCondition) -> Self {
        self.steps.conditions.push((name, condition));
        self
    }

    pub(super) fn with_put(mut self, name: String, data: &[u8], expiry: Expiry) -> Self {
        self.steps.writes.push((name, Some(ValuePut { data: SecretBytes(data.to_vec().into()), expiry })));
        self
    }
}
