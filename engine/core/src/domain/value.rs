//! Values: the private data objects of a partition, by their labels.

use crate::clock::UnixMillis;
use crate::domain::ids::ObjectId;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A moment in a group's history. The revision of a value is that of its last change. Revisions grow, with gaps, and
/// are the same at every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
pub struct Revision(pub u64);

/// A lease to which values can belong. It is taken from the object ids, and so is never reused. The lifetime of a single
/// value is a lease with the id of that value's object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
pub struct ValueLeaseId(pub u64);

impl From<ObjectId> for ValueLeaseId {
    fn from(object: ObjectId) -> Self {
        Self(object.0)
    }
}

/// When the group deletes a value by itself. The order of the variants is the log format and the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    #[default]
    Never,
    /// This many milliseconds after its put, or after the last renewal.
    After(u64),
    /// When this lease ends.
    With(ValueLeaseId),
}

/// How a change of values or leases has ended. The order of the variants is the log format and the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueOutcome {
    /// The value was stored or deleted.
    Changed {
        /// The revision of this change.
        revision: Revision,
        /// The data object.
        object: ObjectId,
    },
    /// There was nothing to delete.
    Absent,
    /// The condition did not hold. Contains the value's revision, if it existed.
    ConditionFailed(Option<Revision>),
    /// All conditions of a transaction held, or a lease was ended.
    Committed {
        /// The revision of all its changes.
        revision: Revision,
        /// The data object of each write, or each value of the lease. None if there was nothing to delete.
        objects: Vec<Option<ObjectId>>,
    },
    /// A condition of a transaction did not hold.
    Unmet {
        /// Its position among the conditions.
        condition: u16,
        /// The revision of its value, if that existed.
        current: Option<Revision>,
    },
    /// The lease was granted or renewed.
    Leased(ValueLeaseId),
    /// The lease has ended, or is not the caller's. Nothing was changed.
    NoLease(ValueLeaseId),
    /// An edit has added a version.
    Added { revision: Revision, object: ObjectId, version: u32, metadata: VersionMetadata },
}

// The metadata is in a value's envelope, and in answers. The order of the fields and variants is the format of both.

/// What a value has besides its versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueMetadata {
    /// True from its first edit on. Its versions then stay until newer ones displace them, whatever their age.
    pub is_secret: bool,
    /// None if it is older than the group's feature level.
    pub created: Option<UnixMillis>,
    /// When it has last got a version or settings.
    pub updated: Option<UnixMillis>,
    /// The versions that a write leaves. 0 means as many as possible.
    pub max_versions: u32,
    /// True if a write needs a condition.
    pub cas_required: bool,
    /// How long after its write or its undeletion a version is deleted. 0 means never.
    pub delete_after_ms: u64,
    #[serde(deserialize_with = "crate::codec::collect_map")]
    pub custom: BTreeMap<String, String>,
}

/// The times are those of the primary's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionMetadata {
    /// None if it is older than the group's feature level.
    pub created: Option<UnixMillis>,
    /// When it was deleted, or will be.
    pub deletion: Option<UnixMillis>,
    pub state: VersionState,
}

impl VersionMetadata {
    /// One that is deleted already keeps its time.
    pub fn delete(&mut self, at: UnixMillis) {
        if self.state == VersionState::Readable {
            (self.deletion, self.state) = (Some(at), VersionState::Deleted);
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum VersionState {
    #[default]
    Readable,
    /// Nobody can read its content until it is undeleted.
    Deleted,
    /// Its content is gone.
    Destroyed,
}
