//! Limits the calls that use connections to one server at the same time. Callers wait in the order of arrival.

use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::time::Duration;

/// A fair semaphore.
pub(super) struct Permits {
    max: usize,
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    /// The first `max` callers have a permit, and the others wait.
    callers: VecDeque<u64>,
    last_caller: u64,
}

/// Released when it is dropped.
pub(super) struct Permit<'a> {
    permits: &'a Permits,
    caller: u64,
}

impl Permits {
    pub fn new(max: usize) -> Self {
        Self { max, queue: Mutex::default(), changed: Condvar::new() }
    }

    /// Waits at most `limit` for a permit.
    pub fn acquire(&self, limit: Duration) -> Option<Permit<'_>> {
        let mut queue = self.queue.lock();
        queue.last_caller += 1;
        let caller = queue.last_caller;
        queue.callers.push_back(caller);
        let must_wait = |queue: &mut Queue| queue.callers.iter().skip(self.max).any(|other| *other == caller);
        let timed_out = self.changed.wait_while_for(&mut queue, must_wait, limit).timed_out();
        drop(queue);
        // A caller that has timed out leaves the queue in the same way.
        Some(Permit { permits: self, caller }).filter(|_| !timed_out)
    }

    /// The number of permits that are held.
    pub fn in_use(&self) -> usize {
        self.queue.lock().callers.len().min(self.max)
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.permits.queue.lock().callers.retain(|other| *other != self.caller);
        self.permits.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_caller_gets_the_permit_before_a_new_one() {
        let permits = Permits::new(1);
        let first = permits.acquire(Duration::ZERO).expect("is free");
        assert!(permits.acquire(Duration::from_millis(1)).is_none());
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| permits.acquire(Duration::from_secs(60)));
            while permits.queue.lock().callers.len() < 2 {
                std::thread::yield_now();
            }
            drop(first);
            assert!(permits.acquire(Duration::ZERO).is_none());
            assert!(waiting.join().expect("ends").is_some());
        });
        assert_eq!(permits.in_use(), 0);
    }
}
