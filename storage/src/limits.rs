//! The limits of this crate. The last word of a name is its unit.

use std::time::Duration;

/// Length of a record (a log entry or an envelope).
pub const RECORD_MAX_BYTES: usize = 16 * 1024 * 1024;
/// Log entries that wait to be written.
pub const QUEUE_MAX_BYTES: usize = 8 * 1024 * 1024;
/// Log entries that are written with one sync.
pub const BATCH_MAX_BYTES: usize = 1024 * 1024;
/// How often an idle writer of the log checks whether more entries are committed than it has recorded.
pub const COMMITTED_POLL: Duration = Duration::from_millis(100);
/// Latest log entries that are kept in memory for replication.
pub const TAIL_MAX_BYTES: usize = 1024 * 1024;
/// Log entries that one read returns at most, if it may return a part of the range.
pub const READ_MAX_BYTES: usize = 1024 * 1024;
/// Size after which the log continues in a new file. A purge frees whole files.
pub const LOG_SEGMENT_BYTES: u64 = 4 * 1024 * 1024;
/// The last file of the log grows in steps of this size.
pub const LOG_GROWTH_BYTES: u64 = 256 * 1024;
/// Size after which envelopes are written to a new file.
pub const ENVELOPE_SEGMENT_BYTES: u64 = 16 * 1024 * 1024;
/// Envelopes that wait in memory to be written together. Until the next checkpoint, the log has them too.
pub const ENVELOPE_BUFFER_BYTES: usize = 512 * 1024;
/// Keys that are read from the index of envelopes under one lock.
pub const INDEX_SLICE_KEYS: usize = 1024;
/// sled's page cache.
pub const CACHE_BYTES: u64 = 1024 * 1024;
/// Free space that each write leaves, for the file system's own data and for the member's small files.
pub const FREE_SPACE_MIN_BYTES: u64 = 256 * 1024;
/// What sled may write when it is opened, or for a vote.
pub const SLED_WRITE_BYTES: u64 = 256 * 1024;
/// Free space that a refill of the reserve leaves. Whatever has filled the disk would take more.
pub const REFILL_LEAVES_BYTES: u64 = FREE_SPACE_MIN_BYTES + SLED_WRITE_BYTES;
/// A store that has stopped for lack of space opens again with this.
pub const RESTART_SPACE_BYTES: u64 = 2 * 1024 * 1024;
/// How long an open waits if the directory is in use.
pub const LOCK_WAIT: Duration = Duration::from_secs(2);
/// How often it checks.
pub const LOCK_POLL: Duration = Duration::from_millis(20);
/// How often it is checked whether a write of sled has failed.
pub const FAILURE_POLL: Duration = Duration::from_millis(500);

/// Version of the store's format. It also changes with the format of the commands in the log.
pub const FORMAT_VERSION: u8 = 4;
