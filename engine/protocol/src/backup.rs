//! Requests that read a backup from a member, page by page. They change nothing, and may be repeated.

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{GroupId, LogIndex, MemberId};
use serde::{Deserialize, Serialize};

/// A request about a backup. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum BackupRequest {
    /// Begins a backup of everything that the group has acknowledged.
    Begin,
    /// Reads a part of the file.
    Page {
        /// The backup.
        id: BackupId,
        /// The number of the page's first record: 0, or `next` of the previous page.
        from: u64,
    },
    /// The caller needs no further page.
    End(BackupId),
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
    /// The group.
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
