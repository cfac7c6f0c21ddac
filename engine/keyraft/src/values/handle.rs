//! Stores, reads and deletes values.

use super::value::{Listing, Revision, Value};
use crate::Error;
use crate::calls::{Call, Handle, Objects, PartitionClient};
use crate::group::Group;
use keyraft_client::objects::ValueError;
use keyraft_client::protocol::{
    ApiError, Consistency, FailureKind, RetryAdvice, SecretBytes, ValueCondition,
};
use keyraft_macros::interface;
use std::sync::Arc;
use std::time::Duration;

/// # Values
#[interface]
impl Group {
    /// The values of this handle's partition.
    pub fn values(&self) -> Values {
        Values { group: self.clone(), consistency: Consistency::Linearizable }
    }
}

/// Small secrets by name, such as passwords, API tokens and certificates. Clones share the connections.
///
/// A name has 1 to 256 bytes, and a value at most 64 KiB. Other sizes fail with [`Error::Refused`].
///
/// A value is a private data object of its partition, whose CKA_LABEL is the name. So the PKCS#11 module sees it, and
/// roles, quotas, protection, backups, rotation and the audit log apply to it. Every role may read, and writing needs the
/// role officer. No token holds a value: members store it encrypted, and decrypt it in their own memory.
///
/// Reads are linearizable: they return every change that was acknowledged before, and fail without a quorum.
/// [`Values::local_reads`] makes the other choice. Treat a write that was [cancelled](Group#cancellation) like
/// [`Error::Undecided`].
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::Error::ConditionFailed;
///
/// let values = group.values();
/// let first = values.put_if_absent("db/password", "first").await?;
/// assert!(matches!(values.put_if_absent("db/password", "late").await, Err(ConditionFailed { .. })));
/// let second = values.put_if("db/password", "second", first).await?;
/// assert!(matches!(values.put_if("db/password", "late", first).await, Err(ConditionFailed { .. })));
///
/// let value = values.get("db/password").await?.ok_or("no password")?;
/// assert_eq!((value.name(), value.revision(), value.data()), ("db/password", second, &b"second"[..]));
///
/// values.put("db/user", "shop").await?;
/// values.put("mail/password", "third").await?;
/// assert_eq!(values.local_reads().names("db/").await?, ["db/password", "db/user"]);
/// assert_eq!(*values.list("mail/").await?.values.remove(0).into_data(), b"third");
///
/// assert!(values.delete_if("db/password", second).await? > second);
/// assert!(values.delete("db/user").await?.is_some());
/// assert!(values.delete("db/user").await?.is_none() && values.get("db/user").await?.is_none());
/// # Ok(()) });
/// ```
#[interface]
#[derive(Clone, Debug)]
pub(crate) struct Values {
    group: Group,
    pub(super) consistency: Consistency,
}

impl Handle for Values {
    fn client(&self) -> &Arc<PartitionClient> {
        self.group.client()
    }
}

#[interface]
impl Values {
    /// The same values, but gets, listings, ranges and histories return what the answering member has, which may lack
    /// recent changes. They work without a quorum, unless the group's option `isolated_service` is `fence`, or the
    /// caller is an operator with a certificate. Writes, updates, watches, locks and mirrors are the same.
    #[must_use]
    pub fn local_reads(&self) -> Self {
        Self { group: self.group.clone(), consistency: Consistency::Local }
    }

    pub(super) fn linearizable(&self) -> Self {
        self.group.values()
    }

    /// Creates or replaces a value, and returns its new revision. Once this returns, the value survives the loss of any
    /// minority of the members. It takes effect once, also if a failover repeats it. An earlier lifetime or lease of the
    /// value no longer applies.
    ///
    /// # Errors
    /// [`Error::Refused`] because of a size, the role, a quota or the value's protection. After [`Error::Undecided`],
    /// the value may still be written.
    pub async fn put(&self, call: &Call, name: &str, #[any] data: &[u8]) -> Result<Revision, Error> {
        self.put_when(call, name, data, ValueCondition::Always).await
    }

    /// Replaces a value only if it still has this revision. Of several callers with the same revision, one succeeds.
    ///
    /// # Errors
    /// [`Error::ConditionFailed`] if it has another revision or does not exist. Otherwise like [`Values::put`].
    pub async fn put_if(
        &self,
        call: &Call,
        name: &str,
        #[any] data: &[u8],
        revision: Revision,
    ) -> Result<Revision, Error> {
        self.put_when(call, name, data, ValueCondition::IfRevision(revision.inner())).await
    }

    /// Creates a value only if there is none with this name. Of several callers, one succeeds.
    ///
    /// # Errors
    /// [`Error::ConditionFailed`] if it exists. Otherwise like [`Values::put`].
    pub async fn put_if_absent(
        &self,
        call: &Call,
        name: &str,
        #[any] data: &[u8],
    ) -> Result<Revision, Error> {
        self.put_when(call, name, data, ValueCondition::IfAbsent).await
    }

