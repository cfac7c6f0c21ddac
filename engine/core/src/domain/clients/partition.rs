//! Partitions: the tokens that a group shows to its applications, and what each client may do in them.

use crate::domain::{
    GrantScope, GroupId, Name, ObjectId, Principal, RecordedScope, Resource, SessionObjectId,
};
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A partition's number, assigned by the log and never reused.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
pub struct PartitionId(pub u32);

impl PartitionId {
    /// The partition that every group has, and the only one that older releases know.
    pub const DEFAULT: Self = Self(0);
    pub const DEFAULT_NAME: &str = "default";

    /// True for [`Self::DEFAULT`].
    pub fn is_default(self) -> bool {
        self == Self::DEFAULT
    }

    /// Its slot number in the module, with the `client.toml` of `client add`. It is above the automatic numbers of
    /// groups and members, and fits into a C int. For `default` this is 0, but its number is the `slot` of `client.toml`.
    pub fn slot_id(self) -> u64 {
        if self.is_default() { 0 } else { (1 << 30) + u64::from(self.0) }
    }

    /// The serial number of its token. That of `default` is the group's id.
    pub fn serial(self, group: GroupId) -> String {
        format!("{:016x}", u64::from_be_bytes(group.0) ^ u64::from(self.0))
    }
}

/// What a client may do in a partition. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum ClientRole {
    /// It uses keys, and has session objects.
    User,
    /// It also creates, changes and deletes token objects, and changes PINs.
    Officer,
}

/// New settings of a partition. What is not named does not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSettings {
    /// How long objects that are deleted from now on can be restored, seconds. With 0, they are not kept.
    pub keep_deleted_seconds: Option<u64>,
    /// Quotas for all of its clients together. Connections belong to no partition.
    pub quotas: BTreeMap<Resource, u64>,
}

/// An operator's change to a partition. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartitionChange {
    /// Creates it, without PINs and grants.
    Create(PartitionSettings),
    /// Changes its settings.
    Set(PartitionSettings),
    /// Deletes it with its grants. Refused unless it is empty.
    Delete,
    /// Gives a client a role in it, or another role. A scope stays, so that no earlier release can drop one.
    Grant(Principal, ClientRole),
    /// Ends a client's role in it.
    Revoke(Principal),
    /// Moves objects to the named partition. They keep their handles.
    Move(Vec<ObjectId>, Name),
    /// Forbids changes and deletions of objects.
    Protect(Vec<ObjectId>),
    /// Allows them again.
    Unprotect(Vec<ObjectId>),
    /// Drops deleted objects that are still kept.
    Purge(Vec<ObjectId>),
    /// Sets whether it refuses further keys that are not locked.
    RefuseUnlocked(bool),
    /// Sets whether the audit log records uses.
    RecordUses(RecordedScope, bool),
    /// Gives a client exactly this role and this scope. None is the whole partition.
    GrantScope(Principal, ClientRole, Option<GrantScope>),
}

impl PartitionChange {
    /// The command that makes it, for logs and audit records.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Create(_) => "partition create",
            Self::Set(_) | Self::RefuseUnlocked(_) => "partition set",
            Self::Delete => "partition delete",
            Self::Grant(..) | Self::GrantScope(..) => "client grant",
            Self::Revoke(_) => "client revoke",
            Self::Move(..) => "key move",
            Self::Protect(_) => "key protect",
            Self::Unprotect(_) => "key unprotect",
            Self::Purge(_) => "key purge",
            Self::RecordUses(..) => "audit set",
        }
    }

    /// Its parameters other than objects, for audit records.
    pub fn detail(&self) -> String {
        match self {
            Self::Create(settings) | Self::Set(settings) => {
                let keep = settings.keep_deleted_seconds.map(|seconds| format!("keep-deleted {seconds} s"));
                let quotas = settings.quotas.iter().map(|(resource, quota)| match *quota {
                    crate::domain::UNLIMITED => format!("{resource} unlimited"),
                    quota => format!("{resource} {quota}"),
                });
                keep.into_iter().chain(quotas).collect::<Vec<_>>().join(", ")
            }
            Self::Grant(client, role) => format!("{client} as {role}"),
            Self::GrantScope(client, role, Some(scope)) => format!("{client} as {role}, only for {scope}"),
            Self::GrantScope(client, role, None) => format!("{client} as {role}, for the whole partition"),
            Self::Revoke(client) => client.to_string(),
            Self::RefuseUnlocked(refuses) => {
                format!("unlocked-keys {}", if *refuses { "refuse" } else { "allow" })
            }
            Self::RecordUses(_, is_on) => format!("audit_uses {is_on}"),
            Self::Move(_, to) => format!("to {to}"),
            Self::Delete | Self::Protect(_) | Self::Unprotect(_) | Self::Purge(_) => String::new(),
        }
    }

    /// The objects that it names.
    pub fn objects(&self) -> &[ObjectId] {
        match self {
            Self::Move(objects, _)
            | Self::Protect(objects)
            | Self::RecordUses(RecordedScope::Keys(objects), _)
            | Self::Unprotect(objects)
            | Self::Purge(objects) => objects,
            Self::Create(_)
            | Self::Set(_)
            | Self::Delete
            | Self::Grant(..)
            | Self::GrantScope(..)
            | Self::Revoke(_)
            | Self::RecordUses(RecordedScope::Partition, _)
            | Self::RefuseUnlocked(_) => &[],
        }
    }
}

/// Ends the name of a session object, after the number of its partition. Names without it belong to `default`.
const PARTITION_MARK: [u8; 4] = *b"part";
/// Takes its place in the copy of a key whose uses are recorded. The member that records a use may only see the name.
const RECORDED_MARK: [u8; 4] = *b"audt";

/// A session object is encrypted with its name as associated data, so it cannot leave the partition in that name.
impl SessionObjectId {
    /// The name of a new session object, from random bytes.
    pub fn new_in(partition: PartitionId, mut random: [u8; 16]) -> Self {
        if Self(random).partition() != partition {
            random[9..12].copy_from_slice(&partition.0.to_be_bytes()[1..]);
            random[12..].copy_from_slice(&PARTITION_MARK);
        }
        Self(random)
    }

    /// The name for an object of the same partition whose uses the audit log records.
    #[must_use]
    pub fn recorded_if(mut self, is_recorded: bool) -> Self {
        if is_recorded {
            let partition = self.partition();
            self.0[9..12].copy_from_slice(&partition.0.to_be_bytes()[1..]);
            self.0[12..].copy_from_slice(&RECORDED_MARK);
        }
        self
    }

    /// True if the audit log records its uses in any partition.
    pub fn is_recorded(self) -> bool {
        self.0[12..] == RECORDED_MARK
    }

    /// The partition in which it was created.
    pub fn partition(self) -> PartitionId {
        if self.0[12..] != PARTITION_MARK && !self.is_recorded() {
            return PartitionId::DEFAULT;
        }
        PartitionId(u32::from_be_bytes([0, self.0[9], self.0[10], self.0[11]]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_objects_name_has_its_partition_whatever_the_random_bytes_are() {
        for random in [[0; 16], [0xff; 16], *b"123456789abcpart"] {
            for partition in [0, 1, 256, crate::limits::PARTITION_ID_MAX].map(PartitionId) {
                assert_eq!(SessionObjectId::new_in(partition, random).partition(), partition);
                let recorded = SessionObjectId::new_in(partition, random).recorded_if(true);
                assert_eq!((recorded.partition(), recorded.is_recorded()), (partition, true));
            }
        }
        assert_eq!(SessionObjectId([7; 16]).partition(), PartitionId::DEFAULT, "as older members name them");
    }
}
