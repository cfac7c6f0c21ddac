//! Tells a simulation that hangs from one that gets little of a busy machine.

use keyraft_core::clock::Clock;
use std::path::PathBuf;
use std::process::Child;
use std::time::{Duration, Instant};

/// Linux forgets how long a thread has waited when it ends, so that is read this often.
const INTERVAL: Duration = Duration::from_secs(1);

/// A timeout for a process, which does not count the time in which it waits for a processor.
#[derive(Debug)]
pub struct Watchdog {
    threads: PathBuf,
    end: Instant,
    next_reading: Instant,
    /// Of one thread. With the sum, threads that spin and wait for each other could put the end off forever.
    longest_wait: Duration,
}

impl Watchdog {
    /// Begins the timeout now.
    pub fn start(child: &Child, timeout: Duration) -> Self {
        let (threads, now) = (format!("/proc/{}/task", child.id()).into(), Clock.now());
        Self { threads, end: now + timeout, next_reading: now, longest_wait: Duration::ZERO }
    }

    /// True if the process has used up its time. On a kernel without these statistics, all time counts.
    pub fn has_expired(&mut self, now: Instant) -> bool {
        if now >= self.next_reading {
            self.next_reading = now + INTERVAL;
            let threads = std::fs::read_dir(&self.threads).into_iter().flatten().flatten();
            let waits = threads.filter_map(|thread| {
                let numbers = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
                numbers.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
            });
            self.longest_wait = waits.fold(self.longest_wait, Duration::max);
        }
        now > self.end + self.longest_wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_a_processor_does_not_count_even_after_the_thread_has_ended() {
        let (dir, end) = (tempfile::tempdir().expect("creates a directory"), Clock.now());
        let thread = dir.path().join("7");
        std::fs::create_dir(&thread).expect("creates a directory");
        std::fs::write(thread.join("schedstat"), "9000000000 5000000000 12\n").expect("writes");
        let mut watchdog =
            Watchdog { threads: dir.path().into(), end, next_reading: end, longest_wait: Duration::ZERO };
        assert!(!watchdog.has_expired(end + Duration::from_secs(1)));
        std::fs::remove_dir_all(thread).expect("removes");
        assert_eq!(
            [5, 6].map(|seconds| watchdog.has_expired(end + Duration::from_secs(seconds))),
            [false, true]
        );
    }
}
