//! Limits for members that move, and for copies of members.

use std::time::Duration;

/// Copies that a member reports.
pub const COPIES_MAX: usize = 32;
/// How long a refused connection shows that the other member still refuses this one. It spans several attempts.
pub const REFUSAL_LIFETIME: Duration = Duration::from_secs(10);
/// How often a member compares its history with that of the members that refuse it.
pub const REFUSED_COMPARISON_INTERVAL: Duration = Duration::from_secs(1);
