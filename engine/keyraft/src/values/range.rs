//! Reads many values as they were at one revision.

use std::ops::{Bound, RangeBounds};
use std::pin::Pin;
use std::sync::Arc;

use keyraft_client::limits::VALUE_NAME_MAX_BYTES;
use keyraft_client::objects::ValueError;
use keyraft_client::protocol::{Consistency, NameRange, Position, ValuePage};
use keyraft_macros::interface;

use super::handle::{Values, read};
use crate::calls::{Call, Handle, Objects, PartitionClient};
use crate::{Error, Listing, Revision, Value};

/// How often a listing begins again because the members can no longer go back to the revision of its first page.
const LISTING_RESTARTS_MAX: usize = 3;

/// # Ranges
#[interface]
impl Values {
    /// The values whose names are in a range, such as `"a".."b"`, `"a"..` or `..`. Names are ordered by their bytes.
    #[must_use = "a range does nothing until it is read"]
    pub fn range<'a>(&self, names: impl RangeBounds<&'a str>) -> ValueRange {
        self.select(between(names.start_bound().cloned(), names.end_bound().cloned()))
    }

    /// The values whose names begin with `prefix`.
    #[must_use = "a range does nothing until it is read"]
    pub fn prefix(&self, prefix: impl Into<String>) -> ValueRange {
        self.select(NameRange::Prefix(prefix.into()))
    }

    fn select(&self, names: NameRange) -> ValueRange {
        let query = Query { names, after: None, limit: None, with_data: true, consistency: self.consistency };
        ValueRange { values: self.clone(), query }
    }
}

/// Which values to read, how many, and at which revision. From [`Values::range`] and [`Values::prefix`].
///
/// Await it, or [read](Self::read) it without giving it up. All pages show one state of the values, whatever is written
/// meanwhile. Members can go back as far as they keep changes for watches, which is at most an hour.
///
/// ```
/// # doc_group::run(async |group| {
/// let values = group.values();
/// let before = values.txn().put("db/a", "1").put("db/b", "1").put("db/c", "1").commit().await?;
///
/// let pages = values.prefix("db/").limit(2);
/// let first = pages.read().await?;
/// values.put("db/c", "2").await?;
/// let second = pages.after(&first).await?;
/// assert!(first.has_more && !second.has_more);
/// assert_eq!((second.values[0].name(), second.values[0].data()), ("db/c", &b"1"[..]));
///
/// assert_eq!(values.range("db/c".."db0").at(before).await?.values, second.values);
/// # Ok(()) });
/// ```
#[interface]
#[derive(Clone, Debug)]
pub(crate) struct ValueRange {
    values: Values,
    query: Query,
}

impl Handle for ValueRange {
    fn client(&self) -> &Arc<PartitionClient> {
        self.values.client()
    }
}

#[interface]
impl ValueRange {
    /// Reads at most this many values, instead of all. A limit of 0 is refused.
    #[must_use]
    pub fn limit(self, limit: usize) -> Self {
        Self { query: Query { limit: Some(limit), ..self.query }, ..self }
    }

    /// Reads the values as they were at this revision.
    #[must_use]
    pub fn at(self, revision: Revision) -> Self {
        self.continued(revision, None)
    }

    /// Reads the page that follows this one, at the same revision. To continue in another process, keep that revision and
    /// the last name, and read a range that excludes the name.
    #[must_use]
    pub fn after(self, page: &Listing) -> Self {
        self.continued(page.revision, page.values.last().map(|last| last.name.clone()))
    }

    /// Reads the values with their contents.
    ///
    /// # Errors
    /// Like [`Values::get`]. [`Error::RevisionTooOld`] if the members cannot go back to the revision any more. Unless the
    /// caller has chosen that revision, the read begins again three times before it reports this.
    /// [`Error::ForeignRevision`] if the group was restored since.
    pub async fn read(&self, call: &Call) -> Result<Listing, Error> {
        let page = read(call, async |objects| self.query.fetch(objects).await).await?;
        let values = page.values.into_iter().map(Value::of_row).collect::<Result<_, _>>()?;
        Ok(Listing { values, revision: Revision::new(page.revision), has_more: page.next.is_some() })
    }

