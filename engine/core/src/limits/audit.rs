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
/// Records that each share may add to a nearly full queue, for each batch that is written.
pub const AUDIT_SHARE_RESERVE: usize = 256;
/// The shares that a log tells apart, including those of deleted partitions.
pub const AUDIT_SHARES_MAX: usize = 2 * super::PARTITIONS_MAX;
/// Size after which the kept records of a share continue in a new file, bytes.
pub const AUDIT_KEPT_FILE_BYTES: u64 = 1 << 20;
/// The part of a file that one request fetches, bytes.
pub const AUDIT_PAGE_BYTES: u64 = 512 << 10;
/// How long a member waits for another one's list of files, or for a page.
pub const AUDIT_FETCH_WAIT: Duration = Duration::from_secs(6);
/// The keys of which a member remembers the fingerprint, and that they have signed today.
pub const AUDIT_KEYS_MAX: usize = 100_000;
/// How long a record waits for a token to compute the fingerprint of a secret key.
pub const AUDIT_FINGERPRINT_WAIT: Duration = Duration::from_secs(1);
/// A shorter MAC gets no hash in its record, because trying all values would find it, bytes.
pub const AUDIT_SIGNATURE_MIN_BYTES: usize = 16;
/// The certificate, CRL or signature that `audit find` reads, bytes.
pub const AUDIT_DOCUMENT_MAX_BYTES: usize = 256 << 20;
/// The former members that are named as gaps.
pub const AUDIT_FORMER_MEMBERS_MAX: usize = 65_536;
/// Pause before a token that has not computed a fingerprint is asked for it again.
pub const AUDIT_FINGERPRINT_PAUSE: Duration = Duration::from_secs(600);
