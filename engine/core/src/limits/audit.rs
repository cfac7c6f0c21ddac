//! Limits of the audit log.

use std::time::Duration;

/// Records that wait for the disk.
pub const AUDIT_QUEUE_MAX: usize = 65_536;
/// Records that are synced together.
pub const AUDIT_BATCH_MAX: usize = 2048;
/// How long records are collected while no request waits for them.
pub const AUDIT_BATCH_DELAY: Duration = Duration::from_millis(100);
/// A disk that takes longer for a batch counts as failed until it has finished.
pub const AUDIT_SYNC_MAX: Duration = Duration::from_secs(2);
/// Length of a label, detail or error in a record, bytes.
pub const AUDIT_TEXT_MAX_BYTES: usize = 512;
/// Files are smaller if fewer than this number would be kept.
pub const AUDIT_FILES_MIN: u64 = 8;
/// What is read of a file, bytes. More than a full file and the largest batch.
pub const AUDIT_READ_MAX_BYTES: u64 = 64 << 20;
/// How often a head that has changed is sent to the other members.
pub const AUDIT_HEAD_INTERVAL: Duration = Duration::from_secs(1);
/// Problems, and notes, that `audit verify` lists.
pub const AUDIT_FINDINGS_MAX: usize = 100;
/// Records that each share may add to a nearly full queue, for each batch that is written.
pub const AUDIT_SHARE_RESERVE: usize = 256;
/// The shares that a log tells apart, including those of deleted partitions.
pub const AUDIT_SHARES_MAX: usize = 2 * super::PARTITIONS_MAX;
/// The part of a file that one request fetches, bytes.
pub const AUDIT_PAGE_BYTES: u64 = 512 << 10;
/// How long a member waits for another one's list of files, or for a page.
pub const AUDIT_FETCH_WAIT: Duration = Duration::from_secs(6);
/// The keys of which a member remembers the fingerprint, and that they have signed today.
pub const AUDIT_KEYS_MAX: usize = 100_000;
/// A shorter MAC gets no hash in its record, because trying all values would find it, bytes.
pub const AUDIT_SIGNATURE_MIN_BYTES: usize = 16;
