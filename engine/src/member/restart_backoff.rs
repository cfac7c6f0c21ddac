//! The pauses between the restarts of a member.

use keyraft_core::limits;
use std::time::Duration;

/// The next pause. It doubles until the member stays up.
#[derive(Debug)]
pub struct RestartBackoff(Duration);

impl Default for RestartBackoff {
    fn default() -> Self {
        Self(limits::RESTART_MIN)
    }
}

impl RestartBackoff {
    /// The pause after the member has run for this long.
    pub fn next(&mut self, uptime: Duration) -> Duration {
        if uptime >= limits::RESTART_PAUSE_RESET {
            *self = Self::default();
        }
        let pause = self.0;
        self.0 = (pause * 2).min(limits::RESTART_MAX);
        pause
    }
}
