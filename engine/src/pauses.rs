//! The pauses between retries. Only their sequence comes from `backon`, without jitter. The caller sleeps, so that a
//! simulation has virtual time and repeats exactly.

use backon::{BackoffBuilder, ExponentialBuilder};
use std::time::Duration;

/// Each pause is twice as long as the one before, up to a maximum.
#[derive(Debug)]
pub(crate) struct Pauses(<ExponentialBuilder as BackoffBuilder>::Backoff);

impl Pauses {
    pub fn new(first: Duration, max: Duration) -> Self {
        Self(ExponentialBuilder::new().with_min_delay(first).with_max_delay(max).without_max_times().build())
    }

    pub fn next_pause(&mut self) -> Duration {
        // The crate multiplies with floats, and a timer would round a surplus nanosecond up to a millisecond.
        let pause = self.0.next().expect("the sequence has no end") + Duration::from_micros(500);
        Duration::new(pause.as_secs(), pause.subsec_millis() * 1_000_000)
    }
}
