use crate::error::StorageError;
use crate::limits::{FREE_SPACE_MIN_BYTES, LOCK_POLL, LOCK_WAIT, RESERVE_BYTES, START_SPACE_MIN_BYTES};
use keyraft_state::events::Event;
use keyraft_state::free_space::FreeSpace;
use keyraft_state::store::is_disk_full;
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, FlockOperation};
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// The data directory, locked by this process. After a failed read or write, no call of its storage succeeds.
pub struct DataDir {
    path: PathBuf,
    dir: File,
    disk_full: Arc<AtomicBool>,
    space: Mutex<FreeSpace>,
    /// The first failure.
    poison: OnceLock<String>,
    _lock: File,
}

/// Whether a member can start with the available disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartPlan {
    /// Open the store.
    Open,
    /// Delete the reserve file, then open the store.
    OpenWithoutReserve,
    /// Change nothing. This number of bytes must be free first.
    Refuse { needed: u64 },
}

/// Decides before anything is written. `reserve` is the disk space of the reserve file, which is only deleted
/// if that is sufficient for a start.
fn plan_start(free: u64, reserve: u64) -> StartPlan {
    if free >= START_SPACE_MIN_BYTES {
        StartPlan::Open
    } else if free.saturating_add(reserve) >= START_SPACE_MIN_BYTES {
        StartPlan::OpenWithoutReserve
    } else {
        StartPlan::Refuse { needed: START_SPACE_MIN_BYTES - reserve }
    }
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
            path,
            dir,
            disk_full: Arc::default(),
            space: Mutex::default(),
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
        let poisoned =
            |reason: &String| StorageError::Poisoned { dir: self.path.clone(), reason: reason.clone() };
        self.poison.get().map(poisoned).map_or(Ok(()), Err)
    }

    /// Accesses the disk, unless an earlier call has failed. A failure is logged, and fails all further calls.
    pub fn guard<T>(&self, action: &str, access: impl FnOnce() -> io::Result<T>) -> Result<T, StorageError> {
        self.check()?;
        access().map_err(|error| {
            self.note_failure(error.kind());
            let reason = format!("{action}: {error}");
            tracing::error!(
                code = Event::StoreStopped.code(), dir = %self.path.display(), why = reason,
                "the store stops"
            );
            StorageError::Poisoned {
                dir: self.path.clone(),
                reason: self.poison.get_or_init(|| reason).clone(),
            }
        })
    }

    /// Makes the entries of the directory durable, and its own entry in its parent.
    pub fn sync(&self) -> io::Result<()> {
        self.dir.sync_all()?;
        self.path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
    }

    /// An error unless there is space for `bytes` in addition to [`FREE_SPACE_MIN_BYTES`]. A write that fails
    /// halfway stops the store, so writes are refused before that.
    pub fn check_free_space(&self, bytes: usize) -> Result<(), StorageError> {
        let needed = FREE_SPACE_MIN_BYTES + bytes as u64;
        let free = self.space.lock().bytes(needed, || self.free_space());
        let free = free.map_err(StorageError::io(&self.path, "read the free space"))?;
        if free < needed {
            self.disk_full.store(true, Ordering::Relaxed);
            return Err(StorageError::Full { dir: self.path.clone(), free, needed });
        }
        Ok(())
    }

    fn free_space(&self) -> io::Result<u64> {
        Ok(free_bytes(&rustix::fs::fstatvfs(&self.dir)?))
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
        let io = |doing| StorageError::io(&self.path, doing);
        let reserve = self.path.join("reserve");
        let free = self.free_space().map_err(io("read the free space"))?;
        let reserved = allocated_bytes(&reserve).map_err(io("read the reserve's size"))?;
        match plan_start(free, reserved) {
            StartPlan::Refuse { needed } => {
                return Err(StorageError::Full { dir: self.path.clone(), free, needed });
            }
            StartPlan::OpenWithoutReserve => {
                tracing::warn!(
                    code = Event::DiskFull.code(), dir = %self.path.display(), free,
                    "the disk is nearly full: the reserved space is released to start"
                );
                std::fs::remove_file(&reserve).map_err(io("release the reserved space"))?;
            }
            StartPlan::Open if reserved < RESERVE_BYTES && free >= START_SPACE_MIN_BYTES + RESERVE_BYTES => {
                allocate_reserve(&reserve).map_err(io(NO_SPACE))?;
            }
            StartPlan::Open => {}
        }
        self.test_allocation().map_err(io(NO_SPACE))
    }

    /// Allocates the minimum disk space and a file, and releases both. Quotas and missing inodes are only
    /// detected this way.
    fn test_allocation(&self) -> io::Result<()> {
        let path = self.path.join("free-space");
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        std::fs::remove_file(&path)?;
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, FREE_SPACE_MIN_BYTES) {
            // Some file systems, such as NFS and ZFS, do not support this.
            Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
            other => Ok(other?),
        }
    }
}

