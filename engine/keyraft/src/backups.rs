//! Backups of the whole group.
//!
//! A member sends a backup in pages, already encrypted for the recovery key, so the library only copies bytes. It may be
//! large and its writer slow, so the timeout applies to each page. A member with a quorum is preferred. A backup from
//! another one is still written, because it may be the last chance, but the call then fails.
//!
//! The group counts a backup as its last one only when it is told so, because only the caller knows when the bytes are
//! safe. For a file, the library knows, and does both.

use crate::Error;
use crate::calls::{Call, Requests, offload};
use crate::group::Admin;
#[cfg(feature = "hsm-member")]
use crate::{access::files::io_error, error::file_error};
use keyraft_client::domain::{ClusterEpoch, ConflictReport};
use keyraft_client::limits;
use keyraft_client::protocol::{
    self, ApiError, BackupId, BackupRequest, ClientRequest, FailureKind, OpenedBackup, typed,
};
#[cfg(feature = "hsm-member")]
use keyraft_client::staged_file::StagedFile;
#[cfg(feature = "hsm-member")]
use keyraft_custody::FileError;
use keyraft_macros::interface;
use std::io::Write;
#[cfg(feature = "hsm-member")]
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// # Backups
///
/// ```
/// # doc_group::run(async |group| {
/// let admin = group.admin();
/// let backup = admin.backup_to_file("keys.backup").await?;
/// assert!(backup.is_recorded && backup.warnings.is_empty());
/// let summary = keyraft::verify_backup("keys.backup", std::fs::read("recovery.key")?).await?;
/// assert_eq!(summary, backup.summary);
///
/// let (mut backup, file) = admin.backup(std::fs::File::create_new("second.backup")?).await?;
/// assert!(file.metadata()?.len() > 0 && !backup.is_recorded);
/// file.sync_all()?;
/// admin.record_backup(&mut backup).await?;
/// assert!(backup.is_recorded);
/// # Ok(()) });
/// ```
#[interface]
impl Admin {
    /// Writes a backup of the whole group to a new file, and records it as the last backup. It has all objects and
    /// settings, and only the private [recovery key](crate::MemberOptions::recovery_key) decrypts it.
    ///
    /// The file has mode 600, and gets its name when it is complete and on disk. [`Backup::warnings`] say what it
    /// lacks, or why the group has not recorded it, which is no error.
    ///
    /// This needs the feature `member` or `hsm-member`.
    ///
    /// # Errors
    /// [`Error::Io`] if the file exists or cannot be written, [`Error::Refused`] if the group has no recovery key, or
    /// see [`Error`]. After [`Error::UnconfirmedBackup`], the file exists, and has what a member without a quorum knows.
    #[cfg(feature = "hsm-member")]
    pub async fn backup_to_file(&self, call: &Call, path: &Path) -> Result<Backup, Error> {
        let group = call.of_operator()?;
        let mut download = group.download_backup_to_file(true, path, file_error).await?;
        download.check_conflict(group).await;
        let recorded = download.record(group).await.map_err(|failure| failure.message);
        Backup::new(download, Some(recorded))
    }

    /// Writes a backup of the whole group to any writer, and flushes that. It has all objects and settings, and only
    /// the private recovery key decrypts it.
    ///
    /// Only the caller knows when the bytes are safe, so the group counts this backup after [`Admin::record_backup`].
    ///
    /// # Errors
    /// [`Error::Io`] if the writer fails, [`Error::Refused`] if the group has no recovery key, or see [`Error`]. What
    /// was written until then is no backup, except after [`Error::UnconfirmedBackup`].
    #[blocking_only]
    pub async fn backup(&self, call: &Call, writer: &mut dyn Write) -> Result<Backup, Error> {
        let (group, failed) =
            (call.of_operator()?, |error| Error::Io(format!("writing the backup: {error}")));
        let mut download = group.download_backup(true, |page| writer.write_all(page).map_err(failed)).await?;
        writer.flush().map_err(failed)?;
        download.check_conflict(group).await;
        Backup::new(download, None)
    }

