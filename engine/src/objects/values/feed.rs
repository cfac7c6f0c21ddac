//! Keeps the index and the history of values up to date. Whoever needs them processes the entries that were applied since,
//! so no request waits for another task.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, ContentKey, Generation, ObjectId, PartitionId,
};
use keyraft_core::limits;
use keyraft_custody::envelope;
use keyraft_policy::names::value_name;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::store::Checkpoint;
use keyraft_state::{DataChange, DataObject, State};
use tokio::time::sleep;
use tracing::debug;

use super::Values;
use super::history::{Event, History};
use super::index::{Holder, NameIndex, Sealed, Update};
use crate::blocking::spawn_blocking;
use crate::context::internal;
use crate::raft::DataEntry;
use crate::timer::ticks;

/// How often a member drops the older changes of values.
const VALUE_HISTORY_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long applied entries are collected while no request needs them.
const VALUE_FEED_DELAY: Duration = Duration::from_millis(50);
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
    /// Drops versions from the history. A value had another object before it was restored, and may have had another name.
    fn withdraw(&mut self, versions: &BTreeSet<(ObjectId, u32)>) {
        let named = versions.iter().filter_map(|(id, version)| {
            self.index.name_of(*id).map(|(partition, name)| (*version, *partition, &**name))
        });
        let named = BTreeSet::from_iter(named);
        self.history.withdraw(|name, holder| {
            let DataObject { version, partition, .. } = holder.object;
            versions.contains(&(holder.id(), version)) || named.contains(&(version, partition, name))
        });
    }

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
            if let Some(result) = self.try_read_current(partition, &read) {
                return Ok(result);
            }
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

    /// Readers share the view while there is nothing to add to it.
    fn try_read_current<T>(
        &self,
        partition: PartitionId,
        read: impl FnOnce(&View, &Arc<Checkpoint>) -> T,
    ) -> Option<T> {
        let guard = self.view.read();
        let view = guard
            .as_ref()
            .filter(|view| view.waiting.is_empty() && view.first_unread(partition).is_none())?;
        Some(read(view, &self.cx.state.data_journal().state_if_taken()?))
    }

    fn try_read_view<T>(&self, read: impl FnOnce(&mut View, &Arc<Checkpoint>) -> T) -> Option<T> {
        let mut guard = self.view.write();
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
                let mut view = self.view.write();
                journal.take_base().map(|base| (base, view.take()))
            };
            if let Some((base, old)) = base {
                let values = self.clone();
                let build = move || {
                    drop(old);
                    values.build_view(&base)
                };
                match spawn_blocking(build).await {
                    Ok(Ok(view)) => *self.view.write() = Some(view),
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
                // A request processes the entries itself. Otherwise many at once are cheaper.
                Ok(()) = added.changed() => sleep(VALUE_FEED_DELAY).await,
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
            let mut withdrawn = BTreeSet::new();
            for change in &entry.changes {
                match *change {
                    DataChange::Set(object) => updates.push(self.update_or_note(object, &mut view.unread)?),
                    DataChange::Deleted(id) => updates.push((id, None)),
                    DataChange::Purged(id) => purged.push(id),
                    DataChange::Withdrawn(id, version) => _ = withdrawn.insert((id, version)),
                }
            }
            view.waiting.pop_front();
            for ((partition, name), [previous, mut value]) in view.index.apply(updates) {
                if let Some(holder) = value.as_mut().filter(|holder| holder.sealed.is_none()) {
                    let Ok(sealed) = self.read_sealed(holder.object.content) else {
                        view.unread.insert((partition, holder.id()));
                        continue;
                    };
                    holder.sealed = Some(Arc::new(sealed));
                }
                view.history.push(partition, Event { index, name, value, previous, at: self.cx.clock.now() });
            }
            if !purged.is_empty() {
                purged.sort_unstable();
                view.history.purge(&purged);
            }
            if !withdrawn.is_empty() {
                view.withdraw(&withdrawn);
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
        let holder = Holder { object, bytes, sealed: Some(Arc::new(sealed)), is_withdrawn: false };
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

    /// The record of an object that the index or the history has in this state.
    pub(super) fn record_of(&self, state: &State, holder: &Holder) -> ApiResult<AttributeRecord> {
        match holder.sealed.as_ref().filter(|sealed| self.can_open(sealed.content.generation)) {
            Some(sealed) => self.open_value(sealed),
            // It may have been rewrapped since it was indexed.
            None => {
                let indexed = holder.object.content;
                let rewrapped =
                    state.contents_of(holder.id()).find(|content| content.version == indexed.version);
                self.keyring.record(rewrapped.unwrap_or(indexed))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_object_concerns_only_its_partition() {
        let view = View { unread: [(PartitionId(1), ObjectId(7))].into(), ..View::default() };
        assert_eq!([0, 1, 2].map(|id| view.first_unread(PartitionId(id))), [None, Some(ObjectId(7)), None]);
    }
}
