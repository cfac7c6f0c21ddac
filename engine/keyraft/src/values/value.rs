//! Revisions, values, listings and changes as results.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use keyraft_client::domain;
use keyraft_client::protocol::{self, SecretBytes};
use zeroize::Zeroizing;

/// A value that was read. Its content is wiped when it is dropped, and `Debug` shows only its size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub(crate) name: String,
    pub(crate) revision: Revision,
    pub(crate) data: SecretBytes,
}

impl Value {
    pub(crate) fn new(name: &str, value: protocol::Value) -> Self {
        Self { name: name.into(), revision: Revision::new(value.revision), data: value.data }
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
        self.data.0
    }
}

/// The values whose names begin with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing {
    /// Ordered by the bytes of their names.
    pub values: Vec<Value>,
    /// The revision at which the listing began. A watch from it misses no change.
    pub revision: Revision,
}

/// A change that a watch reports.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValueChange {
    /// The name of the value.
    pub name: String,
    /// The revision of the change. Several changes can have the same one, for example after a value was renamed through
    /// the PKCS#11 module.
    pub revision: Revision,
    /// The value after the change. None if it was deleted.
    pub value: Option<Value>,
}

impl ValueChange {
    pub(crate) fn new(change: &protocol::ValueChange) -> Self {
        let value = change.value.clone().map(|value| Value::new(&change.name, value));
        Self { name: change.name.clone(), revision: Revision::new(change.revision), value }
    }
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
