//! The state that is applied, and what the reconciler has yet to look at.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use keyraft_core::domain::{ContentKey, Envelope, LogIndex, ObjectId, RequestId};
use keyraft_core::limits::DIRTY_MAX;
use keyraft_state::store::{Checkpoint, Store};
use keyraft_state::{DataChange, RequestState, State};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

/// How long written data objects are collected for the reconciler, unless a request needs the index of objects.
const VALUE_RECONCILE_DELAY: Duration = Duration::from_millis(100);

/// The replicated state as this member has applied it. A reader sees a consistent state between two steps,
/// and finds the envelope of every object in it.
pub struct AppliedState {
    /// A use of a key reads it many times, and with a lock all processors would write to the same counter.
    live: ArcSwap<Checkpoint>,
    applied: watch::Sender<LogIndex>,
    last_non_routine: watch::Sender<LogIndex>,
    changes: Mutex<PendingChanges>,
    changes_added: Notify,
    data_journal: DataJournal,
    /// See [`Self::seek_outcomes`].
    sought: Mutex<BTreeMap<RequestId, Option<RequestState>>>,
    store: Arc<dyn Store>,
}

/// What changed since the reconciler last asked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeSet {
    /// True if everything may have changed: after a start, after a snapshot, or after too many changes to
    /// list.
    pub all: bool,
    /// Objects that were added, changed or removed.
    pub objects: BTreeSet<ObjectId>,
    /// True if the member list, the options, the invitations or the SMKs changed.
    pub group_data_changed: bool,
}

impl ChangeSet {
    pub(super) fn everything() -> Self {
        Self { all: true, objects: BTreeSet::new(), group_data_changed: true }
    }

    /// True if nothing changed.
    pub fn is_empty(&self) -> bool {
        !self.all && !self.group_data_changed && self.objects.is_empty()
    }

    fn merge(&mut self, newer: ChangeSet) {
        self.all |= newer.all;
        self.group_data_changed |= newer.group_data_changed;
        self.objects.extend(newer.objects);
        if self.all || self.objects.len() > DIRTY_MAX {
            self.all = true;
            self.objects.clear();
        }
    }
}

/// The changes for the reconciler, and the index up to which they are complete.
#[derive(Debug, Default)]
struct PendingChanges {
    dirty: ChangeSet,
    /// Data objects that routine entries have written. No token holds them, so they are collected for a moment.
    deferred: ChangeSet,
    /// Every change up to this index is in one of these, or was taken before.
    complete_up_to: LogIndex,
    /// The last index that changed an object.
    objects_changed: LogIndex,
}

impl PendingChanges {
    /// Adds the changes of the entries up to `index`, of which those of the objects in `deferred` can wait. False if
    /// they only join others that wait.
    fn add(&mut self, index: LogIndex, mut newer: ChangeSet, deferred: BTreeSet<ObjectId>) -> bool {
        if newer.all || !newer.objects.is_empty() {
            self.objects_changed = index;
        }
        self.complete_up_to = index;
        newer.objects.retain(|id| !deferred.contains(id));
        let is_news = !newer.is_empty() || deferred.is_empty() || self.deferred.is_empty();
        self.dirty.merge(newer);
        self.deferred.merge(ChangeSet { objects: deferred, ..ChangeSet::default() });
        is_news
    }

    fn is_due(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// False if nothing was deferred.
    fn make_deferred_due(&mut self) -> bool {
        let deferred = std::mem::take(&mut self.deferred);
        let has_any = !deferred.is_empty();
        self.dirty.merge(deferred);
        has_any
    }
}

impl AppliedState {
    pub(super) fn new(live: Arc<Checkpoint>, store: Arc<dyn Store>) -> Self {
        let index = index_of(&live);
        let (applied, _) = watch::channel(index);
        let mut changes = PendingChanges::default();
        changes.add(index, ChangeSet::everything(), BTreeSet::new());
        Self {
            data_journal: DataJournal::new(live.clone()),
            live: ArcSwap::new(live),
            applied,
            last_non_routine: watch::Sender::new(index),
            changes: Mutex::new(changes),
            sought: Mutex::default(),
            changes_added: Notify::new(),
            store,
        }
    }

