//! The free space of the data directory, and the reserve: a file that gives its space to the store's writes while the disk
//! is full. It shrinks only by what a write needs, because whatever has filled the disk may take the rest.

use crate::limits::{FREE_SPACE_MIN_BYTES, REFILL_LEAVES_BYTES};
use keyraft_state::free_space::FreeSpace;
use keyraft_state::limits::DISK_RESERVE_BYTES;
use parking_lot::Mutex;
use rustix::fs::FallocateFlags;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The unit of `st_blocks`, independent of the block size of the file system.
const BLOCK_BYTES: u64 = 512;

pub struct DiskSpace {
    dir: PathBuf,
    ample: Mutex<FreeSpace>,
    /// The free space when it was last measured, and the length of the reserve.
    free: AtomicU64,
    reserve: AtomicU64,
    /// The space of the writes in progress. It is locked while the reserve changes.
    claimed: Mutex<u64>,
}

/// Free space for a write. No other write of the store counts on it until this is dropped.
pub struct Claim<'a> {
    space: &'a DiskSpace,
    bytes: u64,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        *self.space.claimed.lock() -= self.bytes;
    }
}

/// The length of the reserve once `needed` bytes are free. None if all of it is not enough.
fn reserve_after_release(free: u64, reserve: u64, needed: u64) -> Option<u64> {
    reserve.checked_sub(needed.saturating_sub(free))
}

fn reserve_after_refill(free: u64, reserve: u64) -> u64 {
    reserve.saturating_add(free.saturating_sub(REFILL_LEAVES_BYTES)).min(DISK_RESERVE_BYTES)
}

impl DiskSpace {
    pub fn open(dir: &Path) -> io::Result<Self> {
        let reserve = match std::fs::metadata(dir.join("reserve")) {
            // In a copy of a data directory, the reserve may be a sparse file.
            Ok(file) => file.len().min(file.blocks() * BLOCK_BYTES),
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
        let (free, reserve) = (free_bytes(dir)?.into(), reserve.into());
        Ok(Self { dir: dir.into(), ample: Mutex::default(), free, reserve, claimed: Mutex::new(0) })
    }

    /// The free space and the reserve, as they were last measured.
    pub fn last_available(&self) -> u64 {
        self.free.load(Relaxed).saturating_add(self.reserve.load(Relaxed))
    }

    /// The free space and the reserve, or a lower bound if that is at least what is `needed`.
    pub fn available(&self, needed: u64) -> io::Result<u64> {
        Ok(self.free_for(needed)?.saturating_add(self.reserve.load(Relaxed)))
    }

    fn free_for(&self, needed: u64) -> io::Result<u64> {
        self.ample.lock().bytes(needed, || self.measure())
    }

    fn measure(&self) -> io::Result<u64> {
        free_bytes(&self.dir).inspect(|free| self.free.store(*free, Relaxed))
    }

    /// Makes sure that `bytes` are free, from the reserve if necessary. None if that is too small: then it is not changed.
    pub fn claim(&self, bytes: u64) -> io::Result<Option<Claim<'_>>> {
        let mut claimed = self.claimed.lock();
        let needed = *claimed + bytes + FREE_SPACE_MIN_BYTES;
        let reserve = self.reserve.load(Relaxed);
        let Some(rest) = reserve_after_release(self.free_for(needed)?, reserve, needed) else {
            return Ok(None);
        };
        if rest < reserve {
            let file = self.open_file("reserve")?;
            file.set_len(rest)?;
            self.free.fetch_add(reserve - rest, Relaxed);
            self.reserve.store(rest, Relaxed);
            // Some file systems reuse blocks only after their journal is written.
            file.sync_all()?;
        }
        *claimed += bytes;
        Ok(Some(Claim { space: self, bytes }))
    }

    /// Measures the free space, and lets the reserve grow back.
    pub fn refill(&self) -> io::Result<()> {
        let claimed = self.claimed.lock();
        let reserve = self.reserve.load(Relaxed);
        let length = reserve_after_refill(self.measure()?, reserve);
        if length > reserve && *claimed == 0 {
            let mut file = self.open_file("reserve")?;
            if !allocate(&file, length)? {
                io::copy(&mut io::repeat(0).take(length), &mut file)?;
                file.sync_all()?;
            }
            self.reserve.store(length, Relaxed);
            self.measure()?;
        }
        Ok(())
    }

    /// Allocates disk space and a file, and releases both. Quotas and missing inodes are only detected this way.
    pub fn test_allocation(&self, bytes: u64) -> io::Result<()> {
        let file = self.open_file("free-space")?;
        std::fs::remove_file(self.dir.join("free-space"))?;
        allocate(&file, bytes).map(drop)
    }

    fn open_file(&self, name: &str) -> io::Result<File> {
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(self.dir.join(name))
    }
}

/// False on the file systems that do not support this, such as NFS and ZFS.
fn allocate(file: &File, bytes: u64) -> io::Result<bool> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Err(rustix::io::Errno::OPNOTSUPP) => Ok(false),
        other => Ok(other.map(|()| true)?),
    }
}

/// The free space of the file system with this directory.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_gives_only_what_is_missing_and_grows_back() {
        let rests = [10, 7, 5, 4].map(|free| reserve_after_release(free, 5, 10));
        assert_eq!(rests, [Some(5), Some(2), Some(0), None]);
        let lengths = [0, REFILL_LEAVES_BYTES + 3, u64::MAX].map(|free| reserve_after_refill(free, 5));
        assert_eq!(lengths, [5, 8, DISK_RESERVE_BYTES]);
    }

    #[test]
    fn sparse_reserve_file_is_fully_allocated() {
        let temporary = tempfile::tempdir().expect("a folder");
        let reserve = temporary.path().join("reserve");
        File::create(&reserve).and_then(|file| file.set_len(DISK_RESERVE_BYTES)).expect("is created");
        let allocated = || DiskSpace::open(temporary.path()).expect("opens").reserve.into_inner();
        assert_eq!(allocated(), 0);
        DiskSpace::open(temporary.path()).and_then(|space| space.refill()).expect("refills");
        assert_eq!(allocated(), DISK_RESERVE_BYTES);
    }
}
