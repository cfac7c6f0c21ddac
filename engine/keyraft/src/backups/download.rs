//! Writes backups.

use super::summary::Backup;
use crate::Error;
use crate::calls::{Call, offload};
#[cfg(feature = "hsm-member")]
use crate::error::file_error;
use crate::group::Admin;
use crate::operations::backups;
#[cfg(feature = "hsm-member")]
use crate::operations::files::BackupFile;
use keyraft_client::protocol::ApiError;
use keyraft_macros::interface;
use std::io::Write;
#[cfg(feature = "hsm-member")]
use std::path::{Path, PathBuf};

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
        let mut file = BackupFile::create(path).map_err(file_error)?;
        let mut download =
            backups::download(group, true, |page| file.append(page).map_err(file_error)).await?;
        file.finish().map_err(file_error)?;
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
        let mut download =
            backups::download(group, true, |page| writer.write_all(page).map_err(failed)).await?;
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
