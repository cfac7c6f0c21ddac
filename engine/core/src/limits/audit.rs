//! Limits of the audit log.

use std::time::Duration;

/// Records that wait for the disk.
pub const AUDIT_QUEUE_MAX: usize = 65_536;
/// Records that are synced together.
pub const AUDIT_BATCH_MAX: usize = 2048;
/// How long records are collected while no request waits for them.
pub const AUDIT_BATCH_DELAY: Duration = Duration::from_millis(100);
/// How long one batch follows another before the task checks the disk's time and whether the member stops.
pub const AUDIT_BURST_MAX: Duration = Duration::from_millis(10);
/// A disk that takes longer for a batch counts as failed until it has finished.
pub const AUDIT_SYNC_MAX: Duration = Duration::from_secs(2);
/// Pause after a batch could not be written.
pub const AUDIT_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Length of a label, detail or error in a record, bytes.
pub const AUDIT_TEXT_MAX_BYTES: usize = 512;
/// Size after which the next batch begins a new file, bytes.
pub const AUDIT_FILE_BYTES: u64 = 16 << 20;
/// Files are smaller if fewer than this number would be kept.
pub const AUDIT_FILES_MIN: u64 = 8;
/// What is read of a file, bytes. More than a full file and the largest batch.
pub const AUDIT_READ_MAX_BYTES: u64 = 64 << 20;
/// The default of the option `audit_keep_mib`.
pub const AUDIT_KEEP_DEFAULT_MIB: u32 = 1024;
/// Free space that the audit log leaves on its disk, bytes.
pub const AUDIT_FREE_MIN_BYTES: u64 = 32 << 20;
/// How often a head that has changed is sent to the other members.
pub const AUDIT_HEAD_INTERVAL: Duration = Duration::from_secs(1);
/// Heads that a member's log did not continue, and that another member keeps.
pub const AUDIT_ABANDONED_MAX: usize = 8;
/// Size of the file with the heads of all present and former members, bytes.
pub const AUDIT_HEADS_MAX_BYTES: usize = 4 << 20;
/// Problems, and notes, that `audit verify` lists.
pub const AUDIT_FINDINGS_MAX: usize = 100;
/// How often `audit verify` begins again because the member has deleted its oldest file meanwhile.
pub const AUDIT_VERIFY_RETRIES: usize = 3;
