//! The recent changes of each partition's values. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use keyraft_core::domain::{LogIndex, ObjectId, PartitionId};
use keyraft_core::limits::VALUE_HISTORY_MAX_AGE;

use super::index::Holder;

/// The changes that a member keeps for watches, of all partitions together.
const VALUE_HISTORY_MAX: usize = 50_000;
/// Their size. Each counts with the content before it, although most share that with an earlier change.
const VALUE_HISTORY_MAX_BYTES: usize = 128 << 20;

#[derive(Clone)]
pub(super) struct Event {
    pub index: LogIndex,
    pub name: Arc<str>,
    /// The new value, with its envelope. None for a deletion.
    pub value: Option<Holder>,
    /// The value before it, with its envelope if that was in memory.
    pub previous: Option<Holder>,
    /// When this member has applied it.
    pub at: Instant,
}

impl Event {
    fn bytes(&self) -> usize {
        self.name.len() + self.value.iter().chain(&self.previous).map(Holder::sealed_bytes).sum::<usize>()
    }
}

#[derive(Default)]
struct Events {
    /// The last entry of which a change is missing.
    missing: LogIndex,
    /// The last entry that has replaced or deleted a content which was purged since.
    purged: LogIndex,
    /// Ascending by index, and then by name.
    kept: VecDeque<Event>,
    bytes: usize,
}

impl Events {
    fn drop_oldest(&mut self, count: usize) {
        for event in self.kept.drain(..count) {
            self.bytes -= event.bytes();
            self.missing = self.missing.max(event.index);
        }
    }
}

#[derive(Default)]
pub(super) struct History(BTreeMap<PartitionId, Events>);

impl History {
    /// Notes that the changes of a partition up to an entry are not known.
    pub fn begin_after(&mut self, partition: PartitionId, index: LogIndex) {
        let events = self.0.entry(partition).or_default();
        events.missing = events.missing.max(index);
    }

    /// Adds a change. [`History::trim`] has to follow.
    pub fn push(&mut self, partition: PartitionId, event: Event) {
        let events = self.0.entry(partition).or_default();
        events.bytes += event.bytes();
        events.kept.push_back(event);
    }

    /// Drops the oldest changes of the partition that has the most, so that a busy one does not end the watches of others.
    pub fn trim(&mut self) {
        let by_count: fn(&Events) -> usize = |events| events.kept.len();
        for (size, max) in [(by_count, VALUE_HISTORY_MAX), (|events| events.bytes, VALUE_HISTORY_MAX_BYTES)] {
            while self.0.values().map(size).sum::<usize>() > max
                && let Some(largest) = self.0.values_mut().max_by_key(|events| size(events))
            {
                largest.drop_oldest(1);
            }
        }
    }

    /// Drops the changes that are too old, and the partitions that do not exist.
    pub fn expire(&mut self, now: Instant, exists: impl Fn(PartitionId) -> bool) {
        self.0.retain(|partition, _| exists(*partition));
        for events in self.0.values_mut() {
            events.drop_oldest(events.kept.partition_point(|event| event.at + VALUE_HISTORY_MAX_AGE <= now));
            events.kept.shrink_to(2 * events.kept.len());
        }
    }

    /// Drops every content of these objects, which are in ascending order, together with all earlier changes.
    pub fn purge(&mut self, objects: &[ObjectId]) {
        let is_purged = |value: &Holder| objects.binary_search(&value.id()).is_ok();
        for events in self.0.values_mut() {
            let last = events.kept.iter().rposition(|event| event.value.as_ref().is_some_and(is_purged));
            events.drop_oldest(last.map_or(0, |last| last + 1));
            for event in &mut events.kept {
                if let Some(previous) = event.previous.take_if(|previous| is_purged(previous)) {
                    events.bytes -= previous.sealed_bytes();
                    events.purged = events.purged.max(event.index);
                }
            }
        }
    }

    /// Drops the contents for which `is_withdrawn` holds. Their changes stay, so only the watches that need them end.
    pub fn withdraw(&mut self, is_withdrawn: impl Fn(&str, &Holder) -> bool) {
        for events in self.0.values_mut() {
            for Event { name, value, previous, .. } in &mut events.kept {
                for holder in value.iter_mut().chain(previous).filter(|holder| is_withdrawn(name, holder)) {
                    events.bytes -= holder.sealed_bytes();
                    (holder.sealed, holder.is_withdrawn) = (None, true);
                }
            }
        }
    }

    /// The values that have changed since an entry, as they were after it. None if that is not known.
    pub fn undone(
        &self,
        partition: PartitionId,
        index: LogIndex,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Option<BTreeMap<&Arc<str>, Option<&Holder>>> {
        if self.0.get(&partition).is_some_and(|events| events.purged > index) {
            return None;
        }
        let mut undone = BTreeMap::new();
        for event in self.after(partition, index, None)?.filter(|event| is_wanted(&event.name)) {
            undone.entry(&event.name).or_insert(event.previous.as_ref());
        }
        Some(undone)
    }

    /// The changes after those of an entry, or after the change of one name in it. None if some of them are missing.
    pub fn after<'a>(
        &'a self,
        partition: PartitionId,
        index: LogIndex,
        name: Option<&str>,
    ) -> Option<impl Iterator<Item = &'a Event> + use<'a>> {
        let events = self.0.get(&partition);
        if events.is_some_and(|events| follows(events.missing, None, index, name)) {
            return None;
        }
        let later = events.map(|Events { kept, .. }| {
            kept.range(kept.partition_point(|event| !follows(event.index, Some(&event.name), index, name))..)
        });
        Some(later.into_iter().flatten())
    }
}

