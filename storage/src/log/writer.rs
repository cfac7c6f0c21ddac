//! The thread that writes the log and the vote. Appends that wait at the same time share one sync.

use super::files::{EncodedEntries, LogAppender};
use super::tail::LogTail;
use super::vote_store::VoteStore;
use super::watermarks::{Watermarks, WatermarksFile};
use crate::data_dir::DataDir;
use crate::error::StorageError;
use crate::limits::{BATCH_MAX_BYTES, COMMITTED_POLL, QUEUE_MAX_BYTES};
use keyraft_state::events::Event;
use keyraft_state::mutant;
use keyraft_state::mutant::Mutant;
use keyraft_state::raft::{LogId, Vote};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Called once, when the operation is durable or has failed.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

pub enum Operation {
    /// Appends entries. `log_first` is the first index of the log.
    Append {
        entries: EncodedEntries,
        log_first: u64,
        end: u64,
    },
    Vote(Vote),
    /// Removes all entries from `end`.
    Truncate {
        end: u64,
    },
    /// Removes all entries up to this one.
    Purge {
        upto: LogId,
    },
    /// Removes the purged entries that share a file with others.
    ErasePurged,
    /// Records up to which position the envelopes are synced, and up to which entry the log is committed.
    EnvelopesSynced {
        end: u64,
    },
}

impl Operation {
    /// Several appends can share one sync. All other operations are executed separately, because a
    /// power cut must never keep a later write and lose an earlier one of another kind.
    fn needs_own_sync(&self) -> bool {
        !matches!(self, Self::Append { .. })
    }
}

struct QueuedOperation {
    operation: Operation,
    bytes: usize,
    done: Done,
    _permit: Option<OwnedSemaphorePermit>,
}

/// The queue and the thread through which votes and log entries are written in order.
pub struct LogWriter {
    jobs: Option<Sender<QueuedOperation>>,
    queue_permits: Arc<Semaphore>,
    thread: Option<JoinHandle<()>>,
}

/// The number of bytes for one permit of the semaphore.
const PERMIT_BYTES: usize = 1024;
const PERMITS: usize = QUEUE_MAX_BYTES / PERMIT_BYTES;

impl LogWriter {
    pub fn start(worker: Worker) -> io::Result<Self> {
        let (jobs, queue) = channel();
        let thread =
            std::thread::Builder::new().name("log-writer".into()).spawn(move || worker.run(&queue))?;
        Ok(Self { jobs: Some(jobs), queue_permits: Arc::new(Semaphore::new(PERMITS)), thread: Some(thread) })
    }

    pub fn queued_bytes(&self) -> usize {
        (PERMITS - self.queue_permits.available_permits().min(PERMITS)) * PERMIT_BYTES
    }

    /// Waits until the queue has space for `bytes`.
    pub async fn reserve_queue_space(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let permits = bytes.div_ceil(PERMIT_BYTES).clamp(1, PERMITS);
        let permits = u32::try_from(permits).expect("PERMITS is small");
        self.queue_permits.clone().acquire_many_owned(permits).await.ok()
    }

    /// Queues an operation. Operations without a permit come from callers that wait for each of them.
    pub fn queue(
        &self,
        operation: Operation,
        bytes: usize,
        permit: Option<OwnedSemaphorePermit>,
        done: Done,
    ) {
        let job = QueuedOperation { operation, bytes, done, _permit: permit };
        let rejected = match &self.jobs {
            Some(jobs) => jobs.send(job).err().map(|rejected| rejected.0),
            None => Some(job),
        };
        if let Some(job) = rejected {
            (job.done)(Err(io::Error::other("the log's writer has stopped: restart the member")));
        }
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        drop(self.jobs.take());
        let Some(thread) = self.thread.take() else { return };
        // A callback may drop the last handle, and a thread cannot join itself.
        if thread.thread().id() != std::thread::current().id() && thread.join().is_err() {
            tracing::error!(code = Event::LogWriterFailed.code(), "the log's writer panicked");
        }
    }
}

/// What the thread owns.
pub struct Worker {
    pub appender: LogAppender,
    pub votes: VoteStore,
    pub tail: Arc<Mutex<LogTail>>,
    pub marks_file: WatermarksFile,
    pub marks: Watermarks,
    pub data_dir: Arc<DataDir>,
}

impl Worker {
    fn run(mut self, queue: &Receiver<QueuedOperation>) {
        let mut next_job = None;
        while let Some(first) = next_job.take().or_else(|| self.wait_for_job(queue)) {
            let mut bytes = first.bytes;
            let mut accepts_more = !first.operation.needs_own_sync();
            let mut batch = vec![first];
            while accepts_more
                && bytes < BATCH_MAX_BYTES
                && let Ok(job) = queue.try_recv()
            {
                if job.operation.needs_own_sync() {
                    accepts_more = false;
                    next_job = Some(job);
                } else {
                    bytes += job.bytes;
                    batch.push(job);
                }
            }
            self.execute(batch);
        }
        // These are only written during a normal shutdown, and nothing depends on them.
        self.marks.committed = self.tail.lock().committed;
        if self.data_dir.check().is_ok()
            && let Err(error) = self.marks_file.write_durable(&self.marks)
        {
            tracing::warn!(code = Event::MarksNotWritten.code(), %error, "the marks could not be written on closing");
        }
    }

