//! Writes backups.

use super::Admin;
#[cfg(feature = "hsm-member")]
use crate::error::file_error;
#[cfg(feature = "hsm-member")]
use crate::operations::files::BackupFile;
use crate::operations::{backups, request};
use crate::requests::Call;
use crate::{Backup, Error};
use keyraft_client::protocol::{ApiError, typed};
use keyraft_client::run_blocking;
use std::io::Write;
#[cfg(feature = "hsm-member")]
use std::path::Path;

impl Admin {
    /// Writes a backup of the whole group to a new file, and records it as the last backup. It has all objects and
    /// settings, and only the private [recovery key](crate::MemberOptions::recovery_key) decrypts it.
    ///
    /// The file has mode 600, and gets its name when it is complete and on disk. [`Backup::warnings`] say what it
    /// lacks, or why the group has not recorded it, which is no error.
    ///
    /// This needs the feature `member` or `hsm-member`.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// let backup = admin.backup_to_file("keys.backup")?;
    /// assert!(backup.is_recorded && backup.warnings.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::Io`] if the file exists or cannot be written, [`Error::Refused`] if the group has no recovery key, or
    /// see [`Error`]. After [`Error::UnconfirmedBackup`], the file exists, and has what a member without a quorum knows.
    #[cfg(feature = "hsm-member")]
    pub fn backup_to_file(&self, path: impl AsRef<Path>) -> Result<Backup, Error> {
        let group = self.operator()?;
        let mut file = BackupFile::create(path.as_ref()).map_err(file_error)?;
        let mut download = run_blocking(backups::download(&**group.requests(), true, |page| {
            file.append(page).map_err(file_error)
        }))?;
        file.finish().map_err(file_error)?;
        run_blocking(download.check_conflict(group));
        let recorded = run_blocking(download.record(group)).map_err(|failure| failure.message);
        Backup::new(download, Some(recorded))
    }

    /// Writes a backup of the whole group to any writer, and flushes that. It has all objects and settings, and only
    /// the private recovery key decrypts it.
    ///
    /// Only the caller knows when the bytes are safe, so the group counts this backup after [`Admin::record_backup`].
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// let mut bytes = Vec::new();
    /// let backup = admin.backup(&mut bytes)?;
    /// assert!(!bytes.is_empty() && !backup.is_recorded);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::Io`] if the writer fails, [`Error::Refused`] if the group has no recovery key, or see [`Error`]. What
    /// was written until then is no backup, except after [`Error::UnconfirmedBackup`].
    pub fn backup(&self, mut writer: impl Write) -> Result<Backup, Error> {
        let (group, failed) = (self.operator()?, |error| Error::Io(format!("writing the backup: {error}")));
        let mut download = run_blocking(backups::download(&**group.requests(), true, |page| {
            writer.write_all(page).map_err(failed)
        }))?;
        writer.flush().map_err(failed)?;
        run_blocking(download.check_conflict(group));
        Backup::new(download, None)
    }

    /// Tells the group that a backup is stored safely. The status then shows its age, and the number of newer keys.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// let mut file = std::fs::File::create_new("keys.backup")?;
    /// let mut backup = admin.backup(&mut file)?;
    /// file.sync_all()?;
    /// admin.record_backup(&mut backup)?;
    /// assert!(backup.is_recorded);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The backup is of another group or older than a restore, or see [`Error`].
    pub fn record_backup(&self, backup: &mut Backup) -> Result<(), Error> {
        let _call = Call::begin();
        let (group, download) = (self.operator()?, &backup.download);
        let status = run_blocking(request(group, typed::status()))?;
        if (status.group, status.epoch) != (download.opened.summary.group, download.epoch) {
            return Err(Error::Refused(
                "the backup is of another group, or from before a restore: create a new one".into(),
            ));
        }
        run_blocking(download.record(group)).map_err(|failure| ApiError {
            message: format!("the backup is not recorded: {failure}"),
            ..failure
        })?;
        backup.is_recorded = true;
        Ok(())
    }
}
