//! Stores a member's log, vote, envelopes and checkpoint. No other crate knows these files.
//!
//! What a member has acknowledged must survive a killed process and a power failure. Every creation of a key appends
//! two log entries on every member, and a group may have millions of envelopes, which a member has to read when it
//! starts.
//!
//! # The files
//!
//! The log and the envelopes need no tree, because their records are written once and in order. So they are files that
//! are appended to, and each record has a length and a CRC32. `storage.lock` keeps a second process out.
//!
//! | part | content | calls to the disk |
//! | --- | --- | --- |
//! | `log/` | files of 4 MiB, named after their first index. Each record also contains the commit index | once for all entries that are waiting: `pwrite`, one `fdatasync`, and a `pwrite` of `marks` |
//! | `envelopes/` | files of 16 MiB, with an index in memory | one `pwrite` for 512 KiB, and an `fdatasync` before a checkpoint |
//! | `store/` | sled, with Raft's vote and the version of the format | at elections only |
//! | `marks` | the positions up to which the log, the vote and the envelopes were acknowledged | synced before the log is truncated or purged, and before a checkpoint |
//! | `snapshots/checkpoint` | the replicated state | written under a temporary name, synced and renamed |
//!
//! - Votes and appends go through one queue and one thread.
//! - The last file of the log grows by 256 KiB of zeros at a time. So most syncs need not write the file system's
//!   journal.
//! - When a member starts, it removes an incomplete end of the log, provided that this end was never acknowledged. If
//!   anything is missing or damaged before the position in `marks`, the start fails with an error.
//! - Envelopes need no sync when they are written, because the log contains them until the next checkpoint.
//! - The first checkpoint after a deletion rewrites every file of envelopes that is at most half in use. Of the other
//!   files that contain a deleted envelope, it rewrites only the oldest. So a deleted envelope can stay on disk for
//!   several checkpoints. After `keyraft key purge`, all files that contain a deleted envelope are rewritten.
//!
//! # Failures and a full disk
//!
//! - After a failed write or sync, the store refuses all further calls, and the member must restart. sled's panics are
//!   caught and become errors. keyraft wakes the callers that wait for a failed write, which sled sometimes forgets to
//!   do.
//! - The free space is read before each append, or every 100 ms while more than 2 GiB are free.
//! - The file `reserve` holds 16 MiB. Before a write that needs new blocks, the store shortens it by what is missing,
//!   and by no more, because whatever has filled the disk may take the rest. It grows back when there is space.
//! - openraft stops at any error of its storage. So data is refused before it is proposed, and a follower refuses it
//!   before openraft sees it. A checkpoint or a rewrite without space is postponed.
//!
//! # sled
//!
//! sled 0.34.7 is a small embedded store. Used as documented, it is not safe on Linux. Its `flush` ends with
//! `sync_file_range`, which writes neither the file's metadata nor the drive's cache. Values over about 128 KiB are
//! stored in separate files that are never synced at all. After a power failure the store is often damaged, with or
//! without its background flusher. With the missing syncs, a log in sled takes more processor time than the tokens do,
//! so it holds only the vote.
//!
//! - Each of sled's writes ends with `fdatasync`. To achieve this, `durable` defines its own version of
//!   `sync_file_range`, the function that sled calls to make a write durable. A sync after each flush would not be
//!   sufficient: between two flushes, sled also writes by itself, and reuses the space of data that it has moved.
//! - The linker uses keyraft's version of that function for the whole program. So for any file that is not sled's, the
//!   function makes the ordinary system call, as libc does. In a shared library, sled may be linked to libc's version
//!   instead. The only protection is then keyraft's own sync after each flush.
//! - Before the store is opened, sled's own unfinished snapshots are removed, because sled would report the store as
//!   corrupt.
//!
//! sled 0.34 is not maintained. The 1.0 line is an alpha version that is slower for this use. RustSec lists no advisory
//! against sled itself, but two of its dependencies (fxhash, instant) are unmaintained. Of the alternatives, redb is as
//! safe as this design, but writes several times as many bytes for a single entry. fjall is fast, but needs too much
//! memory.
//!
//! # Tests
//!
//! keyraft has to verify its own files. `storage/tests/store/crash.rs` does that with kills and power failures at
//! random moments, power failures while envelopes are rewritten, a full disk and a failing disk.
//! `storage/tests/store/suite.rs` runs openraft's suite, and damages each kind of file.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod checkpoint; // the replicated state in one file
mod data_dir; // the data directory: lock and failures
mod disk_space; // the free space, and the reserve
mod durable; // an fdatasync after each write of sled
mod envelope_files; // the envelopes on disk
mod error; // errors, and what to do
mod file_store; // envelopes and checkpoints
#[cfg(feature = "test-hooks")]
pub mod fuzz_entry_points; // decoders, for fuzz targets only
pub mod limits; // limits of this crate
mod log; // openraft's log storage
mod record; // the format of records
mod recover; // recovery after a restart
mod segment_dir; // a directory of numbered files

pub use error::StorageError;
pub use file_store::FileStore;
pub use keyraft_state::log::RaftLog;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The stored data of a member, except its identity and its token.
pub struct Storage {
    pub log: RaftLog,
    pub store: Arc<FileStore>,
    /// Becomes true when a write is refused for the first time because the disk is full.
    pub disk_full: Arc<AtomicBool>,
}

impl Storage {
    /// Opens or creates the storage in the data directory `dir`, and checks the complete log. Blocks, and
    /// waits up to [`limits::LOCK_WAIT`] if the directory is in use. The directory is released when `log`,
    /// its clones and `store` are dropped. If there is too little disk space, nothing is opened or written,
    /// and [`StorageError::is_full`] is true.
    pub fn open(dir: &Path) -> Result<Self, StorageError> {
        recover::open(dir)
    }

    /// True if `dir` contains the storage of a member, complete or not.
    pub fn exists(dir: &Path) -> bool {
        recover::PARTS.iter().any(|part| dir.join(part).exists())
    }

    /// Keeps other processes out of `dir` until the result is dropped. The storage may be damaged.
    pub fn lock(dir: &Path) -> Result<impl Send + use<>, StorageError> {
        data_dir::DataDir::open(dir)
    }

    /// Deletes the storage in `dir`. Only for the remains of an interrupted `init`, on which no member has
    /// ever run.
    pub fn remove(dir: &Path) -> Result<(), StorageError> {
        recover::remove(dir)
    }
}
