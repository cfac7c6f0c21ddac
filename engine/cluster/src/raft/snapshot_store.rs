//! Stores checkpoints in order, and deletes envelopes that are not referenced any more.
//!
//! An envelope is needed while the live state, the checkpoint on disk, or a snapshot that is being sent or
//! received refers to it, and until the index of values has read it. Envelopes are stored before anything refers
//! to them, so they are pinned while they are written. The garbage collection announces what it is about to
//! delete, so that nobody stores the same envelope at that moment.

use super::applied_state::{AppliedState, ChangeSet, DataEntry};
use crate::blocking;
use keyraft_core::domain::{ContentKey, Envelope, LogIndex};
use keyraft_core::limits::DISK_SPARE_BYTES;
use keyraft_state::State;
use keyraft_state::store::{Checkpoint, Store};
use parking_lot::{Mutex, MutexGuard};
use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

pub(super) struct SnapshotStore {
    state: Arc<AppliedState>,
    store: Arc<dyn Store>,
    /// The checkpoint on disk.
    current: Mutex<Option<Arc<Checkpoint>>>,
    /// The index up to which somebody waits for a checkpoint.
    requested: Mutex<LogIndex>,
    /// Checkpoints are written one at a time, and an older one never replaces a newer one.
    saving: tokio::sync::Mutex<()>,
    /// Snapshots in use. The envelopes that they refer to are not deleted.
    used: Mutex<Vec<Weak<Checkpoint>>>,
    /// Those of them that may have envelopes which neither the live state nor the checkpoint on disk refers to.
    spared: Mutex<Vec<Weak<Checkpoint>>>,
    collecting: Mutex<()>,
    gate: Mutex<Gate>,
    deleted: Notify,
}

#[derive(Default)]
struct Gate {
    /// Envelopes that are being stored and are not referenced yet, with the number of their pins.
    pinned: BTreeMap<ContentKey, usize>,
    /// Envelopes that are being deleted.
    deleting: HashSet<ContentKey>,
}

/// Protects its envelopes from deletion until it is dropped.
pub(super) struct ContentPin<'a> {
    snapshot_store: &'a SnapshotStore,
    keys: Vec<ContentKey>,
}

impl Drop for ContentPin<'_> {
    fn drop(&mut self) {
        let mut gate = self.snapshot_store.lock_gate();
        for key in &self.keys {
            if let Some(count) = gate.pinned.get_mut(key) {
                *count -= 1;
                if *count == 0 {
                    gate.pinned.remove(key);
                }
            }
        }
    }
}

/// Removes the announcement of the deletion, even if the deletion failed.
struct Announced<'a>(&'a SnapshotStore);

impl Drop for Announced<'_> {
    fn drop(&mut self) {
        self.0.gate.lock().deleting.clear();
        self.0.deleted.notify_waiters();
    }
}

/// Runs blocking work on a separate thread.
pub(super) async fn blocking<R: Send + 'static>(
    work: impl FnOnce() -> io::Result<R> + Send + 'static,
) -> io::Result<R> {
    blocking::spawn_blocking(work).await?
}

impl SnapshotStore {
    pub(super) fn open(store: Arc<dyn Store>) -> io::Result<Self> {
        let current = store.load_checkpoint()?.map(Arc::new);
        let live = current.clone().unwrap_or_default();
        Ok(Self {
            state: Arc::new(AppliedState::new(live, store.clone())),
            store,
            current: Mutex::new(current),
            requested: Mutex::default(),
            saving: tokio::sync::Mutex::new(()),
            used: Mutex::new(Vec::new()),
            spared: Mutex::default(),
            collecting: Mutex::new(()),
            gate: Mutex::new(Gate::default()),
            deleted: Notify::new(),
        })
    }

    pub(super) fn state(&self) -> &Arc<AppliedState> {
        &self.state
    }

    pub(super) fn content(&self, key: ContentKey) -> io::Result<Option<Envelope>> {
        self.store.content(key)
    }

    /// The checkpoint on disk. It counts as in use from now on.
    pub(super) fn current(&self) -> Option<Arc<Checkpoint>> {
        let current = self.current.lock();
        if let Some(checkpoint) = &*current {
            self.use_snapshot(checkpoint);
        }
        current.clone()
    }

