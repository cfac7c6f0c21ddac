//! Replaces the files of a data directory so that a crash leaves the old member or the new one.
//!
//! The new files are written to a subdirectory, which is renamed when it is complete. Moving its identity over the
//! old one commits the migration: until then the old program works, and from then on it refuses the directory. The
//! other files follow, after a crash at the next start.

use crate::error::MigrateError;
use keyraft_core::temporary::TemporaryPath;
use keyraft_engine::member::old_data_dir::{self, STAGING_DIR};
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const INCOMPLETE_DIR: &str = "migration.new";
const PARTS: [&str; 6] = ["log", "envelopes", "store", "marks", "snapshots", "direct"];

/// A locked data directory with a subdirectory for the new files, which is removed when this is dropped.
pub(crate) struct Staging {
    dir: PathBuf,
    /// Lets a signal remove it too.
    incomplete: Option<TemporaryPath>,
    _lock: File,
}

impl Staging {
    pub fn begin(dir: &Path) -> Result<Self, MigrateError> {
        let mut staging = Self { _lock: lock(dir)?, dir: dir.to_owned(), incomplete: None };
        let path = staging.path();
        staging.discard().map_err(MigrateError::io(&path))?;
        staging.incomplete = Some(TemporaryPath::directory(path.clone()).map_err(MigrateError::io(&path))?);
        Ok(staging)
    }

    pub fn path(&self) -> PathBuf {
        self.dir.join(INCOMPLETE_DIR)
    }

    /// Copies a directory, and returns the path of the copy.
    pub fn copy(&self, from: &Path, name: &str) -> Result<PathBuf, MigrateError> {
        let to = self.path().join(name);
        copy_dir(from, &to).map_err(MigrateError::io(from))?;
        Ok(to)
    }

    pub fn commit(mut self) -> Result<(), MigrateError> {
        let (incomplete, complete) = (self.incomplete.take(), self.dir.join(STAGING_DIR));
        let commit = || {
            sync(&self.path())?;
            incomplete.map_or(Ok(()), |it| it.keep(|path| fs::rename(path, &complete)))?;
            sync(&self.dir)?;
            fs::rename(complete.join("identity"), self.dir.join("identity"))
        };
        commit().map_err(MigrateError::io(&complete))?;
        move_into_place(&self.dir)
    }

    /// Removes the files of a migration that was not committed.
    fn discard(&self) -> io::Result<()> {
        remove(&self.path())?;
        let complete = self.dir.join(STAGING_DIR);
        if complete.exists() && old_data_dir::identity(&self.dir).is_some() {
            // Partly removed under this name, it could look like a committed one.
            fs::rename(complete, self.path())?;
        }
        remove(&self.path())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // Leftovers are harmless, and the next migration removes them.
        let _ = self.discard();
    }
}

/// Finishes a migration that was interrupted after it was committed. Does nothing to any other directory.
pub fn finish_interrupted(dir: &Path) -> Result<(), MigrateError> {
    if !old_data_dir::is_migration_unfinished(dir) {
        return Ok(());
    }
    let _lock = lock(dir)?;
    if old_data_dir::is_migration_unfinished(dir) { move_into_place(dir) } else { Ok(()) }
}

/// Can be repeated after a crash at any point.
fn move_into_place(dir: &Path) -> Result<(), MigrateError> {
    let complete = dir.join(STAGING_DIR);
    let move_all = || {
        // No old file may disappear before the commit is on disk.
        sync(dir)?;
        sync(&complete)?;
        for part in PARTS {
            if complete.join(part).try_exists()? {
                remove(&dir.join(part))?;
                fs::rename(complete.join(part), dir.join(part))?;
            }
        }
        sync(dir)?;
        remove(&complete)?;
        sync(dir)
    };
    move_all().map_err(|source| MigrateError::Unfinished { dir: dir.to_owned(), source })
}

/// The lock that a running member of either format holds.
fn lock(dir: &Path) -> Result<File, MigrateError> {
    let path = dir.join("storage.lock");
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&path);
    let file = file.map_err(MigrateError::io(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(MigrateError::InUse(dir.to_owned())),
        Err(TryLockError::Error(source)) => Err(MigrateError::Io { path, source }),
    }
}

fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_dir(&from, &to)?;
        } else if from.extension().is_none_or(|extension| extension != "generating") {
            // A crash leaves unfinished snapshots of sled under that extension.
            fs::copy(&from, &to)?;
        }
    }
    Ok(())
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
