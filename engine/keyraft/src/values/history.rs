//! The earlier contents of a value.

use std::time::{Duration, SystemTime};

use keyraft_client::domain::VersionState;
use keyraft_macros::interface;

use super::handle::{Values, read};
use crate::calls::Call;
use crate::{Error, Revision, Value};

/// The present or an earlier content of a value, from [`Values::history`](crate::Values::history).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValueVersion {
    /// Its number, for [`Values::get_version`](crate::Values::get_version).
    pub version: u32,
    /// The revision at which it was written.
    pub revision: Revision,
    /// Its size.
    pub bytes: usize,
    /// When it was written, by the clock of the primary. None if that was before the upgrade from release 0.3.0.
    pub created: Option<SystemTime>,
    /// False if it was replaced.
    pub is_current: bool,
}

/// # Earlier contents
///
/// A value keeps its last ten contents, with the present one, each for as long as its partition
/// [keeps deleted keys](Admin::set_keep_deleted). A content with a lifetime or a lease is not kept, and when a value
/// expires, its earlier contents go with it.
///
/// ```
/// # doc_group::run(async |group| {
/// let values = group.values();
/// values.put("db/password", "first").await?;
/// values.put("db/password", "a mistake").await?;
///
/// let history = values.history("db/password").await?;
/// let earlier = values.get_version("db/password", history[1].version).await?.ok_or("is not kept")?;
/// assert_eq!(earlier.data(), b"first");
/// assert!(history[1].created.is_some());
/// values.put_if("db/password", earlier.data(), history[0].revision).await?;
///
/// values.purge("db/password").await?;
/// assert!(values.get_version("db/password", 2).await?.is_none());
/// assert_eq!(values.get("db/password").await?.ok_or("is absent")?.version(), Some(3));
/// # Ok(()) });
/// ```
#[interface]
impl Values {
    /// The versions of a value that can be read, the newest first. Empty if there is no such value. No content leaves the
    /// group.
    ///
    /// # Errors
    /// Like [`Values::get`].
    pub async fn history(&self, call: &Call, name: &str) -> Result<Vec<ValueVersion>, Error> {
        let rows = read(call, async |objects| objects.value_versions(name, self.consistency).await).await?;
        let versions =
            rows.into_iter().filter(|row| row.metadata.state == VersionState::Readable).map(|row| {
                ValueVersion {
                    version: row.details.version,
                    revision: Revision::new(row.revision),
                    bytes: row.bytes as usize,
                    created: row
                        .metadata
                        .created
                        .and_then(|at| SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(at.0))),
                    is_current: row.replaced.is_none(),
                }
            });
        Ok(versions.collect())
    }

    /// One of those versions with its content. None if it is not kept.
    ///
    /// # Errors
    /// Like [`Values::get`].
    pub async fn get_version(&self, call: &Call, name: &str, version: u32) -> Result<Option<Value>, Error> {
        let found =
            read(call, async |objects| objects.get_value_version(name, version, self.consistency).await);
        Ok(found.await?.map(|value| Value::new(name, value)))
    }

    /// Erases the earlier contents of a value, and the deleted values with this name. The present content stays. Only a
    /// backup can undo this.
    ///
    /// # Errors
    /// [`Error::Refused`] unless the caller is an operator, as a member in this process is, or if the value is
    /// protected. After another error, it can be repeated.
    #[cfg(feature = "hsm-member")]
    pub async fn purge(&self, call: &Call, name: &str) -> Result<(), Error> {
        call.of_operator()?;
        let kept = read(call, async |objects| super::kept::KeptContents::find(objects, name).await).await?;
        Ok(call.objects().await?.purge(&kept.objects()).await?)
    }
}
