//! What is known about a backup.

use crate::operations::backups::Download;
use keyraft_client::protocol;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// What a backup contains.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSummary {
    /// The id of its group.
    pub group: String,
    /// When it was created, by the clock of the member that sent it.
    pub created: SystemTime,
    /// The number of its objects. A key pair is two objects.
    pub objects: u64,
}

impl BackupSummary {
    pub(crate) fn new(summary: &protocol::BackupSummary) -> Self {
        Self {
            group: summary.group.to_string(),
            created: SystemTime::UNIX_EPOCH + Duration::from_millis(summary.created.0),
            objects: summary.objects,
        }
    }
}

/// A backup that was just written.
#[derive(Clone, Debug)]
pub struct Backup {
    /// What it contains.
    pub summary: BackupSummary,
    /// False if it may lack the latest changes, because its member had no quorum.
    pub has_quorum: bool,
    /// True if the group counts it as its last backup.
    pub is_recorded: bool,
    /// Sentences for a person about what it lacks, such as keys that cannot leave one member's token.
    pub warnings: Vec<String>,
    pub(crate) download: Arc<Download>,
}

impl Backup {
    /// `recorded` is None if that was not tried yet.
    pub(crate) fn new(download: Download, recorded: Option<Result<(), String>>) -> Self {
        let is_recorded = matches!(recorded, Some(Ok(())));
        let mut warnings = download.warnings(recorded.and_then(Result::err).as_deref());
        warnings.extend(download.conflict.as_ref().map(|_| {
            let member = download.opened.summary.member;
            format!("the history of {member}, which has sent the backup, conflicts with the group's: see 'keyraft status'")
        }));
        Self {
            summary: BackupSummary::new(&download.opened.summary),
            has_quorum: download.opened.has_quorum && download.conflict.is_none(),
            is_recorded,
            warnings,
            download: Arc::new(download),
        }
    }
}
