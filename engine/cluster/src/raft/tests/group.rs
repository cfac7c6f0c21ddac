//! The group that the tests use.

use super::fakes::{FakeNetwork, Link, MemoryLog, MemoryStore};
use super::samples;
use crate::raft::{Consensus, ConsensusError, Timings};
use keyraft_core::domain::{LogIndex, MemberId};
use keyraft_state::{Command, CommandResult, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for everything that must happen, even on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// Slower than the real timings, because several tests run at the same time.
pub(super) const SLOW_TIMINGS: Timings = Timings {
    heartbeat: Duration::from_millis(50),
    election_min: Duration::from_secs(1),
    election_max: Duration::from_secs(2),
};

pub(super) const M1: MemberId = MemberId(1);
pub(super) const M2: MemberId = MemberId(2);
pub(super) const M3: MemberId = MemberId(3);

#[derive(Clone, Default)]
pub(super) struct Disk {
    pub(super) log: MemoryLog,
    pub(super) store: Arc<MemoryStore>,
}

pub(super) struct Group {
    pub(super) network: Arc<FakeNetwork>,
    pub(super) disks: BTreeMap<MemberId, Disk>,
    pub(super) members: BTreeMap<MemberId, Consensus>,
    /// Those of the members that start next.
    pub(super) timings: Timings,
}

impl Group {
    pub(super) fn new(timings: Timings) -> Self {
        Self { network: Arc::default(), disks: BTreeMap::new(), members: BTreeMap::new(), timings }
    }

    /// Starts a member with its disk, or with an empty one if it has none.
    pub(super) async fn start(&mut self, member: MemberId) -> Consensus {
        let disk = self.disks.entry(member).or_default().clone();
        let link = Arc::new(Link { from: member, network: self.network.clone() });
        let consensus =
            Consensus::start(member, disk.log.open(), disk.store, link, self.timings).await.expect("starts");
        self.network.connect(member, consensus.clone());
        self.members.insert(member, consensus.clone());
        consensus
    }

    /// Stops a member. Its disk remains.
    pub(super) async fn stop(&mut self, member: MemberId) {
        self.network.disconnect(member);
        if let Some(consensus) = self.members.remove(&member) {
            consensus.shutdown().await;
        }
    }

    /// A new group with one member.
    pub(super) async fn of_one(timings: Timings) -> Self {
        let mut group = Self::new(timings);
        group.start(M1).await.bootstrap(samples::bootstrap()).await.expect("bootstraps");
        group
    }

    /// Three voters. The first is the leader.
    pub(super) async fn of_three(timings: Timings) -> Self {
        let mut group = Self::of_one(timings).await;
        for member in [M2, M3] {
            group.start(member).await;
            group.members[&M1].add_learner(member).await.expect("follows");
            group.promote(M1, member).await;
        }
        group
    }

    pub(super) async fn promote(&self, leader: MemberId, member: MemberId) {
        let end = Instant::now() + TIMEOUT;
        loop {
            match self.members[&leader].promote(member).await {
                Ok(()) => return,
                Err(ConsensusError::Behind { .. } | ConsensusError::ChangeInProgress)
                    if Instant::now() < end =>
                {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                Err(error) => panic!("{member} is not promoted: {error}"),
            }
        }
    }

    /// Waits for a leader that is ready and is not `not`.
    pub(super) async fn leader(&self, not: Option<MemberId>) -> MemberId {
        let end = Instant::now() + TIMEOUT;
        loop {
            let ready = |id: &&MemberId| self.members[*id].leadership().borrow().ready && Some(**id) != not;
            if let Some(leader) = self.members.keys().find(ready) {
                return *leader;
            }
            assert!(Instant::now() < end, "there is no leader");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Proposes a command at the current leader until it is applied.
    pub(super) async fn propose(&self, command: Command) -> (LogIndex, CommandResult) {
        let end = Instant::now() + TIMEOUT;
        loop {
            let leader = self.leader(None).await;
            match self.members[&leader].propose(command.clone()).await {
                Ok(applied) => return applied,
                Err(error) if error.is_certain() && Instant::now() < end => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                Err(error) => panic!("{command} is not applied: {error}"),
            }
        }
    }

    /// Waits until every running member has applied all entries, and checks that their states are equal.
    pub(super) async fn assert_equal(&self) -> State {
        let index = self.propose(samples::reserve_one()).await.0;
        let mut found: Option<State> = None;
        for (id, member) in &self.members {
            member.wait_applied(index, TIMEOUT).await.unwrap_or_else(|error| panic!("{id}: {error}"));
            let state = member.state().read(State::clone);
            assert!(state.applied() >= index);
            if let Some(other) = &found {
                assert_eq!(*other, state, "{id} differs");
            }
            for key in state.contents() {
                assert!(member.state().content(key).expect("reads").is_some(), "{id} lacks content {key}");
            }
            found = Some(state);
        }
        found.expect("members run")
    }
}
