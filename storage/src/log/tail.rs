use crate::limits::TAIL_MAX_BYTES;
use keyraft_state::raft::{Entry, LogId, Vote};
use std::collections::VecDeque;

/// The part of the log in memory: its bounds and its latest entries. Entries are added before they are
/// written to disk. The oldest ones are removed once they are on disk and the limit is reached.
#[derive(Debug, Default)]
pub struct LogTail {
    pub purged: Option<LogId>,
    /// Index of the first entry.
    pub first: u64,
    /// The last entry, or the last purged one if the log is empty.
    pub last: Option<LogId>,
    pub vote: Option<Vote>,
    /// The last committed entry as reported by openraft.
    pub committed: Option<LogId>,
    /// Incremented when the log is truncated, so that concurrent reads start again.
    pub truncations: u64,
    end: u64,
    durable_end: u64,
    recent: VecDeque<(Entry, usize)>,
    recent_bytes: usize,
}

impl LogTail {
    /// A log whose entries from `first` to `end` (exclusive) are on disk.
    pub fn new(purged: Option<LogId>, first: u64, end: u64, last: Option<LogId>) -> Self {
        Self { purged, first, end, durable_end: end, last: last.or(purged), ..Self::default() }
    }

    /// The index after the last entry.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// The index of the oldest entry in memory. Older ones are on disk.
    pub fn recent_start(&self) -> u64 {
        self.end - self.recent.len() as u64
    }

    /// The index that the next entry must have. None if it may have any.
    pub fn next_index(&self) -> Option<u64> {
        (self.end > self.first || self.purged.is_some()).then_some(self.end)
    }

    /// Adds an entry that takes `bytes` on disk. The caller has compared its index with [`LogTail::next_index`].
    pub fn push(&mut self, entry: Entry, bytes: usize) {
        if self.next_index().is_none() {
            self.first = entry.log_id.index;
            self.durable_end = self.first;
        }
        self.end = entry.log_id.index + 1;
        self.last = Some(entry.log_id);
        self.recent.push_back((entry, bytes));
        self.recent_bytes += bytes;
    }

    /// All entries before `end` are on disk.
    pub fn mark_durable(&mut self, end: u64) {
        self.durable_end = end;
        while self.recent_bytes > TAIL_MAX_BYTES && self.recent_start() < self.durable_end {
            self.drop_front();
        }
    }

    /// Removes all entries after `last`.
    pub fn truncate(&mut self, last: Option<LogId>) {
        let end = last.map_or(self.first, |id| id.index + 1).clamp(self.first, self.end);
        while self.end > end {
            self.end -= 1;
            if let Some((_, bytes)) = self.recent.pop_back() {
                self.recent_bytes -= bytes;
            }
        }
        if last.is_none_or(|id| id.index < end) {
            self.last = if end == self.first { self.purged } else { last };
        }
        self.durable_end = self.durable_end.min(end);
        self.truncations += 1;
    }

    /// Removes all entries up to `upto`. False if they were already removed.
    pub fn purge(&mut self, upto: LogId) -> bool {
        if self.purged.is_some_and(|purged| upto.index <= purged.index) {
            return false;
        }
        self.purged = Some(upto);
        self.first = self.first.max(upto.index + 1);
        while !self.recent.is_empty() && self.recent_start() < self.first {
            self.drop_front();
        }
        self.durable_end = self.durable_end.max(self.first);
        if self.end <= self.first {
            self.end = self.first;
            self.last = Some(upto);
        }
        true
    }

    /// The entries in memory from `start` to `end` (exclusive), with their lengths.
    pub fn recent(&self, start: u64, end: u64) -> impl Iterator<Item = &(Entry, usize)> {
        let from = self.recent_start();
        let skip = usize::try_from(start.saturating_sub(from)).unwrap_or(usize::MAX);
        let take = usize::try_from(end.saturating_sub(start.max(from))).unwrap_or(usize::MAX);
        self.recent.iter().skip(skip).take(take)
    }

    fn drop_front(&mut self) {
        if let Some((_, bytes)) = self.recent.pop_front() {
            self.recent_bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_state::raft::TypeConfig;
    use openraft::testing::common::{blank_ent, log_id};

    fn entry(index: u64) -> Entry {
        blank_ent::<TypeConfig>(1, 1, index)
    }

    fn indexes(tail: &LogTail) -> Vec<u64> {
        tail.recent(0, u64::MAX).map(|(e, _)| e.log_id.index).collect()
    }

    #[test]
    fn only_durable_entries_leave_memory() {
        let mut tail = LogTail::default();
        (0..5).for_each(|i| tail.push(entry(i), TAIL_MAX_BYTES / 2));
        assert_eq!(indexes(&tail), [0, 1, 2, 3, 4]);
        tail.mark_durable(2);
        assert_eq!((indexes(&tail), tail.recent_start()), (vec![2, 3, 4], 2));
        tail.mark_durable(5);
        assert_eq!(indexes(&tail), [3, 4]);
    }

    #[test]
    fn truncate_and_purge_keep_the_bounds() {
        let mut tail = LogTail::default();
        (0..6).for_each(|i| tail.push(entry(i), 10));
        assert!(tail.purge(log_id::<TypeConfig>(1, 1, 1)));
        assert!(!tail.purge(log_id::<TypeConfig>(1, 1, 0)));
        assert_eq!((tail.first, tail.end(), indexes(&tail)), (2, 6, vec![2, 3, 4, 5]));
        tail.truncate(Some(log_id::<TypeConfig>(1, 1, 3)));
        assert_eq!((tail.end(), tail.last.map(|l| l.index), indexes(&tail)), (4, Some(3), vec![2, 3]));
        tail.truncate(None);
        assert_eq!((tail.end(), tail.last.map(|l| l.index), tail.next_index()), (2, Some(1), Some(2)));
        assert!(tail.purge(log_id::<TypeConfig>(4, 1, 20)));
        assert_eq!((tail.first, tail.end(), tail.last.map(|l| l.index)), (21, 21, Some(20)));
    }
}
