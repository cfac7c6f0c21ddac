//! The Raft log and the vote, as one type for all kinds of disks.
//!
//! openraft is generic over its log, and is compiled for each type of log in each crate that starts a node. With one
//! type it is compiled once. A write costs one boxed future more, and its entries are moved.

use crate::raft::{Entry, LogId, TypeConfig, Vote};
use futures::future::BoxFuture;
use futures::stream::{self, Stream, StreamExt};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

/// Stores the log and the vote, with the guarantees of openraft's [`RaftLogStorage`].
pub trait LogStore: Send + Sync + 'static {
    /// The entries with these indexes, as far as they exist.
    fn entries(&self, indexes: Range<u64>) -> io::Result<Vec<Entry>>;

    /// The first of [`LogStore::entries`], and as many more as may be in memory at once.
    fn first_entries(&self, indexes: Range<u64>) -> io::Result<Vec<Entry>> {
        self.entries(indexes)
    }

    fn log_state(&self) -> io::Result<LogState<TypeConfig>>;

    fn vote(&self) -> io::Result<Option<Vote>>;

    fn committed(&self) -> io::Result<Option<LogId>>;

    /// Does not wait for the disk. After a power cut the value may be older, so that some entries are applied again.
    fn save_committed(&self, committed: Option<LogId>) -> io::Result<()>;

    fn save_vote(&self, vote: Vote) -> BoxFuture<'_, io::Result<()>>;

    /// Ends when the entries can be read. `flushed` is called when they are durable.
    fn append(&self, entries: Vec<Entry>, flushed: IOFlushed<TypeConfig>) -> BoxFuture<'_, io::Result<()>>;

    fn truncate_after(&self, last: Option<LogId>) -> BoxFuture<'_, io::Result<()>>;

    fn purge(&self, upto: LogId) -> BoxFuture<'_, io::Result<()>>;
}

/// openraft's log and vote. Clones share the log. Only one of them may write.
#[derive(Clone)]
pub struct RaftLog(Arc<dyn LogStore>);

impl RaftLog {
    pub fn new(store: Arc<dyn LogStore>) -> Self {
        Self(store)
    }
}

impl RaftLogReader<TypeConfig> for RaftLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        self.0.entries(half_open(&range))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.0.first_entries(start..end)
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
                let Range { start, end } = remaining?;
                match log.0.first_entries(start..end) {
                    Ok(entries) => {
                        let next = entries.last()?.log_id.index + 1;
                        let batch: Vec<io::Result<Entry>> = entries.into_iter().map(Ok).collect();
                        Some((batch, (log, (next < end).then_some(next..end))))
                    }
                    Err(error) => Some((vec![Err(error)], (log, None))),
                }
            });
        Box::pin(batches.flat_map(stream::iter))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.0.vote()
    }
}

impl RaftLogStorage<TypeConfig> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        self.0.log_state()
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.0.save_vote(*vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.0.save_committed(committed)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        self.0.committed()
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.0.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.0.truncate_after(last_log_id).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.0.purge(log_id).await
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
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
    start..end
}