    pub(super) async fn read_names(mut self, call: &Call) -> Result<Vec<String>, Error> {
        self.query.with_data = false;
        let page = read(call, async |objects| self.query.fetch(objects).await).await?;
        Ok(page.values.into_iter().map(|row| row.name).collect())
    }

    fn continued(mut self, revision: Revision, name: Option<String>) -> Self {
        let name = name.or_else(|| self.query.after.take()?.name);
        self.query.after = Some(Position { revision: revision.inner(), name });
        self
    }
}

impl IntoFuture for crate::ValueRange {
    type Output = Result<Listing, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.read().await })
    }
}

#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Query {
    pub names: NameRange,
    pub after: Option<Position>,
    pub limit: Option<usize>,
    pub with_data: bool,
    pub consistency: Consistency,
}

#[doc(hidden)]
impl Query {
    /// Joins as many of the members' pages as the limit needs.
    pub async fn fetch(&self, objects: &Objects<'_>) -> Result<ValuePage, ValueError> {
        let (mut values, mut after, mut restarts) = (Vec::new(), self.after.clone(), 0);
        loop {
            let page = match (&self.names, &self.after, self.limit) {
                // Members of the previous release answer this one too.
                (NameRange::Prefix(prefix), None, None) => {
                    objects.list_values(prefix, after, self.with_data, self.consistency).await
                }
                (names, _, limit) => {
                    let left = limit.and_then(|limit| u32::try_from(limit - values.len()).ok());
                    let left = left.unwrap_or(u32::MAX);
                    objects.range_values(names.clone(), after, left, self.with_data, self.consistency).await
                }
            };
            match page {
                Err(ValueError::TooOld(_)) if self.after.is_none() && restarts < LISTING_RESTARTS_MAX => {
                    (values, after, restarts) = (Vec::new(), None, restarts + 1);
                }
                Err(error) => return Err(error),
                Ok(page) => {
                    values.extend(page.values);
                    if page.next.is_none() || self.limit.is_some_and(|limit| values.len() >= limit) {
                        return Ok(ValuePage { values, ..page });
                    }
                    after = page.next;
                }
            }
        }
    }
}

/// A request includes its start, and excludes its end.
fn between(start: Bound<&str>, end: Bound<&str>) -> NameRange {
    let start = match start {
        Bound::Unbounded => String::new(),
        Bound::Included(name) => name.into(),
        Bound::Excluded(name) => match successor(name) {
            Some(next) => next,
            None => return NameRange::Between(name.into(), Some(name.into())),
        },
    };
    let end = match end {
        Bound::Unbounded => None,
        Bound::Included(name) => successor(name),
        Bound::Excluded(name) => Some(name.into()),
    };
    NameRange::Between(start, end)
}

/// The first possible name after this one. A name that is too long stays so, and is refused.
fn successor(name: &str) -> Option<String> {
    if name.len() != VALUE_NAME_MAX_BYTES {
        return Some(format!("{name}\0"));
    }
    name.char_indices().rev().find_map(|(at, last)| {
        let next = (last..=char::MAX).nth(1).filter(|next| at + next.len_utf8() <= VALUE_NAME_MAX_BYTES)?;
        Some(format!("{}{next}", &name[..at]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_names_are_bounds_too() {
        let long = |end: &str| "a".repeat(VALUE_NAME_MAX_BYTES - end.len()) + end;
        assert_eq!(successor("a").as_deref(), Some("a\0"));
        assert_eq!(successor(&long("b")), Some(long("c")));
        assert_eq!(successor(&long("b\x7f")), Some(long("c?").replace('?', "")));

        let last = char::MAX.to_string().repeat(VALUE_NAME_MAX_BYTES / 4);
        assert!(between(Bound::Unbounded, Bound::Included(&last)).contains(&last));
        assert!(!between(Bound::Excluded(&last), Bound::Unbounded).contains(&last));
    }
}