    /// The last entry in the checkpoint on disk.
    pub(super) fn saved_index(&self) -> LogIndex {
        self.read_saved(State::applied)
    }

    /// Reads the state of the checkpoint on disk.
    pub(super) fn read_saved<T: Default>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.current.lock().as_ref().map(|checkpoint| read(&checkpoint.state)).unwrap_or_default()
    }

    pub(super) fn has_space_for_checkpoint(&self) -> bool {
        self.store.disk_use().is_none_or(|disk| disk.has(DISK_SPARE_BYTES))
    }

    /// Checkpoints are not postponed until one contains this entry.
    pub(super) fn request(&self, index: LogIndex) {
        let mut requested = self.requested.lock();
        *requested = index.max(*requested);
    }

    pub(super) fn requested_index(&self) -> LogIndex {
        *self.requested.lock()
    }

    /// Protects the envelopes of this checkpoint until its last handle is dropped.
    pub(super) fn use_snapshot(&self, checkpoint: &Arc<Checkpoint>) {
        let mut used = self.used.lock();
        // The live state of an idle group may be pinned any number of times.
        used.retain(|snapshot| snapshot.strong_count() > 0 && snapshot.as_ptr() != Arc::as_ptr(checkpoint));
        used.push(Arc::downgrade(checkpoint));
    }

    /// The same for a snapshot that is being received, and may never be installed.
    pub(super) fn use_incoming(&self, checkpoint: &Arc<Checkpoint>) {
        self.use_snapshot(checkpoint);
        self.spared.lock().push(Arc::downgrade(checkpoint));
    }

    /// True if a backup or a snapshot has ended whose envelopes may be left.
    pub(super) fn has_released_contents(&self) -> bool {
        self.spared.lock().iter().any(|snapshot| snapshot.strong_count() == 0)
    }

    /// The live state. It counts as in use from now on.
    pub(super) fn use_live(&self) -> Arc<Checkpoint> {
        // The garbage collection decides under this lock, so it sees this state either as live or as used.
        let _gate = self.gate.lock();
        let live = self.state.live();
        self.use_snapshot(&live);
        live
    }

    /// Stores envelopes. They are protected as long as the returned pin exists: a reference to them must
    /// exist before it is dropped.
    pub(super) async fn put(&self, contents: Vec<(ContentKey, Envelope)>) -> io::Result<ContentPin<'_>> {
        let pin = self.pin(contents.iter().map(|(key, _)| *key).collect()).await;
        if !contents.is_empty() && !self.store.try_put_contents(&contents)? {
            let store = self.store.clone();
            blocking(move || store.put_contents(&contents)).await?;
        }
        Ok(pin)
    }

    /// A garbage collection holds it while it looks at every unreferenced envelope.
    fn lock_gate(&self) -> MutexGuard<'_, Gate> {
        self.gate.try_lock().unwrap_or_else(|| blocking::in_place(|| self.gate.lock()))
    }

    async fn pin(&self, keys: Vec<ContentKey>) -> ContentPin<'_> {
        loop {
            let deleted = self.deleted.notified();
            tokio::pin!(deleted);
            // Registered before the check, so that a notification in between is not missed.
            deleted.as_mut().enable();
            {
                let mut gate = self.lock_gate();
                if !keys.iter().any(|key| gate.deleting.contains(key)) {
                    for key in &keys {
                        *gate.pinned.entry(*key).or_default() += 1;
                    }
                    return ContentPin { snapshot_store: self, keys };
                }
            }
            deleted.await;
        }
    }

    /// Stores the envelopes of a newer state, then publishes the state.
    pub(super) async fn publish(
        &self,
        live: Checkpoint,
        contents: Vec<(ContentKey, Envelope)>,
        dirty: ChangeSet,
        data: Vec<DataEntry>,
        is_routine: bool,
    ) -> io::Result<()> {
        let _pin = self.put(contents).await?;
        self.state.publish(Arc::new(live), dirty, Some(data), is_routine);
        Ok(())
    }

    /// Writes a checkpoint unless the one on disk is as new. Returns the one on disk.
    pub(super) async fn save(&self, checkpoint: Arc<Checkpoint>) -> io::Result<Arc<Checkpoint>> {
        let _guard = self.saving.lock().await;
        if let Some(current) = self.current().filter(|current| current.last >= checkpoint.last) {
            return Ok(current);
        }
        // Once written, the file refers to its envelopes, so they are protected while it is being written.
        self.use_snapshot(&checkpoint);
        let (store, written) = (self.store.clone(), checkpoint.clone());
        blocking(move || store.save_checkpoint(&written)).await?;
        let earlier = self.current.lock().replace(checkpoint.clone());
        // After a rotation, this frees a whole state.
        blocking::in_place(|| drop(earlier));
        Ok(checkpoint)
    }

    /// Replaces the live state by a received checkpoint whose envelopes are already stored.
    pub(super) async fn install(&self, checkpoint: Arc<Checkpoint>) -> io::Result<()> {
        self.save(checkpoint.clone()).await?;
        if checkpoint.last > self.state.live().last {
            // This frees the whole of the earlier state.
            blocking::in_place(|| self.state.publish(checkpoint, ChangeSet::everything(), None, false));
        }
        Ok(())
    }

    fn needed(&self) -> Vec<Arc<Checkpoint>> {
        let mut needed: Vec<_> = self.used.lock().iter().filter_map(Weak::upgrade).collect();
        needed.extend(self.current.lock().clone());
        // The live state is read last: an envelope referenced since then was found above, or is pinned.
        needed.push(self.state.live());
        needed
    }

    /// Removes from the files what no state since `index` refers to. False while an older state is in use.
    pub(super) fn erase_up_to(&self, index: LogIndex) -> io::Result<bool> {
        if self.needed().iter().any(|checkpoint| checkpoint.state.applied() < index) {
            return Ok(false);
        }
        self.collect_garbage_sparing(index)?;
        let _guard = self.collecting.lock();
        self.store.erase_deleted().map(|()| true)
    }

    /// Deletes unreferenced envelopes and returns their number. Blocks while it reads all names. Meanwhile it
    /// delays only those who want to store an envelope that is being deleted.
    pub(super) fn collect_garbage(&self) -> io::Result<u64> {
        self.collect_garbage_sparing(LogIndex(0))
    }

    /// The same, but the index of values keeps only the envelopes of the entries after `index`, so that it cannot
    /// delay an erasure.
    fn collect_garbage_sparing(&self, index: LogIndex) -> io::Result<u64> {
        let _guard = self.collecting.lock();
        let is_referenced = |needed: &[Arc<Checkpoint>], key| {
            needed.iter().any(|checkpoint| checkpoint.state.has_content(key))
        };
        let unreferenced = RefCell::new(Vec::new());
        self.spared.lock().retain(|snapshot| snapshot.strong_count() > 0);
        let (needed, saved) = (self.needed(), self.saved_index());
        for older in needed.iter().filter(|checkpoint| checkpoint.state.applied() < saved).map(Arc::downgrade)
        {
            let mut spared = self.spared.lock();
            spared.retain(|known| !known.ptr_eq(&older));
            spared.push(older);
        }
        self.store.retain_contents(&|key| {
            if !is_referenced(&needed, key) {
                unreferenced.borrow_mut().push(key);
            }
            true
        })?;
        drop(needed);
        let announced = {
            let mut gate = self.gate.lock();
            let needed = self.needed();
            // An envelope stays pinned until its entry is in the journal.
            let unread = self.state.data_journal().needed_contents(index);
            let deleting = unreferenced
                .into_inner()
                .into_iter()
                .filter(|key| !unread.contains(key))
                .filter(|key| !gate.pinned.contains_key(key) && !is_referenced(&needed, *key));
            gate.deleting = deleting.collect();
            if gate.deleting.is_empty() {
                return Ok(0);
            }
            Announced(self)
        };
        let deleting = self.gate.lock().deleting.clone();
        let deleted = self.store.retain_contents(&|key| !deleting.contains(&key));
        drop(announced);
        deleted
    }
}
