//! Keeps the index and the history of values up to date. Whoever needs them processes the entries that were applied since,
//! so no request waits for another task.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, ContentKey, Generation, LogIndex, ObjectId, PartitionId,
};
use keyraft_core::limits::{self, VALUE_HISTORY_MAX_AGE};
use keyraft_custody::envelope;
use keyraft_policy::names::value_name;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::store::Checkpoint;
use keyraft_state::{DataChange, DataObject, State};
use tokio::time::sleep;
use tracing::debug;

use super::Values;
use super::index::{Holder, NameIndex, Sealed, Update};
use crate::blocking::spawn_blocking;
use crate::context::internal;
use crate::raft::DataEntry;
use crate::timer::ticks;

/// How often a member drops the older changes of values.
const VALUE_HISTORY_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long a member waits before it tries again to read the envelopes of its values.
const VALUE_INDEX_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The values as this member has applied them.
#[derive(Default)]
pub(super) struct View {
    pub index: NameIndex,
    pub history: History,
    /// The entries that were taken from the journal, and are not processed yet.
    waiting: VecDeque<DataEntry>,
    /// The objects whose envelopes could not be read. Each may have any name, so the index and the history of its
    /// partition are not used.
    unread: BTreeSet<(PartitionId, ObjectId)>,
}

impl View {
    fn first_unread(&self, partition: PartitionId) -> Option<ObjectId> {
        let (of, id) = *self.unread.range((partition, ObjectId(0))..).next()?;
        (of == partition).then_some(id)
    }
}

/// This member is about to import the generation of an envelope.
#[derive(Debug)]
struct NewGeneration;

impl Values {
    /// Reads the values of a partition together with the state that they belong to, which has all entries that were
    /// applied before.
    pub(super) async fn read_view<T>(
        &self,
        partition: PartitionId,
        read: impl Fn(&View, &Arc<Checkpoint>) -> T,
    ) -> ApiResult<T> {
        let mut deadline = None;
        loop {
            let result = self.try_read_view(|view, live| {
                self.read_again(view, &live.state, partition).map(|()| read(view, live))
            });
            if let Some(result) = result {
                return result;
            }
            let now = self.cx.clock.now();
            if now >= *deadline.get_or_insert(now + limits::FIND_WAIT) {
                let text = format!(
                    "{} has not read all its data objects yet: try again, or see 'keyraft check --deep'",
                    self.cx.named(self.cx.me)
                );
                return Err(ApiError::new(FailureKind::NotInSync, text));
            }
            sleep(limits::REPLACED_PAUSE).await;
        }
    }

    fn try_read_view<T>(&self, read: impl FnOnce(&mut View, &Arc<Checkpoint>) -> T) -> Option<T> {
        let mut guard = self.view.lock();
        let view = guard.as_mut()?;
        self.process_waiting(view).ok()?;
        let (entries, live) = self.cx.state.data_journal().take_entries()?;
        view.waiting = entries;
        self.process_waiting(view).ok()?;
        self.cx.state.data_journal().release_taken();
        Some(read(view, &live))
    }

    /// Completes the index of a partition with the envelopes that were repaired or rewrapped since they could not be read.
    fn read_again(&self, view: &mut View, state: &State, partition: PartitionId) -> ApiResult<()> {
        while let Some(id) = view.first_unread(partition) {
            if let Some(object) = state.data_object(id).filter(|object| object.partition == partition) {
                let update = self.read_update(object).map_err(|failure| {
                    let text = format!(
                        "{} cannot read the data object {id}, which may be any value of its partition: \
                         {failure}. 'keyraft check --deep' repairs damaged objects",
                        self.cx.named(self.cx.me)
                    );
                    ApiError::new(FailureKind::NotInSync, text)
                })?;
                view.index.apply(vec![update]);
            }
            view.unread.remove(&(partition, id));
            view.history.begin_after(partition, state.applied());
        }
        Ok(())
    }

    /// Drops old changes, and lets the history of a partition begin again although no request asks for it.
    fn tidy_view(&self, view: &mut View, state: &State) {
        for partition in BTreeSet::from_iter(view.unread.iter().map(|(partition, _)| *partition)) {
            if let Err(failure) = self.read_again(view, state, partition) {
                debug!(%failure, "the index of values is incomplete");
            }
        }
        view.history.expire(self.cx.clock.now(), |id| state.partitions().get(id).is_some());
    }

    /// Builds the index after a start or a snapshot, and records changes although no request asks for them.
    pub async fn maintain(self: Arc<Self>) {
        let journal = self.cx.state.data_journal();
        let (mut added, mut new_generations) = (journal.subscribe(), self.keys.changes());
        let mut tick = ticks(VALUE_HISTORY_CHECK_INTERVAL);
        loop {
            // The lock keeps requests from adding the entries after the base to the old index.
            let base = {
                let mut view = self.view.lock();
                journal.take_base().map(|base| (base, view.take()))
            };
            if let Some((base, old)) = base {
                let values = self.clone();
                let build = move || {
                    drop(old);
                    values.build_view(&base)
                };
                match spawn_blocking(build).await {
                    Ok(Ok(view)) => *self.view.lock() = Some(view),
                    failed => {
                        debug!(cause = ?failed.map(Result::err), "the index of values cannot be built yet");
                        sleep(VALUE_INDEX_RETRY_PAUSE).await;
                        journal.restart();
                    }
                }
            }
            self.try_read_view(|_, _| ());
            tokio::select! {
                biased;
                _ = tick.tick() => {
                    self.try_read_view(|view, live| self.tidy_view(view, &live.state));
                }
                Ok(()) = added.changed() => {}
                Ok(()) = new_generations.changed() => {}
            }
        }
    }

