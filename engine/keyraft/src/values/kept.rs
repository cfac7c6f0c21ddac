//! What a purge of a name erases.

use keyraft_client::domain::{ObjectId, Revision};
use keyraft_client::objects::ValueError;
use keyraft_client::protocol::Consistency;
use keyraft_policy::names::value_name;

use crate::calls::Objects;

/// The contents with one name, as far as the caller sees them.
#[doc(hidden)]
#[derive(Debug, PartialEq, Eq)]
pub struct KeptContents {
    /// The object and the revision of the value.
    pub present: Option<(ObjectId, Revision)>,
    /// The number of its earlier contents.
    pub earlier: usize,
    /// The deleted values with its name.
    pub deleted: Vec<ObjectId>,
}

#[doc(hidden)]
impl KeptContents {
    /// Asks the group.
    pub async fn find(objects: &Objects<'_>, name: &str) -> Result<Self, ValueError> {
        let versions = objects.value_versions(name, Consistency::Linearizable).await?;
        let deleted =
            objects.deleted().await?.into_iter().filter(|kept| value_name(&kept.record) == Some(name));
        Ok(Self {
            present: versions.first().map(|row| (row.object, row.revision)),
            earlier: versions
                .iter()
                .skip(1)
                .filter(|row| row.metadata.state != keyraft_client::domain::VersionState::Destroyed)
                .count(),
            deleted: deleted.map(|kept| kept.object).collect(),
        })
    }

    /// The objects to purge. The value is always one of them: it may have contents from before the caller's access, or
    /// some that only the history for watches keeps.
    pub fn objects(&self) -> Vec<ObjectId> {
        self.deleted.iter().copied().chain(self.present.map(|(object, _)| object)).collect()
    }
}
