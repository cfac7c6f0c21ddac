//! What the groups of all test processes share: the machine's processors, and space for their files.

use crate::POLL_INTERVAL;
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::cell::RefCell;
use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::{Arc, Weak};

/// Groups spend most of their time waiting.
const GROUPS_PER_PROCESSOR: usize = 2;
const FREE_MEMORY_MIN_BYTES: u64 = 2 << 30;

/// Permits one test to run groups.
pub(crate) type Permit = UnixListener;

thread_local! {
    static PERMIT: RefCell<Weak<Permit>> = const { RefCell::new(Weak::new()) };
}

/// The permit that the groups of a test share. Tests that each waited for a second one would block each other.
pub(crate) fn group_permit() -> Arc<Permit> {
    let permit = PERMIT.with_borrow(Weak::upgrade).unwrap_or_else(|| Arc::new(acquire_permit()));
    PERMIT.set(Arc::downgrade(&permit));
    permit
}

/// Waits until the machine has room for another group. With too many, members wait for the processor, and take each
/// other for lost. The permit is an abstract socket, so it counts in all processes, ends with its own, and leaves no file.
fn acquire_permit() -> Permit {
    let permits = GROUPS_PER_PROCESSOR * std::thread::available_parallelism().map_or(1, usize::from);
    loop {
        for number in 0..permits {
            let name =
                SocketAddr::from_abstract_name(format!("keyraft-test-group-{number}")).expect("is short");
            match UnixListener::bind_addr(&name) {
                Ok(permit) => return permit,
                Err(error) => assert_eq!(error.kind(), ErrorKind::AddrInUse, "binding {name:?}: {error}"),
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
