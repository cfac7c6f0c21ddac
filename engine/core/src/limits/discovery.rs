//! Limits for members that move, and for copies of members.

use std::time::Duration;

/// Pause between two rounds in which a process introduces itself to the members that have not reached it.
pub const INTRODUCTION_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of an introduction, during which the receiver may try several addresses.
pub const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(10);
/// A member's address must be silent for this long before a process at another one is accepted as the member.
pub const MOVE_SILENCE: Duration = Duration::from_secs(3);
/// A copy is reported for this long after its last introduction.
pub const COPY_REPORTED_FOR: Duration = Duration::from_secs(10);
/// Copies that a member reports.
pub const COPIES_MAX: usize = 32;
/// The size of the files with addresses in a data directory, bytes.
pub const ADDRESS_FILE_MAX_BYTES: usize = 64 * 1024;
/// How long a refused connection shows that the other member still refuses this one. It spans several attempts.
pub const REFUSAL_LIFETIME: Duration = Duration::from_secs(10);
/// How often a member compares its history with that of the members that refuse it.
pub const REFUSED_COMPARISON_INTERVAL: Duration = Duration::from_secs(1);
