//! Limits of the scrub, which verifies a member's envelopes and the copies in its token.

use std::time::Duration;

/// The time from the end of a scrub to the beginning of the next one.
pub const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// How often a member checks whether a scrub is due, retries repairs, and saves its position. Also the pause after a start.
pub const SCRUB_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The same at most, if retrying the repairs takes long.
pub const SCRUB_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// In the background, a scrub pauses this many times as long as it has worked: it takes 0.5 % of the time.
pub const SCRUB_PAUSE_FACTOR: u32 = 199;
/// It works at least this long before it pauses, so that it rarely wakes an idle member.
pub const SCRUB_STEP: Duration = Duration::from_millis(2);
/// The objects of one such step, at most.
pub const SCRUB_STEP_OBJECTS_MAX: usize = 64;
/// Its shortest pause.
pub const SCRUB_PAUSE_MIN: Duration = Duration::from_millis(100);
/// The repaired and the unrepaired findings that a member lists. It counts the others.
pub const SCRUB_FINDINGS_MAX: usize = 256;
/// The reports of scrubs that a member keeps for those who wait for them.
pub const SCRUB_REPORTS_MAX: usize = 8;
/// The size of the file with the position and the findings, bytes.
pub const SCRUB_FILE_MAX_BYTES: usize = 1024 * 1024;
