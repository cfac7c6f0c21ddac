//! Stores a member's log, vote, envelopes and checkpoint.
//!
//! The data directory contains `log/` and `envelopes/` (files that records are appended to), `store/` (sled, with
//! the vote), `marks` (up to where all this was acknowledged), `snapshots/checkpoint` (the replicated state),
//! `reserve` (space that is released step by step while the disk is full), and `storage.lock`. See
//! docs/internals/decisions/0002-sled.md.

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
pub use log::RaftLog;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The stored data of a member, except its identity and its token.
pub struct Storage {
    /// The log and the vote.
    pub log: RaftLog,
    /// Envelopes and the checkpoint.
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
