//! Values that stay for as long as their owner runs.

use std::fmt;
use std::time::Duration;

use keyraft_macros::interface;

use super::handle::{Values, read};
use super::renewal::{Held, Owner};
use crate::calls::{Call, offload, wait_timeout};
use crate::{Error, Revision};

/// # Leases
#[interface]
impl Values {
    /// A lease that renews itself. If the program dies or is cut off, the group deletes the lease's values when `life`
    /// has passed since the last renewal, and never earlier.
    ///
    /// # Errors
    /// [`Error::Refused`] unless `life` is between one second and one day, or if the client has 10,000 leases in the
    /// partition. Otherwise like [`Values::put`].
    pub async fn lease(&self, call: &Call, life: Duration) -> Result<Lease, Error> {
        let term = read(call, async |objects| objects.grant_lease(life).await).await?;
        Ok(Lease(Owner::new(self.clone(), Held::Lease(term))))
    }
}

/// Keeps up to 1,000 values for as long as this program runs and reaches the group, for example its address. From
/// [`Values::lease`].
///
/// The library renews it three times in each lifetime. A lifetime of ten seconds survives a failover with the default
/// settings. The leases and locks of a [`Group`] share up to 16 threads for that, with a connection each, so neither
/// other calls nor a busy runtime delay a renewal. They keep the `Group`'s connections when that is dropped.
///
/// Dropping it ends it in the background. Call [`Lease::end`] before the program exits, or the values stay until it expires.
///
/// ```
/// # doc_group::run(async |group| {
/// let values = group.values();
/// let lease = values.lease(std::time::Duration::from_secs(30)).await?;
/// lease.put("instances/a", "10.0.0.1:80").await?;
/// assert_eq!(values.get("instances/a").await?.ok_or("is absent")?.lease_id(), Some(lease.id()));
///
/// assert!(lease.is_held());
/// lease.end().await?;
/// assert!(values.names("instances/").await?.is_empty());
/// # Ok(()) });
/// ```
#[interface]
pub(crate) struct Lease(pub(super) Owner);

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease").field("id", &self.id()).finish_non_exhaustive()
    }
}

#[interface]
impl Lease {
    /// Its number, which its [values](crate::Value::lease_id) and the audit log show.
    pub fn id(&self) -> u64 {
        self.0.renewal().lease.0
    }

    /// Creates or replaces a value that is deleted when this lease ends, and returns its revision.
    ///
    /// # Errors
    /// [`Error::LeaseEnded`], or like [`Values::put`].
    pub async fn put(&self, name: impl Into<String>, data: impl AsRef<[u8]>) -> Result<Revision, Error> {
        let write = self.0.renewal().values.txn().put_leased(name, data, self);
        offload(&write, |write, call| write.run_commit(call)).await
    }

    /// False for good once it is [lost](Self::lost). This asks nobody.
    pub fn is_held(&self) -> bool {
        self.0.renewal().left().is_ok()
    }

    /// Waits until the lease is lost, and returns [`Error::LeaseEnded`] with the reason. If no renewal succeeds, that is
    /// before the group deletes its values. If an operator ends it, or the member in this process stops, that is at the
    /// next renewal.
    pub async fn lost(&self) -> Error {
        self.0.renewal().lost().await
    }

    /// Like [`Lease::lost`], but returns None if it is still held after this time.
    #[blocking_only]
    pub fn lost_timeout(&self, timeout: Duration) -> Option<Error> {
        wait_timeout(timeout, self.lost())
    }

    /// Ends the lease, and deletes its values under one revision.
    ///
    /// # Errors
    /// [`Error::LeaseEnded`] if it was lost before. Otherwise like [`Values::delete`], and it expires by itself then.
    pub async fn end(self) -> Result<(), Error> {
        self.0.end().await
    }
}
