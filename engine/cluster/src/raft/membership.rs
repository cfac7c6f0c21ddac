//! Members of the Raft group, voters and leadership. All changes here are requested at the leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keyraft_core::domain::{LogIndex, MemberId};
use keyraft_core::limits::{FAST_ELECTION_PAUSE, PROMOTE_LAG_MAX_ENTRIES, VOTERS_MAX};
use keyraft_state::raft::{LogId, Membership, TypeConfig};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ChangeMembers, EmptyNode, RaftMetrics, RaftState};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::ConsensusError;
use super::node::{Consensus, write_error};

/// Timeout of a planned leadership transfer.
const LEADER_TRANSFER: Duration = Duration::from_secs(2);

type Change = ChangeMembers<u64, EmptyNode>;

impl Consensus {
    /// The voters. During a change, both the old and the new ones.
    pub fn voters(&self) -> BTreeSet<MemberId> {
        voters_of(&self.inner.raft.metrics().borrow_watched().membership_config)
    }

    /// The members that replicate without a vote.
    pub fn learners(&self) -> BTreeSet<MemberId> {
        self.metrics().membership_config.membership().non_write_voter_ids().map(MemberId).collect()
    }

    /// At the leader: the number of entries that a member lacks. None if unknown.
    pub fn replication_lag(&self, member: MemberId) -> Option<u64> {
        let metrics = self.metrics();
        matched_index(&metrics, member).map(|_| lag(&metrics, member))
    }

    /// At the leader: the members that changes wait for, each with the last entry that it is known to have on disk.
    pub fn stored_indexes(&self) -> Vec<(MemberId, LogIndex)> {
        let (members, metrics) = (self.state().read(|state| state.required()), self.inner.raft.metrics());
        let metrics = metrics.borrow_watched();
        members.into_iter().map(|id| (id, LogIndex(matched_index(&metrics, id).unwrap_or(0)))).collect()
    }

    /// Waits until all of these have an entry on disk. False if this member stops leading first.
    pub async fn wait_stored(&self, index: LogIndex) -> bool {
        // They also change after an entry is applied that takes a member out of the in-sync set.
        let mut metrics = self.inner.raft.metrics();
        loop {
            let leads = metrics.borrow_and_update().state.is_leader();
            if self.stored_indexes().iter().all(|(_, stored)| *stored >= index) {
                return true;
            }
            if !leads || metrics.changed().await.is_err() {
                return false;
            }
        }
    }

    /// At the leader: the index that this member has applied, while a quorum has stored later entries.
    pub fn apply_lag(&self) -> Option<u64> {
        let metrics = self.metrics();
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        let applied = index(metrics.last_applied);
        let is_leader = metrics.replication.is_some();
        (is_leader && index(metrics.cluster_committed) > applied).then_some(applied)
    }

    /// True if a change of the voters has started and is not finished, as a new leader may find it. The next
    /// change finishes it first, as does [`Consensus::resume_change`].
    pub fn is_change_unfinished(&self) -> bool {
        is_joint(&self.inner.raft.metrics().borrow_watched().membership_config)
    }

    /// Adds a member without a vote. Repeating this has no effect.
    pub async fn add_learner(&self, member: MemberId) -> Result<(), ConsensusError> {
        let _guard = self.inner.changing.lock().await;
        let current = self.finish_change().await?;
        if is_member(&current, member) {
            return Ok(());
        }
        self.inner.raft.add_learner(member.0, EmptyNode {}, false).await.map_err(write_error)?;
        Ok(())
    }

    /// Gives a vote to a member whose log is up to date. Repeating this has no effect.
    pub async fn promote(&self, member: MemberId) -> Result<(), ConsensusError> {
        let _guard = self.inner.changing.lock().await;
        let current = self.finish_change().await?;
        let voters = voters_of(&current);
        if voters.contains(&member) {
            return Ok(());
        }
        self.check_leader()?;
        if !is_member(&current, member) {
            return Err(ConsensusError::NotAMember(member));
        }
        if voters.len() >= VOTERS_MAX {
            return Err(ConsensusError::TooManyVoters);
        }
        let entries = lag(&self.metrics(), member);
        if entries > PROMOTE_LAG_MAX_ENTRIES {
            return Err(ConsensusError::Behind { member, entries });
        }
        self.change(ChangeMembers::AddVoterIds(BTreeSet::from([member.0])), true).await
    }

