//! Keeps the use of the disk within its bound. Checkpoints and purges are due by bytes, and writes wait while they are
//! overdue. Data is refused before it reaches the log, because openraft stops at any error of its storage.

use super::disk_budget::{Growth, Reclaim, checkpoint_limit, due_reclaim};
use super::leadership::Metrics;
use super::snapshot_store::blocking;
use super::{Consensus, ConsensusError};
use crate::blocking::spawn_blocking;
use crate::timer::next_tick;
use keyraft_core::domain::{LogIndex, MemberId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_state::State;
use keyraft_state::store::{DiskUse, Store};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How often a member without writes checks whether it can free space, and the pause after it could not.
const DISK_RECLAIM_INTERVAL: Duration = Duration::from_secs(1);

#[derive(derive_new::new)]
pub(super) struct DiskKeeper {
    store: Arc<dyn Store>,
    /// The live data when it was last counted.
    #[new(default)]
    live_bytes: AtomicU64,
    /// True from a write that asks for space until the task has freed what it can.
    #[new(default)]
    is_reclaiming: watch::Sender<bool>,
    /// True while this follower refuses what its leader sends.
    #[new(default)]
    is_behind: AtomicBool,
    /// At the leader: the other members whose disks are full.
    #[new(default)]
    full_members: Mutex<BTreeSet<MemberId>>,
    /// The proposals that were admitted, and may not be on the disk yet.
    #[new(default)]
    admitted_bytes: AtomicU64,
    #[new(default)]
    postponed_erasure: Mutex<Option<String>>,
}

/// Counts a proposal against the free space until it is dropped.
pub(super) struct Admitted<'a>(&'a AtomicU64, u64);

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

impl DiskKeeper {
    /// Starts freeing space if that is due, and waits briefly if it is overdue. False if that has not ended.
    async fn wait_for_space(&self, disk: DiskUse) -> bool {
        let limit = checkpoint_limit(disk, self.live_bytes.load(Relaxed));
        if disk.log >= limit || disk.is_full() {
            self.is_reclaiming.send_if_modified(|is_reclaiming| !std::mem::replace(is_reclaiming, true));
        }
        if disk.log < 2 * limit && !disk.is_full() {
            return true;
        }
        let mut is_reclaiming = self.is_reclaiming.subscribe();
        timeout(limits::DISK_RECLAIM_WAIT, is_reclaiming.wait_for(|is_reclaiming| !is_reclaiming))
            .await
            .is_ok()
    }

    /// At a follower: checks that data from the leader leaves `needed` bytes. The next checkpoint does not count, because
    /// the leader may have accepted this data before it learnt of a full disk, and deletions would wait behind it.
    pub(super) async fn admit_from_leader(&self, growth: Growth, needed: u64) -> io::Result<()> {
        if let Some(disk) = self.store.disk_use().filter(|_| growth > Growth::Slight) {
            self.wait_for_space(disk).await;
        }
        let lacks = self.store.disk_use().filter(|disk| growth == Growth::Adds && disk.available < needed);
        self.is_behind.fetch_or(lacks.is_some(), Relaxed);
        lacks.map_or(Ok(()), |disk| {
            let text =
                format!("only {} bytes are left: free some space, or enlarge the disk", disk.available);
            Err(io::Error::new(io::ErrorKind::StorageFull, text))
        })
    }

    /// Entries or a whole snapshot have fitted. That the first parts of a snapshot fit says nothing.
    pub(super) fn note_stored(&self) {
        self.is_behind.store(false, Relaxed);
    }

    pub(super) fn is_behind(&self) -> bool {
        self.is_behind.load(Relaxed)
    }
}

impl Consensus {
    /// Whether this member's disk is [full](DiskUse::is_full). None if its store has no disk.
    pub fn is_disk_full(&self) -> Option<bool> {
        self.inner.disk.store.disk_use().map(DiskUse::is_full)
    }

    /// True while this follower refuses what its leader sends.
    pub fn is_behind_for_lack_of_space(&self) -> bool {
        self.inner.disk.is_behind()
    }

