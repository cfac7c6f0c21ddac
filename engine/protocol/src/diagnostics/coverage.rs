//! Which members have which objects.

use keyraft_core::domain::{MemberId, ObjectClass, ObjectId};
use serde::{Deserialize, Serialize};

/// An object in `coverage`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageRow {
    /// The object.
    pub object: ObjectId,
    /// Its class.
    pub class: ObjectClass,
    /// Its label.
    pub label: String,
    /// One cell per member.
    pub members: Vec<CoverageCell>,
}

/// The state of an object on a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageCell {
    /// The member.
    pub member: MemberId,
    /// The state of the object on it.
    pub state: CoverageState,
}

/// The state of an object on a member. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CoverageState {
    /// It is in the token, or only exists as a record.
    Present,
    /// It has not been imported yet.
    Pending,
    /// The member does not support it.
    Excluded {
        /// The reason.
        why: String,
    },
    /// The import failed.
    Failed {
        /// The reason.
        why: String,
        /// The number of attempts.
        tries: u32,
    },
    /// The member did not answer.
    Unknown,
}

/// The objects that are not on every member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageGaps {
    /// The first of them, each with only the members that lack it.
    pub rows: Vec<CoverageRow>,
    /// The number of all of them.
    pub total: u64,
    /// Members that did not answer. Only the objects that they do not support are counted.
    pub silent: Vec<MemberId>,
}
