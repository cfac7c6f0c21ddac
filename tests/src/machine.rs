//! What the groups of all test processes share: the machine's processors, and space for their files.

use crate::POLL_INTERVAL;
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::cell::RefCell;
use std::fs::{File, TryLockError};
use std::sync::{Arc, Weak};

/// Groups spend most of their time waiting.
const GROUPS_PER_PROCESSOR: usize = 2;
const FREE_MEMORY_MIN_BYTES: u64 = 2 << 30;

thread_local! {
    static PERMIT: RefCell<Weak<File>> = const { RefCell::new(Weak::new()) };
}

/// The permit that the groups of a test share. Tests that each waited for a second one would block each other.
pub(crate) fn group_permit() -> Arc<File> {
    let permit = PERMIT.with_borrow(Weak::upgrade).unwrap_or_else(|| Arc::new(acquire_permit()));
    PERMIT.set(Arc::downgrade(&permit));
    permit
}

/// Waits until the machine has room for another group. With too many, members wait for the processor, and take each
/// other for lost. The permit is a file lock, so it counts in all processes, and ends with its own.
fn acquire_permit() -> File {
    let permits = GROUPS_PER_PROCESSOR * std::thread::available_parallelism().map_or(1, usize::from);
    loop {
        for number in 0..permits {
            let path = format!("/tmp/keyraft-test-group-{number}.lock");
            // Another user may have created it.
            let file = File::create_new(&path).or_else(|_| File::open(&path)).expect(&path);
            match file.try_lock() {
                Ok(()) => return file,
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Error(error)) => panic!("locking {path}: {error}"),
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// A directory in memory if there is room, because a busy disk stalls all members at once. A killed process loses
/// the same data there as on a disk.
pub(crate) fn memory_directory() -> &'static str {
    let is_usable = statvfs("/dev/shm").is_ok_and(|found| {
        found.f_bavail * found.f_frsize >= FREE_MEMORY_MIN_BYTES
            && !found.f_flag.intersects(StatVfsMountFlags::NOEXEC | StatVfsMountFlags::RDONLY)
    });
    if is_usable { "/dev/shm" } else { "/tmp" }
}
