//! The envelopes and the checkpoint, behind the interface that Raft uses.

use crate::checkpoint;
use crate::envelope_files::EnvelopeFiles;
use crate::log::SharedStorage;
use crate::log::writer::Operation;
use keyraft_state::domain::{ContentKey, Envelope, LogIndex};
use keyraft_state::store::{Checkpoint, DiskUse, FileRepair, Inspection, Store, is_disk_full};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;

pub struct FileStore {
    envelopes: EnvelopeFiles,
    shared: Arc<SharedStorage>,
    /// Checkpoints are written one at a time.
    checkpoint_lock: Mutex<()>,
    checkpoint_bytes: AtomicU64,
    /// The checkpoint that was read while the store was opened, until it is loaded or replaced.
    preloaded: Mutex<Option<Checkpoint>>,
}

impl FileStore {
    pub(crate) fn new(
        shared: Arc<SharedStorage>,
        envelopes: EnvelopeFiles,
        preloaded: Option<Checkpoint>,
    ) -> Self {
        let checkpoint_bytes = checkpoint::length(shared.data_dir.path()).into();
        Self {
            envelopes,
            shared,
            checkpoint_lock: Mutex::new(()),
            checkpoint_bytes,
            preloaded: Mutex::new(preloaded),
        }
    }

    /// Waits until the log's writer has executed an operation.
    fn execute(&self, operation: Operation) -> io::Result<()> {
        let (tx, rx) = sync_channel(1);
        let done = Box::new(move |result| {
            // The receiver is only dropped after it has received this.
            let _ = tx.send(result);
        });
        self.shared.writer.queue(operation, 0, None, done);
        rx.recv().map_err(|_| io::Error::other("the log's writer has stopped: restart the member"))?
    }
}

impl Store for FileStore {
    fn put_contents(&self, contents: &[(ContentKey, Envelope)]) -> io::Result<()> {
        Ok(self.envelopes.put(contents)?)
    }

    fn try_put_contents(&self, contents: &[(ContentKey, Envelope)]) -> io::Result<bool> {
        Ok(self.envelopes.try_put(contents)?)
    }

    fn content(&self, key: ContentKey) -> io::Result<Option<Envelope>> {
        Ok(self.envelopes.get(key)?)
    }

    fn inspect_content(&self, key: ContentKey) -> io::Result<Inspection> {
        Ok(self.envelopes.inspect(key)?)
    }

    fn matches_checksum(&self, key: ContentKey, envelope: &Envelope) -> Option<bool> {
        self.envelopes.matches_checksum(key, envelope)
    }

    fn repair_content(&self, key: ContentKey, envelope: &Envelope) -> io::Result<()> {
        Ok(self.envelopes.repair(key, envelope)?)
    }

    fn scan_file(&self, from: u64) -> io::Result<Option<u64>> {
        Ok(self.envelopes.scan(from)?)
    }

    fn rewrite_damaged_files(&self) -> io::Result<FileRepair> {
        let Some(repair) = self.envelopes.rewrite_damaged()? else { return Ok(FileRepair::default()) };
        self.sync().map(|()| repair)
    }

    /// After a restart, deleted envelopes may exist again until the next call.
    fn retain_contents(&self, keep: &dyn Fn(ContentKey) -> bool) -> io::Result<u64> {
        let deleted = self.envelopes.retain(keep)?;
        if deleted > 0 {
            // The sync moves the watermark after the copies, so that damage to them is not taken for a torn write.
            match self.envelopes.compact().map_err(io::Error::from).and_then(|()| self.sync()) {
                // The next deletion tries again. If a write has failed, all further calls report it.
                Err(error) if is_disk_full(error.kind()) => {}
                other => other?,
            }
        }
        Ok(deleted)
    }

    /// Also waits for the log entries that are queued, so that a checkpoint is never ahead of the log on disk.
    fn sync(&self) -> io::Result<()> {
        let end = self.envelopes.sync()?;
        self.execute(Operation::EnvelopesSynced { end })
    }

    fn erase_deleted(&self) -> io::Result<()> {
        self.execute(Operation::ErasePurged)?;
        self.envelopes.erase_deleted()?;
        self.sync()
    }

    fn save_checkpoint(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let (_lock, data_dir) = (self.checkpoint_lock.lock(), &self.shared.data_dir);
        *self.preloaded.lock() = None;
        let bytes = checkpoint::encode(checkpoint)?;
        // Also if it is refused, so that the next attempt waits for enough space.
        self.checkpoint_bytes.store(bytes.len() as u64, Ordering::Relaxed);
        data_dir.check_spare_space(bytes.len())?;
        self.sync()?;
        let _claim = data_dir.claim(bytes.len() as u64)?;
        Ok(data_dir.guard("write the checkpoint", || checkpoint::write(data_dir.path(), &bytes))?)
    }

    fn disk_use(&self) -> Option<DiskUse> {
        Some(DiskUse {
            available: self.shared.data_dir.space.last_available(),
            log: self.shared.files.bytes(),
            checkpoint: self.checkpoint_bytes.load(Ordering::Relaxed),
        })
    }

    fn measure_disk(&self) {
        if let Err(error) = self.shared.data_dir.space.refill() {
            tracing::debug!(%error, "the reserve is refilled later");
        }
    }

    fn measure_checkpoint(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        // A checkpoint that is being refused must still find its own size.
        let _lock = self.checkpoint_lock.lock();
        self.checkpoint_bytes.store(checkpoint::encode(checkpoint)?.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    fn purge_point(&self, bytes: u64) -> Option<LogIndex> {
        self.shared.files.entry_before_last(bytes).map(LogIndex)
    }

    fn waits_for_space(&self) -> bool {
        self.shared.data_dir.waits_for_space()
    }

    fn load_checkpoint(&self) -> io::Result<Option<Checkpoint>> {
        let data_dir = &self.shared.data_dir;
        data_dir.check()?;
        let preloaded = self.preloaded.lock().take();
        let checkpoint = if preloaded.is_some() { preloaded } else { checkpoint::load(data_dir.path())? };
        let mut contents = checkpoint.iter().flat_map(|checkpoint| checkpoint.state.contents());
        // A lost file of envelopes looks like one that was rewritten.
        if let Some(missing) = contents.find(|key| !self.envelopes.contains(*key)) {
            return Err(data_dir.damaged(format!("the envelope of object {missing} is missing")).into());
        }
        drop(contents);
        Ok(checkpoint)
    }
}
