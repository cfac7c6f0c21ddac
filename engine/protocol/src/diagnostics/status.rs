//! The status of a group and of its members, and whether a member's state is that of its group. The status can gain a
//! field: `compat/growable.rs` numbers them.

use crate::{ApprovalRow, Principal, RemovedMember, SmkStatus};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AbsentMachine, ClusterEpoch, DomainId, DomainTable, FeatureLevel, Generation, GroupId, HistoryDigest,
    KeyAlgorithm, LeaveReason, LogIndex, MemberId, Name, ObjectId, Options, Position, RecoveryCopy, Release,
    ServingRole, UnsupportedReason,
};
use serde::{Deserialize, Serialize};

/// The answer to `status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// The member that answers.
    pub answered_by: MemberId,
    pub group: GroupId,
    pub epoch: ClusterEpoch,
    pub label: String,
    /// The primary, as this member knows it.
    pub primary: Option<MemberId>,
    /// Raft's term.
    pub term: u64,
    /// The last index that this member has applied.
    pub applied: LogIndex,
    /// The number of finalized objects.
    pub objects: u64,
    /// The number of objects that wait to be finalized.
    pub pending: u64,
    pub options: Options,
    /// The members of the group.
    pub members: Vec<MemberStatus>,
    /// True if the virtual token has a user PIN.
    pub user_pin: bool,
    /// True if it has a security officer's PIN.
    pub so_pin: bool,
    /// The keys that the offline recovery key can decrypt, by SMK generation. Empty if there is no recovery
    /// key.
    pub recovery: Vec<(Generation, RecoveryCopy)>,
    /// The generations of the SMK.
    pub smk: SmkStatus,
    /// The number of leader changes within [`keyraft_core::limits::LEADER_CHANGES_WINDOW`] that this member
    /// has seen.
    pub leader_changes: u32,
    /// The members that were removed last, oldest first, as far as this member has seen it since its start.
    pub removed: Vec<RemovedMember>,
    /// The group's feature level.
    pub feature_level: FeatureLevel,
    /// True if a value was written after the last backup.
    pub has_newer_values: bool,
    /// The machines that lack revocations, or knew secrets. Empty for callers that do not oversee the whole group.
    pub absent_machines: Vec<AbsentMachine>,
    /// The clients that wait to be resumed after a restore. Of the users of sockets, those of the member that answers.
    /// Empty for callers that are not operators of the whole group.
    pub suspended_clients: Vec<Principal>,
    /// The members of another epoch of this group that were found running.
    pub other_epochs: Vec<OtherEpoch>,
    /// True if the member that answers knows of its own removal.
    pub is_from_removed_member: bool,
    /// The operators that wait for `operator resume`. Empty for callers that are not operators of the whole group.
    pub suspended_operators: Vec<Name>,
    /// See [`MemberHealthReport::is_starting`](crate::MemberHealthReport::is_starting).
    pub is_starting: bool,
}

impl GroupStatus {
    /// Warnings about the overlap of the members' domains. Empty for a caller that may not see the domains.
    pub fn domain_warnings(&self) -> Vec<String> {
        let visible = self.members.iter().filter(|row| !row.domains.is_empty());
        DomainTable(visible.map(|row| (row.member, row.domains.clone())).collect()).warnings()
    }
}

/// What waits for a person. It is not part of the status, for which every command asks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct OpenItems {
    /// The oldest open requests for approval.
    pub approvals: Vec<ApprovalRow>,
    /// The number of all of them.
    pub approval_count: u64,
    /// The stored certificates that expire soon or have expired, and that no later one has replaced. First those that
    /// end next, and then those that have ended last.
    pub certificates: Vec<ExpiringObject>,
    /// The number of all of them.
    pub certificate_count: u64,
    /// How many of all have expired.
    pub expired_count: u64,
    /// The first key rings whose automatic rotation is overdue, each after its partition.
    pub overdue_rings: Vec<(Name, keyraft_core::domain::RingName)>,
    /// The number of all of them.
    pub overdue_ring_count: u64,
}

/// A certificate that is stored as an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiringObject {
    pub object: ObjectId,
    pub partition: Name,
    pub label: String,
    pub subject: String,
    pub expires: UnixMillis,
}

/// A member on the other side of a restore. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OtherEpoch {
    /// This group was restored, and a member from before that answers at this address.
    Former(String),
    /// A caller at this address says that it is a member of a later epoch. It cannot prove that.
    Later(String),
}

impl std::fmt::Display for OtherEpoch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Former(address) => write!(
                f,
                "conflict: this group was restored, but a member from before the restore still runs at {address}. \
                 Neither side gets the changes of the other: stop the old members, or this group"
            ),
            Self::Later(address) => write!(
                f,
                "conflict: a caller at {address} says that it is a restored member of this group. Neither side gets \
                 the changes of the other: stop the restored group, or these members"
            ),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub member: MemberId,
    pub name: String,
    pub address: String,
    /// Its cloning domains. Empty for callers that are not operators.
    pub domains: Vec<DomainId>,
    /// True if it votes.
    pub voter: bool,
    /// True if it is in sync.
    pub in_sync: bool,
    /// The reason if it is not in sync, if known.
    pub reason: Option<LeaveReason>,
    /// The last index that it is known to have reached.
    pub reached: Option<LogIndex>,
    /// A description of its token.
    pub token: String,
    /// Key types that it does not support, with the reason.
    pub cannot: Vec<(KeyAlgorithm, UnsupportedReason)>,
    pub serving_role: ServingRole,
    /// True if it is only readmitted to the in-sync set when an operator requests it.
    pub awaits_operator: bool,
    /// Its priority as primary. The lowest value is preferred.
    pub priority: u8,
    /// Its weight in service mode `distributed`.
    pub weight: u32,
    /// The release that it ran at its last start. It is displayed as the version.
    pub release: Release,
    /// True if a device seals its token's PIN.
    pub has_sealed_pin: bool,
    /// True if its machine has the private half of a present recovery key. False for callers that are not operators.
    pub has_private_recovery_key: bool,
}

/// What a primary has just confirmed to a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// Why no primary with a quorum has confirmed that the member has the group's history, and all of it. None if one has.
    pub unconfirmed: Option<String>,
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