    /// Tells the group that a backup is stored safely. The status then shows its age, and the number of newer keys.
    ///
    /// # Errors
    /// The backup is of another group or older than a restore, or see [`Error`].
    #[blocking_only]
    pub async fn record_backup(&self, call: &Call, backup: &mut Backup) -> Result<(), Error> {
        let (group, download) = (call.of_operator()?, &backup.download);
        let status = group.status().await?;
        if (status.group, status.epoch) != (download.opened.summary.group, download.epoch) {
            return Err(Error::Refused(
                "the backup is of another group, or from before a restore: create a new one".into(),
            ));
        }
        download.record(group).await.map_err(|failure| ApiError {
            message: format!("the backup is not recorded: {failure}"),
            ..failure
        })?;
        backup.is_recorded = true;
        Ok(())
    }
}

// A call may outlive its future, so these cannot borrow the writer or the backup.
impl crate::Admin {
    /// Writes a backup of the whole group to a writer, which may block, and returns that writer. The group counts it
    /// after [`record_backup`](Self::record_backup).
    ///
    /// # Errors
    /// Those of the [blocking form](crate::blocking::Admin::backup). An error drops the writer, so use a file to keep an
    /// unconfirmed backup.
    pub async fn backup<W: Write + Send + 'static>(&self, mut writer: W) -> Result<(Backup, W), Error> {
        offload(&self.0.0, move |admin, call| Ok((admin.run_backup(call, &mut writer)?, writer))).await
    }

    /// Tells the group that a backup is stored safely.
    ///
    /// # Errors
    /// Those of the [blocking form](crate::blocking::Admin::record_backup).
    pub async fn record_backup(&self, backup: &mut Backup) -> Result<(), Error> {
        let mut copy = backup.clone();
        *backup =
            offload(&self.0.0, move |admin, call| admin.run_record_backup(call, &mut copy).map(|()| copy))
                .await?;
        Ok(())
    }
}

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

/// A backup whose pages were all written.
#[doc(hidden)]
#[derive(Debug)]
pub struct Download {
    /// What its member has said about it.
    pub opened: OpenedBackup,
    /// Tells its group from those that are restored from it.
    pub epoch: ClusterEpoch,
    /// If its member is in conflict: what only that member knows, or why that is unknown.
    pub conflict: Option<Result<Box<ConflictReport>, String>>,
}

#[doc(hidden)]
impl Requests<'_> {
    /// Passes a new backup to `write`, page by page. With `has_failover`, a member with a quorum is preferred.
    pub async fn download_backup<E: From<ApiError>>(
        self,
        has_failover: bool,
        write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<Download, E> {
        let status = self.status().await?;
        let opened = open(self, has_failover).await?;
        let copied = copy_pages(self, opened.id, write).await;
        // If this is lost, the member closes the backup by itself later.
        let _ =
            self.within(limits::ATTEMPT).change(ClientRequest::Backup(BackupRequest::End(opened.id))).await;
        copied.map(|()| Download { opened, epoch: status.epoch, conflict: None })
    }

    /// The same into a new file, which gets its name when it is complete and on disk.
    #[cfg(feature = "hsm-member")]
    pub async fn download_backup_to_file<E: From<ApiError>>(
        self,
        has_failover: bool,
        path: &Path,
        to_error: fn(FileError) -> E,
    ) -> Result<Download, E> {
        if path.exists() {
            return Err(to_error(FileError::new(
                format!("{} exists, and a backup never replaces a file", path.display()),
                "use another name, for example with the date, or - for standard output",
            )));
        }
        let failed = |error: std::io::Error| to_error(io_error("writing", path, &error));
        let file = StagedFile::new(path, 0o600).map_err(failed)?;
        let download =
            self.download_backup(has_failover, |page| file.file().write_all(page).map_err(failed)).await?;
        file.create().map_err(failed)?;
        Ok(download)
    }
}

