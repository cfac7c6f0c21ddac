//! Revisions, values, listings and changes as results.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;
use std::time::Duration;

use keyraft_client::domain::{self, Expiry};
use keyraft_client::protocol::{self, ApiError, ListedValue, SecretBytes, ValueDetails};
use zeroize::Zeroizing;

/// A value that was read. Its content is wiped when it is dropped, and `Debug` shows only its size. Values are
/// equal if their names, revisions and contents are.
#[derive(Clone, Debug)]
pub struct Value {
    pub(crate) name: String,
    pub(crate) revision: Revision,
    pub(crate) data: SecretBytes,
    pub(crate) details: Option<ValueDetails>,
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, self.revision, &self.data) == (&other.name, other.revision, &other.data)
    }
}

impl Eq for Value {}

impl Value {
    pub(crate) fn new(name: &str, value: protocol::Value) -> Self {
        let protocol::Value { revision, data, details, .. } = value;
        Self { name: name.into(), revision: Revision::new(revision), data, details }
    }

    pub(crate) fn of_row(row: ListedValue) -> Result<Self, ApiError> {
        let data = row.data.ok_or_else(ApiError::unexpected_answer)?;
        Ok(Self { name: row.name, revision: Revision::new(row.revision), data, details: row.details })
    }

    pub(crate) fn expiry(&self) -> Expiry {
        self.details.map_or(Expiry::Never, |details| details.expiry)
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The revision of its last write.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Its content.
    pub fn data(&self) -> &[u8] {
        &self.data.0
    }

    /// Its content, without a copy.
    pub fn into_data(self) -> Zeroizing<Vec<u8>> {
        self.data.into_inner()
    }

    /// 1 for a new value, and one more after each write. None only during an upgrade, if an older member has answered.
    pub fn version(&self) -> Option<u32> {
        Some(self.details?.version)
    }

    /// The [lifetime](crate::Values::put_expiring) with which it was put, if it has one.
    pub fn lifetime(&self) -> Option<Duration> {
        if let Expiry::After(life_ms) = self.expiry() { Some(Duration::from_millis(life_ms)) } else { None }
    }

    /// The [lease](crate::Lease::id) to which it belongs, if there is one.
    pub fn lease_id(&self) -> Option<u64> {
        if let Expiry::With(lease) = self.expiry() { Some(lease.0) } else { None }
    }

    /// About how long it had left without a renewal, when it was read. None if it does not expire, or if it was
    /// already replaced then.
    pub fn time_left(&self) -> Option<Duration> {
        self.details?.left_ms.map(Duration::from_millis)
    }
}

/// The values of a prefix or a range, as they were at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing {
    /// Ordered by the bytes of their names.
    pub values: Vec<Value>,
    /// The revision at which it shows the values. A watch from it reports exactly the later changes.
    pub revision: Revision,
    /// True if it has reached its [limit](crate::ValueRange::limit), and further values follow.
    pub has_more: bool,
}

/// A change that a watch reports.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValueChange {
    /// The name of the value.
    pub name: String,
    /// The revision of the change. All changes of a transaction have the same one.
    pub revision: Revision,
    /// The value after the change. None if it was deleted, or has expired.
    pub value: Option<Value>,
}

impl ValueChange {
    pub(crate) fn new(change: &protocol::ValueChange) -> Self {
        let value = change.value.clone().map(|value| Value::new(&change.name, value));
        Self { name: change.name.clone(), revision: Revision::new(change.revision), value }
    }
}

/// All changes of one revision that a watch selects, such as those of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// A watch from it continues with the next batch.
    pub revision: Revision,
    /// At least one, ordered by the bytes of their names.
    pub changes: Vec<ValueChange>,
}

// A moment in a group's history.

/// A moment in a group's history. A value has the revision of its last write. Revisions grow, have gaps, and are the same
/// at every member. Store one as a `u64` or as its text.
///
/// ```
/// # doc_group::blocking(|group| {
/// let stored = u64::from(group.values().put("db/password", "first")?);
/// let next = group.values().put_if("db/password", "second", keyraft::Revision::from(stored))?;
/// assert!(u64::from(next) > stored);
/// # Ok(()) });
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(u64);

impl Revision {
    pub(crate) fn new(revision: domain::Revision) -> Self {
        Self(revision.0)
    }

    pub(crate) fn inner(self) -> domain::Revision {
        domain::Revision(self.0)
    }
}

impl From<u64> for Revision {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

impl From<Revision> for u64 {
    fn from(revision: Revision) -> Self {
        revision.0
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Revision {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}
