//! A simulated disk with the log and the store of one member. It distinguishes written data from synced data.
//!
//! The disk is a journal. A power cut keeps all writes up to some point and loses the later ones. Synced
//! writes are never lost. A sync covers all writes that were made before it started. Reads return all written
//! data, synced or not, like a kernel's page cache. A write observer receives the bytes of every write, even
//! if the write is lost later.
//!
//! Appends, votes, truncations and purges are acknowledged when their sync has ended, which takes virtual
//! time. Several appends share a sync. The committed index is written without a sync, like on a real disk.
//! The calls of [`Store`] cannot wait: envelopes become durable with the next sync, and [`Store::sync`] and
//! [`Store::save_checkpoint`] complete immediately, even while the disk hangs.

use super::message::encode;
use futures::future::BoxFuture;
use imbl::OrdMap;
use keyraft_core::domain::{ContentKey, Envelope};
use keyraft_core::mutant;
use keyraft_core::mutant::Mutant;
use keyraft_core::simulation::pace::Pace;
use keyraft_state::log::{LogStore, RaftLog};
use keyraft_state::raft::{Entry, LogId, TypeConfig, Vote};
use keyraft_state::store::{Checkpoint, Store};
use openraft::LogState;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// A fault of a [`ModelDisk`], until it is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// The next sync fails with an I/O error. After that, every call fails until the process is killed, and
    /// the data of the failed sync is lost.
    Fails,
    /// Appends, votes, envelopes and checkpoints fail with [`io::ErrorKind::StorageFull`] and change nothing.
    /// Truncations and purges still work.
    Full,
}

/// The content of the disk after a write. Cheap to copy.
#[derive(Clone, Default)]
struct Layout {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    entries: OrdMap<u64, Entry>,
    contents: OrdMap<ContentKey, Envelope>,
}

impl Layout {
    fn last(&self) -> Option<LogId> {
        self.entries.get_max().map(|(_, entry)| entry.log_id).or(self.purged)
    }
}

/// Receives the bytes of each write.
pub type WriteObserver = Arc<dyn Fn(&[u8]) + Send + Sync>;

struct Journal {
    /// The synced content, followed by the content after each write that is not synced.
    layouts: VecDeque<Layout>,
    /// The number of the synced write, counted from the first.
    synced: u64,
    checkpoint: Option<Checkpoint>,
    /// The number of checkpoints written.
    checkpoints: u64,
    fault: Option<DiskFault>,
    /// A sync has failed in this process.
    broken: bool,
    /// Counts the processes that used the disk.
    process: u64,
    observer: Option<WriteObserver>,
}

impl Journal {
    fn written(&self) -> Layout {
        self.layouts.back().cloned().unwrap_or_default()
    }

    /// The number of the last write.
    fn end(&self) -> u64 {
        self.synced + self.layouts.len() as u64 - 1
    }

    fn check(&self, process: u64) -> io::Result<()> {
        if self.process != process {
            return Err(io::Error::other("this process was killed"));
        }
        if self.broken { Err(io::Error::other("a sync has failed: restart the member")) } else { Ok(()) }
    }

    fn check_space(&self) -> io::Result<()> {
        match self.fault {
            Some(DiskFault::Full) => {
                Err(io::Error::new(io::ErrorKind::StorageFull, "the model disk is full"))
            }
            Some(DiskFault::Fails) | None => Ok(()),
        }
    }

    /// Passes data to the observer before it is written.
    fn report<T: Serialize>(&self, values: impl IntoIterator<Item = T>) -> io::Result<()> {
        let Some(observer) = &self.observer else { return Ok(()) };
        for value in values {
            observer(&encode(&value).map_err(io::Error::other)?);
        }
        Ok(())
    }

    fn write(&mut self, change: impl FnOnce(&mut Layout)) {
        let mut next = self.written();
        change(&mut next);
        self.layouts.push_back(next);
    }

    /// Makes all writes up to this one durable.
    fn sync(&mut self, upto: u64) -> io::Result<()> {
        if self.fault == Some(DiskFault::Fails) {
            self.broken = true;
            return Err(io::Error::other("the model disk fails"));
        }
        while self.synced < upto && self.layouts.len() > 1 {
            self.layouts.pop_front();
            self.synced += 1;
        }
        Ok(())
    }
}

/// A simulated disk. Handles share it, and it survives the members that use it.
#[derive(Clone)]
pub struct ModelDisk {
    journal: Arc<Mutex<Journal>>,
    pace: Arc<Pace>,
}

impl Default for ModelDisk {
    fn default() -> Self {
        let journal = Journal {
            layouts: VecDeque::from([Layout::default()]),
            synced: 0,
            checkpoint: None,
            checkpoints: 0,
            fault: None,
            broken: false,
            process: 0,
            observer: None,
        };
        Self { journal: Arc::new(Mutex::new(journal)), pace: Arc::default() }
    }
}