    /// Reads the current state. It does not change during `read`, and `read` blocks nobody.
    pub fn read<R>(&self, read: impl FnOnce(&State) -> R) -> R {
        read(&self.live.load().state)
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.applied.subscribe()
    }

    /// The index of the last applied entry that is not [routine](keyraft_state::Command::is_routine).
    pub fn last_non_routine(&self) -> watch::Receiver<LogIndex> {
        self.last_non_routine.subscribe()
    }

    /// The changes since the last call, and the index up to which they are complete. The state that is read
    /// afterwards may be newer. Only the reconciler may call this.
    pub fn take_changes(&self) -> (ChangeSet, LogIndex) {
        let mut changes = self.changes.lock();
        changes.make_deferred_due();
        (std::mem::take(&mut changes.dirty), changes.complete_up_to)
    }

    /// The last applied index that changed an object. An index of objects that is complete up to here is
    /// complete up to [`Self::applied`].
    pub fn objects_changed(&self) -> LogIndex {
        self.changes.lock().objects_changed
    }

    /// Waits until there are changes to take, and briefly for more if they are only writes of data objects. Only the
    /// reconciler may call this.
    pub async fn changed(&self) {
        self.wait_until(|changes| changes.is_due() || !changes.deferred.is_empty()).await;
        let _ = tokio::time::timeout(VALUE_RECONCILE_DELAY, self.wait_until(PendingChanges::is_due)).await;
    }

    async fn wait_until(&self, holds: fn(&PendingChanges) -> bool) {
        while !holds(&self.changes.lock()) {
            self.changes_added.notified().await;
        }
    }

    /// Ends the brief wait of [`Self::changed`], for a caller that needs the index of objects.
    pub fn hurry_changes(&self) {
        if self.changes.lock().make_deferred_due() {
            self.changes_added.notify_one();
        }
    }

    /// Keeps the outcomes of these changes of objects from now on. The state drops one when its client goes on.
    pub fn seek_outcomes(&self, requests: impl Iterator<Item = RequestId>) {
        let mut sought = self.sought.lock();
        sought.extend(requests.map(|id| (id, self.read(|state| state.request(id)))));
    }

    pub(super) fn note_outcome(&self, id: RequestId, state: &State) {
        if let Some(outcome @ None) = self.sought.lock().get_mut(&id) {
            *outcome = state.request(id);
        }
    }

    /// Ends that. An outcome is None if its request was not applied, or a snapshot has skipped it.
    pub fn take_sought_outcomes(&self) -> BTreeMap<RequestId, Option<RequestState>> {
        let sought = std::mem::take(&mut *self.sought.lock());
        let in_state = |id| self.read(|state| state.request(id));
        sought.into_iter().map(|(id, outcome)| (id, outcome.or_else(|| in_state(id)))).collect()
    }

    /// The changes of data objects. It has those of an entry before [`Self::applied`] reaches that entry.
    pub fn data_journal(&self) -> &DataJournal {
        &self.data_journal
    }

    /// An object's envelope, read from disk.
    pub fn content(&self, key: ContentKey) -> io::Result<Option<Envelope>> {
        self.store.content(key)
    }

    /// The store, for verifying and repairing it.
    pub fn store(&self) -> Arc<dyn Store> {
        self.store.clone()
    }

    pub(super) fn live(&self) -> Arc<Checkpoint> {
        self.live.load_full()
    }