    /// Removes a member's vote. It continues to replicate. Repeating this has no effect.
    pub async fn demote(&self, member: MemberId) -> Result<(), ConsensusError> {
        let _guard = self.inner.changing.lock().await;
        let current = self.finish_change().await?;
        self.remove_vote(&current, member, true).await
    }

    /// Removes a member from the Raft group permanently. Repeating this has no effect. A leader that removes
    /// itself transfers its leadership once the removal is committed.
    pub async fn remove(&self, member: MemberId) -> Result<(), ConsensusError> {
        let _guard = self.inner.changing.lock().await;
        let current = self.finish_change().await?;
        self.remove_vote(&current, member, false).await?;
        if !is_member(&*self.membership().await?, member) {
            return Ok(());
        }
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([member.0])), false).await
    }

    /// Finishes a change of the voters that an earlier leader started.
    pub async fn resume_change(&self) -> Result<(), ConsensusError> {
        let _guard = self.inner.changing.lock().await;
        self.finish_change().await.map(|_| ())
    }

    /// Transfers leadership to a voter whose log is complete, and returns once this member is no longer the
    /// leader. No acknowledged change is lost. Proposals during the transfer are referred to the new leader.
    pub async fn step_down(&self, to: MemberId) -> Result<(), ConsensusError> {
        let deadline = Instant::now() + LEADER_TRANSFER;
        // A change in progress may wait for a quorum forever.
        let guard = timeout_at(deadline, self.inner.changing.lock()).await;
        let _guard = guard.map_err(|_| ConsensusError::ChangeInProgress)?;
        self.check_leader()?;
        if to == self.inner.me {
            return Ok(());
        }
        if !voters_of(&*self.membership().await?).contains(&to) {
            return Err(ConsensusError::NotAVoter(to));
        }
        self.wait_for_log(to, deadline).await?;
        self.inner.raft.trigger().transfer_leader(to.0).await.map_err(ConsensusError::stopped)?;
        let mut leadership = self.leadership();
        let transferred = leadership.wait_for(|current| !current.is_me && current.leader.is_some());
        match timeout_at(deadline, transferred).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ConsensusError::stopped("Raft stopped")),
            Err(_) => Err(ConsensusError::Deadline("the leadership transfer")),
        }
    }

    /// Waits until a member has all entries of the leader. openraft itself transfers to any member, and then
    /// stops accepting proposals until that member is elected.
    async fn wait_for_log(&self, member: MemberId, deadline: Instant) -> Result<(), ConsensusError> {
        let target = self.metrics().last_log_index;
        let has_log = |metrics: &RaftMetrics<TypeConfig>| {
            matched_index(metrics, member) >= target || !metrics.state.is_leader()
        };
        let remaining = deadline.saturating_duration_since(Instant::now());
        if self
            .inner
            .raft
            .wait(Some(remaining))
            .metrics(has_log, "the next leader has the log")
            .await
            .is_err()
        {
            return Err(ConsensusError::Behind { member, entries: lag(&self.metrics(), member) });
        }
        self.check_leader()
    }

    /// Checks that this member is the leader, even if it has not applied an entry of its term yet.
    ///
    /// # Errors
    /// [`ConsensusError::NotLeader`], with the leader if it is known.
    pub fn check_leader(&self) -> Result<(), ConsensusError> {
        let leadership = *self.inner.leadership.borrow();
        if leadership.is_me { Ok(()) } else { Err(ConsensusError::NotLeader { leader: leadership.leader }) }
    }

    /// The membership according to the Raft core. The metrics may lag behind.
    async fn membership(&self) -> Result<Arc<Membership>, ConsensusError> {
        self.check_not_shut_down()?;
        // `with_raft_state` logs an error if the caller is cancelled or Raft stops before the answer. Both
        // happen in a clean stop.
        let (sender, receiver) = oneshot::channel();
        let answer = move |state: &RaftState<TypeConfig>| {
            let _ = sender.send(state.membership_state.effective().clone());
        };
        self.inner.raft.external_request(answer).await.map_err(ConsensusError::stopped)?;
        receiver.await.map_err(|_| ConsensusError::stopped("Raft stopped"))
    }

    async fn remove_vote(
        &self,
        current: &Membership,
        member: MemberId,
        keep_as_learner: bool,
    ) -> Result<(), ConsensusError> {
        let voters = voters_of(current);
        if !voters.contains(&member) {
            return Ok(());
        }
        if voters.len() == 1 {
            return Err(ConsensusError::LastVoter(member));
        }
        self.change(ChangeMembers::RemoveVoters(BTreeSet::from([member.0])), keep_as_learner).await
    }

    async fn finish_change(&self) -> Result<Arc<Membership>, ConsensusError> {
        let current = self.membership().await?;
        if !is_joint(&current) {
            return Ok(current);
        }
        // An empty change makes openraft finish the change in progress.
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await?;
        self.membership().await
    }

    async fn change(&self, change: Change, retain: bool) -> Result<(), ConsensusError> {
        self.inner.raft.change_membership(change, retain).await.map_err(write_error)?;
        Ok(())
    }
}

