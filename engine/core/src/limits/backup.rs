//! Limits of backups, of the ids after a restore, of fingerprints, and of the adoption of a token's keys.

use std::time::Duration;

/// Backups that one member sends at the same time. Another one replaces the oldest.
pub const BACKUPS_OPEN_MAX: usize = 4;
/// How long a member keeps the state of a backup that is not finished.
pub const BACKUP_OPEN_TIME: Duration = Duration::from_secs(3600);
/// How long a backup outlasts the connection of its reader, which may continue on another one.
pub const BACKUP_RECONNECT_TIME: Duration = Duration::from_secs(10);
/// A backup that nobody has read for this long is closed if an erasure waits for it.
pub const BACKUP_STALLED_TIME: Duration = Duration::from_secs(30);
/// By how much the date of the last backup may be ahead of a clock, because clocks differ.
pub const BACKUP_DATE_AHEAD_MAX: Duration = Duration::from_secs(600);
/// A page of a backup ends with the record that reaches this length.
pub const BACKUP_PAGE_BYTES: usize = 256 * 1024;
/// One record of a backup file: an envelope, or a part of the replicated state.
pub const BACKUP_RECORD_MAX_BYTES: usize = super::ENVELOPE_MAX_BYTES + 1024;
/// Objects that one `key adopt` looks at. Their list fits into one frame.
pub const ADOPTED_OBJECTS_MAX: usize = 50_000;
/// The characters of a label that name an object which a backup leaves out.
pub const LEFT_OUT_LABEL_CHARS: usize = 64;
/// The end of the object handles that fit into 32 bits.
pub const NARROW_HANDLES_END: u64 = 1 << 32;
/// A new epoch stays below that end while it can choose its first object id among this many.
pub const NARROW_GAP_MIN: u64 = 1 << 26;
/// The object ids that a new epoch skips at most after that. Thousands of epochs stay below 2^53, up to which all readers
/// of JSON are exact, and far below the bits that mark session objects and those of a member's own slot.
pub const WIDE_GAP_MAX: u64 = 1 << 40;
/// A new epoch skips at most the remaining partition ids divided by this.
pub const PARTITION_GAP_DIVISOR: u32 = 16;
/// A shorter secret has no fingerprint, because trying all values would find it.
pub const FINGERPRINT_SECRET_MIN_BYTES: u16 = 16;
/// Objects whose fingerprints one request asks for.
pub const FINGERPRINTS_PER_REQUEST_MAX: usize = 256;
/// After this time, a member answers with the fingerprints that it has computed so far.
pub const FINGERPRINTS_TIME: Duration = Duration::from_millis(250);
/// The recovery keys of a group.
pub const RECOVERY_KEYS_MAX: usize = 2;
/// The earlier recovery keys that a group remembers.
pub const FORMER_RECOVERY_KEYS_MAX: usize = 64;
/// For this time after a restore, members look for the former members at their addresses.
pub const FORMER_MEMBERS_WATCH: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// The pause between two such searches.
pub const FORMER_MEMBERS_INTERVAL: Duration = Duration::from_secs(5);
/// How long the status names a member of another epoch after it was last seen.
pub const OTHER_EPOCH_LIFETIME: Duration = Duration::from_secs(20);
/// The suspended clients that the status names.
pub const SUSPENDED_NAMED_MAX: usize = 20;
/// Where the revisions of a new group begin: above those of earlier releases, and below the microseconds of 2005, so that
/// a restore can continue with the time.
pub const FIRST_REVISIONS: std::ops::Range<u64> = 1 << 46..1 << 50;
/// A restore takes a clock for no later than this many microseconds, in 2112, so that revisions stay exact in JSON.
pub const REVISION_TIME_MAX: u64 = 1 << 52;
/// The revisions that a restore skips at most if its clock is behind. As microseconds, that is 72 minutes.
pub const REVISION_GAP_MAX: u64 = 1 << 32;
