//! What a scrub carries from one object to the next.

use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use std::collections::BTreeSet;
use std::time::Duration;

/// Why a scrub cannot continue now.
pub(super) struct Interruption(pub String);

impl From<std::io::Error> for Interruption {
    fn from(error: std::io::Error) -> Self {
        Self(format!("the store cannot be read: {error}"))
    }
}

/// What is remembered from one object to the next, so that many damaged ones do not each wait for the same timeout.
#[derive(Default)]
pub(super) struct Round {
    pub silent: BTreeSet<MemberId>,
    pub follows_primary: Option<bool>,
    pub has_repaired_envelopes: bool,
    /// The time spent waiting for other members since the last pause. It costs applications nothing.
    pub waited: Duration,
    /// True while the scrub is at an object, which it is only once.
    pub is_at_object: bool,
}

impl Round {
    /// The pause after a step that took this long.
    pub fn pause_after(&mut self, time: Duration, min: Duration, max: Duration) -> Duration {
        let work = time.saturating_sub(std::mem::take(&mut self.waited));
        work.saturating_mul(limits::SCRUB_PAUSE_FACTOR).clamp(min, max)
    }
}
