//! Storage for checkpoints and envelopes, in addition to openraft's log storage. Calls block: they are made
//! from blocking threads, or are fast.

use super::raft::{LogId, Membership};
use crate::State;
use keyraft_core::domain::{ContentKey, Envelope, LogIndex};
use keyraft_core::limits;
use serde::{Deserialize, Serialize};
use std::io;

/// The replicated state after one entry: the live state in memory, and the one stored on disk, which is
/// replaced atomically.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The last entry that is part of it.
    pub last: Option<LogId>,
    /// Raft's membership after that entry.
    pub membership: Membership,
    pub state: State,
}

/// True for errors of a disk that has no free space or no free inode, or if the user's quota is used up.
pub fn is_disk_full(error: io::ErrorKind) -> bool {
    matches!(error, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// What a store knows about its disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUse {
    /// The free space when it was last measured, and the store's reserve.
    pub available: u64,
    /// The entries of the log that are not purged.
    pub log: u64,
    /// The last checkpoint. The next one is written before this one is deleted.
    pub checkpoint: u64,
}

impl DiskUse {
    /// True if more than this is available beside the next checkpoint.
    pub fn has(self, bytes: u64) -> bool {
        self.available > bytes.saturating_add(self.checkpoint)
    }

    /// True if the rest of the disk is needed for deletions, elections, and the copies that free space.
    pub fn is_full(self) -> bool {
        !self.has(limits::DISK_FULL_BYTES)
    }
}

/// What is stored under the key of an envelope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inspection {
    /// An envelope with the right checksum. Only decrypting it shows whether it is authentic.
    Intact(Envelope),
    /// A description of the damage.
    Damaged(String),
}

impl Inspection {
    /// Nothing is stored.
    pub fn missing() -> Self {
        Self::Damaged("the store lacks it".into())
    }
}

/// The result of [`Store::rewrite_damaged_files`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileRepair {
    /// The damage of each replaced file in which no envelope had to be repaired.
    pub removed_damage: Vec<String>,
    /// The damaged envelopes. Their files stay until they are repaired or deleted.
    pub unreadable: Vec<ContentKey>,
}

/// Stores envelopes and checkpoints. An envelope never changes under its key, so writing it twice is
/// harmless. After an error of `sync` or `save_checkpoint`, all further calls fail and the member must stop, unless the
/// call was refused for lack of space.
pub trait Store: Send + Sync + 'static {
    /// Stores envelopes. They are durable after the next [`Store::sync`] or [`Store::save_checkpoint`].
    fn put_contents(&self, contents: &[(ContentKey, Envelope)]) -> io::Result<()>;

    /// Like [`Store::put_contents`], but never waits for the disk. False if it would have to: then nothing is stored.
    fn try_put_contents(&self, _contents: &[(ContentKey, Envelope)]) -> io::Result<bool> {
        Ok(false)
    }

    fn content(&self, key: ContentKey) -> io::Result<Option<Envelope>>;

    /// Like [`Store::content`], but damage is a result, and never stops the store.
    fn inspect_content(&self, key: ContentKey) -> io::Result<Inspection> {
        Ok(self.content(key)?.map_or_else(Inspection::missing, Inspection::Intact))
    }

    /// Whether an envelope has the checksum of the one that was stored under this key. None if that is unknown.
    fn matches_checksum(&self, _key: ContentKey, _envelope: &Envelope) -> Option<bool> {
        None
    }

    /// Replaces a damaged envelope. The next start accepts the store after [`Store::rewrite_damaged_files`].
    fn repair_content(&self, key: ContentKey, envelope: &Envelope) -> io::Result<()> {
        self.put_contents(&[(key, envelope.clone())]).and_then(|()| self.sync())
    }

    /// Reads the next file of envelopes from the disk, past all caches, and notes whether it is damaged. `from` is 0 at
    /// first, and then the last result. None after the last file.
    fn scan_file(&self, _from: u64) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// Durably replaces the files in which any call has found damage. Without such files, it does not use the disk.
    fn rewrite_damaged_files(&self) -> io::Result<FileRepair> {
        Ok(FileRepair::default())
    }

    /// Deletes all envelopes for which `keep` returns false. Returns their number.
    fn retain_contents(&self, keep: &dyn Fn(ContentKey) -> bool) -> io::Result<u64>;

    /// Removes the bytes of all deleted envelopes and purged log entries from the files, if this store has files.
    fn erase_deleted(&self) -> io::Result<()> {
        Ok(())
    }

    /// Makes all stored envelopes durable, and the log with its committed index. After that, a restart applies at least
    /// the entries that were applied before this call.
    fn sync(&self) -> io::Result<()>;

    /// Makes all envelopes durable, then replaces the checkpoint durably.
    fn save_checkpoint(&self, checkpoint: &Checkpoint) -> io::Result<()>;

    /// Makes no system call. None if this store has no disk.
    fn disk_use(&self) -> Option<DiskUse> {
        None
    }

    /// Updates what [`Store::disk_use`] knows about the free space, and refills the reserve.
    fn measure_disk(&self) {}

    /// Makes [`Store::disk_use`] reckon with the size of this checkpoint, without writing it.
    ///
    /// # Errors
    /// It cannot be encoded.
    fn measure_checkpoint(&self, _checkpoint: &Checkpoint) -> io::Result<()> {
        Ok(())
    }

    /// The last entry that has to be purged so that the log takes at most `bytes`. None if it is that short.
    fn purge_point(&self, _bytes: u64) -> Option<LogIndex> {
        None
    }

    /// True if a write has failed for lack of space, and the store might not open again yet.
    fn waits_for_space(&self) -> bool {
        false
    }

    fn load_checkpoint(&self) -> io::Result<Option<Checkpoint>>;
}