impl ModelDisk {
    /// The log, for the current process. All of its content is durable, as on a real disk after it was
    /// opened.
    ///
    /// # Errors
    /// The disk has a fault.
    pub fn log(&self) -> io::Result<RaftLog> {
        let mut journal = self.journal.lock();
        if journal.fault == Some(DiskFault::Fails) {
            return Err(io::Error::other("the model disk fails"));
        }
        let end = journal.end();
        journal.sync(end)?;
        let log = ModelLog { disk: self.clone(), process: journal.process, flushes: Arc::default() };
        Ok(RaftLog::new(Arc::new(log)))
    }

    /// The store, for the current process.
    pub fn store(&self) -> Arc<dyn Store> {
        Arc::new(ModelStore { disk: self.clone(), process: self.journal.lock().process })
    }

    /// Sets a fault, or removes it with None.
    pub fn set_fault(&self, fault: Option<DiskFault>) {
        self.journal.lock().fault = fault;
    }

    /// From now on `observer` receives each entry, envelope and checkpoint, as encoded by the codec.
    pub fn set_write_observer(&self, observer: WriteObserver) {
        self.journal.lock().observer = Some(observer);
    }

    /// Sets the duration of every further sync, in virtual time.
    pub fn set_sync_time(&self, time: Duration) {
        self.pace.set_time(time);
    }

    /// While the disk hangs, no sync ends. The started ones end afterwards.
    pub fn set_hung(&self, hung: bool) {
        self.pace.set_hung(hung);
    }

    /// The process that used the disk has died. All of its writes remain, synced or not, except those of a
    /// failed sync. The handles of that process do not work any more. Call this whenever a member is killed.
    pub fn kill(&self) {
        let mut journal = self.journal.lock();
        if journal.broken {
            journal.layouts.truncate(1);
        }
        journal.broken = false;
        journal.process += 1;
    }

    /// A healthy disk with everything that was written to this one.
    #[must_use]
    pub fn copy(&self) -> Self {
        let (original, copy) = (self.journal.lock(), Self::default());
        let mut journal = copy.journal.lock();
        (journal.layouts, journal.checkpoint) = ([original.written()].into(), original.checkpoint.clone());
        drop(journal);
        copy
    }

    /// The names of all envelopes on it, also those in the log.
    pub fn stored_contents(&self) -> Vec<ContentKey> {
        let layout = self.journal.lock().written();
        let commands = layout.entries.values().filter_map(|entry| match &entry.payload {
            openraft::EntryPayload::Normal(command) => Some(command),
            _ => None,
        });
        let in_log = commands.flat_map(keyraft_state::Command::new_objects).map(|object| object.content);
        layout.contents.keys().copied().chain(in_log).collect()
    }

    /// The number of checkpoints written by all processes.
    pub fn checkpoints(&self) -> u64 {
        self.journal.lock().checkpoints
    }

    /// The number of writes that a power cut could lose.
    pub fn unsynced(&self) -> usize {
        self.journal.lock().layouts.len() - 1
    }

    /// Kills the process, and discards everything that was not synced.
    pub fn cut_power(&self) {
        self.cut_power_keeping(0);
    }

    /// The same, but the first `count` of the unsynced writes have reached the disk.
    pub fn cut_power_keeping(&self, count: usize) {
        self.journal.lock().layouts.truncate(count.saturating_add(1));
        self.kill();
    }

    /// Waits for the duration of a sync, then makes everything durable that was written before.
    async fn sync(&self, process: u64) -> io::Result<()> {
        let upto = self.journal.lock().end();
        self.pace.pass().await;
        let mut journal = self.journal.lock();
        journal.check(process)?;
        if mutant::is_on(Mutant::AcknowledgeBeforeFsync) { Ok(()) } else { journal.sync(upto) }
    }
}

type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Callers that wait for the next sync.
#[derive(Default)]
struct Flushes {
    waiting: Vec<Done>,
    /// True while a task is syncing.
    running: bool,
}

/// openraft's log and vote on a [`ModelDisk`]. Clones share it. Must be used within a tokio runtime.
#[derive(Clone)]
struct ModelLog {
    disk: ModelDisk,
    process: u64,
    flushes: Arc<Mutex<Flushes>>,
}

impl ModelLog {
    fn read<T>(&self, read: impl FnOnce(Layout) -> T) -> io::Result<T> {
        let journal = self.disk.journal.lock();
        journal.check(self.process)?;
        Ok(read(journal.written()))
    }

    fn write(&self, change: impl FnOnce(&mut Layout)) -> io::Result<()> {
        let mut journal = self.disk.journal.lock();
        journal.check(self.process)?;
        journal.write(change);
        Ok(())
    }

    /// Calls `done` when everything written so far is durable.
    fn flush(&self, done: Done) {
        let mut flushes = self.flushes.lock();
        flushes.waiting.push(done);
        if !flushes.running {
            flushes.running = true;
            tokio::spawn(self.clone().flush_all());
        }
    }

