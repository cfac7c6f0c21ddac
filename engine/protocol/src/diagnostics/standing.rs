//! Whether a member's state is that of its group.

use keyraft_core::domain::{HistoryDigest, LogIndex, MemberId, ObjectId, Position};
use serde::{Deserialize, Serialize};

/// What a primary has just confirmed to a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// Why no primary with a quorum has confirmed that the member has the group's history, and all of it. None if one has.
    pub unconfirmed: Option<String>,
    /// The in-sync set.
    pub in_sync: Vec<MemberId>,
    /// The members whose history conflicts with the group's. One of them lists only itself.
    pub conflicts: Vec<MemberId>,
    /// The members whose history differs from this member's. Without a quorum, neither is known to be the group's.
    pub diverged: Vec<MemberId>,
}

/// What a member asks another one whose history may differ. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ConflictRequest {
    /// A part of the encoded state.
    State {
        /// The index and the offset that the previous part has named. None for the first part.
        next: Option<(LogIndex, u64)>,
    },
    /// The labels of objects.
    Labels(Vec<ObjectId>),
    /// Compares the histories of two members that refuse each other, over [`Channel::Comparison`](crate::Channel).
    Compare {
        /// The caller's position.
        position: Position,
        /// The digest with which its history begins. A caller that is not listed gets no answer without it.
        origin: HistoryDigest,
    },
}

/// The answer to a [`ConflictRequest`]. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ConflictAnswer {
    /// The answer to State.
    State {
        /// The part.
        #[serde(with = "keyraft_core::codec::bytes")]
        bytes: Vec<u8>,
        /// The index of this state, and the offset of its next part. None after the last one.
        next: Option<(LogIndex, u64)>,
    },
    /// The answer to Labels, in the same order.
    Labels(Vec<Option<String>>),
    /// The answer to Compare.
    Compared {
        /// True if this member has the group's history, and that lacks the caller's position.
        is_in_conflict: bool,
        /// This member's position.
        position: Position,
    },
}
