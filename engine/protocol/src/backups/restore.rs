//! Restores chosen objects of a backup into the running group.

use crate::declaration::{primary_read, requests, write};
use crate::{Answer, BackupAnswer, BackupSummary, Change, RequestInfo};
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{
    CloneRecipients, Envelope, Generation, LockedSmk, ObjectId, PartitionId, RecoveryCopies,
};
use serde::{Deserialize, Serialize};

requests! {
    /// A step of a restore into the running group. The order of the variants is the wire format.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    #[serde(remote = "Self")]
    pub enum KeyRestoreRequest -> RequestInfo<'_>, within ClientRequest::KeyRestore {
        /// Asks how the one or two objects with these origins have to be wrapped.
        Prepare(origins: Vec<ObjectId>) => primary_read(Base),
            fn prepare_key_restore -> RestoreTarget { Answer::Backup(BackupAnswer::Prepared(target)) => *target };

        /// Creates one or two objects, once however often it is sent.
        Create {
            /// The id of the change.
            change: Change,
            /// Where they go.
            partition: PartitionId,
            /// The generation in the answer to Prepare.
            generation: Generation,
            /// The objects under its envelope key, which proves that the sender has the recovery key.
            objects: Envelope,
            /// For the audit log.
            source: Option<RestoreSource>,
        } => write(Base)
            .in_partition(*partition)
            .with_some("source_objects", source.iter().flat_map(|source| &source.objects))
            .with_some("backup_index", source.iter().map(|source| source.backup.index.0))
            .with_some("backup_time_ms", source.iter().map(|source| source.backup.created.0))
            .with_some("from_group", source.iter().map(|source| source.backup.group))
            .audited_by_fields("backup restore");

        /// Asks for the locked SMK of the generation in the answer to Prepare.
        LockedSmk(generation: Generation) => primary_read(Base),
            fn locked_smk -> Option<LockedSmk> { Answer::Backup(BackupAnswer::LockedSmk(smk)) => smk };

        /// Asks whether the group has the keys themselves.
        Find {
            /// Where they would go. None if that partition does not exist.
            partition: Option<PartitionId>,
            /// The generation in the answer to Prepare.
            generation: Generation,
            /// One or two objects under its envelope key, so that nobody without the recovery key can test guesses.
            objects: Envelope,
        } => primary_read(Base),
            fn find_restored_keys -> Vec<Option<(ObjectId, PartitionId)>> {
                Answer::Backup(BackupAnswer::Found(found)) => found
            };
    }
}

/// The generation for new keys, as the holder of the recovery key needs it.
#[derive(Debug, Serialize, Deserialize)]
pub struct RestoreTarget {
    pub generation: Generation,
    /// Its keys, encrypted to the recovery keys.
    pub recovery: RecoveryCopies,
    /// Its SMK wrapped by itself.
    pub self_blob: Vec<u8>,
    /// The recipients in a group without an SMK.
    pub cloning: Option<CloneRecipients>,
    /// None for each origin in the request. It only keeps its place in the wire format.
    pub existing: Vec<Option<(ObjectId, PartitionId)>>,
}

/// Where restored objects come from, according to the holder of the recovery key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestoreSource {
    pub backup: BackupSummary,
    /// Their ids in it.
    pub objects: Vec<ObjectId>,
    /// True if their uses were recorded.
    pub is_recorded: bool,
}
