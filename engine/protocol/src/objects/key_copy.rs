//! `key copy`: an operator of two groups carries these messages between them (docs/how-to/keys.md).

use crate::declaration::{primary_read, requests, write};
use crate::{Change, Guarded, RequestInfo};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{
    CeremonyId, CloningKey, Envelope, Generation, GroupId, GuardedAction, KeyAlgorithm, Name, ObjectClass,
    ObjectId, PartitionId, Receiver, RecoveryCopies, WrappedKey,
};
use keyraft_core::limits::{PUBLIC_KEY_MAX_BYTES, TEXT_MAX_BYTES};
use serde::{Deserialize, Serialize};

requests! {
    /// A step of a copy. The order of the variants is the wire format.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    #[serde(remote = "Self")]
    pub enum KeyCopyRequest -> RequestInfo<'_> {
        /// Asks the target group which token receives the copy with this id.
        Prepare(change: Change) => primary_read(Base);

        /// Asks the source group to clone objects for that token.
        Export {
            /// The answer to Prepare.
            target: CopyTarget,
            /// One object, or both keys of a pair.
            objects: Vec<ObjectId>,
        } => primary_read(Base)
            .guarded_by(GuardedAction::Copy(objects.clone(), target.group))
            .with("copy", target.change.request)
            .with("to_group", target.group)
            .audited("key copy export", format!("{} to group {}", target.change.request, target.group));

        /// Creates the objects in the target group, once however often it is sent.
        Import {
            /// The answer to Prepare.
            target: CopyTarget,
            /// The answer to Export.
            objects: Envelope,
            /// The partition of the new objects.
            partition: PartitionId,
            /// Whether they are protected.
            protected: bool,
        } => write(Base)
            .in_partition(*partition)
            .with("copy", target.change.request)
            .with("protected", protected)
            .audited("key copy import", target.change.request);

        /// Begins the ceremony in which the target group receives a locked key.
        PrepareLocked => primary_read(Base).with("purpose", "copy").audited("ceremony request", "copy");

        /// Asks the source group for the request to the holder of its recovery key.
        ExportLocked {
            /// Marks the key as was_unlocked if the target group is not locked.
            change: Change,
            /// The answer to PrepareLocked.
            recipient: Box<CopyRecipient>,
            /// The locked key, then its public key and its certificates.
            objects: Vec<ObjectId>,
            /// Their partition in the target group.
            partition: Name,
            /// Whether they are protected there.
            protected: bool,
        } => {
            let CopyCeremony { group, is_locked, id, .. } = recipient.target;
            let detail = (!is_locked).then(|| "that group is not locked".into());
            primary_read(Base)
                .guarded_as(Guarded::Action(GuardedAction::Copy(objects.clone(), group), detail))
                .with("copy", id)
                .with("to_group", group)
                .with("to_partition", partition)
                .with("protected", protected)
                .audited("key copy export", format!("{id} to group {group}"))
        };

        /// Creates one or two objects of an answer in the target group.
        ImportLocked {
            /// The id of the change.
            change: Change,
            answer: Box<CopyAnswer>,
            /// 0 for its first two objects, 1 for the next two, and so on.
            part: u8,
            /// The partition that it names.
            partition: PartitionId,
        } => write(Base)
            .in_partition(*partition)
            .with("copy", answer.summary.target.id)
            .with("from_group", answer.summary.source)
            .with("protected", answer.summary.protected)
            .audited("key copy import", answer.summary.target.id);

        /// From the primary: lets the receiver wrap the key of an answer for the current generation.
        ReceiveLocked(answer: Box<CopyAnswer>, generation: Generation) => primary_read(Base);
    }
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
    /// The answer to PrepareLocked.
    PreparedLocked(Box<CopyRecipient>),
    /// The answer to ExportLocked.
    ExportedLocked(Box<CopyRequest>),
    /// The answer to ReceiveLocked.
    Received(WrappedKey),
}

/// The receiver of one copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CopyTarget {
    pub group: GroupId,
    /// The id under which that group creates the objects.
    pub change: Change,
    /// The cloning key of its primary's token.
    pub token: CloningKey,
    /// A MAC of the other fields for each cloning domain of that member.
    pub proofs: Vec<[u8; 32]>,
}

/// The ceremony in which a group receives a locked key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyCeremony {
    pub group: GroupId,
    /// True if that group is locked.
    pub is_locked: bool,
    pub id: CeremonyId,
    pub expires: UnixMillis,
}

/// The receiver of a locked key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CopyRecipient {
    /// Its group.
    pub target: CopyCeremony,
    /// The member, and its one-time transport key.
    pub receiver: Receiver,
    /// A MAC of the other fields for each cloning domain of that member.
    pub proofs: Vec<[u8; 32]>,
}

/// What the operator sees of the copy of a locked key. Request and answer are bound to all of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopySummary {
    pub source: GroupId,
    pub target: CopyCeremony,
    /// Its member that receives the key.
    pub receiver: Receiver,
    /// The key, then its public key and its certificates.
    pub objects: Vec<CopiedObject>,
    /// Their partition in the target group.
    pub partition: Name,
    /// Whether they are protected there.
    pub protected: bool,
}

impl CopySummary {
    /// The most objects in one ceremony.
    pub const OBJECTS_MAX: usize = 16;

    fn is_well_formed(&self) -> bool {
        (1..=Self::OBJECTS_MAX).contains(&self.objects.len())
            && self.objects.iter().all(|object| object.label.len() <= TEXT_MAX_BYTES)
            && self.receiver.name.len() <= TEXT_MAX_BYTES
            && self.receiver.transport_key.len() <= PUBLIC_KEY_MAX_BYTES
    }
}

/// An object in a [`CopySummary`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedObject {
    pub class: ObjectClass,
    /// The type of a key.
    pub algorithm: Option<KeyAlgorithm>,
    /// The beginning of its label.
    pub label: Vec<u8>,
}

/// What the source of a locked key asks of the holder of its recovery key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRequest {
    pub summary: CopySummary,
    /// The source's envelope key, for its recovery keys.
    pub recovery: RecoveryCopies,
    /// The objects under that envelope key.
    pub objects: Envelope,
}

impl CopyRequest {
    /// True if all that is shown is within its limits.
    pub fn is_well_formed(&self) -> bool {
        self.summary.is_well_formed()
            && (1..=keyraft_core::limits::RECOVERY_KEYS_MAX).contains(&self.recovery.0.len())
    }
}

/// What that holder returns, for the target group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyAnswer {
    pub summary: CopySummary,
    /// The objects under a key from the common domain. The key among them is wrapped for the receiver.
    pub objects: Envelope,
}

impl CopyAnswer {
    /// True if all that is shown is within its limits.
    pub fn is_well_formed(&self) -> bool {
        self.summary.is_well_formed()
    }
}
