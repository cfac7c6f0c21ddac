//! The one way to create or replace a regular file: it is written aside, synced and renamed, and then its directory is
//! synced. So a reader, a full disk and a power failure all leave either the old file or the complete new one.

use crate::temporary::{TemporaryPath, random_path};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, RenameFlags};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

const ASIDE_PREFIX: &str = ".keyraft-";

/// A file that does not have its name yet. It is deleted if it is dropped. A link with that name is not followed.
#[derive(Debug)]
pub struct StagedFile {
    file: File,
    /// Its temporary name, if it has one.
    aside: Option<TemporaryPath>,
    path: PathBuf,
}

impl StagedFile {
    /// Begins the file `path` without a name, so that several processes may write it at once, and so that nothing is left
    /// however this process ends. The umask applies to `mode`.
    pub fn new(path: &Path, mode: u32) -> io::Result<Self> {
        let (dir, flags) = (directory_of(path), OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC);
        match rustix::fs::open(dir, flags, Mode::from_raw_mode(mode)).map(File::from) {
            Ok(file) if link_to(&file).exists() => Ok(Self { file, aside: None, path: path.into() }),
            // NFS and FAT have no such files, and without /proc one cannot get a name.
            _ => Self::open(path, random_path(dir, ASIDE_PREFIX)?, OFlags::EXCL, mode),
        }
    }

    /// Begins the file `path` under the name `aside`, for its owner only. This is for a file with one writer: what a
    /// crash has left is overwritten, and does not pile up.
    pub fn with_name(path: &Path, aside: PathBuf) -> io::Result<Self> {
        Self::open(path, aside, OFlags::TRUNC, 0o600)
    }

    fn open(path: &Path, aside: PathBuf, flags: OFlags, mode: u32) -> io::Result<Self> {
        let flags = flags | OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let (aside, file) = TemporaryPath::new(aside, |aside| {
            Ok(rustix::fs::open(aside, flags, Mode::from_raw_mode(mode))?)
        })?;
        Ok(Self { file: file.into(), aside: Some(aside), path: path.into() })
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
        let aside = self.aside.take().map_or_else(|| self.link_aside(), Ok)?;
        aside.keep(|aside| rename(aside, &self.path))?;
        match sync_directory_of(&self.path) {
            // A directory may accept files without being readable, and some file systems cannot sync one.
            Err(e) if matches!(e.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => {
                rustix::fs::syncfs(&self.file)?;
            }
            synced => synced?,
        }
        Ok(self.file)
    }

    /// Only a file with a name can take the place of another.
    fn link_aside(&self) -> io::Result<TemporaryPath> {
        let link =
            |to: &Path| Ok(rustix::fs::linkat(CWD, link_to(&self.file), CWD, to, AtFlags::SYMLINK_FOLLOW)?);
        let (aside, ()) = TemporaryPath::new(random_path(directory_of(&self.path), ASIDE_PREFIX)?, link)?;
        // The count of its links belongs to the file, and not to the directory.
        self.file.sync_all()?;
        Ok(aside)
    }
}

fn link_to(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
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
        let abandoned = stage("abandoned").expect("writes");
        assert_eq!(fs::read_dir(dir.path()).expect("lists").count(), 1, "a kill would leave nothing");
        drop(abandoned);
        let refused = stage("second").and_then(StagedFile::create).expect_err("the name is taken");
        assert_eq!((refused.kind(), content()), (io::ErrorKind::AlreadyExists, "old".into()));
        stage("new").and_then(StagedFile::replace).expect("replaces");
        assert_eq!(content(), "new");
        assert_eq!(fs::read_dir(dir.path()).expect("lists").count(), 1, "nothing is left aside");
    }
}
