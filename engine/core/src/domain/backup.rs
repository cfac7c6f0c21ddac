//! What a group remembers of a backup.

use super::{LogIndex, ObjectId};
use crate::clock::UnixMillis;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The moment of a backup. Ids are never reused, so they tell which objects are newer, whatever was rewritten since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPoint {
    /// When it was created.
    pub created: UnixMillis,
    /// The last log entry that is part of it.
    pub index: LogIndex,
    /// The lowest id that had not been reserved.
    pub next_object: ObjectId,
    /// The lower ids that were reserved and still unused.
    pub unused: BTreeSet<ObjectId>,
}