    async fn flush_all(self) {
        loop {
            let waiting = {
                let mut flushes = self.flushes.lock();
                flushes.running = !flushes.waiting.is_empty();
                std::mem::take(&mut flushes.waiting)
            };
            if waiting.is_empty() {
                return;
            }
            let result = self.disk.sync(self.process).await;
            let copy = |error: &io::Error| io::Error::new(error.kind(), error.to_string());
            for done in waiting {
                done(result.as_ref().copied().map_err(copy));
            }
        }
    }

    async fn flushed(&self) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        self.flush(Box::new(move |result| {
            // The caller may have stopped waiting. The data is durable regardless.
            let _ = sender.send(result);
        }));
        receiver.await.map_err(|_| io::Error::other("the runtime has ended"))?
    }
}

impl LogStore for ModelLog {
    fn entries(&self, indexes: Range<u64>) -> io::Result<Vec<Entry>> {
        self.read(|layout| layout.entries.range(indexes).map(|(_, entry)| entry.clone()).collect())
    }

    fn log_state(&self) -> io::Result<LogState<TypeConfig>> {
        self.read(|layout| LogState { last_purged_log_id: layout.purged, last_log_id: layout.last() })
    }

    fn vote(&self) -> io::Result<Option<Vote>> {
        self.read(|layout| layout.vote)
    }

    fn save_vote(&self, vote: Vote) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.disk.journal.lock().check_space()?;
            if mutant::is_on(Mutant::ForgetTheVote) {
                return Ok(());
            }
            self.write(|layout| layout.vote = Some(vote))?;
            self.flushed().await
        })
    }

    fn save_committed(&self, committed: Option<LogId>) -> io::Result<()> {
        self.write(|layout| layout.committed = committed)
    }

    fn committed(&self) -> io::Result<Option<LogId>> {
        self.read(|layout| layout.committed)
    }

    fn append(&self, entries: Vec<Entry>, callback: IOFlushed<TypeConfig>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.disk.journal.lock().check_space()?;
            let expected = self.read(|layout| layout.last())?.map(|last| last.index + 1);
            let first = expected.or(entries.first().map(|entry| entry.log_id.index)).unwrap_or_default();
            if let Some((entry, index)) =
                entries.iter().zip(first..).find(|(entry, at)| entry.log_id.index != *at)
            {
                let what = format!("entry {} was appended where {index} belongs", entry.log_id.index);
                return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
            }
            self.disk.journal.lock().report(&entries)?;
            self.write(|layout| layout.entries.extend(entries.into_iter().map(|e| (e.log_id.index, e))))?;
            self.flush(Box::new(move |result| callback.io_completed(result)));
            Ok(())
        })
    }

    fn truncate_after(&self, last: Option<LogId>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let end = last.map_or(0, |last| last.index + 1);
            self.write(|layout| layout.entries = layout.entries.split(&end).0)?;
            self.flushed().await
        })
    }

    fn purge(&self, upto: LogId) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.write(|layout| {
                if !mutant::is_on(Mutant::ForgetLastPurged) {
                    layout.purged = layout.purged.max(Some(upto));
                }
                layout.entries = layout.entries.split(&upto.index).1;
            })?;
            self.flushed().await
        })
    }
}

struct ModelStore {
    disk: ModelDisk,
    process: u64,
}

impl ModelStore {
    fn with<T>(&self, operation: impl FnOnce(&mut Journal) -> io::Result<T>) -> io::Result<T> {
        let mut journal = self.disk.journal.lock();
        journal.check(self.process)?;
        operation(&mut journal)
    }
}

impl Store for ModelStore {
    fn put_contents(&self, contents: &[(ContentKey, Envelope)]) -> io::Result<()> {
        self.with(|journal| {
            journal.check_space()?;
            journal.report(contents)?;
            journal.write(|layout| layout.contents.extend(contents.iter().cloned()));
            Ok(())
        })
    }

    fn content(&self, key: ContentKey) -> io::Result<Option<Envelope>> {
        self.with(|journal| Ok(journal.written().contents.get(&key).cloned()))
    }

    fn retain_contents(&self, keep: &dyn Fn(ContentKey) -> bool) -> io::Result<u64> {
        let all = self.with(|journal| Ok(journal.written().contents))?;
        let unreferenced: Vec<ContentKey> = all.keys().copied().filter(|key| !keep(*key)).collect();
        self.with(|journal| {
            if !unreferenced.is_empty() {
                journal.write(|layout| unreferenced.iter().for_each(|key| drop(layout.contents.remove(key))));
            }
            Ok(unreferenced.len() as u64)
        })
    }

    fn sync(&self) -> io::Result<()> {
        if mutant::is_on(Mutant::AcknowledgeBeforeFsync) {
            return Ok(());
        }
        self.with(|journal| journal.sync(journal.end()))
    }

    fn save_checkpoint(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        self.with(|journal| {
            journal.check_space()?;
            journal.report([checkpoint])?;
            journal.sync(journal.end())?;
            journal.checkpoint = Some(checkpoint.clone());
            journal.checkpoints += 1;
            Ok(())
        })
    }

    fn load_checkpoint(&self) -> io::Result<Option<Checkpoint>> {
        self.with(|journal| Ok(journal.checkpoint.clone()))
    }
}