    /// Like [`Values::put`], but the group deletes the value when `life` has passed since this put, and never earlier.
    /// Watches report that as a deletion. A failover or a restart can make it later.
    ///
    /// # Errors
    /// [`Error::Refused`] unless `life` is between one second and 3650 days. Otherwise like [`Values::put`].
    pub async fn put_expiring(
        &self,
        call: &Call,
        name: &str,
        #[any] data: &[u8],
        life: Duration,
    ) -> Result<Revision, Error> {
        self.txn().put_expiring(name, data, life).commit(call).await
    }

    async fn put_when(
        &self,
        call: &Call,
        name: &str,
        data: &[u8],
        condition: ValueCondition,
    ) -> Result<Revision, Error> {
        let data = SecretBytes(data.to_vec().into());
        let written = call.objects().await?.put_value(name, data, condition).await;
        written.map(Revision::new).map_err(|error| convert(name, error))
    }

    /// Deletes a value, and returns the revision of the deletion. None if there was no such value.
    ///
    /// # Errors
    /// Like [`Values::put`].
    pub async fn delete(&self, call: &Call, name: &str) -> Result<Option<Revision>, Error> {
        let deleted = call.objects().await?.delete_value(name, None).await;
        Ok(deleted.map_err(|error| convert(name, error))?.map(Revision::new))
    }

    /// Deletes a value only if it still has this revision, and returns the revision of the deletion.
    ///
    /// # Errors
    /// Like [`Values::put_if`].
    pub async fn delete_if(&self, call: &Call, name: &str, revision: Revision) -> Result<Revision, Error> {
        let deleted = call.objects().await?.delete_value(name, Some(revision.inner())).await;
        let deleted = deleted.map_err(|error| convert(name, error))?;
        Ok(Revision::new(deleted.ok_or_else(ApiError::unexpected_answer)?))
    }

    /// The value with this name, or None.
    ///
    /// # Errors
    /// [`Error::Unavailable`] without a quorum, and [`Error::Refused`] for an invalid name or a client without a role.
    pub async fn get(&self, call: &Call, name: &str) -> Result<Option<Value>, Error> {
        let value = read(call, async |objects| objects.get_value(name, self.consistency).await).await?;
        Ok(value.map(|value| Value::new(name, value)))
    }

    /// The values whose names begin with `prefix`, with their contents. The empty prefix lists all.
    ///
    /// It shows them as they were at one revision, so a [watch](Self::watch) from there reports exactly the later
    /// changes. [`Values::prefix`] reads them in pages.
    ///
    /// # Errors
    /// Like [`ValueRange::read`].
    pub async fn list(&self, call: &Call, prefix: &str) -> Result<Listing, Error> {
        self.prefix(prefix).read(call).await
    }

    /// Only the names of such a listing. No content leaves the group, and the audit log records no read.
    ///
    /// # Errors
    /// Like [`Values::list`].
    pub async fn names(&self, call: &Call, prefix: &str) -> Result<Vec<String>, Error> {
        self.prefix(prefix).read_names(call).await
    }
}

/// For reads, and for other requests that can simply be repeated. These are never undecided.
pub(super) async fn read<T>(
    call: &Call,
    send: impl AsyncFnOnce(&Objects<'_>) -> Result<T, ValueError>,
) -> Result<T, Error> {
    let objects = call.objects().await.map_err(|error| match error {
        Error::Undecided(why) => Error::Unavailable(why),
        error => error,
    })?;
    send(&objects).await.map_err(|error| match error {
        // The failover's text would blame a request that has only waited.
        ValueError::Failed(failure) if failure.kind == FailureKind::Suspect => {
            Error::Unavailable("several members were lost before one answered: try again".into())
        }
        ValueError::Failed(failure) if is_temporary(&failure) => Error::Unavailable(failure.message),
        error => convert("", error),
    })
}

/// `name` is that of the value that was to be written.
pub(super) fn convert(name: &str, error: ValueError) -> Error {
    match error {
        ValueError::ConditionFailed { current } => {
            Error::ConditionFailed { name: name.into(), current: current.map(Revision::new) }
        }
        ValueError::Unmet { name, current } => {
            Error::ConditionFailed { name, current: current.map(Revision::new) }
        }
        ValueError::LeaseEnded(_) => Error::LeaseEnded(error.to_string()),
        ValueError::LockLost(_) => Error::LockLost(error.to_string()),
        ValueError::TooOld(_) => Error::RevisionTooOld(error.to_string()),
        ValueError::ForeignRevision(_) => Error::ForeignRevision(error.to_string()),
        ValueError::Invalid(invalid) => Error::Refused(invalid.to_string()),
        ValueError::Failed(failure) => failure.into(),
    }
}

/// True if a read or a watch that has failed in this way may succeed later.
#[doc(hidden)]
pub fn is_temporary(failure: &ApiError) -> bool {
    // A request is suspect if two members die while they hold it, which says nothing about one that only waits.
    failure.kind == FailureKind::Suspect
        || failure.may_have_happened()
        || failure.retry_advice() != RetryAdvice::Fail
}
