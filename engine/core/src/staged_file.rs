//! The one way to create or replace a regular file: it is written aside, synced and renamed, and then its directory is
//! synced. So a reader, a full disk and a power failure all leave either the old file or the complete new one.

use rustix::fs::{CWD, Mode, OFlags, RenameFlags};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// A file that does not have its name yet. It is deleted if it is dropped. A link with that name is not followed.
#[derive(Debug)]
pub struct StagedFile {
    file: File,
    aside: Aside,
    path: PathBuf,
}

/// The temporary name, until the file has left it.
#[derive(Debug)]
struct Aside(Option<PathBuf>);

impl Drop for Aside {
    fn drop(&mut self) {
        // The caller already has the error that matters.
        _ = self.0.take().map(fs::remove_file);
    }
}

impl StagedFile {
    /// Begins the file `path` under a random name, so that several processes may write it at once. The umask applies to
    /// `mode`.
    pub fn new(path: &Path, mode: u32) -> io::Result<Self> {
        let name =
            format!(".keyraft-{:016x}", getrandom::u64().map_err(|e| io::Error::other(e.to_string()))?);
        Self::open(path, directory_of(path).join(name), OFlags::EXCL, mode)
    }

    /// Begins the file `path` under the name `aside`, for its owner only. This is for a file with one writer: what a
    /// crash has left is overwritten, and does not pile up.
    pub fn with_name(path: &Path, aside: PathBuf) -> io::Result<Self> {
        Self::open(path, aside, OFlags::TRUNC, 0o600)
    }

    fn open(path: &Path, aside: PathBuf, flags: OFlags, mode: u32) -> io::Result<Self> {
        let flags = flags | OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = rustix::fs::open(&aside, flags, Mode::from_raw_mode(mode))?.into();
        Ok(Self { file, aside: Aside(Some(aside)), path: path.into() })
    }

    /// The open file, to write to it or to set its owner and mode.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Appends bytes.
    pub fn with(mut self, bytes: &[u8]) -> io::Result<Self> {
        self.file.write_all(bytes)?;
        Ok(self)
    }

    /// Gives the file its name, in the place of any other. Both are on disk when this returns.
    pub fn replace(self) -> io::Result<File> {
        self.finish(|from, to| fs::rename(from, to))
    }

    /// The same, but an error if the name is taken.
    pub fn create(self) -> io::Result<File> {
        self.finish(|from, to| match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
            // NFS and old kernels lack the flag.
            Err(Errno::INVAL | Errno::NOSYS) => fs::hard_link(from, to).and_then(|()| fs::remove_file(from)),
            renamed => Ok(renamed?),
        })
    }

    fn finish(mut self, rename: impl FnOnce(&Path, &Path) -> io::Result<()>) -> io::Result<File> {
        self.file.sync_all()?;
        rename(self.aside.0.as_deref().expect("only this function takes the name"), &self.path)?;
        self.aside.0 = None;
        match sync_directory_of(&self.path) {
            // A directory may accept files without being readable, and some file systems cannot sync one.
            Err(e) if matches!(e.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => {
                rustix::fs::syncfs(&self.file)?;
            }
            synced => synced?,
        }
        Ok(self.file)
    }
}

/// Waits until the name `path` is on disk.
pub fn sync_directory_of(path: &Path) -> io::Result<()> {
    File::open(directory_of(path))?.sync_all()
}

/// The directory that contains `path`.
pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_file_stays_until_the_new_one_is_complete() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let path = dir.path().join("file");
        let stage = |text: &str| StagedFile::new(&path, 0o600).and_then(|file| file.with(text.as_bytes()));
        let content = || fs::read_to_string(&path).expect("reads");
        stage("old").and_then(StagedFile::create).expect("creates");
        drop(stage("abandoned"));
        let refused = stage("second").and_then(StagedFile::create).expect_err("the name is taken");
        assert_eq!((refused.kind(), content()), (io::ErrorKind::AlreadyExists, "old".into()));
        stage("new").and_then(StagedFile::replace).expect("replaces");
        assert_eq!(content(), "new");
        assert_eq!(fs::read_dir(dir.path()).expect("lists").count(), 1, "nothing is left aside");
    }
}
