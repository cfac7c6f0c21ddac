use crate::disk_space::{Claim, DiskSpace, free_bytes};
use crate::error::StorageError;
use crate::limits::{FREE_SPACE_MIN_BYTES, LOCK_POLL, LOCK_WAIT, RESTART_SPACE_BYTES, SLED_WRITE_BYTES};
use keyraft_state::events::Event;
use keyraft_state::limits::DISK_SPARE_BYTES;
use keyraft_state::store::is_disk_full;
use rustix::fs::FlockOperation;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// The data directory, locked by this process. After a failed read or write, no call of its storage succeeds.
pub struct DataDir {
    path: PathBuf,
    dir: File,
    disk_full: Arc<AtomicBool>,
    pub space: DiskSpace,
    /// The first failure.
    poison: OnceLock<(String, io::ErrorKind)>,
    _lock: File,
}

impl DataDir {
    /// Creates the directory if necessary, locks it, and checks that there is enough disk space for a start.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        let io = |doing| StorageError::io(path, doing);
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(io("create the \
            directory"))?;
        let path = path.canonicalize().map_err(io("find the directory"))?;
        let dir = File::open(&path).map_err(io("open the directory"))?;
        let dir = Self {
            _lock: lock(&path)?,
            space: DiskSpace::open(&path).map_err(io("read the free space"))?,
            path,
            dir,
            disk_full: Arc::default(),
            poison: OnceLock::new(),
        };
        dir.prepare_free_space()?;
        Ok(dir)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The error for data that differ from what was acknowledged.
    pub fn damaged(&self, what: impl Into<String>) -> StorageError {
        StorageError::damaged(&self.path, what)
    }

    /// Returns an error if an earlier call has failed.
    pub fn check(&self) -> Result<(), StorageError> {
        self.poison.get().map_or(Ok(()), |(reason, _)| Err(self.poisoned(reason)))
    }

    fn poisoned(&self, reason: &str) -> StorageError {
        StorageError::Poisoned { dir: self.path.clone(), reason: reason.into() }
    }

    /// Like [`DataDir::check`], but a write that has found no space has not harmed the records before it.
    pub fn check_readable(&self) -> Result<(), StorageError> {
        if self.poison.get().is_some_and(|(_, kind)| is_disk_full(*kind)) { Ok(()) } else { self.check() }
    }

    /// Accesses the disk, unless an earlier call has failed. A failure is logged, and fails all further calls.
    pub fn guard<T>(&self, action: &str, access: impl FnOnce() -> io::Result<T>) -> Result<T, StorageError> {
        self.check()?;
        access().map_err(|error| self.stop(action, &error))
    }

    /// Logs a failure, which fails all further calls.
    pub fn stop(&self, action: &str, error: &io::Error) -> StorageError {
        self.note_failure(error.kind());
        let reason = format!("{action}: {error}");
        tracing::error!(
            code = Event::StoreStopped.code(), dir = %self.path.display(), why = reason,
            "the store stops"
        );
        self.poisoned(&self.poison.get_or_init(|| (reason, error.kind())).0)
    }

    /// Makes the entries of the directory durable, and its own entry in its parent.
    pub fn sync(&self) -> io::Result<()> {
        self.dir.sync_all()?;
        self.path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
    }

    /// An error unless there is space for `bytes` in addition to [`FREE_SPACE_MIN_BYTES`]. A write that fails
    /// halfway stops the store, so writes are refused before that.
    pub fn check_free_space(&self, bytes: usize) -> Result<(), StorageError> {
        self.check_available(bytes as u64 + FREE_SPACE_MIN_BYTES)
            .inspect_err(|error| self.note_refusal(error))
    }

    /// The same for a write that can wait, and so leaves space for those that cannot.
    pub fn check_spare_space(&self, bytes: usize) -> Result<(), StorageError> {
        self.check_available(bytes as u64 + DISK_SPARE_BYTES)
    }

    fn check_available(&self, needed: u64) -> Result<(), StorageError> {
        match self.space.available(needed) {
            Ok(free) if free < needed => Err(StorageError::Full { dir: self.path.clone(), free, needed }),
            other => {
                other.map(drop).map_err(|error| StorageError::io(&self.path, "read the free space")(error))
            }
        }
    }

