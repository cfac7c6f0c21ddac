//! Requests that read a backup from a member page by page, record it, and restore objects from it.
//!
//! A backup is encrypted to the recovery keys before it leaves its member. It is recorded only once its file is on
//! disk, by a request of its own. Reading one needs no quorum, because the last member of a group may have the last
//! copy of a key.

pub(crate) mod restore; // restores of chosen objects

use crate::declaration::{diagnostic, listing, read, requests};
use crate::{Answer, RequestInfo, RestoreTarget};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{
    BackupPoint, Fingerprint, GroupId, LockedSmk, LogIndex, MemberId, ObjectClass, ObjectId, PartitionId,
};
use serde::{Deserialize, Serialize};

macro_rules! client_requests { ($($others:tt)*) => { collect_requests! { $($others)*
    Backup(request: BackupRequest) = 31 => request.info();

    /// Records a backup whose file is complete and on disk.
    RecordBackup(point: BackupPoint) = 43 => modification(Base)
        .with("backup_index", point.index.0)
        .with("backup_time_ms", point.created.0)
        .audited("backup record", point.index)
        .shown_as("backup create");

    /// A step of the restore of chosen objects from a backup.
    KeyRestore(step: Box<KeyRestoreRequest>) = 44 => step.info();
}}}
pub(crate) use client_requests;

requests! {
    /// A request about a backup. The order of the variants is the wire format.
    #[derive(Clone, Copy, Debug, Serialize, Deserialize)]
    pub enum BackupRequest -> RequestInfo<'_>, within ClientRequest::Backup {
        /// Begins a backup of everything that the group has acknowledged.
        Begin => read(Base).in_conflict(true).audited("backup create", ""),
            fn begin_backup -> (BackupId, BackupSummary) {
                Answer::Backup(BackupAnswer::Begun(id, summary)) => (id, summary)
            };

        /// Reads a part of the file.
        Page {
            id: BackupId,
            /// The number of the page's first record: 0, or `next` of the previous page.
            from: u64,
        } => read(Base).without_quorum(),
            fn backup_page -> BackupPage { Answer::Backup(BackupAnswer::Page(page)) => page };

        /// The caller needs no further page.
        End(id: BackupId) => read(Base).without_quorum();

        /// Like Begin, but a member without a quorum sends what it has.
        Open {
            /// Whether such a member turns a remote operator away, whose client then tries the others.
            prefer_quorum: bool,
        } => {
            let open = read(Base).audited("backup create", "");
            if *prefer_quorum { open } else { open.without_quorum() }
        },
            fn open_backup -> OpenedBackup { Answer::Backup(BackupAnswer::Opened(opened)) => *opened };

        /// The objects that only the asked member has.
        LeftOut => read(Base).in_conflict(true);

        /// The last backup, as the asked member knows it.
        Status => diagnostic(Base),
            fn backup_status -> BackupStatus { Answer::Backup(BackupAnswer::Status(status)) => status };

        /// Asks for the [`BackupKeys`], which a quorum confirms.
        Keys => listing(Base),
            fn backup_keys -> BackupKeys { Answer::Backup(BackupAnswer::Keys(keys)) => *keys };
    }
}

/// Identifies a backup while it is being read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupId {
    /// The member that sends it. Other members forward requests to this one.
    pub member: MemberId,
    /// A random number.
    pub nonce: u64,
}

/// What a backup contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    pub group: GroupId,
    /// The member that created it.
    pub member: MemberId,
    /// When it was created, by that member's clock.
    pub created: UnixMillis,
    /// The last log entry that is part of it.
    pub index: LogIndex,
    /// The number of finalized objects.
    pub objects: u64,
}

/// An answer about a backup. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum BackupAnswer {
    /// The answer to Begin.
    Begun(BackupId, BackupSummary),
    /// The answer to Page.
    Page(BackupPage),
    /// The answer to Open.
    Opened(Box<OpenedBackup>),
    /// The answer to LeftOut.
    LeftOut(Vec<LeftOutObject>),
    /// The answer to Status.
    Status(BackupStatus),
    /// The answer to [`crate::KeyRestoreRequest::Prepare`].
    Prepared(Box<RestoreTarget>),
    /// The answer to [`crate::KeyRestoreRequest::Create`]: the new objects, in the same order.
    Restored(Vec<ObjectId>),
    /// The answer to [`crate::KeyRestoreRequest::LockedSmk`]. None in an ordinary group.
    LockedSmk(Option<LockedSmk>),
    /// The answer to [`crate::KeyRestoreRequest::Find`]: for each object, the one that is the same key, and its partition.
    Found(Vec<Option<(ObjectId, PartitionId)>>),
    /// The answer to Keys.
    Keys(Box<BackupKeys>),
}

/// The public keys that open and sign the backups of a group.
#[derive(Debug, Serialize, Deserialize)]
pub struct BackupKeys {
    /// The recovery keys. SubjectPublicKeyInfo, DER.
    pub recovery: Vec<Vec<u8>>,
    /// Those of them that open every key already.
    pub complete: Vec<Vec<u8>>,
    /// The recovery keys that were removed, newest first.
    pub former: Vec<Fingerprint>,
    /// The TLS keys of the members.
    pub signers: Vec<(MemberId, Fingerprint)>,
}

/// A part of a backup file. The file is the concatenation of its pages.
#[derive(Debug, Serialize, Deserialize)]
pub struct BackupPage {
    /// The bytes, which are already encrypted.
    #[serde(with = "keyraft_core::codec::bytes")]
    pub bytes: Vec<u8>,
    /// Where the next page begins. None after the last one.
    pub next: Option<u64>,
}

/// A backup whose pages can be read.
#[derive(Debug, Serialize, Deserialize)]
pub struct OpenedBackup {
    /// Its name in further requests.
    pub id: BackupId,
    /// What it contains.
    pub summary: BackupSummary,
    /// True if a quorum has confirmed that it has every acknowledged change.
    pub has_quorum: bool,
    /// What is recorded once the file is on disk.
    pub point: Option<BackupPoint>,
    /// What it lacks of each member. None if the member could not be asked.
    pub left_out: Vec<(MemberId, Option<Vec<LeftOutObject>>)>,
}

/// An object of a member's own slot.
#[derive(Debug, Serialize, Deserialize)]
pub struct LeftOutObject {
    /// Its handle there.
    pub object: ObjectId,
    pub class: ObjectClass,
    /// The beginning of its label.
    pub label: String,
    /// True for an adopted key that cannot leave its token.
    pub is_member_only: bool,
}

/// How much of a group is backed up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// Without one, there are no backups.
    pub has_recovery_key: bool,
    /// When the last recorded backup was created.
    pub last: Option<UnixMillis>,
    /// The number of secret and private keys that it lacks.
    pub newer_keys: u64,
}

impl BackupStatus {
    pub fn is_dated_in_future(self, now: UnixMillis) -> bool {
        self.last.is_some_and(|last| last.age(now).is_none())
    }
}
