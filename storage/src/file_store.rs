//! The envelopes and the checkpoint, behind the interface that Raft uses.

use crate::checkpoint;
use crate::envelope_files::EnvelopeFiles;
use crate::log::SharedStorage;
use crate::log_writer::Operation;
use keyraft_state::domain::{ContentKey, Envelope};
use keyraft_state::store::{Checkpoint, Store};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

/// Stores envelopes and the checkpoint in files.
pub struct FileStore {
    envelopes: EnvelopeFiles,
    shared: Arc<SharedStorage>,
    /// Checkpoints are written one at a time.
    checkpoint_lock: Mutex<()>,
}

impl FileStore {
    pub(crate) fn new(shared: Arc<SharedStorage>, envelopes: EnvelopeFiles) -> Self {
        Self { envelopes, shared, checkpoint_lock: Mutex::new(()) }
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

    /// After a restart, deleted envelopes may exist again until the next call.
    fn retain_contents(&self, keep: &dyn Fn(ContentKey) -> bool) -> io::Result<u64> {
        Ok(self.envelopes.retain(keep)?)
    }

    /// Also waits for the log entries that are queued, so that a checkpoint is never ahead of the log on disk.
    fn sync(&self) -> io::Result<()> {
        let end = self.envelopes.sync()?;
        let (tx, rx) = sync_channel(1);
        let done = Box::new(move |result| {
            // The receiver is only dropped after it has received this.
            let _ = tx.send(result);
        });
        self.shared.writer.queue(Operation::EnvelopesSynced { end }, 0, None, done);
        rx.recv().map_err(|_| io::Error::other("the log's writer has stopped: restart the member"))?
    }

    fn save_checkpoint(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let (_lock, data_dir) = (self.checkpoint_lock.lock(), &self.shared.data_dir);
        let bytes = checkpoint::encode(checkpoint)?;
        data_dir.check_free_space(bytes.len())?;
        self.sync()?;
        Ok(data_dir.guard("write the checkpoint", || checkpoint::write(data_dir.path(), &bytes))?)
    }

    fn load_checkpoint(&self) -> io::Result<Option<Checkpoint>> {
        self.shared.data_dir.check()?;
        Ok(checkpoint::load(self.shared.data_dir.path())?)
    }
}
