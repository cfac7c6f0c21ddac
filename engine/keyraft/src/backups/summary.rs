//! What is known about a backup.

use crate::Error;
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
    /// Always true, because a backup without a quorum is [`Error::UnconfirmedBackup`].
    pub has_quorum: bool,
    /// True if the group counts it as its last backup.
    pub is_recorded: bool,
    /// Sentences for a person about what it lacks, such as keys that cannot leave one member's token.
    pub warnings: Vec<String>,
    pub(crate) download: Arc<Download>,
}

impl Backup {
    /// `recorded` is None if that was not tried yet.
    pub(crate) fn new(download: Download, recorded: Option<Result<(), String>>) -> Result<Self, Error> {
        if let Some((what, help)) = download.unconfirmed() {
            return Err(Error::UnconfirmedBackup(format!("{what}: {help}")));
        }
        Ok(Self {
            summary: BackupSummary::new(&download.opened.summary),
            has_quorum: true,
            is_recorded: matches!(recorded, Some(Ok(()))),
            warnings: download.warnings(recorded.and_then(Result::err).as_deref()),
            download: Arc::new(download),
        })
    }
}
