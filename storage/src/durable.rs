//! Makes sled's writes durable.
//!
//! After each write to its file, sled 0.34 calls sync_file_range on Linux, and assumes that the written data
//! is durable. From then on it may overwrite the space of older data. But sync_file_range does not write the
//! length of the file and its block allocation, and does not flush the cache of the drive (see "Warning" in
//! sync_file_range(2)). So a power cut could lose both the old and the new copy of a page. This module
//! defines the function that sled calls: the linker prefers it to the one in libc. The rest of the program
//! calls it too, so for every file but a [`SledFile`] it does what libc's does.

#![allow(unsafe_code, reason = "the function of libc that sled calls")]

use parking_lot::RwLock;
use rustix::fs::{Stat, fstat};
use std::ffi::{c_int, c_long, c_uint};
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;

/// Device and inode.
type FileId = (u64, u64);

static SLED_FILES: RwLock<Vec<FileId>> = RwLock::new(Vec::new());

/// The file that sled writes. While this value exists, each of sled's writes to it is durable.
pub struct SledFile {
    /// Stays open, so that no other file can get its inode.
    file: File,
    id: FileId,
}

impl SledFile {
    /// Creates the file in sled's directory unless it exists, because sled already writes while it opens.
    pub fn open(store: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(store)?;
        let file = File::options().append(true).create(true).open(store.join("db"))?;
        let id = file_id(&fstat(&file)?);
        SLED_FILES.write().push(id);
        Ok(Self { file, id })
    }

    /// Makes what sled has flushed durable, even in a program that links sled to libc's function: in a shared
    /// library, for example.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

impl Drop for SledFile {
    fn drop(&mut self) {
        let mut files = SLED_FILES.write();
        if let Some(position) = files.iter().position(|id| *id == self.id) {
            files.swap_remove(position);
        }
    }
}

fn file_id(stat: &Stat) -> FileId {
    (stat.st_dev, stat.st_ino)
}

fn is_sled_file(file: c_int) -> bool {
    // SAFETY: the number is not -1, and fstat returns an error if it is not an open file descriptor.
    let stat = (file >= 0).then(|| fstat(unsafe { BorrowedFd::borrow_raw(file) }));
    matches!(stat, Some(Ok(stat)) if SLED_FILES.read().contains(&file_id(&stat)))
}

/// Makes the whole of a [`SledFile`] durable, and is the system call for any other file. Returns -1 and sets
/// errno if that fails.
#[unsafe(no_mangle)]
pub extern "C" fn sync_file_range(file: c_int, offset: i64, bytes: i64, flags: c_uint) -> c_int {
    if is_sled_file(file) {
        // SAFETY: takes no pointer.
        return unsafe { libc::fdatasync(file) };
    }
    let (file, flags) = (c_long::from(file), c_long::from(flags));
    // SAFETY: takes no pointer, and the kernel checks all four numbers.
    if unsafe { libc::syscall(libc::SYS_sync_file_range, file, offset, bytes, flags) } == 0 { 0 } else { -1 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;

    /// The system call refuses these flags, and fdatasync never sees them.
    fn sync_with_invalid_flags(file: c_int) -> Result<(), Option<i32>> {
        // SAFETY: takes no pointer.
        match unsafe { libc::sync_file_range(file, 0, 0, c_uint::MAX) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error().raw_os_error()),
        }
    }

    #[test]
    fn only_the_file_of_sled_is_synced_completely() {
        let dir = tempfile::tempdir().expect("is created");
        let sled_file = SledFile::open(dir.path()).expect("opens");
        let of_sled = File::open(dir.path().join("db")).expect("opens");
        let of_program = File::create(dir.path().join("other")).expect("is created");

        assert_eq!(sync_with_invalid_flags(of_sled.as_raw_fd()), Ok(()));
        assert_eq!(sync_with_invalid_flags(of_program.as_raw_fd()), Err(Some(libc::EINVAL)));
        assert_eq!(sync_with_invalid_flags(-1), Err(Some(libc::EBADF)));
        assert_eq!(sync_file_range(of_program.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE), 0);
        drop(sled_file);
        assert_eq!(sync_with_invalid_flags(of_sled.as_raw_fd()), Err(Some(libc::EINVAL)));
    }
}
