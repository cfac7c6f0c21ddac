//! The free space of a disk, for writers that check it before every write.

use crate::clock::Clock;
use std::io;
use std::time::{Duration, Instant};

/// No member writes nearly as much within [`AMPLE_FOR`]. If another program takes it, the write itself fails.
const AMPLE_BYTES: u64 = 2 << 30;
const AMPLE_FOR: Duration = Duration::from_millis(100);

/// Remembers for a moment that a disk has ample space.
#[derive(Debug, Default)]
pub struct FreeSpace {
    ample_until: Option<Instant>,
}

impl FreeSpace {
    /// The free bytes, or a lower bound if that is at least what is `needed`.
    ///
    /// # Errors
    /// That of `measure`.
    pub fn bytes(&mut self, needed: u64, measure: impl Fn() -> io::Result<u64>) -> io::Result<u64> {
        self.bytes_at(Clock.now(), needed, measure)
    }

    fn bytes_at(
        &mut self,
        now: Instant,
        needed: u64,
        measure: impl Fn() -> io::Result<u64>,
    ) -> io::Result<u64> {
        if needed <= AMPLE_BYTES / 2 && self.ample_until.is_some_and(|until| now < until) {
            return Ok(AMPLE_BYTES / 2);
        }
        measure().inspect(|free| self.ample_until = (*free >= AMPLE_BYTES).then(|| now + AMPLE_FOR))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ample_space_is_remembered_and_only_briefly() {
        let (mut space, start) = (FreeSpace::default(), Clock.now());
        let mut read = |at, free| space.bytes_at(at, 1, || Ok(free)).expect("measures");
        assert_eq!([read(start, AMPLE_BYTES - 1), read(start, 7)], [AMPLE_BYTES - 1, 7]);
        assert_eq!([read(start, AMPLE_BYTES), read(start, 7)], [AMPLE_BYTES, AMPLE_BYTES / 2]);
        assert_eq!(read(start + AMPLE_FOR, 7), 7);
    }

    #[test]
    fn large_write_gets_the_measured_space() {
        let (mut space, now) = (FreeSpace::default(), Clock.now());
        for free in [3 * AMPLE_BYTES, 2 * AMPLE_BYTES, 7] {
            assert_eq!(space.bytes_at(now, AMPLE_BYTES / 2 + 1, || Ok(free)).expect("measures"), free);
        }
    }
}
