//! Limits of backups, of the ids after a restore, of fingerprints, and of the adoption of a token's keys.

use std::time::Duration;

/// By how much the date of the last backup may be ahead of a clock, because clocks differ.
pub const BACKUP_DATE_AHEAD_MAX: Duration = Duration::from_secs(600);
/// A page of a backup ends with the record that reaches this length.
pub const BACKUP_PAGE_BYTES: usize = 256 * 1024;
/// One record of a backup file: an envelope, or a part of the replicated state.
pub const BACKUP_RECORD_MAX_BYTES: usize = super::ENVELOPE_MAX_BYTES + 1024;
/// The object ids that a new epoch skips at most after that. Thousands of epochs stay below 2^53, up to which all readers
/// of JSON are exact, and far below the bits that mark session objects and those of a member's own slot.
pub const WIDE_GAP_MAX: u64 = 1 << 40;
/// Objects whose fingerprints one request asks for.
pub const FINGERPRINTS_PER_REQUEST_MAX: usize = 256;
/// The recovery keys of a group.
pub const RECOVERY_KEYS_MAX: usize = 2;
/// The earlier recovery keys that a group remembers.
pub const FORMER_RECOVERY_KEYS_MAX: usize = 64;
/// For this time after a restore, members look for the former members at their addresses.
pub const FORMER_MEMBERS_WATCH: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// The pause between two such searches.
pub const FORMER_MEMBERS_INTERVAL: Duration = Duration::from_secs(5);
/// The suspended clients that the status names.
pub const SUSPENDED_NAMED_MAX: usize = 20;
/// Where the revisions of a new group begin: above those of earlier releases, and below the microseconds of 2005, so that
/// a restore can continue with the time.
pub const FIRST_REVISIONS: std::ops::Range<u64> = 1 << 46..1 << 50;
