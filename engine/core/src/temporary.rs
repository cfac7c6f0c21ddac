//! Temporary files and directories that need a name. Each is deleted when it is dropped. A signal ends a process without
//! dropping anything, so a program can have them listed, and delete them first. A library handles no signals.

use parking_lot::{Mutex, MutexGuard};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Once, OnceLock};
use std::{fs, io};

/// Another thread may add a file to a directory while that is deleted.
const REMOVE_TRIES: usize = 100;

static BEFORE_FIRST: OnceLock<fn()> = OnceLock::new();
static PATHS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Lists the temporary paths from now on, for [`remove_all`]. `before_first` runs before the first one exists.
pub fn list_paths(before_first: fn()) {
    BEFORE_FIRST.get_or_init(|| before_first);
}

/// Deletes the listed paths. The process must end then, because threads that create, rename or drop one wait for ever.
pub fn remove_all() {
    let paths = PATHS.lock();
    paths.iter().for_each(|path| remove(path));
    std::mem::forget(paths);
}

type List = MutexGuard<'static, Vec<PathBuf>>;

fn list() -> Option<List> {
    static FIRST: Once = Once::new();
    FIRST.call_once(*BEFORE_FIRST.get()?);
    Some(PATHS.lock())
}

/// A failure is not reported: the caller has its result, or the error that matters.
fn remove(path: &Path) {
    if fs::remove_file(path).is_err() {
        let has_new_file = |error: io::Error| error.kind() == io::ErrorKind::DirectoryNotEmpty;
        (0..REMOVE_TRIES).find(|_| !fs::remove_dir_all(path).is_err_and(has_new_file));
    }
}

/// A name in `parent` that no other process chooses.
pub(crate) fn random_path(parent: &Path, prefix: &str) -> io::Result<PathBuf> {
    let number = getrandom::u64().map_err(|e| io::Error::other(e.to_string()))?;
    Ok(parent.join(format!("{prefix}{number:016x}")))
}

/// A temporary file, or a temporary directory with its contents.
#[derive(Debug)]
pub struct TemporaryPath {
    path: PathBuf,
    is_kept: bool,
}

impl TemporaryPath {
    /// Lets `create` create it.
    pub fn new<T>(path: PathBuf, create: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<(Self, T)> {
        let list = list();
        create(&path).map(|created| (Self::listed(path, list), created))
    }

    /// Takes over one that exists.
    pub fn of(path: PathBuf) -> Self {
        Self::listed(path, list())
    }

    fn listed(path: PathBuf, list: Option<List>) -> Self {
        if let Some(mut list) = list {
            list.push(path.clone());
        }
        Self { path, is_kept: false }
    }

    /// Creates a directory for its owner only.
    pub fn directory(path: PathBuf) -> io::Result<Self> {
        Ok(Self::new(path, |path| fs::DirBuilder::new().mode(0o700).create(path))?.0)
    }

    /// The same under a random name.
    pub fn directory_in(parent: &Path) -> io::Result<Self> {
        Self::directory(random_path(parent, "keyraft-")?)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps it where it is.
    pub fn release(mut self) {
        self.unlist(list());
    }

    /// Keeps it if `rename` succeeds. No signal deletes a part of it meanwhile.
    pub fn keep(mut self, rename: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let list = list();
        rename(&self.path).map(|()| self.unlist(list))
    }

    fn unlist(&mut self, list: Option<List>) {
        self.is_kept = true;
        if let Some(mut list) = list {
            list.retain(|path| *path != self.path);
        }
    }
}

impl Drop for TemporaryPath {
    fn drop(&mut self) {
        if !self.is_kept {
            let list = list();
            remove(&self.path);
            self.unlist(list);
        }
    }
}
