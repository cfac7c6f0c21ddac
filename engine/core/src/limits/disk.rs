//! Limits of a member's use of its disk. The space that is *available* to a store is the free space and its reserve.

use std::time::Duration;

/// The file whose space the store uses once nothing else is free.
pub const DISK_RESERVE_BYTES: u64 = 16 << 20;
/// With less than this available beside the next checkpoint, a disk counts as full.
pub const DISK_FULL_BYTES: u64 = DISK_RESERVE_BYTES + (16 << 20);
/// With less than this, a follower also refuses the data that its primary has accepted. The rest is for elections.
pub const DISK_EXHAUSTED_BYTES: u64 = DISK_RESERVE_BYTES / 2;
/// What a checkpoint or the copy of a file leaves available, because those can wait and the log cannot.
pub const DISK_SPARE_BYTES: u64 = 1 << 20;
/// The size of the log at which a checkpoint is due, unless the group is large or the disk is small.
pub const CHECKPOINT_LOG_BYTES: u64 = 32 << 20;
/// The same on a full disk.
pub const CHECKPOINT_LOG_MIN_BYTES: u64 = 1 << 20;
/// What an object takes on disk in addition to its ciphertext, at most: a record's header, and its rows in a checkpoint.
pub const OBJECT_OVERHEAD_BYTES: u64 = 256;
/// How long a write waits while space is being freed. Less than [`APPEND`](super::APPEND).
pub const DISK_RECLAIM_WAIT: Duration = Duration::from_millis(500);
/// How long a purge of the log waits for a member that still receives those entries.
pub const PURGE_PATIENCE: Duration = Duration::from_secs(1);