    /// Tells the leader which other members have a full disk.
    pub fn set_full_members(&self, members: BTreeSet<MemberId>) {
        *self.inner.disk.full_members.lock() = members;
    }

    /// Why this member has not erased what it should have.
    pub fn postponed_erasure(&self) -> Option<String> {
        self.inner.disk.postponed_erasure.lock().clone()
    }

    /// Returns the earlier reason.
    pub fn set_postponed_erasure(&self, why: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.inner.disk.postponed_erasure.lock(), why)
    }

    /// At the leader: refuses data that it or a majority could not store. That entry would hold up all deletions after it.
    pub(super) async fn admit_proposal(
        &self,
        growth: Growth,
        bytes: usize,
    ) -> Result<Admitted<'_>, ConsensusError> {
        let keeper = &self.inner.disk;
        let has_reclaimed = match keeper.store.disk_use().filter(|_| growth > Growth::Slight) {
            Some(disk) => keeper.wait_for_space(disk).await,
            None => true,
        };
        if !has_reclaimed && self.is_disk_full() == Some(false) {
            return Err(ConsensusError::Reclaiming);
        }
        let pending = keeper.admitted_bytes.fetch_add(bytes as u64, Relaxed) + bytes as u64;
        let admitted = Admitted(&keeper.admitted_bytes, bytes as u64);
        if let Some(disk) = keeper.store.disk_use().filter(|_| growth == Growth::Adds) {
            // Many large proposals at once must not reach the reserve before the first of them is measured.
            let is_crowded = !disk.is_full() && !disk.has(limits::DISK_RESERVE_BYTES + 2 * pending);
            self.check_majority_has_room(disk.is_full() || is_crowded, is_crowded || !has_reclaimed)?;
        }
        Ok(admitted)
    }

    fn check_majority_has_room(&self, is_full: bool, may_gain_room: bool) -> Result<(), ConsensusError> {
        let (me, mut full) = (self.inner.me, self.inner.disk.full_members.lock().clone());
        full.extend(is_full.then_some(me));
        if full.is_empty() || !self.current_leadership().is_me {
            return Ok(());
        }
        let voters = self.voters();
        let is_up = |voter| voter == me || self.last_contact(voter).is_some_and(|ago| ago < limits::ATTEMPT);
        let with_room = voters.iter().filter(|voter| !full.contains(voter) && is_up(**voter)).count();
        let has_majority = with_room > voters.len() / 2;
        if has_majority && !is_full {
            return Ok(());
        }
        let name = |member: &MemberId| match self.state().read(|s| Some(s.member(*member)?.info.name.clone()))
        {
            Some(name) => format!("{member} ('{name}')"),
            None => member.to_string(),
        };
        let members = Vec::from_iter(full.iter().map(name)).join(" and of ");
        // If a majority has room, one of them is about to become the primary.
        Err(ConsensusError::DiskFull { members, is_temporary: has_majority || may_gain_room })
    }

    /// Frees disk space whenever that is due.
    pub async fn reclaim_disk_loop(self) {
        let keeper = &self.inner.disk;
        let (mut requests, mut has_erased, mut not_before) = (keeper.is_reclaiming.subscribe(), false, None);
        // Simulated stores have no disk.
        while keeper.store.disk_use().is_some() {
            tokio::select! {
                () = next_tick(DISK_RECLAIM_INTERVAL) => {}
                _ = requests.wait_for(|is_requested| *is_requested) => {}
            }
            if not_before <= Some(Instant::now()) {
                let result = self.reclaim_if_due(&mut has_erased).await;
                if !matches!(result, Ok(true)) {
                    tracing::debug!(?result, "disk space is freed later");
                    not_before = Some(Instant::now() + DISK_RECLAIM_INTERVAL);
                }
            }
            keeper.is_reclaiming.send_if_modified(std::mem::take);
        }
    }

    /// False if something is due, and an immediate repetition would not help.
    async fn reclaim_if_due(&self, has_erased: &mut bool) -> Result<bool, ConsensusError> {
        let (keeper, snapshots) = (&self.inner.disk, &self.inner.snapshot_store);
        if snapshots.has_released_contents() {
            let snapshots = snapshots.clone();
            blocking(move || snapshots.collect_garbage()).await?;
            *has_erased = false;
        }
        // A write must not be refused for space that somebody has just freed.
        if self.is_disk_full() == Some(true) {
            self.measure_disk().await?;
        }
        let (applied, live_bytes) = self.state().read(|state| (state.applied(), state.live_bytes()));
        let saved_bytes = snapshots.read_saved(State::live_bytes);
        let has_changed = keeper.live_bytes.swap(live_bytes, Relaxed) != live_bytes;
        // After deletions, a checkpoint may fit where the last one would not.
        if has_changed && live_bytes < saved_bytes && !snapshots.has_space_for_checkpoint() {
            let (store, live) = (keeper.store.clone(), self.state().live());
            blocking(move || store.measure_checkpoint(&live)).await?;
        }
        let Some(disk) = keeper.store.disk_use() else { return Ok(true) };
        *has_erased &= disk.is_full();
        let Some(reclaim) = due_reclaim(disk, live_bytes, saved_bytes, *has_erased) else { return Ok(true) };
        self.check_not_shut_down()?;
        if self.inner.fatal.borrow().is_some() || !snapshots.has_space_for_checkpoint() {
            return Ok(false);
        }
        // A log that consists of entries which are not committed stays as long as it is.
        let has_new_entries = snapshots.saved_index() < applied;
        let result = match reclaim {
            Reclaim::Everything => self.erase_up_to(applied).await.inspect(|done| *has_erased = *done),
            Reclaim::Checkpoint { keep } => {
                // A member that refuses an entry for lack of space gets past it only with a snapshot.
                let keep = if keeper.full_members.lock().is_empty() { keep } else { 0 };
                self.checkpoint_and_purge(applied, keep).await.map(|()| true)
            }
        };
        self.measure_disk().await?;
        Ok(result? && has_new_entries)
    }

    async fn measure_disk(&self) -> io::Result<()> {
        let store = self.inner.disk.store.clone();
        spawn_blocking(move || store.measure_disk()).await
    }

    async fn checkpoint_and_purge(&self, applied: LogIndex, keep: u64) -> Result<(), ConsensusError> {
        self.persist_applied(applied).await?;
        match self.inner.disk.store.purge_point(keep) {
            Some(index) => self.purge_log(index.min(applied)).await,
            None => Ok(()),
        }
    }

    /// Purges the log up to an entry that is in a checkpoint. A member that is too slow to receive it gets a snapshot.
    pub(super) async fn purge_log(&self, index: LogIndex) -> Result<(), ConsensusError> {
        let raft = &self.inner.raft;
        raft.trigger().purge_log(index.0).await.map_err(ConsensusError::stopped)?;
        let is_purged = |metrics: &Metrics| metrics.purged.is_some_and(|last| last.index >= index.0);
        if raft.wait(Some(limits::PURGE_PATIENCE)).metrics(is_purged, "the log is purged").await.is_ok() {
            return Ok(());
        }
        self.inner.withheld.fetch_max(index.0, Relaxed);
        let purged = raft.wait(Some(limits::OVERALL)).metrics(is_purged, "the log is purged").await;
        purged.map(drop).map_err(|_| ConsensusError::Deadline("purging the log"))
    }

    /// After Raft has stopped: returns at once, unless that was for lack of space and a restart might fail too.
    pub async fn wait_until_restart_has_space(&self) {
        let waits = async || {
            let store = self.inner.disk.store.clone();
            store.disk_use().is_some()
                && spawn_blocking(move || store.waits_for_space()).await.unwrap_or(false)
        };
        if waits().await {
            tracing::error!(
                code = Event::DiskFull.code(),
                "the store has no space left: the member works as if it were isolated, and restarts when there is free space"
            );
            while waits().await {
                tokio::time::sleep(limits::DISK_SPACE_CHECK_INTERVAL).await;
            }
        }
    }
}
