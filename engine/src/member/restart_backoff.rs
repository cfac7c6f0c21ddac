//! The pauses between the restarts of a member.

use crate::pauses::Pauses;
use keyraft_core::limits;
use std::time::Duration;

/// The next pause. It doubles until the member stays up.
#[derive(Debug)]
pub struct RestartBackoff(Pauses);

impl Default for RestartBackoff {
    fn default() -> Self {
        Self(Pauses::new(limits::RESTART_MIN, limits::RESTART_MAX))
    }
}

impl RestartBackoff {
    /// The pause after the member has run for this long.
    pub fn next(&mut self, uptime: Duration) -> Duration {
        if uptime >= limits::RESTART_PAUSE_RESET {
            *self = Self::default();
        }
        self.0.next_pause()
    }
}
