//! Stores, reads and deletes values.

use super::Group;
use crate::partition::{Objects, PartitionClient};
use crate::requests::Call;
use crate::runtime::Handle;
use crate::{Error, Listing, Revision, Value, operations};
use keyraft_client::objects::ValueError;
use keyraft_client::protocol::{ApiError, Consistency, SecretBytes, ValueCondition};
use keyraft_client::run_blocking;

impl Group {
    /// The values of this handle's partition.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// group.values().put("db/password", "first")?;
    /// assert_eq!(group.values().names("")?, ["db/password"]);
    /// # Ok(()) });
    /// ```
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
/// [`Values::local_reads`] makes the other choice.
#[derive(Clone, Debug)]
pub struct Values {
    group: Group,
    consistency: Consistency,
}

impl Handle for Values {
    fn client(&self) -> &PartitionClient {
        self.group.client()
    }
}

impl Values {
    /// The same values, but [`get`](Self::get), [`list`](Self::list) and [`names`](Self::names) return what the
    /// answering member has, which may lack recent changes. They work without a quorum, unless the group's option
    /// `isolated_service` is `fence`, or the caller is an operator with a certificate. Writes and watches are the same.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// group.values().put("db/password", "first")?;
    /// assert!(group.values().local_reads().get("db/password")?.is_some());
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn local_reads(&self) -> Self {
        Self { group: self.group.clone(), consistency: Consistency::Local }
    }

    /// Creates or replaces a value, and returns its new revision. Once this returns, the value survives the loss of any
    /// minority of the members. It takes effect once, also if a failover repeats it.
    ///
    /// # Errors
    /// [`Error::Refused`] because of a size, the role, a quota or the value's protection. After [`Error::Undecided`],
    /// the value may still be written.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let first = group.values().put("db/password", "first")?;
    /// assert!(group.values().put("db/password", "second")? > first);
    /// # Ok(()) });
    /// ```
    pub fn put(&self, name: &str, data: impl AsRef<[u8]>) -> Result<Revision, Error> {
        self.put_when(name, data.as_ref(), ValueCondition::Always)
    }

    /// Replaces a value only if it still has this revision. Of several callers with the same revision, one succeeds.
    ///
    /// # Errors
    /// [`Error::ConditionFailed`] if it has another revision or does not exist. Otherwise like [`Values::put`].
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let first = group.values().put("db/password", "first")?;
    /// group.values().put_if("db/password", "second", first)?;
    /// let late = group.values().put_if("db/password", "third", first);
    /// assert!(matches!(late, Err(keyraft::Error::ConditionFailed { .. })));
    /// # Ok(()) });
    /// ```
    pub fn put_if(&self, name: &str, data: impl AsRef<[u8]>, revision: Revision) -> Result<Revision, Error> {
        self.put_when(name, data.as_ref(), ValueCondition::IfRevision(revision.inner()))
    }

    /// Creates a value only if there is none with this name. Of several callers, one succeeds.
    ///
    /// # Errors
    /// [`Error::ConditionFailed`] if it exists. Otherwise like [`Values::put`].
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// group.values().put_if_absent("db/password", "first")?;
    /// let late = group.values().put_if_absent("db/password", "second");
    /// assert!(matches!(late, Err(keyraft::Error::ConditionFailed { .. })));
    /// # Ok(()) });
    /// ```
    pub fn put_if_absent(&self, name: &str, data: impl AsRef<[u8]>) -> Result<Revision, Error> {
        self.put_when(name, data.as_ref(), ValueCondition::IfAbsent)
    }

    fn put_when(&self, name: &str, data: &[u8], condition: ValueCondition) -> Result<Revision, Error> {
        let data = SecretBytes(data.to_vec().into());
        self.write(name, |objects| run_blocking(objects.put_value(name, data, condition))).map(Revision::new)
    }

    /// Deletes a value, and returns the revision of the deletion. None if there was no such value.
    ///
    /// # Errors
    /// Like [`Values::put`].
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// group.values().put("db/password", "first")?;
    /// assert!(group.values().delete("db/password")?.is_some());
    /// assert!(group.values().delete("db/password")?.is_none());
    /// # Ok(()) });
    /// ```
    pub fn delete(&self, name: &str) -> Result<Option<Revision>, Error> {
        Ok(self.write(name, |objects| run_blocking(objects.delete_value(name, None)))?.map(Revision::new))
    }

