//! Writes credentials. A file gets its name when it is complete, so that nobody finds half of one.

use keyraft_client::staged_file::{StagedFile, sync_directory_of};
use keyraft_custody::FileError;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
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
        let written = StagedFile::new(&path, self.mode).and_then(|file| file.with(&self.content)?.replace());
        written.map(drop).map_err(|e| io_error("writing", &path, &e))
    }
}

/// Creates a folder, or checks that it has none of these files.
pub fn prepare_folder(folder: &Path, reserved: &[&str]) -> Result<(), FileError> {
    if !folder.is_dir() {
        let created = fs::DirBuilder::new().mode(0o700).create(folder);
        created.and_then(|()| sync_directory_of(folder)).map_err(|e| io_error("creating", folder, &e))?;
    }
    match reserved.iter().map(|name| folder.join(name)).find(|path| path.exists()) {
        Some(path) => Err(FileError::new(
            format!("{} already exists, and may belong to another client or operator", path.display()),
            "use another directory for --out",
        )),
        None => Ok(()),
    }
}

/// An error of the operating system.
pub fn io_error(doing: &str, path: &Path, error: &io::Error) -> FileError {
    FileError { is_internal: true, ..FileError::new(format!("{doing} {}: {error}", path.display()), "") }
}