    /// Frees the space for a write that is made before the result is dropped.
    pub fn claim(&self, bytes: u64) -> Result<Claim<'_>, StorageError> {
        let claim = self.space.claim(bytes).map_err(StorageError::io(&self.path, "use the reserved space"));
        let (free, needed) = (self.space.last_available(), bytes + FREE_SPACE_MIN_BYTES);
        claim
            .and_then(|claim| {
                claim.ok_or_else(|| StorageError::Full { dir: self.path.clone(), free, needed })
            })
            .inspect_err(|error| self.note_refusal(error))
    }

    fn note_refusal(&self, error: &StorageError) {
        self.disk_full.fetch_or(error.is_full(), Ordering::Relaxed);
    }

    /// True if a write has failed for lack of space, and too little has been freed since.
    pub fn waits_for_space(&self) -> bool {
        self.disk_full.load(Ordering::Relaxed)
            && (free_bytes(&self.path).is_ok_and(|free| free < RESTART_SPACE_BYTES)
                || self.space.test_allocation(RESTART_SPACE_BYTES).is_err_and(|e| is_disk_full(e.kind())))
    }

    /// Records that a write failed because the disk is full, although [`DataDir::check_free_space`] had found enough
    /// space. Quotas and file systems without free inodes are only detected by the error.
    fn note_failure(&self, error_kind: io::ErrorKind) {
        if is_disk_full(error_kind) || check_minimum_space(&self.path).is_err() {
            self.disk_full.store(true, Ordering::Relaxed);
        }
    }

    /// Becomes true when a write is refused for the first time because the disk is full.
    pub fn refused(&self) -> Arc<AtomicBool> {
        self.disk_full.clone()
    }

    /// sled writes to its files when it is opened, and a full disk would leave them incomplete. So the free
    /// space is checked first.
    fn prepare_free_space(&self) -> Result<(), StorageError> {
        // The store also works without its reserve, and the test below finds a disk on which it does not.
        let _ = self.space.refill();
        let _claim = self.claim(SLED_WRITE_BYTES)?;
        self.space.test_allocation(SLED_WRITE_BYTES).map_err(StorageError::io(&self.path, NO_SPACE))
    }
}

/// The action that failed although the file system reported enough free space.
const NO_SPACE: &str = "reserve space for the store (free some space, remove files, or raise the quota)";

/// An error if there is too little free space for any write.
pub fn check_minimum_space(path: &Path) -> Result<(), StorageError> {
    let free = free_bytes(path).map_err(StorageError::io(path, "read the free space"))?;
    let full = || StorageError::Full { dir: path.to_owned(), free, needed: FREE_SPACE_MIN_BYTES };
    if free < FREE_SPACE_MIN_BYTES { Err(full()) } else { Ok(()) }
}

fn lock(path: &Path) -> Result<File, StorageError> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path.join("storage.lock"))
        .map_err(StorageError::io(path, "open storage.lock"))?;
    let mut waited = std::time::Duration::ZERO;
    loop {
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(file),
            Err(rustix::io::Errno::WOULDBLOCK) if waited < LOCK_WAIT => {
                std::thread::sleep(LOCK_POLL);
                waited += LOCK_POLL;
            }
            Err(rustix::io::Errno::WOULDBLOCK) => {
                return Err(StorageError::InUse { dir: path.to_owned() });
            }
            Err(error) => return Err(StorageError::io(path, "lock storage.lock")(error.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceeded_quota_counts_as_a_full_disk() {
        let temporary = tempfile::tempdir().expect("a folder");
        let dir = DataDir::open(temporary.path()).expect("opens");
        let is_noted = |errno: rustix::io::Errno| {
            dir.disk_full.store(false, Ordering::Relaxed);
            dir.note_failure(io::Error::from(errno).kind());
            dir.disk_full.load(Ordering::Relaxed)
        };
        assert!(is_noted(rustix::io::Errno::DQUOT) && is_noted(rustix::io::Errno::NOSPC));
        assert!(!is_noted(rustix::io::Errno::IO));
    }
}
