//! openraft's log storage.

pub(crate) mod files;
pub(crate) mod tail; // the latest log entries in memory
pub(crate) mod vote_store; // the vote in sled
pub(crate) mod watermarks; // up to where the log was acknowledged
pub(crate) mod writer; // the thread that writes the log // the log on disk

use crate::data_dir::DataDir;
use crate::limits::{QUEUE_MAX_BYTES, READ_MAX_BYTES, SLED_WRITE_BYTES};
use files::{EncodedEntries, LogFiles};
use futures::channel::oneshot;
use futures::stream::{self, Stream};
use keyraft_state::raft::{Entry, LogId, TypeConfig, Vote};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use tail::LogTail;
use writer::{LogWriter, Operation};

/// openraft's log and vote on disk. Clones share the log. Only one of them may write.
#[derive(Clone)]
pub struct RaftLog(Arc<SharedStorage>);

/// The common part of the log and the envelope store.
pub(crate) struct SharedStorage {
    pub(crate) writer: LogWriter,
    pub(crate) data_dir: Arc<DataDir>,
    pub(crate) files: Arc<LogFiles>,
    pub(crate) tail: Arc<Mutex<LogTail>>,
}

impl SharedStorage {
    /// Queues an operation, and waits until it is durable.
    async fn execute(&self, operation: Operation) -> io::Result<()> {
        self.data_dir.check()?;
        let (tx, rx) = oneshot::channel();
        let permit = self.writer.reserve_queue_space(0).await;
        self.writer.queue(
            operation,
            0,
            permit,
            Box::new(move |result| {
                // The caller may have stopped waiting. The operation is completed regardless.
                let _ = tx.send(result);
            }),
        );
        rx.await.map_err(|_| io::Error::other("the log's writer has stopped: restart the member"))?
    }
}

impl RaftLog {
    pub(crate) fn new(shared: Arc<SharedStorage>) -> Self {
        Self(shared)
    }

    /// The entries from `start` to `end` (exclusive), as far as they exist. Fewer if `budget` bytes are
    /// exceeded, but at least one.
    fn read(&self, start: u64, end: u64, budget: usize) -> io::Result<Vec<Entry>> {
        self.0.data_dir.check()?;
        loop {
            if let Some(entries) = self.read_once(start, end, budget)? {
                return Ok(entries);
            }
        }
    }

    /// One attempt. None if the log was truncated or purged in the meantime.
    fn read_once(&self, start: u64, end: u64, budget: usize) -> io::Result<Option<Vec<Entry>>> {
        let (truncations, start, end) = {
            let tail = self.0.tail.lock();
            (tail.truncations, start.max(tail.first), end.min(tail.end()))
        };
        let mut entries = Vec::new();
        let mut remaining_bytes = budget;
        loop {
            let next = start + entries.len() as u64;
            let disk_end = {
                let tail = self.0.tail.lock();
                if tail.truncations != truncations || (tail.first > start && start < end) {
                    return Ok(None);
                }
                if next >= tail.recent_start() || next >= end {
                    for (entry, bytes) in tail.recent(next, end) {
                        if !entries.is_empty() && *bytes > remaining_bytes {
                            break;
                        }
                        remaining_bytes = remaining_bytes.saturating_sub(*bytes);
                        entries.push(entry.clone());
                    }
                    return Ok(Some(entries));
                }
                tail.recent_start().min(end)
            };
            let read = || self.0.files.read(next..disk_end, remaining_bytes);
            let found = self.0.data_dir.guard("read the log", read)?;
            let tail = self.0.tail.lock();
            if tail.truncations != truncations || tail.first > start {
                return Ok(None);
            }
            drop(tail);
            for stored in
                found.map_err(|what| self.0.data_dir.damaged(format!("log entry {next}: {what}")))?
            {
                if !entries.is_empty() && stored.bytes > remaining_bytes {
                    return Ok(Some(entries));
                }
                remaining_bytes = remaining_bytes.saturating_sub(stored.bytes);
                entries.push(stored.entry);
            }
        }
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for RaftLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = half_open(&range);
        self.read(start, end, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read(start, end, READ_MAX_BYTES)
    }

    /// Reads in several steps, so that replaying a long log after a start needs little memory.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let batches =
            stream::unfold((self.clone(), Some(half_open(&range))), |(log, remaining)| async move {
                let (start, end) = remaining?;
                match log.read(start, end, READ_MAX_BYTES) {
                    Ok(entries) => {
                        let next = entries.last()?.log_id.index + 1;
                        let batch: Vec<io::Result<Entry>> = entries.into_iter().map(Ok).collect();
                        Some((batch, (log, Some((next, end)))))
                    }
                    Err(error) => Some((vec![Err(error)], (log, None))),
                }
            });
        Box::pin(futures::StreamExt::flat_map(batches, stream::iter))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.0.data_dir.check()?;
        Ok(self.0.tail.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        self.0.data_dir.check()?;
        let tail = self.0.tail.lock();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let _claim = self.0.data_dir.claim(SLED_WRITE_BYTES)?;
        self.0.execute(Operation::Vote(*vote)).await?;
        self.0.tail.lock().vote = Some(*vote);
        Ok(())
    }

    /// Written together with the next entry, or when the writer is idle. After a power cut the value may be older,
    /// so that some entries are applied again.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.0.data_dir.check()?;
        self.0.tail.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        self.0.data_dir.check()?;
        Ok(self.0.tail.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.0.data_dir.check()?;
        let entries: Vec<Entry> = entries.into_iter().collect();
        let committed = self.0.tail.lock().committed;
        let encoded = EncodedEntries::new(&entries, committed)?;
        let bytes = encoded.total_bytes();
        self.0.data_dir.check_free_space(bytes + self.0.writer.queued_bytes().min(QUEUE_MAX_BYTES))?;
        let permit = self.0.writer.reserve_queue_space(bytes).await;
        let (log_first, end) = {
            let mut tail = self.0.tail.lock();
            check_contiguous(tail.next_index(), &entries)?;
            for (entry, length) in entries.into_iter().zip(encoded.lengths()) {
                tail.push(entry, *length);
            }
            (tail.first, tail.end())
        };
        let done = Box::new(move |result| callback.io_completed(result));
        self.0.writer.queue(Operation::Append { entries: encoded, log_first, end }, bytes, permit, done);
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.0.data_dir.check()?;
        // The entries are removed from memory first, so that nobody reads them. No append can happen in
        // between, because there is only one writer.
        let end = {
            let mut tail = self.0.tail.lock();
            tail.truncate(last_log_id);
            tail.end()
        };
        self.0.execute(Operation::Truncate { end }).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.0.data_dir.check()?;
        if !self.0.tail.lock().purge(log_id) {
            return Ok(());
        }
        self.0.execute(Operation::Purge { upto: log_id }).await
    }
}

/// Entries must follow each other and the log without a gap, which would be detected too late otherwise.
fn check_contiguous(expected: Option<u64>, entries: &[Entry]) -> io::Result<()> {
    let first = expected.or(entries.first().map(|e| e.log_id.index)).unwrap_or(0);
    match entries.iter().zip(first..).find(|(entry, index)| entry.log_id.index != *index) {
        None => Ok(()),
        Some((entry, index)) => {
            let what = format!("entry {} was appended where {index} was expected", entry.log_id.index);
            Err(io::Error::new(io::ErrorKind::InvalidInput, what))
        }
    }
}
