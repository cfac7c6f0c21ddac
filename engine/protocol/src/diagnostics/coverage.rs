//! Which members have which objects, and the keys and mechanisms that only some members have.

use keyraft_core::domain::{MemberId, ObjectClass, ObjectId};
use serde::{Deserialize, Serialize};

/// An object in `coverage`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageRow {
    pub object: ObjectId,
    pub class: ObjectClass,
    pub label: String,
    /// One cell per member.
    pub members: Vec<CoverageCell>,
}

/// The state of an object on a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageCell {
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
    Excluded { why: String },
    /// The import failed.
    Failed {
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

/// What depends on some of the members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependencies {
    /// Those with the fewest members first.
    pub rows: Vec<Dependency>,
    /// The members that hold key types which they cannot create.
    pub importing: Vec<MemberId>,
    /// The number of all secret and private keys. 0 if equal tokens hold all of them.
    pub keys: u64,
    /// The members that did not say in time which keys they have refused. The rows may count them wrongly.
    pub silent: Vec<MemberId>,
}

/// Everything of one kind that the same members have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    /// What they have.
    pub kind: DependencyKind,
    /// The members, whether they serve now or not.
    pub members: Vec<MemberId>,
    /// The number of keys, mechanisms or key types.
    pub count: usize,
    /// Their names. Of keys, only the first ones.
    pub names: Vec<String>,
}

/// What is lost with the members of a [`Dependency`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DependencyKind {
    /// Secret and private keys.
    Keys,
    /// Mechanisms or parameters that an existing key permits.
    Mechanisms,
    /// Creating and rewrapping keys of the types that exist.
    Creation,
    /// Keys in a member's own slot, which are neither replicated nor in backups.
    OwnKeys,
    /// Mechanisms, parameters and key types that no existing key needs.
    #[serde(other)]
    Unused,
}
