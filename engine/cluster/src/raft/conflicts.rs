//! What the comparison of histories has found, for the other features.

use super::Consensus;
use keyraft_core::domain::{MemberId, Position};
use keyraft_state::raft::Vote;
use std::collections::BTreeSet;
use tokio::sync::watch;

impl Consensus {
    /// The primary whose history differs from this member's, if there is one.
    pub fn conflict(&self) -> Option<MemberId> {
        *self.inner.history.conflict.borrow()
    }

    /// The same, with updates.
    pub fn conflict_changes(&self) -> watch::Receiver<Option<MemberId>> {
        self.inner.history.conflict.subscribe()
    }

    /// Sets the conflict that an earlier process has found, or ends it.
    pub fn set_conflict(&self, primary: Option<MemberId>) {
        self.inner.history.conflict.send_if_modified(|old| std::mem::replace(old, primary) != primary);
    }

    /// The members whose history was last found to differ from this member's, whichever is the group's.
    pub fn diverged_members(&self) -> BTreeSet<MemberId> {
        self.inner.history.diverged()
    }

    /// The same for one member.
    pub fn has_diverged(&self, member: MemberId) -> bool {
        self.inner.history.has_diverged(member)
    }

    /// This member's position. None while members do not compare their histories.
    pub fn position(&self) -> Option<Position> {
        self.inner.history.is_active().then(|| self.inner.history.position())
    }

    /// True if this member has the group's history, and that lacks a position.
    pub fn group_lacks(&self, position: Position) -> bool {
        self.inner.history.group_lacks(position, self.current_leadership().term)
    }

    /// Records another history that was found without Raft. `is_groups` says that the other member has the group's.
    pub fn record_divergence(&self, member: MemberId, is_groups: bool) {
        self.inner.history.record_divergence(member, is_groups);
    }

    /// At the leader: true if a member has shown in this term that it has this member's history.
    pub fn shares_history_with(&self, member: MemberId, term: u64) -> bool {
        member == self.inner.me || self.inner.history.is_contained(member, term)
    }

    /// Waits until a leader has found this member's position in its history.
    pub async fn wait_compared_by(&self, leader: MemberId) {
        let history = &self.inner.history;
        if leader != self.inner.me && history.is_active() {
            let is_leader =
                |vote: &Option<Vote>| vote.is_some_and(|vote| vote.leader_id.voted_for == leader.0);
            // The sender lives as long as `self`.
            drop(history.following.subscribe().wait_for(is_leader).await);
        }
    }
}
