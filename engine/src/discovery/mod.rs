//! Which process runs each member, and at which address. The member list has addresses too, but it can only be changed
//! with a quorum, which members that have all moved could never reach. And it cannot tell a member from a copy of its
//! machine, which has the same keys and would vote a second time.
//!
//! Every member process has a random id. It sends this id and its address in each request to another member. When a
//! member gets a request from a process that it does not know yet, it has to find out whether the sending member has
//! restarted, has moved, or was duplicated. So before the receiver executes the request, it calls the address at which
//! it last knew the sending member:
//!
//! - If the sender itself answers there, its member has only restarted.
//! - If a different process answers there, the sender is a copy of a running member. The receiver refuses that process
//!   from then on.
//! - If nothing listens there, or nothing answers for 3 s, the sender has moved. The receiver calls it at its new
//!   address from then on.
//!
//! A process introduces itself to every member after its start, and while it has no primary. The answers contain the
//! addresses of the other members. Once there is a primary, each member writes its address to the member list.
//!
//! Invariants: a member executes the requests of one process of each other member. A process counts as a copy only if
//! another process of its member has answered while it was running, and then it stays one.

mod introductions; // introduces this process to the other members
mod own_process; // what this process knows about itself (pure)
mod peers; // the addresses of members, and this process's name in calls
mod processes; // accepts one process of each member, and refuses copies

pub use own_process::{OwnProcess, machine_address};
pub use peers::{MemberDirectory, ProcessPeers, SeedAddresses};
pub use processes::{Decision, Found, ProcessTable};

use crate::context::Context;
use introductions::PeerRosters;
use keyraft_core::atomic_file;
use keyraft_core::atomic_file::AtomicFileError;
use keyraft_core::domain::MemberId;
use keyraft_protocol::Roster;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

/// The size of the files with addresses in a data directory, bytes.
const ADDRESS_FILE_MAX_BYTES: usize = 64 * 1024;
const COPY_FILE: &str = "refused-copy";
const ADDRESSES_FILE: &str = "member-addresses";

/// What a member knows about its own process and those of the others.
pub struct Discovery {
    pub own: RwLock<OwnProcess>,
    /// Notified when another member has reached this process, which can change the address to announce.
    pub reached: watch::Sender<()>,
    /// True once this process has looked for another one at its member's addresses.
    pub has_checked_own_address: watch::Sender<bool>,
    /// The other members' addresses and processes.
    pub directory: MemberDirectory,
    /// The addresses from `member set-address`. Locked while they are being stored.
    pub hints: tokio::sync::Mutex<BTreeMap<MemberId, String>>,
    /// Where this process listens.
    pub listen: SocketAddr,
    saved_hints: RwLock<BTreeMap<MemberId, String>>,
    check_locks: Mutex<BTreeMap<MemberId, Arc<tokio::sync::Mutex<()>>>>,
    dir: PathBuf,
}

impl Discovery {
    /// Reads what the data directory has about copies and addresses.
    pub fn open(
        dir: &Path,
        (id, advertise, listen): (u64, String, SocketAddr),
        seeds: SeedAddresses,
    ) -> Result<Self, AtomicFileError> {
        let original_at = atomic_file::read(&dir.join(COPY_FILE), ADDRESS_FILE_MAX_BYTES)?;
        let hints: BTreeMap<_, _> =
            atomic_file::read(&dir.join(ADDRESSES_FILE), ADDRESS_FILE_MAX_BYTES)?.unwrap_or_default();
        Ok(Self {
            own: RwLock::new(OwnProcess::new(id, advertise, original_at)),
            reached: watch::Sender::new(()),
            has_checked_own_address: watch::Sender::new(false),
            directory: MemberDirectory::new(seeds),
            hints: tokio::sync::Mutex::new(hints.clone()),
            listen,
            saved_hints: RwLock::new(hints),
            check_locks: Mutex::default(),
            dir: dir.into(),
        })
    }

    /// Held while a process of this member is checked.
    pub fn check_lock(&self, member: MemberId) -> Arc<tokio::sync::Mutex<()>> {
        self.check_locks.lock().entry(member).or_default().clone()
    }

    /// The file that marks the data directory as a copy.
    pub fn copy_file(&self) -> PathBuf {
        self.dir.join(COPY_FILE)
    }

    /// Marks the data directory as a copy, so that it cannot take over while the original restarts. Blocks.
    pub fn save_copy(&self, original_at: &str) -> Result<(), AtomicFileError> {
        atomic_file::write(&self.copy_file(), &original_at, ADDRESS_FILE_MAX_BYTES)
    }

    /// The stored addresses from `member set-address`. Unlike `hints`, this never waits for the disk.
    fn saved_hints(&self) -> BTreeMap<MemberId, String> {
        self.saved_hints.read().clone()
    }

    /// Stores the addresses from `member set-address`. Blocks.
    pub fn save_hints(&self, hints: &BTreeMap<MemberId, String>) -> Result<(), AtomicFileError> {
        atomic_file::write(&self.dir.join(ADDRESSES_FILE), hints, ADDRESS_FILE_MAX_BYTES)?;
        self.saved_hints.write().clone_from(hints);
        Ok(())
    }
}

/// Finds the other members, and decides which keys and processes are theirs.
#[derive(derive_new::new)]
pub(crate) struct Processes {
    cx: Arc<Context>,
    discovery: Arc<Discovery>,
    /// The members when this one was admitted.
    admitted_with: Roster,
    #[new(default)]
    peer_rosters: PeerRosters,
}
