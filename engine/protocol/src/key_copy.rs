//! `key copy`: an operator of two groups carries these messages between them (docs/KEY_PROTECTION.md).

use super::slot::Change;
use keyraft_core::domain::{CloningKey, Envelope, GroupId, ObjectId, PartitionId};
use serde::{Deserialize, Serialize};

/// A step of a copy. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum KeyCopyRequest {
    /// Asks the target group which token receives the copy with this id.
    Prepare(Change),
    /// Asks the source group to clone objects for that token.
    Export {
        /// The answer to Prepare.
        target: CopyTarget,
        /// One object, or both keys of a pair.
        objects: Vec<ObjectId>,
    },
    /// Creates the objects in the target group, once however often it is sent.
    Import {
        /// The answer to Prepare.
        target: CopyTarget,
        /// The answer to Export.
        objects: Envelope,
    },
    /// Like Import, which creates unprotected objects in `default`. Needs feature level 4.
    ImportInto {
        /// The answer to Prepare.
        target: CopyTarget,
        /// The answer to Export.
        objects: Envelope,
        /// The partition of the new objects.
        partition: PartitionId,
        /// Whether they are protected.
        protected: bool,
    },
}

/// The answer to a [`KeyCopyRequest`]. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum KeyCopyAnswer {
    /// The answer to Prepare.
    Prepared(CopyTarget),
    /// The answer to Export.
    Exported(Envelope),
    /// The answer to Import: the new objects, in the order of the export.
    Imported(Vec<ObjectId>),
}

/// The receiver of one copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CopyTarget {
    /// The target group.
    pub group: GroupId,
    /// The id under which that group creates the objects.
    pub change: Change,
    /// The cloning key of its primary's token.
    pub token: CloningKey,
    /// A MAC of the other fields for each cloning domain of that member.
    pub proofs: Vec<[u8; 32]>,
}