    /// Publishes a newer state. `is_routine` is true if all entries since the last one are. `data` is None for a
    /// snapshot.
    pub(super) fn publish(
        &self,
        live: Arc<Checkpoint>,
        dirty: ChangeSet,
        data: Option<Vec<DataEntry>>,
        is_routine: bool,
    ) {
        let index = index_of(&live);
        let routine = data.iter().flatten().filter(|_| is_routine).flat_map(|entry| &entry.changes);
        let written = routine.filter_map(|change| match change {
            DataChange::Set(object) => Some(object.content.object),
            DataChange::Deleted(_) | DataChange::Purged(_) | DataChange::Withdrawn(..) => None,
        });
        let written = written.collect();
        let old = self.live.swap(live.clone());
        self.data_journal.add(live, data);
        // The changes are added after the state is published, so that the reconciler finds them there. They
        // are added before `applied` is updated, so that a read that waited for an index finds its objects.
        let is_news = self.changes.lock().add(index, dirty, written);
        if !is_routine {
            self.last_non_routine.send_replace(index);
        }
        self.applied.send_replace(index);
        if is_news {
            self.changes_added.notify_one();
        }
        // Freeing memory that only the old state used may take a while, so it happens outside of the lock.
        drop(old);
    }
}

fn index_of(live: &Checkpoint) -> LogIndex {
    LogIndex(live.last.map_or(0, |last| last.index))
}

// What applied entries have done to data objects, in order, until the index of values takes it.

/// An entry that has changed data objects.
pub struct DataEntry {
    /// Its index.
    pub index: LogIndex,
    /// Its changes.
    pub changes: Vec<DataChange>,
}

/// The entries that its only reader has not processed yet.
pub struct DataJournal {
    unread: Mutex<Unread>,
    added: watch::Sender<()>,
}

struct Unread {
    /// The state from which the reader has to begin anew, because the entries up to it are not here.
    base: Option<State>,
    entries: VecDeque<DataEntry>,
    /// The number of changes in `entries`.
    changes: usize,
    /// The state after all of them.
    live: Arc<Checkpoint>,
    /// The envelopes of the entries that the reader has taken and is still processing.
    taken: Vec<(LogIndex, ContentKey)>,
}

impl Unread {
    fn at(live: Arc<Checkpoint>) -> Self {
        Self { base: Some(live.state.clone()), entries: VecDeque::new(), changes: 0, live, taken: Vec::new() }
    }

    /// The envelopes that `entries` refer to, each with the index of its entry.
    fn contents(&self) -> impl Iterator<Item = (LogIndex, ContentKey)> {
        self.entries.iter().flat_map(|entry| {
            entry.changes.iter().filter_map(move |change| match change {
                DataChange::Set(object) => Some((entry.index, object.content)),
                DataChange::Deleted(_) | DataChange::Purged(_) | DataChange::Withdrawn(..) => None,
            })
        })
    }
}

impl DataJournal {
    pub(super) fn new(live: Arc<Checkpoint>) -> Self {
        Self { unread: Mutex::new(Unread::at(live)), added: watch::Sender::new(()) }
    }

    /// Adds the entries that lead to a state. They are None if the state comes from a snapshot.
    pub(super) fn add(&self, live: Arc<Checkpoint>, entries: Option<Vec<DataEntry>>) {
        let mut unread = self.unread.lock();
        let entries = entries.filter(|_| unread.changes <= DIRTY_MAX);
        let is_news = entries.as_ref().is_none_or(|entries| !entries.is_empty());
        match entries {
            Some(entries) => {
                unread.changes += entries.iter().map(|entry| entry.changes.len()).sum::<usize>();
                unread.entries.extend(entries);
                unread.live = live;
            }
            None => *unread = Unread::at(live),
        }
        drop(unread);
        if is_news {
            self.added.send_replace(());
        }
    }

    /// Changes whenever there is something new to read.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.added.subscribe()
    }

    /// The state from which the reader has to begin anew, if there is one.
    pub fn take_base(&self) -> Option<State> {
        self.unread.lock().base.take()
    }