    /// No entry may follow the last change for months. A member that was killed and starts without a quorum must still
    /// know that it was committed, or it cannot use the newest key.
    fn wait_for_job(&mut self, queue: &Receiver<QueuedOperation>) -> Option<QueuedOperation> {
        while self.marks.committed < self.tail.lock().last {
            match queue.recv_timeout(COMMITTED_POLL) {
                Err(RecvTimeoutError::Timeout) => {}
                received => return received.ok(),
            }
            let committed = self.tail.lock().committed;
            if committed != self.marks.committed {
                // The data directory keeps the error, and the next call returns it.
                let _ = self.finish(None);
            }
        }
        queue.recv().ok()
    }

    fn execute(&mut self, batch: Vec<QueuedOperation>) {
        let mut durable_end = None;
        let mut callbacks = Vec::with_capacity(batch.len());
        let mut result = Ok(());
        for job in batch {
            if result.is_ok() {
                result = self.write(job.operation, &mut durable_end);
            }
            callbacks.push((job.done, job._permit));
        }
        let result = result.and_then(|()| self.finish(durable_end));
        for (done, permit) in callbacks {
            // Unless it was only refused, all calls fail with the text of the first error after this.
            done(result.as_ref().map(|_| ()).map_err(|e| io::Error::new(e.kind(), e.to_string())));
            drop(permit);
        }
    }

    fn write(&mut self, operation: Operation, durable_end: &mut Option<u64>) -> Result<(), StorageError> {
        match operation {
            Operation::Append { entries, log_first, end } => {
                if self.marks.first != log_first {
                    let first = Watermarks { first: log_first, end: log_first, ..self.marks.clone() };
                    self.write_watermarks(first)?;
                }
                *durable_end = Some(end);
                self.data_dir.guard("write the log", || {
                    let growth = self.appender.growth_for(&entries);
                    let _claim = growth.map(|bytes| self.data_dir.claim(bytes)).transpose()?;
                    self.appender.append(entries)
                })
            }
            Operation::Vote(_) if mutant::is_on(Mutant::ForgetTheVote) => Ok(()),
            Operation::Vote(vote) => {
                self.votes.save(&vote)?;
                self.marks.vote = Some(vote);
                Ok(())
            }
            Operation::Truncate { end } => {
                self.write_watermarks(Watermarks { end: self.marks.end.min(end), ..self.marks.clone() })?;
                self.data_dir.guard("truncate the log", || self.appender.truncate(end))
            }
            Operation::Purge { upto } => {
                let first = self.marks.first.max(upto.index + 1);
                let end = self.marks.end.max(first);
                let purged = (!mutant::is_on(Mutant::ForgetLastPurged)).then_some(upto);
                self.write_watermarks(Watermarks { purged, first, end, ..self.marks.clone() })?;
                self.data_dir.guard("purge the log", || self.appender.purge(first))
            }
            Operation::ErasePurged => {
                let bytes = self.appender.copy_for_erasure(self.marks.first);
                self.data_dir.check_spare_space(bytes as usize)?;
                let _claim = self.data_dir.claim(bytes)?;
                self.data_dir.guard("erase purged entries", || self.appender.erase_before(self.marks.first))
            }
            Operation::EnvelopesSynced { end } => {
                let envelopes_end = self.marks.envelopes_end.max(end);
                let committed = self.tail.lock().committed;
                self.write_watermarks(Watermarks { envelopes_end, committed, ..self.marks.clone() })
            }
        }
    }

    /// Syncs the appended entries, then updates the watermarks and the state in memory.
    fn finish(&mut self, durable_end: Option<u64>) -> Result<(), StorageError> {
        if let Some(end) = durable_end {
            if !mutant::is_on(Mutant::AcknowledgeBeforeFsync) {
                self.data_dir.guard("sync the log", || self.appender.sync())?;
            }
            self.marks.end = end;
            self.tail.lock().mark_durable(end);
        }
        self.appender.files().count_from(self.marks.first);
        self.marks.committed = self.tail.lock().committed;
        self.data_dir.guard("write marks", || self.marks_file.write_unsynced(&self.marks))
    }

    fn write_watermarks(&mut self, marks: Watermarks) -> Result<(), StorageError> {
        self.data_dir.guard("write marks", || self.marks_file.write_durable(&marks))?;
        self.marks = marks;
        Ok(())
    }
}
