//! How calls name their partition, and what clients and operators learn about partitions.

use crate::Principal;
use keyraft_core::domain::{ClientRole, GrantScope, MemberId, Name, PartitionId, QuotaUsage, Resource};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The slot of an application's call. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotName {
    /// The partition `default`.
    #[default]
    Default,
    /// The member's own slot, which shows `default` as that member has it.
    Member,
    /// Another partition.
    Partition(PartitionId),
}

impl SlotName {
    /// The partition whose objects, PINs and grants apply.
    pub fn partition(self) -> PartitionId {
        match self {
            Self::Default | Self::Member => PartitionId::DEFAULT,
            Self::Partition(partition) => partition,
        }
    }
}

impl From<PartitionId> for SlotName {
    fn from(partition: PartitionId) -> Self {
        if partition.is_default() { Self::Default } else { Self::Partition(partition) }
    }
}

/// Where an operator's call is executed.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedTarget", into = "EncodedTarget")]
pub struct CallTarget {
    /// At this member. If None, any in-sync member uses a key, and the member that received the call answers
    /// questions. Changes are made by the whole group.
    pub member: Option<MemberId>,
    pub partition: PartitionId,
}

impl fmt::Debug for CallTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} in partition {}", self.member, self.partition)
    }
}

impl From<Option<MemberId>> for CallTarget {
    fn from(member: Option<MemberId>) -> Self {
        Self { member, partition: PartitionId::DEFAULT }
    }
}

/// The wire format of [`CallTarget`].
#[derive(Serialize, Deserialize)]
enum EncodedTarget {
    Anywhere,
    Member(MemberId),
    Partition(PartitionId, Option<MemberId>),
}

impl From<CallTarget> for EncodedTarget {
    fn from(CallTarget { member, partition }: CallTarget) -> Self {
        if partition.is_default() {
            member.map_or(Self::Anywhere, Self::Member)
        } else {
            Self::Partition(partition, member)
        }
    }
}

impl From<EncodedTarget> for CallTarget {
    fn from(encoded: EncodedTarget) -> Self {
        match encoded {
            EncodedTarget::Anywhere => None.into(),
            EncodedTarget::Member(member) => Some(member).into(),
            EncodedTarget::Partition(partition, member) => Self { member, partition },
        }
    }
}

/// A partition in `partition list`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRow {
    pub id: PartitionId,
    pub name: Name,
    /// The label of its token.
    pub label: String,
    /// The serial number of its token.
    pub serial: String,
    /// True if it has a user PIN.
    pub user_pin: bool,
    /// True if it has a security officer's PIN.
    pub so_pin: bool,
    /// Its objects.
    pub usage: QuotaUsage,
    /// The quotas that were set.
    pub quotas: BTreeMap<Resource, u64>,
    /// How long a deleted object can be restored, seconds.
    pub keep_deleted_seconds: u64,
    /// The number of deleted objects that are kept.
    pub deleted: u64,
    /// Its clients. Users of sockets whose grants were never changed are officers of `default`, and are not listed.
    pub grants: Vec<(Principal, ClientRole)>,
    /// Those of them that work here unless they name a partition.
    pub oldest_grant_of: Vec<Principal>,
    /// The scopes of those of them that do not have the whole partition.
    pub scopes: BTreeMap<Principal, GrantScope>,
}
