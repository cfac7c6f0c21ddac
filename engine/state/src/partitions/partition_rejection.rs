//! Why a change is rejected for the sake of a partition, a grant or a protected object.

use keyraft_core::domain::{Name, ObjectId, Principal, Resource};
use keyraft_core::limits::PARTITIONS_MAX;
use serde::{Deserialize, Serialize};

/// The reason. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PartitionRejection {
    /// An operator has named a partition that does not exist.
    #[error("there is no partition '{0}': see 'keyraft partition list'")]
    NoSuchPartition(Name),
    /// The name is that of a partition, or the label of the group.
    #[error("a partition with the name or label '{0}' already exists: see 'keyraft partition list'")]
    Exists(Name),
    #[error(
        "the group cannot have more than {PARTITIONS_MAX} partitions: delete one with 'keyraft partition delete'"
    )]
    TooMany,
    /// It still has objects.
    #[error(
        "the partition '{0}' still has {1} objects: see 'keyraft key list --partition {0}', and move or delete them first. \
         Only 'keyraft value delete --all --dry-run --partition {0}' shows the secrets whose present version is deleted"
    )]
    NotEmpty(Name, u64),
    /// The client has no grant, or the partition does not exist. It must not learn which.
    #[error("{0} has no access to this partition: an operator gives it with 'keyraft client grant'")]
    NotGranted(Principal),
    /// The client is only a user.
    #[error(
        "{0} is a user of the partition '{1}', and only officers change token objects and PINs: an operator allows that \
         with 'keyraft client grant {0} --partition {1} --role officer'"
    )]
    NotAnOfficer(Principal, Name),
    /// The object is protected.
    #[error(
        "object {0} is protected against changes and deletion: an operator lifts that with 'keyraft key unprotect', or \
         deletes it with 'keyraft key delete --force'"
    )]
    Protected(ObjectId),
    /// The partition would hold too much.
    #[error(
        "the partition '{0}' would exceed its quota of {2} {1}. Nothing was changed. Delete objects that it no longer \
         needs, or run 'keyraft partition set {0} --{1} N'"
    )]
    Quota(Name, Resource, u64),
    /// There is nothing to revoke.
    #[error("{0} has no role in the partition '{1}': see 'keyraft partition show {1}'")]
    NoSuchGrant(Principal, Name),
    /// No such deleted object is kept in the partition.
    #[error(
        "no deleted object {0} is kept in this partition. It may have been restored, purged or have expired: see \
         'keyraft key list --deleted'"
    )]
    NotKept(ObjectId),
    /// Its deletion or restore is not finalized.
    #[error("object {0} is still being deleted or restored. Nothing was changed: try again")]
    KeptBusy(ObjectId),
    /// The object cannot be kept, because of the bound of the client, partition or group that the text names.
    #[error(
        "object {0} was not deleted, because no more deleted objects can be kept for {2}. An operator makes room with \
         'keyraft key purge', or runs 'keyraft partition set {1} --keep-deleted off'"
    )]
    KeptFull(ObjectId, Name, String),
    /// The partition still keeps deleted objects.
    #[error(
        "the partition '{0}' still keeps {1} deleted objects: drop them with 'keyraft key purge --all --partition {0}'"
    )]
    KeepsDeleted(Name, u64),
    /// The change was permitted under an earlier scope. Its next attempt is decided anew.
    #[error("the grant of {0} has just been narrowed: try again")]
    ScopeNarrowed(Principal),
}