    /// Deletes a value only if it still has this revision, and returns the revision of the deletion.
    ///
    /// # Errors
    /// Like [`Values::put_if`].
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let revision = group.values().put("db/password", "first")?;
    /// assert!(group.values().delete_if("db/password", revision)? > revision);
    /// # Ok(()) });
    /// ```
    pub fn delete_if(&self, name: &str, revision: Revision) -> Result<Revision, Error> {
        let revision = Some(revision.inner());
        let deleted = self.write(name, |objects| run_blocking(objects.delete_value(name, revision)))?;
        Ok(Revision::new(deleted.ok_or_else(ApiError::unexpected_answer)?))
    }

    /// The value with this name, or None.
    ///
    /// # Errors
    /// [`Error::Unavailable`] without a quorum, and [`Error::Refused`] for an invalid name or a client without a role.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// group.values().put("db/password", "first")?;
    /// assert_eq!(group.values().get("db/password")?.ok_or("no password")?.data(), b"first");
    /// assert!(group.values().get("db/user")?.is_none());
    /// # Ok(()) });
    /// ```
    pub fn get(&self, name: &str) -> Result<Option<Value>, Error> {
        let value = self.read(|objects| run_blocking(objects.get_value(name, self.consistency)))?;
        Ok(value.map(|value| Value::new(name, value)))
    }

    /// The values whose names begin with `prefix`, with their contents. The empty prefix lists all.
    ///
    /// They are read in pages of 256 values or 512 KiB, and later pages may show newer values. So a
    /// [watch](Self::watch) from the listing's revision misses nothing, and may report a change that the listing shows.
    ///
    /// # Errors
    /// Like [`Values::get`], or [`Error::ForeignRevision`] if the group was restored between two pages.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// group.values().put("db/password", "first")?;
    /// group.values().put("mail/password", "second")?;
    /// let listing = group.values().list("db/")?;
    /// assert_eq!(listing.values.iter().map(|value| value.data()).collect::<Vec<_>>(), [b"first"]);
    /// # Ok(()) });
    /// ```
    pub fn list(&self, prefix: &str) -> Result<Listing, Error> {
        let (rows, revision) = self.read(|objects| {
            run_blocking(operations::values::list(objects, prefix, true, self.consistency))
        })?;
        let values = rows.into_iter().map(|row| {
            Some(Value { name: row.name, revision: Revision::new(row.revision), data: row.data? })
        });
        let values = values.collect::<Option<_>>().ok_or_else(ApiError::unexpected_answer)?;
        Ok(Listing { values, revision: Revision::new(revision) })
    }

    /// Only the names of such a listing. No content leaves the group, and the audit log records no read.
    ///
    /// # Errors
    /// Like [`Values::list`].
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// group.values().put("db/user", "shop")?;
    /// group.values().put("db/password", "first")?;
    /// assert_eq!(group.values().names("db/")?, ["db/password", "db/user"]);
    /// # Ok(()) });
    /// ```
    pub fn names(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let (rows, _) = self.read(|objects| {
            run_blocking(operations::values::list(objects, prefix, false, self.consistency))
        })?;
        Ok(rows.into_iter().map(|row| row.name).collect())
    }

    fn write<T>(&self, name: &str, send: impl FnOnce(&Objects) -> Result<T, ValueError>) -> Result<T, Error> {
        let _call = Call::begin();
        send(self.client().objects()?).map_err(|error| convert(name, error))
    }

    /// A read changes nothing, so it is never undecided.
    pub(super) fn read<T>(&self, send: impl FnOnce(&Objects) -> Result<T, ValueError>) -> Result<T, Error> {
        let _call = Call::begin();
        let objects = self.client().objects().map_err(|error| match error {
            Error::Undecided(why) => Error::Unavailable(why),
            error => error,
        })?;
        send(objects).map_err(|error| match error {
            ValueError::Failed(failure) if operations::values::is_temporary(&failure) => {
                Error::Unavailable(failure.message)
            }
            error => convert("", error),
        })
    }
}

/// `name` is that of the value that was to be written.
fn convert(name: &str, error: ValueError) -> Error {
    match error {
        ValueError::ConditionFailed { current } => {
            Error::ConditionFailed { name: name.into(), current: current.map(Revision::new) }
        }
        ValueError::TooOld(_) => Error::RevisionTooOld(error.to_string()),
        ValueError::ForeignRevision(_) => Error::ForeignRevision(error.to_string()),
        ValueError::Invalid(invalid) => Error::Refused(invalid.to_string()),
        ValueError::Failed(failure) => failure.into(),
    }
}
