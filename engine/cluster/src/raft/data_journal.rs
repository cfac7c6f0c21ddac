//! What applied entries have done to data objects, in order, until the index of values takes it.

use keyraft_core::domain::{ContentKey, LogIndex};
use keyraft_core::limits::DIRTY_MAX;
use keyraft_state::store::Checkpoint;
use keyraft_state::{DataChange, State};
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use tokio::sync::watch;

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
                DataChange::Deleted(_) | DataChange::Purged(_) => None,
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