    fn build_view(&self, state: &State) -> Result<View, NewGeneration> {
        let mut view = View::default();
        for (partition, _) in state.partitions().iter() {
            view.history.begin_after(partition, state.revisions().last_change_besides_puts(partition));
        }
        let data = state.objects().filter(|(_, row)| !row.class.is_resident());
        for object in data.filter_map(|(id, _)| state.data_object(id)) {
            view.history.begin_after(object.partition, object.index);
            let update = self.update_or_note(object, &mut view.unread)?;
            view.index.apply(vec![update]);
        }
        Ok(view)
    }

    fn process_waiting(&self, view: &mut View) -> Result<(), NewGeneration> {
        while let Some(entry) = view.waiting.front() {
            let (index, mut updates, mut purged) = (entry.index, Vec::new(), Vec::new());
            for change in &entry.changes {
                match *change {
                    DataChange::Set(object) => updates.push(self.update_or_note(object, &mut view.unread)?),
                    DataChange::Deleted(id) => updates.push((id, None)),
                    DataChange::Purged(id) => purged.push(id),
                }
            }
            view.waiting.pop_front();
            for ((partition, name), mut value) in view.index.apply(updates) {
                if let Some(holder) = value.as_mut().filter(|holder| holder.sealed.is_none()) {
                    let Ok(sealed) = self.read_sealed(holder.object.content) else {
                        view.unread.insert((partition, holder.id()));
                        continue;
                    };
                    holder.sealed = Some(Arc::new(sealed));
                }
                view.history.push(partition, Event { index, name, value, at: self.cx.clock.now() });
            }
            if !purged.is_empty() {
                purged.sort_unstable();
                view.history.purge(&purged);
            }
            view.history.trim();
        }
        Ok(())
    }

    /// An envelope is unreadable if it is damaged, or was replaced and deleted. Its object is added to `unread` then.
    fn update_or_note(
        &self,
        object: DataObject,
        unread: &mut BTreeSet<(PartitionId, ObjectId)>,
    ) -> Result<Update, NewGeneration> {
        if object.content.generation > self.keys.newest() {
            return Err(NewGeneration);
        }
        Ok(self.read_update(object).unwrap_or_else(|_| {
            unread.insert((object.partition, object.content.object));
            (object.content.object, None)
        }))
    }

    fn read_update(&self, object: DataObject) -> ApiResult<Update> {
        let sealed = self.read_sealed(object.content)?;
        let record = self.open_value(&sealed)?;
        let bytes = u32::try_from(record.bytes(A::VALUE).len()).unwrap_or(u32::MAX);
        let holder = Holder { object, bytes, sealed: Some(Arc::new(sealed)) };
        Ok((holder.id(), value_name(&record).map(|name| (name.into(), holder))))
    }

    fn read_sealed(&self, content: ContentKey) -> ApiResult<Sealed> {
        let envelope = self.cx.state.content(content).map_err(internal)?;
        let envelope =
            envelope.ok_or_else(|| internal(format!("the store lacks the content of object {content}")))?;
        Ok(Sealed { content, envelope })
    }

    /// Decrypts an envelope that the log has delivered, so its generation may have been retired since.
    pub(super) fn open_value(&self, sealed: &Sealed) -> ApiResult<AttributeRecord> {
        let generation = sealed.content.generation;
        let key = self.keys.get_even_if_retired(generation);
        let key = key.ok_or_else(|| internal(format!("the envelope key of {generation} is gone")))?;
        Ok(envelope::open(&key, self.cx.group, sealed.content, &sealed.envelope).map_err(internal)?.record)
    }

    /// True if [`Self::open_value`] has the key.
    pub(super) fn can_open(&self, generation: Generation) -> bool {
        self.keys.get_even_if_retired(generation).is_some()
    }

    /// The record of an object that the index has in this state.
    pub(super) fn record_of(&self, state: &State, holder: &Holder) -> ApiResult<AttributeRecord> {
        match holder.sealed.as_ref().filter(|sealed| self.can_open(sealed.content.generation)) {
            Some(sealed) => self.open_value(sealed),
            // It may have been rewrapped since it was indexed.
            None => self.keyring.record(state.data_object(holder.id()).unwrap_or(holder.object).content),
        }
    }
}

// The recent changes of each partition's values. Pure.

/// The changes that a member keeps for watches, of all partitions together.
const VALUE_HISTORY_MAX: usize = 50_000;
/// Their size.
const VALUE_HISTORY_MAX_BYTES: usize = 64 << 20;

#[derive(Clone)]
pub(super) struct Event {
    pub index: LogIndex,
    pub name: Arc<str>,
    /// The new value, with its envelope. None for a deletion.
    pub value: Option<Holder>,
    /// When this member has applied it.
    pub at: Instant,
}

impl Event {
    fn bytes(&self) -> usize {
        self.name.len() + self.value.as_ref().map_or(0, Holder::sealed_bytes)
    }
}

#[derive(Default)]
struct Events {
    /// The last entry of which a change is missing.
    missing: LogIndex,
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
        }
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

    #[test]
    fn unread_object_concerns_only_its_partition() {
        let view = View { unread: [(PartitionId(1), ObjectId(7))].into(), ..View::default() };
        assert_eq!([0, 1, 2].map(|id| view.first_unread(PartitionId(id))), [None, Some(ObjectId(7)), None]);
    }

    const QUIET: PartitionId = PartitionId(1);
    const BUSY: PartitionId = PartitionId(2);

    fn put(history: &mut History, partition: PartitionId, index: u64, name: &str, bytes: usize) {
        let value = Some(holder(index, index, bytes));
        history.push(partition, Event { index: LogIndex(index), name: name.into(), value, at: Clock.now() });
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
