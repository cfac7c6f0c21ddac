//! Log, store and network in memory. They exist longer than the member that uses them, like a real disk and
//! network.

use super::group::TIMEOUT;
use crate::raft::{Consensus, LinkFailure, RaftTransport};
use futures::future::BoxFuture;
use keyraft_core::domain::{ContentKey, Envelope, MemberId};
use keyraft_core::limits::FRAME_MAX_BYTES;
use keyraft_protocol::{Channel, RaftCall};
use keyraft_state::log::{LogStore, RaftLog};
use keyraft_state::raft::{Entry, LogId, TypeConfig, Vote};
use keyraft_state::store::{Checkpoint, Store};
use openraft::LogState;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

#[derive(Clone, Default)]
pub(super) struct MemoryLog(Arc<Mutex<LogData>>);

#[derive(Default)]
struct LogData {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    entries: BTreeMap<u64, Entry>,
}

impl MemoryLog {
    /// An empty log. A real one never has an entry of a later term than its vote.
    fn in_term_of(last: LogId) -> Self {
        let log = Self::default();
        log.0.lock().vote = Some(Vote::new(last.leader_id.term, 1));
        log
    }

    /// A log that begins after `purged`.
    pub(super) fn purged_up_to(purged: LogId) -> Self {
        let log = Self::in_term_of(purged);
        log.0.lock().purged = Some(purged);
        log
    }

    pub(super) fn with_entries(entries: Vec<Entry>) -> Self {
        let log = Self::in_term_of(entries.last().expect("there are entries").log_id);
        log.0.lock().entries = entries.into_iter().map(|entry| (entry.log_id.index, entry)).collect();
        log
    }

    pub(super) fn open(&self) -> RaftLog {
        RaftLog::new(Arc::new(self.clone()))
    }

    pub(super) fn purged(&self) -> Option<LogId> {
        self.0.lock().purged
    }
}

impl LogStore for MemoryLog {
    fn entries(&self, indexes: Range<u64>) -> io::Result<Vec<Entry>> {
        Ok(self.0.lock().entries.range(indexes).map(|(_, entry)| entry.clone()).collect())
    }

    fn log_state(&self) -> io::Result<LogState<TypeConfig>> {
        let log = self.0.lock();
        let last = log.entries.last_key_value().map(|(_, entry)| entry.log_id).or(log.purged);
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: last })
    }

    fn vote(&self) -> io::Result<Option<Vote>> {
        Ok(self.0.lock().vote)
    }

    fn save_vote(&self, vote: Vote) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.0.lock().vote = Some(vote);
            Ok(())
        })
    }

    fn save_committed(&self, committed: Option<LogId>) -> io::Result<()> {
        self.0.lock().committed = committed;
        Ok(())
    }

    fn committed(&self) -> io::Result<Option<LogId>> {
        Ok(self.0.lock().committed)
    }

    fn append(&self, entries: Vec<Entry>, callback: IOFlushed<TypeConfig>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.0.lock().entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
            callback.io_completed(Ok(()));
            Ok(())
        })
    }

    fn truncate_after(&self, last: Option<LogId>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let from = last.map_or(0, |last| last.index + 1);
            self.0.lock().entries.split_off(&from);
            Ok(())
        })
    }

    fn purge(&self, upto: LogId) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let mut log = self.0.lock();
            log.purged = Some(upto);
            log.entries = log.entries.split_off(&(upto.index + 1));
            Ok(())
        })
    }
}

#[derive(Default)]
pub(super) struct MemoryStore {
    contents: Mutex<BTreeMap<ContentKey, Envelope>>,
    checkpoint: Mutex<Option<Checkpoint>>,
    /// Checkpoints wait while this is set, but not longer than [`TIMEOUT`].
    pub(super) checkpoints_blocked: AtomicBool,
    pub(super) checkpoint_waiting: AtomicBool,
    /// The store is full: it accepts no envelopes.
    pub(super) full: AtomicBool,
    /// The writes that failed because it was full.
    pub(super) refused_writes: AtomicUsize,
    pub(super) checkpoints: AtomicUsize,
    pub(super) broken: AtomicBool,
    /// The pause between the decision to delete an envelope and its deletion.
    pub(super) delete_delay: Mutex<Duration>,
    pub(super) deleting: AtomicBool,
}

impl MemoryStore {
    pub(super) fn contents(&self) -> BTreeMap<ContentKey, Envelope> {
        self.contents.lock().clone()
    }
}

