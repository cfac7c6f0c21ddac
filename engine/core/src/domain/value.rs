//! Values: the private data objects of a partition, by their labels.

use crate::domain::ids::ObjectId;
use derive_more::Display;
use serde::{Deserialize, Serialize};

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
}
