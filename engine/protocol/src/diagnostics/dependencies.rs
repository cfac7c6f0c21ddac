//! The keys and mechanisms that only some members have.

use keyraft_core::domain::MemberId;
use serde::{Deserialize, Serialize};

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
