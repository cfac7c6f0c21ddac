//! Limits of the rotation of the SMK.

use std::time::Duration;

/// With this many live generations, only the removal of a member starts another rotation. The rest of
/// [`GENERATIONS_MAX`](super::GENERATIONS_MAX) is reserved for that, because changes wait for it.
pub const GENERATIONS_UNFORCED_MAX: usize = 8;
/// The same for ceremonies. Only another one retires the generations that an interrupted one has left.
pub const GENERATIONS_CEREMONY_MAX: usize = super::GENERATIONS_MAX - 2;
/// Retired generations that a process keeps in memory for the session objects of applications.
pub const RETIRED_GENERATIONS_MAX: usize = 8;
/// Objects that one log entry rewraps.
pub const REWRAP_BATCH: usize = 64;
/// The shortest time between two runs of a rotation task that no request waits for.
pub const ROTATION_TASK_PAUSE: Duration = Duration::from_millis(200);
/// The longest time between two runs of a rotation task, and its pause after an error.
pub const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time after which a ceremony expires, unless the operator sets another.
pub const CEREMONY_LIFE_DEFAULT: Duration = Duration::from_secs(4 * 3600);
/// The longest such time.
pub const CEREMONY_LIFE_MAX: Duration = Duration::from_secs(7 * 86_400);
/// Locked SMKs in one ceremony, or in the report of one token.
pub const LOCKED_SMKS_MAX: usize = 64;
/// The encryptions after which an envelope key or the version of a key ring is replaced. Random nonces are safe for twice
/// as many (NIST SP 800-38D, 8.3), which leaves room for the error of the estimate and for delays.
pub const GCM_USES_MAX: u64 = 1 << 31;
/// Members count one random encryption in this many, as this many. The estimate of [`GCM_USES_MAX`] then has a standard
/// deviation of 2 %.
pub const GCM_USES_PER_SAMPLE: u64 = 1 << 20;
/// The versions of key rings whose counts a member keeps until the primary has them.
pub const COUNTED_VERSIONS_MAX: usize = 4096;
/// The pause after a member has sent counts to the primary, or has failed to.
pub const USE_REPORT_PAUSE: Duration = Duration::from_secs(1);
