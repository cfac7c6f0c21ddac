//! A moment in a group's history.

use keyraft_client::domain;
use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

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