    /// The unread entries, and the state after them. None until the base is taken.
    pub fn take_entries(&self) -> Option<(VecDeque<DataEntry>, Arc<Checkpoint>)> {
        let mut unread = self.unread.lock();
        unread.base.is_none().then(|| {
            let taken: Vec<_> = unread.contents().collect();
            unread.taken = taken;
            unread.changes = 0;
            (std::mem::take(&mut unread.entries), unread.live.clone())
        })
    }

    /// The newest state, if the reader has taken all that leads to it.
    pub fn state_if_taken(&self) -> Option<Arc<Checkpoint>> {
        let unread = self.unread.lock();
        (unread.base.is_none() && unread.entries.is_empty()).then(|| unread.live.clone())
    }

    /// Notes that the reader has processed the entries that it has taken.
    pub fn release_taken(&self) {
        self.unread.lock().taken.clear();
    }

    /// The envelopes that the reader still needs for the entries after `index`. Later entries may have replaced them.
    pub(super) fn needed_contents(&self, index: LogIndex) -> BTreeSet<ContentKey> {
        let unread = self.unread.lock();
        let all = unread.contents().chain(unread.taken.iter().copied());
        all.filter(|(at, _)| *at > index).map(|(_, key)| key).collect()
    }

    /// Lets the reader begin anew from the newest state.
    pub fn restart(&self) {
        let mut unread = self.unread.lock();
        *unread = Unread::at(unread.live.clone());
        self.added.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(ids: &[u64]) -> ChangeSet {
        ChangeSet { objects: ids.iter().copied().map(ObjectId).collect(), ..ChangeSet::default() }
    }

    #[test]
    fn only_object_changes_advance_the_index_for_searches() {
        let mut changes = PendingChanges::default();
        changes.add(LogIndex(5), objects(&[1]), BTreeSet::new());
        assert_eq!((changes.objects_changed, changes.complete_up_to), (LogIndex(5), LogIndex(5)));
        // First a failed PIN attempt, then an invitation.
        changes.add(LogIndex(6), ChangeSet::default(), BTreeSet::new());
        changes.add(
            LogIndex(7),
            ChangeSet { group_data_changed: true, ..ChangeSet::default() },
            BTreeSet::new(),
        );
        assert_eq!((changes.objects_changed, changes.complete_up_to), (LogIndex(5), LogIndex(7)));
        changes.add(LogIndex(8), ChangeSet::everything(), BTreeSet::new());
        assert_eq!((changes.objects_changed, changes.complete_up_to), (LogIndex(8), LogIndex(8)));
    }

    #[test]
    fn journal_has_no_state_for_a_reader_that_is_behind() {
        let journal = DataJournal::new(Arc::default());
        assert!(journal.state_if_taken().is_none() && journal.take_base().is_some());
        let (later, changes) = (Arc::<Checkpoint>::default(), vec![DataChange::Deleted(ObjectId(1))]);
        journal.add(later.clone(), Some(vec![DataEntry { index: LogIndex(1), changes }]));
        assert!(journal.state_if_taken().is_none() && journal.take_entries().is_some());
        assert!(journal.state_if_taken().is_some_and(|state| Arc::ptr_eq(&state, &later)));
        journal.restart();
        assert!(journal.state_if_taken().is_none());
    }

    #[test]
    fn written_values_wait_together_until_they_are_needed() {
        let mut changes = PendingChanges::default();
        let mut put = |index, id| changes.add(LogIndex(index), objects(&[id]), objects(&[id]).objects);
        assert_eq!([put(5, 1), put(6, 2)], [true, false]);
        assert_eq!((changes.is_due(), changes.objects_changed), (false, LogIndex(6)));
        assert!(changes.add(LogIndex(7), objects(&[3, 4]), objects(&[3]).objects) && changes.is_due());
        assert!(changes.make_deferred_due() && !changes.make_deferred_due());
        assert_eq!(changes.dirty, objects(&[1, 2, 3, 4]));
    }
}
