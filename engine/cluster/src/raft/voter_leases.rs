//! For how long the leader may rely on the answers of its voters.
//!
//! A voter elects no other leader for its own `election_max` after a request, and each member has its own setting. So from
//! feature level 9 every answer names that time, and the leader reads without asking a quorum only within the shortest.

use keyraft_core::domain::MemberId;
use keyraft_core::limits::LEADER_LEASE_MAX;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The lease that a member with this `election_max` promises to its leader.
pub fn promised_lease(election_max: Duration) -> Duration {
    election_max.min(LEADER_LEASE_MAX)
}

/// The leases in the last answers of the other members.
#[derive(derive_new::new)]
pub(super) struct VoterLeases {
    /// This member's own, beyond which Raft relies on no answer.
    own: Duration,
    #[new(default)]
    answers: Mutex<BTreeMap<MemberId, (Instant, Option<Duration>)>>,
}

impl VoterLeases {
    /// Must be called before Raft sees the answer.
    pub fn record(&self, from: MemberId, lease: Option<Duration>) {
        self.answers.lock().insert(from, (Instant::now(), lease));
    }

    /// The shortest lease among the answers that Raft may still count. None if one of them has named none.
    pub fn shortest(&self) -> Option<Duration> {
        let mut answers = self.answers.lock();
        answers.retain(|_, (at, _)| at.elapsed() <= self.own);
        answers.values().try_fold(self.own, |shortest, (_, lease)| Some(shortest.min((*lease)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn shortest_lease_counts_until_its_answer_is_too_old_for_raft() {
        let seconds = Duration::from_secs;
        let leases = VoterLeases::new(seconds(10));
        leases.record(MemberId(2), Some(seconds(20)));
        assert_eq!(leases.shortest(), Some(seconds(10)));
        leases.record(MemberId(3), None);
        assert_eq!(leases.shortest(), None);
        leases.record(MemberId(3), Some(seconds(1)));
        tokio::time::sleep(seconds(9)).await;
        leases.record(MemberId(2), Some(seconds(5)));
        assert_eq!(leases.shortest(), Some(seconds(1)));
        tokio::time::sleep(seconds(2)).await;
        assert_eq!(leases.shortest(), Some(seconds(5)), "a lost member does not slow reads down for ever");
    }
}