/// True if a change follows a position. A missing name stands for the end of its entry.
pub(super) fn follows(
    index: LogIndex,
    name: Option<&str>,
    after: LogIndex,
    after_name: Option<&str>,
) -> bool {
    (index, name.is_none(), name) > (after, after_name.is_none(), after_name)
}

#[cfg(test)]
mod tests {
    use keyraft_core::clock::Clock;

    use super::*;
    use crate::objects::values::index::tests::holder;

    const QUIET: PartitionId = PartitionId(1);
    const BUSY: PartitionId = PartitionId(2);

    fn put(history: &mut History, partition: PartitionId, index: u64, name: &str, bytes: usize) {
        let value = Some(holder(index, index, bytes));
        history.push(
            partition,
            Event { index: LogIndex(index), name: name.into(), value, previous: None, at: Clock.now() },
        );
        history.trim();
    }

    fn names(history: &History, partition: PartitionId, index: u64, name: Option<&str>) -> Option<String> {
        Some(history.after(partition, LogIndex(index), name)?.map(|event| &*event.name).collect())
    }

    #[test]
    fn watch_continues_within_an_entry_unless_a_part_of_it_is_missing() {
        let mut history = History::default();
        history.begin_after(QUIET, LogIndex(4));
        [(5, "a"), (5, "b"), (7, "c")]
            .into_iter()
            .for_each(|(index, name)| put(&mut history, QUIET, index, name, 1));
        let after = |index, name| names(&history, QUIET, index, name);
        assert_eq!([after(3, None), after(4, Some("z"))], [None, None]);
        let known = [after(4, None), after(5, Some("a")), after(5, None), after(7, None)];
        assert_eq!(known.map(|names| names.expect("are kept")), ["abc", "bc", "c", ""]);
    }

    #[test]
    fn busy_partition_loses_only_its_own_changes() {
        for (count, bytes) in [(VALUE_HISTORY_MAX as u64, 1), (2, VALUE_HISTORY_MAX_BYTES / 2)] {
            let mut history = History::default();
            put(&mut history, QUIET, 1, "a", 1);
            (2..2 + count).for_each(|index| put(&mut history, BUSY, index, "b", bytes));
            assert_eq!(names(&history, QUIET, 0, None).as_deref(), Some("a"));
            assert_eq!(names(&history, BUSY, 1, None), None);
            assert_eq!(names(&history, BUSY, 2, None).map(|names| names.len() as u64), Some(count - 1));
        }
    }

    #[test]
    fn gap_stays_when_changes_before_it_are_dropped() {
        let mut history = History::default();
        put(&mut history, QUIET, 1, "a", 1);
        history.begin_after(QUIET, LogIndex(3));
        history.purge(&[ObjectId(1)]);
        assert_eq!([2, 3].map(|index| names(&history, QUIET, index, None)), [None, Some(String::new())]);
    }

    #[test]
    fn values_of_an_earlier_entry_are_known_until_one_of_them_is_purged() {
        let mut history = History::default();
        for (index, name, previous) in [(5, "a", Some(2)), (6, "a", Some(5)), (7, "b", None)] {
            let (value, previous) = (Some(holder(index, index, 1)), previous.map(|at| holder(at, at, 1)));
            history.push(
                QUIET,
                Event { index: LogIndex(index), name: name.into(), value, previous, at: Clock.now() },
            );
        }
        let undone = |history: &History, index| {
            let undone = history.undone(QUIET, LogIndex(index), |_| true)?;
            Some(Vec::from_iter(undone.values().map(|value| value.map(|value| value.id().0))))
        };
        assert_eq!(
            [4, 5, 7].map(|at| undone(&history, at)),
            [vec![Some(2), None], vec![Some(5), None], vec![]].map(Some)
        );
        history.purge(&[ObjectId(2)]);
        assert_eq!([4, 5].map(|at| undone(&history, at)), [None, Some(vec![Some(5), None])]);
        assert_eq!(names(&history, QUIET, 4, None).as_deref(), Some("aab"), "watches continue");
    }

    #[test]
    fn purged_and_expired_contents_are_dropped() {
        let mut history = History::default();
        [(1, "a"), (2, "b"), (3, "c")]
            .into_iter()
            .for_each(|(index, name)| put(&mut history, QUIET, index, name, 1));
        history.purge(&[ObjectId(2)]);
        assert_eq!([1, 2].map(|index| names(&history, QUIET, index, None)), [None, Some("c".into())]);
        history.expire(Clock.now() + VALUE_HISTORY_MAX_AGE, |_| true);
        assert_eq!([2, 3].map(|index| names(&history, QUIET, index, None)), [None, Some(String::new())]);
    }
}