impl Store for MemoryStore {
    fn put_contents(&self, contents: &[(ContentKey, Envelope)]) -> io::Result<()> {
        if self.broken.load(Ordering::Relaxed) {
            return Err(io::Error::other("the disk is broken"));
        }
        if self.full.load(Ordering::Relaxed) {
            self.refused_writes.fetch_add(1, Ordering::SeqCst);
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.contents.lock().extend(contents.iter().cloned());
        Ok(())
    }

    fn content(&self, key: ContentKey) -> io::Result<Option<Envelope>> {
        Ok(self.contents.lock().get(&key).cloned())
    }

    fn retain_contents(&self, keep: &dyn Fn(ContentKey) -> bool) -> io::Result<u64> {
        // Like a store on disk: it lists the envelopes, then checks and deletes them one by one, while others
        // are written.
        let keys: Vec<ContentKey> = self.contents.lock().keys().copied().collect();
        let mut deleted = 0;
        for key in keys {
            if !keep(key) {
                self.deleting.store(true, Ordering::Relaxed);
                let pause = *self.delete_delay.lock();
                std::thread::sleep(pause);
                self.contents.lock().remove(&key);
                deleted += 1;
            }
        }
        Ok(deleted)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn save_checkpoint(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let end = tokio::time::Instant::now() + TIMEOUT;
        while self.checkpoints_blocked.load(Ordering::Relaxed) && tokio::time::Instant::now() < end {
            self.checkpoint_waiting.store(true, Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(5));
        }
        self.checkpoint_waiting.store(false, Ordering::Relaxed);
        self.checkpoints.fetch_add(1, Ordering::Relaxed);
        *self.checkpoint.lock() = Some(checkpoint.clone());
        Ok(())
    }

    fn load_checkpoint(&self) -> io::Result<Option<Checkpoint>> {
        Ok(self.checkpoint.lock().clone())
    }
}

/// The network between members.
#[derive(Default)]
pub(super) struct FakeNetwork {
    members: Mutex<BTreeMap<MemberId, Consensus>>,
    blocked: Mutex<BTreeSet<(MemberId, MemberId)>>,
    pub(super) snapshot_chunks: AtomicUsize,
    pub(super) longest: AtomicUsize,
    /// The member to which each bulk request takes this long.
    pub(super) slow: Mutex<Option<(MemberId, Duration)>>,
}

impl FakeNetwork {
    pub(super) fn connect(&self, member: MemberId, consensus: Consensus) {
        self.members.lock().insert(member, consensus);
    }

    pub(super) fn disconnect(&self, member: MemberId) {
        self.members.lock().remove(&member);
    }

    /// Isolates a member from the others.
    pub(super) fn isolate(&self, member: MemberId) {
        let others: Vec<MemberId> = self.members.lock().keys().copied().collect();
        self.blocked.lock().extend(others.into_iter().flat_map(|other| [(member, other), (other, member)]));
    }

    pub(super) fn heal(&self) {
        self.blocked.lock().clear();
    }

    fn is_connected(&self, from: MemberId, to: MemberId) -> bool {
        !self.blocked.lock().contains(&(from, to))
    }

    async fn call(
        &self,
        from: MemberId,
        to: MemberId,
        call: RaftCall,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, LinkFailure> {
        self.longest.fetch_max(body.len(), Ordering::Relaxed);
        if body.len() > FRAME_MAX_BYTES {
            return Err(LinkFailure::Unreachable("the frame is too long".into()));
        }
        let member = self.members.lock().get(&to).cloned();
        let Some(member) = member.filter(|_| self.is_connected(from, to)) else {
            return Err(LinkFailure::Unreachable(format!("{to} is isolated")));
        };
        let answer = member.handle(from, call, body).await;
        if !self.is_connected(to, from) {
            return Err(LinkFailure::Unreachable(format!("{to} was isolated")));
        }
        answer.map_err(|error| LinkFailure::Unreachable(error.to_string()))
    }
}

pub(super) struct Link {
    pub(super) from: MemberId,
    pub(super) network: Arc<FakeNetwork>,
}

impl RaftTransport for Link {
    fn call(
        &self,
        to: MemberId,
        channel: Channel,
        call: RaftCall,
        body: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, LinkFailure>> {
        let compared = crate::raft::message::decode::<crate::raft::message::ComparedRequest>(&body);
        if compared.ok().filter(|_| call == RaftCall::Compared).map_or(call, |inner| inner.call)
            == RaftCall::Snapshot
        {
            self.network.snapshot_chunks.fetch_add(1, Ordering::Relaxed);
        }
        Box::pin(async move {
            let slow = self.network.slow.lock().filter(|(slow, _)| *slow == to && channel == Channel::Bulk);
            if let Some((_, delay)) = slow {
                tokio::time::sleep(delay).await;
            }
            let answer = self.network.call(self.from, to, call, body);
            tokio::time::timeout(deadline, answer).await.unwrap_or(Err(LinkFailure::Deadline))
        })
    }
}
