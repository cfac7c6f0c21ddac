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
use futures::future::BoxFuture;
use keyraft_state::log::LogStore;
use keyraft_state::raft::{Entry, LogId, TypeConfig, Vote, in_place};
use openraft::LogState;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use tail::LogTail;
use writer::{LogWriter, Operation};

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

    /// The entries from `start` to `end` (exclusive), as far as they exist. Fewer if `budget` bytes are
    /// exceeded, but at least one.
    fn read(&self, start: u64, end: u64, budget: usize) -> io::Result<Vec<Entry>> {
        self.data_dir.check()?;
        loop {
            if let Some(entries) = self.read_once(start, end, budget)? {
                return Ok(entries);
            }
        }
    }

    /// One attempt. None if the log was truncated or purged in the meantime.
    fn read_once(&self, start: u64, end: u64, budget: usize) -> io::Result<Option<Vec<Entry>>> {
        let (truncations, start, end) = {
            let tail = self.tail.lock();
            (tail.truncations, start.max(tail.first), end.min(tail.end()))
        };
        let mut entries = Vec::new();
        let mut remaining_bytes = budget;
        loop {
            let next = start + entries.len() as u64;
            let disk_end = {
                let tail = self.tail.lock();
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
            let read = || self.files.read(next..disk_end, remaining_bytes);
            let found = in_place(|| self.data_dir.guard("read the log", read))?;
            let tail = self.tail.lock();
            if tail.truncations != truncations || tail.first > start {
                return Ok(None);
            }
            drop(tail);
            for stored in found.map_err(|what| self.data_dir.damaged(format!("log entry {next}: {what}")))? {
                if !entries.is_empty() && stored.bytes > remaining_bytes {
                    return Ok(Some(entries));
                }
                remaining_bytes = remaining_bytes.saturating_sub(stored.bytes);
                entries.push(stored.entry);
            }
        }
    }
}

impl LogStore for SharedStorage {
    fn entries(&self, indexes: Range<u64>) -> io::Result<Vec<Entry>> {
        self.read(indexes.start, indexes.end, usize::MAX)
    }

    fn first_entries(&self, indexes: Range<u64>) -> io::Result<Vec<Entry>> {
        self.read(indexes.start, indexes.end, READ_MAX_BYTES)
    }

    fn log_state(&self) -> io::Result<LogState<TypeConfig>> {
        self.data_dir.check()?;
        let tail = self.tail.lock();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    fn vote(&self) -> io::Result<Option<Vote>> {
        self.data_dir.check()?;
        Ok(self.tail.lock().vote)
    }

    fn save_vote(&self, vote: Vote) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            // On a full disk, this syncs the reserve.
            let _claim = in_place(|| self.data_dir.claim(SLED_WRITE_BYTES))?;
            self.execute(Operation::Vote(vote)).await?;
            self.tail.lock().vote = Some(vote);
            Ok(())
        })
    }

    /// Written together with the next entry, or when the writer is idle.
    fn save_committed(&self, committed: Option<LogId>) -> io::Result<()> {
        self.data_dir.check()?;
        self.tail.lock().committed = committed;
        Ok(())
    }

    fn committed(&self) -> io::Result<Option<LogId>> {
        self.data_dir.check()?;
        Ok(self.tail.lock().committed)
    }

    fn append(&self, entries: Vec<Entry>, callback: IOFlushed<TypeConfig>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.data_dir.check()?;
            let committed = self.tail.lock().committed;
            let encoded = EncodedEntries::new(&entries, committed)?;
            let bytes = encoded.total_bytes();
            self.data_dir.check_free_space(bytes + self.writer.queued_bytes().min(QUEUE_MAX_BYTES))?;
            let permit = self.writer.reserve_queue_space(bytes).await;
            let (log_first, end) = {
                let mut tail = self.tail.lock();
                check_contiguous(tail.next_index(), &entries)?;
                for (entry, length) in entries.into_iter().zip(encoded.lengths()) {
                    tail.push(entry, *length);
                }
                (tail.first, tail.end())
            };
            let done = Box::new(move |result| callback.io_completed(result));
            self.writer.queue(Operation::Append { entries: encoded, log_first, end }, bytes, permit, done);
            Ok(())
        })
    }

    fn truncate_after(&self, last_log_id: Option<LogId>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.data_dir.check()?;
            // The entries are removed from memory first, so that nobody reads them. No append can happen in
            // between, because there is only one writer.
            let end = {
                let mut tail = self.tail.lock();
                tail.truncate(last_log_id);
                tail.end()
            };
            self.execute(Operation::Truncate { end }).await
        })
    }

    fn purge(&self, log_id: LogId) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.data_dir.check()?;
            if !self.tail.lock().purge(log_id) {
                return Ok(());
            }
            self.execute(Operation::Purge { upto: log_id }).await
        })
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
