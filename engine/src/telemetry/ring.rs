//! A ring buffer: a new entry replaces the oldest.

use parking_lot::Mutex;
use std::collections::VecDeque;

/// A ring buffer with a maximum length.
#[derive(Debug)]
pub struct Ring<T> {
    max: usize,
    entries: Mutex<VecDeque<T>>,
}

impl<T: Clone> Ring<T> {
    /// An empty buffer for `max` entries.
    pub fn new(max: usize) -> Self {
        Self { max, entries: Mutex::new(VecDeque::new()) }
    }

    pub fn push(&self, entry: T) {
        let mut entries = self.entries.lock();
        let oldest = if entries.len() >= self.max { entries.pop_front() } else { None };
        entries.push_back(entry);
        drop(entries);
        // Dropped after the lock is released.
        drop(oldest);
    }

    /// The last `count` entries for which `filter` returns true, oldest first.
    pub fn last(&self, count: usize, filter: impl Fn(&T) -> bool) -> Vec<T> {
        let entries = self.entries.lock();
        let mut found: Vec<T> =
            entries.iter().rev().filter(|entry| filter(entry)).take(count).cloned().collect();
        drop(entries);
        found.reverse();
        found
    }

    /// What `select` returns for the entries, oldest first, without copying them.
    pub fn select<R>(&self, select: impl Fn(&T) -> Option<R>) -> Vec<R> {
        self.entries.lock().iter().filter_map(select).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_the_latest_entries() {
        let ring = Ring::new(3);
        (1..=5).for_each(|n| ring.push(n));
        assert_eq!(ring.last(9, |_| true), [3, 4, 5]);
        assert_eq!(ring.last(1, |n| n % 2 == 1), [5]);
    }
}
