//! Values: the private data objects of a partition, by their labels.

use crate::domain::ids::ObjectId;
use derive_more::Display;
use serde::{Deserialize, Serialize};

/// A moment in a group's history. The revision of a value is that of its last change. Revisions grow, with gaps, and
/// are the same at every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
pub struct Revision(pub u64);

/// How a put or a delete has ended. The order of the variants is the log format and the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
}
