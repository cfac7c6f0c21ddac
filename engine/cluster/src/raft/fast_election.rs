//! Replaces a leader whose process has ended faster than Raft's timers would.
//!
//! A follower still waits until its lease of the old leader has expired. So nobody is elected before the
//! leases of a quorum have expired, and reads of the old leader within the shortest of them are never stale, even if
//! it is alive after all. Only the random delay after the lease is saved, and a split vote between two
//! candidates is avoided.

use super::node::Consensus;
use keyraft_core::domain::MemberId;
use keyraft_core::limits::FAST_ELECTION_PAUSE;
use tokio::time::{Instant, sleep_until, timeout};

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
