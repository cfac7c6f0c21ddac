//! Writes credentials and backups. A file gets its name when it is complete, so that nobody finds half of one.

use keyraft_custody::FileError;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use tempfile::NamedTempFile;
use zeroize::Zeroizing;

/// A file of a folder.
#[derive(Clone)]
pub struct NewFile {
    /// Its name there.
    pub name: &'static str,
    pub(crate) content: Zeroizing<Vec<u8>>,
    mode: u32,
}

impl NewFile {
    /// A file that everybody may read.
    pub fn public(name: &'static str, text: String) -> Self {
        Self { name, content: text.into_bytes().into(), mode: 0o644 }
    }

    /// A file that only its owner may read.
    pub fn secret(name: &'static str, content: Vec<u8>) -> Self {
        Self { name, content: content.into(), mode: 0o600 }
    }

    /// Creates or replaces it in one step.
    pub fn write(&self, folder: &Path) -> Result<(), FileError> {
        let path = folder.join(self.name);
        let new = stage(folder, &self.content, self.mode);
        new.and_then(|file| Ok(file.persist(&path)?)).map(drop).map_err(|e| io_error("writing", &path, &e))
    }
}

/// Creates a folder, or checks that it has none of these files.
pub fn prepare_folder(folder: &Path, reserved: &[&str]) -> Result<(), FileError> {
    if !folder.is_dir() {
        fs::DirBuilder::new().mode(0o700).create(folder).map_err(|e| io_error("creating", folder, &e))?;
    }
    match reserved.iter().map(|name| folder.join(name)).find(|path| path.exists()) {
        Some(path) => Err(FileError::new(
            format!("{} already exists, and may belong to another client or operator", path.display()),
            "use another directory for --out",
        )),
        None => Ok(()),
    }
}

/// A complete file under a temporary name.
pub fn stage(folder: &Path, content: &[u8], mode: u32) -> io::Result<NamedTempFile> {
    let mut file =
        tempfile::Builder::new().permissions(fs::Permissions::from_mode(mode)).tempfile_in(folder)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    Ok(file)
}

/// The file of a backup while it is written. It is deleted if it is dropped.
pub struct BackupFile<'a> {
    path: &'a Path,
    dir: &'a Path,
    file: NamedTempFile,
}

impl<'a> BackupFile<'a> {
    /// Refuses a path that exists.
    pub fn create(path: &'a Path) -> Result<Self, FileError> {
        if path.exists() {
            return Err(FileError::new(
                format!("{} exists, and a backup never replaces a file", path.display()),
                "use another name, for example with the date, or - for standard output",
            ));
        }
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let file = tempfile::Builder::new().prefix(".keyraft-backup.").tempfile_in(dir);
        Ok(Self { path, dir, file: file.map_err(|e| io_error("writing", path, &e))? })
    }

    /// Adds bytes at its end.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), FileError> {
        self.file.write_all(bytes).map_err(|e| io_error("writing", self.path, &e))
    }

    /// Gives it its name, and waits until both are on disk.
    pub fn finish(self) -> Result<(), FileError> {
        let Self { path, dir, file } = self;
        let failed = |error: io::Error| io_error("writing", path, &error);
        file.as_file().sync_all().map_err(failed)?;
        file.persist_noclobber(path).map_err(|error| failed(error.error))?;
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)
    }
}

/// An error of the operating system.
pub fn io_error(doing: &str, path: &Path, error: &io::Error) -> FileError {
    FileError { is_internal: true, ..FileError::new(format!("{doing} {}: {error}", path.display()), "") }
}
