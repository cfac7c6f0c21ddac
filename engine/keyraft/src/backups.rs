//! The async interface to backups.

use crate::runtime::call;
use crate::{Admin, Backup, Error};
use std::io::Write;
#[cfg(feature = "hsm-member")]
use std::path::PathBuf;

impl Admin {
    /// Writes a backup of the whole group to a new file, and records it as the last backup. See
    /// [`blocking::Admin::backup_to_file`](crate::blocking::Admin::backup_to_file).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// let backup = admin.backup_to_file("keys.backup").await?;
    /// assert!(backup.is_recorded && backup.warnings.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    #[cfg(feature = "hsm-member")]
    pub async fn backup_to_file(&self, path: impl Into<PathBuf>) -> Result<Backup, Error> {
        let path = path.into();
        call(&self.0, move |admin| admin.backup_to_file(path)).await
    }

    /// Writes a backup of the whole group to a writer, which may block, and returns that writer. See
    /// [`blocking::Admin::backup`](crate::blocking::Admin::backup).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// let (backup, bytes) = admin.backup(Vec::new()).await?;
    /// assert!(!bytes.is_empty() && !backup.is_recorded);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function. An error drops the writer, so use a file to keep an unconfirmed backup.
    pub async fn backup<W: Write + Send + 'static>(&self, mut writer: W) -> Result<(Backup, W), Error> {
        call(&self.0, move |admin| admin.backup(&mut writer).map(|backup| (backup, writer))).await
    }

    /// Tells the group that a backup is stored safely. See
    /// [`blocking::Admin::record_backup`](crate::blocking::Admin::record_backup).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// let (mut backup, file) = admin.backup(std::fs::File::create_new("keys.backup")?).await?;
    /// file.sync_all()?;
    /// admin.record_backup(&mut backup).await?;
    /// assert!(backup.is_recorded);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn record_backup(&self, backup: &mut Backup) -> Result<(), Error> {
        let mut copy = backup.clone();
        *backup = call(&self.0, move |admin| admin.record_backup(&mut copy).map(|()| copy)).await?;
        Ok(())
    }
}
