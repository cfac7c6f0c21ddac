//! Limits of backups, and of the adoption of a token's keys.

use std::time::Duration;

/// Backups that one member sends at the same time. Another one replaces the oldest.
pub const BACKUPS_OPEN_MAX: usize = 4;
/// How long a member keeps the state of a backup that is not finished.
pub const BACKUP_OPEN_TIME: Duration = Duration::from_secs(3600);
/// A page of a backup ends with the record that reaches this length.
pub const BACKUP_PAGE_BYTES: usize = 256 * 1024;
/// One record of a backup file: an envelope, or a part of the replicated state.
pub const BACKUP_RECORD_MAX_BYTES: usize = super::ENVELOPE_MAX_BYTES + 1024;
/// Objects that one `key adopt` looks at. Their list fits into one frame.
pub const ADOPTED_OBJECTS_MAX: usize = 50_000;
/// The characters of a label that name an object which a backup leaves out.
pub const LEFT_OUT_LABEL_CHARS: usize = 64;
