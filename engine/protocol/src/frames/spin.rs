//! Adaptive spinning: a thread polls a socket for a moment before it sleeps. Waking a thread on another
//! processor takes longer than a fast operation with a key, and each call would need two of these wake-ups.

use super::blocking::Pipe;
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// A socket that spins before it blocks.
#[derive(Debug)]
pub struct Spinning<S> {
    pub socket: S,
    spin: Spin,
}

impl<S> Spinning<S> {
    /// Wraps a blocking socket.
    pub fn new(socket: S) -> Self {
        Self { socket, spin: Spin::default() }
    }
}

impl<S: AsFd> AsFd for Spinning<S> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Decides from the last waits on one connection whether the next one spins.
#[derive(Debug, Default)]
struct Spin {
    /// True if the last wait was shorter than [`limits::SPIN_AFTER_WAIT_MAX`].
    was_fast: bool,
    /// The number of waits that do not spin after one has spun in vain. It doubles each time, because then the
    /// peer is slow, or needs this processor.
    backoff: u32,
    /// What is left of them.
    skips: u32,
}

impl<S: Pipe + AsFd> Pipe for Spinning<S> {
    fn send_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.socket.send_all(bytes)
    }

    fn receive(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let start = Clock.now();
        let spins = self.spin.should_spin() && processors() > 1;
        let waited = || Clock.now().saturating_duration_since(start);
        let result = loop {
            if !spins || waited() >= limits::SPIN_MAX {
                break self.socket.receive(bytes);
            }
            match recv(&self.socket, &mut *bytes, RecvFlags::DONTWAIT) {
                Err(Errno::AGAIN | Errno::INTR) => std::hint::spin_loop(),
                result => break result.map(|(count, _)| count).map_err(io::Error::from),
            }
        };
        self.spin.record_wait(spins, waited());
        result
    }
}

impl Spin {
    fn should_spin(&self) -> bool {
        self.was_fast && self.skips == 0
    }

    fn record_wait(&mut self, has_spun: bool, waited: Duration) {
        self.was_fast = waited < limits::SPIN_AFTER_WAIT_MAX;
        match (has_spun, waited < limits::SPIN_MAX) {
            (false, _) => self.skips = self.skips.saturating_sub(1),
            (true, true) => self.backoff = self.backoff.saturating_sub(1 + self.backoff / 8),
            (true, false) => {
                self.backoff = (self.backoff * 2 + 1).min(limits::SPIN_BACKOFF_MAX);
                self.skips = self.backoff;
            }
        }
    }
}

/// The number of processors that this process may use. It is cached without a lock, because the process may fork.
fn processors() -> usize {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    if COUNT.load(Ordering::Relaxed) == 0 {
        COUNT.store(std::thread::available_parallelism().map_or(1, usize::from), Ordering::Relaxed);
    }
    COUNT.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Duration = Duration::ZERO;
    const SLOW: Duration = limits::SPIN_AFTER_WAIT_MAX;

    /// How many of these waits spin. `wait` returns the length of one, depending on whether it spins.
    fn count_spins(spin: &mut Spin, waits: usize, wait: impl Fn(bool) -> Duration) -> usize {
        let spins = |_: &usize| {
            let spins = spin.should_spin();
            spin.record_wait(spins, wait(spins));
            spins
        };
        (0..waits).filter(spins).count()
    }

    #[test]
    fn spins_only_while_the_peer_is_fast() {
        let mut spin = Spin::default();
        assert_eq!(count_spins(&mut spin, 100, |_| SLOW), 0);
        assert_eq!(count_spins(&mut spin, 100, |_| FAST), 99);
        assert_eq!(count_spins(&mut spin, 100, |_| SLOW), 1);
    }

    #[test]
    fn starts_to_spin_if_only_sleeping_makes_the_wait_long() {
        let wait = |spins| if spins { FAST } else { limits::SPIN_MAX };
        assert_eq!(count_spins(&mut Spin::default(), 100, wait), 99);
    }

    #[test]
    fn backs_off_if_spinning_delays_the_peer() {
        let mut spin = Spin::default();
        let spins = count_spins(&mut spin, 10_000, |spins| if spins { SLOW } else { FAST });
        assert!((40..=50).contains(&spins), "{spins}");
        assert!(count_spins(&mut spin, 10_000, |_| FAST) > 9_700, "it recovers");
    }
}