/// The action that failed although the file system reported enough free space.
const NO_SPACE: &str = "reserve space for the store (free some space, remove files, or raise the quota)";

/// An error if there is too little free space for any write.
pub fn check_minimum_space(path: &Path) -> Result<(), StorageError> {
    let stat =
        rustix::fs::statvfs(path).map_err(|e| StorageError::io(path, "read the free space")(e.into()))?;
    let free = free_bytes(&stat);
    let full = || StorageError::Full { dir: path.to_owned(), free, needed: FREE_SPACE_MIN_BYTES };
    if free < FREE_SPACE_MIN_BYTES { Err(full()) } else { Ok(()) }
}

fn free_bytes(stat: &rustix::fs::StatVfs) -> u64 {
    stat.f_bavail.saturating_mul(stat.f_frsize)
}

/// The disk space of a file. In a copy of a data directory, the reserve may be a sparse file.
fn allocated_bytes(path: &Path) -> io::Result<u64> {
    /// The unit of `st_blocks`, independent of the block size of the file system.
    const BLOCK_BYTES: u64 = 512;
    match std::fs::metadata(path) {
        Ok(metadata) => Ok((metadata.blocks() * BLOCK_BYTES).min(RESERVE_BYTES)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(e) => Err(e),
    }
}

/// Creates the reserve file with all of its blocks.
fn allocate_reserve(path: &Path) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, RESERVE_BYTES) {
        // Some file systems, such as NFS and ZFS, do not support this.
        Err(rustix::io::Errno::OPNOTSUPP) => {
            io::copy(&mut io::repeat(0).take(RESERVE_BYTES), &mut file)?;
            file.sync_all()
        }
        other => Ok(other?),
    }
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

    const MIB: u64 = 1024 * 1024;

    #[test]
    fn reserve_is_released_only_if_it_frees_enough_space() {
        assert_eq!(plan_start(START_SPACE_MIN_BYTES, 0), StartPlan::Open);
        assert_eq!(plan_start(START_SPACE_MIN_BYTES, RESERVE_BYTES), StartPlan::Open);
        let enough = START_SPACE_MIN_BYTES - RESERVE_BYTES;
        assert_eq!(plan_start(enough, RESERVE_BYTES), StartPlan::OpenWithoutReserve);
        assert_eq!(plan_start(enough - 1, RESERVE_BYTES), StartPlan::Refuse { needed: enough });
        assert_eq!(plan_start(0, RESERVE_BYTES), StartPlan::Refuse { needed: enough });
        assert_eq!(plan_start(enough, 0), StartPlan::Refuse { needed: START_SPACE_MIN_BYTES });
        assert_eq!(plan_start(u64::MAX, RESERVE_BYTES), StartPlan::Open);
        const { assert!(START_SPACE_MIN_BYTES > FREE_SPACE_MIN_BYTES && RESERVE_BYTES >= MIB) };
    }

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

    #[test]
    fn sparse_reserve_file_is_fully_allocated() {
        let temporary = tempfile::tempdir().expect("a folder");
        let reserve = temporary.path().join("reserve");
        File::create(&reserve).and_then(|file| file.set_len(RESERVE_BYTES)).expect("creates a sparse file");
        assert_eq!(allocated_bytes(&reserve).expect("reads the metadata"), 0);
        drop(DataDir::open(temporary.path()).expect("opens"));
        assert_eq!(allocated_bytes(&reserve).expect("reads the metadata"), RESERVE_BYTES);
    }
}
