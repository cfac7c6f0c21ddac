//! Storage for checkpoints and envelopes, in addition to openraft's log storage. Calls block: they are made
//! from blocking threads, or are fast.

use super::raft::{LogId, Membership};
use crate::State;
use keyraft_core::domain::{ContentKey, Envelope};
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
    /// The state.
    pub state: State,
}

/// True for errors of a disk that has no free space or no free inode, or if the user's quota is used up.
pub fn is_disk_full(error: io::ErrorKind) -> bool {
    matches!(error, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Stores envelopes and checkpoints. An envelope never changes under its key, so writing it twice is
/// harmless. After an error of `sync` or `save_checkpoint`, all further calls fail and the member must stop.
pub trait Store: Send + Sync + 'static {
    /// Stores envelopes. They are durable after the next [`Store::sync`] or [`Store::save_checkpoint`].
    fn put_contents(&self, contents: &[(ContentKey, Envelope)]) -> io::Result<()>;

    /// Like [`Store::put_contents`], but never waits for the disk. False if it would have to: then nothing is stored.
    fn try_put_contents(&self, _contents: &[(ContentKey, Envelope)]) -> io::Result<bool> {
        Ok(false)
    }

    /// Reads one envelope.
    fn content(&self, key: ContentKey) -> io::Result<Option<Envelope>>;

    /// Deletes all envelopes for which `keep` returns false. Returns their number.
    fn retain_contents(&self, keep: &dyn Fn(ContentKey) -> bool) -> io::Result<u64>;

    /// Removes the bytes of all deleted envelopes and purged log entries from the files, if this store has files.
    fn erase_deleted(&self) -> io::Result<()> {
        Ok(())
    }

    /// Makes all stored envelopes durable.
    fn sync(&self) -> io::Result<()>;

    /// Makes all envelopes durable, then replaces the checkpoint durably.
    fn save_checkpoint(&self, checkpoint: &Checkpoint) -> io::Result<()>;

    /// Reads the last saved checkpoint.
    fn load_checkpoint(&self) -> io::Result<Option<Checkpoint>>;
}
