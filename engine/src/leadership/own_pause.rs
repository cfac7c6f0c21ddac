//! While a process does not run, for example during the migration of its virtual machine, it hears no other
//! member. That time must not count as their silence.

use keyraft_core::limits;
use std::time::{Duration, Instant};

/// Measures the pauses of a task that runs at least once per [`limits::MEMBER_HEARTBEAT`].
#[derive(Clone, Copy, Debug, Default)]
pub struct OwnPause {
    last_check: Option<Instant>,
}

impl OwnPause {
    /// How much later than one heartbeat after the previous call this call is. Zero for the first call.
    pub fn measure(&mut self, now: Instant) -> Duration {
        let last = self.last_check.replace(now).unwrap_or(now);
        now.saturating_duration_since(last).saturating_sub(limits::MEMBER_HEARTBEAT)
    }

    /// Moves the times at which others were heard forward by the pause since the previous call.
    pub fn skip<'a>(&mut self, times: impl Iterator<Item = &'a mut Instant>, now: Instant) {
        let pause = self.measure(now);
        times.for_each(|at| *at = now.min(*at + pause));
    }
}