async fn open(group: Requests<'_>, has_failover: bool) -> Result<OpenedBackup, ApiError> {
    // The first member that answers may be cut off while the others have a quorum.
    let (confirmed, limit) = (typed::open_backup(true), limits::QUORUM_WAIT + limits::ATTEMPT);
    if has_failover && let Ok(opened) = group.within(limit).request(confirmed).await {
        return Ok(opened);
    }
    group.request(typed::open_backup(false)).await
}

async fn copy_pages<E: From<ApiError>>(
    group: Requests<'_>,
    id: BackupId,
    mut write: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut next = Some(0);
    while let Some(from) = next {
        let page = group.request(typed::backup_page(id, from)).await?;
        if page.next.is_some_and(|next| next <= from) {
            return Err(ApiError::unexpected_answer().into());
        }
        write(&page.bytes)?;
        next = page.next;
    }
    Ok(())
}

#[doc(hidden)]
impl Download {
    /// Finds out whether its member is in conflict. The backup is complete, so nothing here is an error.
    pub async fn check_conflict(&mut self, group: Requests<'_>) {
        if !self.opened.has_quorum {
            self.conflict = match group.request(typed::conflict_report()).await {
                Ok(report) => report.map(Ok),
                Err(failure) => (failure.kind == FailureKind::Refused).then_some(Err(failure.message)),
            };
        }
    }

    /// Makes it the group's last backup. The caller has stored it.
    pub async fn record(&self, group: Requests<'_>) -> Result<(), ApiError> {
        let why = match self.opened.point.clone() {
            _ if self.conflict.is_some() => "it has another history than the group",
            Some(_) if !self.opened.has_quorum => "there is no quorum",
            Some(point) => return group.request(typed::change(ClientRequest::RecordBackup(point))).await,
            None => return Err(ApiError::unexpected_answer()),
        };
        Err(ApiError::new(FailureKind::Refused, why))
    }

    /// Why the backup must not be taken for the group's present state, and what helps. None if a quorum has confirmed it.
    pub fn unconfirmed(&self) -> Option<(String, &'static str)> {
        let (cause, help) = match self.conflict {
            Some(_) => (
                "has another history than the group",
                "keep the file for the keys that only this member has, and create a backup of the group at another member",
            ),
            None if !self.opened.has_quorum => {
                ("has no quorum", "keep the file, and create another backup when the quorum is back")
            }
            None => return None,
        };
        let member = self.opened.summary.member;
        Some((
            format!(
                "the backup was written, but is unconfirmed: {member} {cause}, so keys and revocations may be missing"
            ),
            help,
        ))
    }

    /// The members whose own objects are unknown.
    pub fn not_asked(&self) -> Vec<String> {
        let silent = self.opened.left_out.iter().filter(|(_, objects)| objects.is_none());
        silent.map(|(member, _)| member.to_string()).collect()
    }

    /// What it lacks. `unrecorded` is the reason if the group has not learnt of it.
    pub fn warnings(&self, unrecorded: Option<&str>) -> Vec<String> {
        let (opened, not_asked, mut warnings) = (&self.opened, self.not_asked(), Vec::new());
        for (member, objects) in &opened.left_out {
            for row in objects.iter().flatten() {
                let why =
                    if row.is_member_only { "cannot leave the token" } else { "is only in the own slot" };
                warnings.push(format!("left out: '{}' ({}), which {why} of {member}", row.label, row.class));
            }
        }
        if !not_asked.is_empty() {
            warnings.push(format!(
                "{} could not be asked: keys that exist only there are left out",
                not_asked.join(", ")
            ));
        }
        warnings.extend(unrecorded.map(|why| format!("'keyraft status' does not count this backup: {why}")));
        warnings
    }
}