fn voters_of(membership: &Membership) -> BTreeSet<MemberId> {
    membership.membership().voter_ids().map(MemberId).collect()
}

fn is_member(membership: &Membership, member: MemberId) -> bool {
    membership.membership().get_node(&member.0).is_some()
}

fn is_joint(membership: &Membership) -> bool {
    membership.membership().get_joint_config().len() > 1
}

fn matched_index(metrics: &RaftMetrics<TypeConfig>, member: MemberId) -> Option<u64> {
    let replication = metrics.replication.as_ref()?;
    replication.get(&member.0).copied().flatten().map(|last| last.index)
}

/// The number of entries that a member lacks, as the leader knows it.
fn lag(metrics: &RaftMetrics<TypeConfig>, member: MemberId) -> u64 {
    let next = |index: Option<u64>| index.map_or(0, |index| index + 1);
    next(metrics.last_log_index).saturating_sub(next(matched_index(metrics, member)))
}

// Replaces a leader whose process has ended faster than Raft's timers would.
//
// A follower still waits until its lease of the old leader has expired. So nobody is elected before the
// leases of a quorum have expired, and reads of the old leader within the shortest of them are never stale, even if
// it is alive after all. Only the random delay after the lease is saved, and a split vote between two
// candidates is avoided.

/// Candidacies of one member after the primary's process has ended. After that, only Raft's own timers apply.
const FAST_ELECTION_TRIES: u32 = 12;

impl Consensus {
    /// Starts an election once the lease of this leader has expired and `delay` has passed, unless the
    /// leader is heard again, a new term starts, or this member supports another candidate before.
    pub async fn campaign_after_lease(&self, lost: MemberId, delay: std::time::Duration) {
        let mut leadership = self.leadership();
        let initial = *leadership.borrow_and_update();
        if initial.is_me || initial.leader != Some(lost) {
            return;
        }
        let lease_ends = || match self.inner.last_leader_contact() {
            Some((leader, last_contact)) if leader == lost => last_contact + self.inner.lease,
            _ => Instant::now(),
        };
        let lease = lease_ends();
        sleep_until(lease + delay).await;
        for _ in 0..FAST_ELECTION_TRIES {
            // `leadership` shows a new term only once its vote is on disk. A campaign meanwhile would depose its winner.
            let term = self.inner.raft.with_raft_state(|state| state.vote_ref().leader_id.term).await;
            let has_election =
                term.ok() != Some(initial.term) || self.inner.rpc_server.has_voted_since(lease);
            if has_election || leadership.borrow_and_update().leader != Some(lost) || lease_ends() > lease {
                return;
            }
            if self.inner.raft.trigger().elect(true).await.is_err() {
                return;
            }
            // A voter whose lease expires slightly later refuses, so try again.
            let changed = timeout(FAST_ELECTION_PAUSE, leadership.changed()).await;
            if matches!(changed, Ok(Err(_))) {
                return;
            }
        }
    }
}
