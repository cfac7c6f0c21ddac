//! Leadership transfers as announced by the leader. Members vote for the designated successor although they
//! have just heard the leader. Without the announcement they refuse, or any member could depose the leader at
//! any time.

use keyraft_core::domain::MemberId;
use keyraft_state::raft::Vote;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a vote request of a designated successor waits for the leader's announcement of the transfer.
const LEADER_TRANSFER_NOTICE: Duration = Duration::from_millis(50);

/// A leadership transfer that a leader requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTransfer {
    /// The term of the leader that requested it.
    pub term: u64,
    /// The designated successor.
    pub to: MemberId,
}

/// The last announcement that this member received: the leader's vote, and its successor.
#[derive(Default)]
pub(super) struct LeaderTransfers(watch::Sender<Option<(Vote, MemberId)>>);

impl LeaderTransfers {
    /// The leader with this vote transfers its leadership to `to`.
    pub(super) fn announce(&self, leader: Vote, to: MemberId) {
        self.0.send_replace(Some((leader, to)));
    }

    pub(super) fn last(&self) -> Option<LeaderTransfer> {
        self.0.borrow().map(|(leader, to)| LeaderTransfer { term: leader.leader_id.term, to })
    }

    /// The vote of the previous leader, if it designated this candidate for this term. The announcement and the vote
    /// request arrive on different connections, so this waits a moment for the announcement.
    pub(super) async fn announced_by(&self, candidate: MemberId, term: u64) -> Option<Vote> {
        let mut announced = self.0.subscribe();
        let expected = (term.checked_sub(1)?, candidate);
        let announcement = announced
            .wait_for(|last| last.is_some_and(|(leader, to)| (leader.leader_id.term, to) == expected));
        let (leader, _) = (*timeout(LEADER_TRANSFER_NOTICE, announcement).await.ok()?.ok()?)?;
        Some(leader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_announced_successor_may_be_a_candidate() {
        let transfers = LeaderTransfers::default();
        let (two, three) = (MemberId(2), MemberId(3));
        let leader = Vote::new_committed(7, 1);
        assert_eq!(
            (transfers.announced_by(two, 0).await, transfers.announced_by(two, 8).await),
            (None, None)
        );
        let (late, ()) = tokio::join!(transfers.announced_by(two, 8), async {
            tokio::time::sleep(LEADER_TRANSFER_NOTICE / 2).await;
            transfers.announce(leader, two);
        });
        assert_eq!(late, Some(leader), "the vote request arrived before the announcement");
        assert_eq!(transfers.announced_by(three, 8).await, None, "another candidate");
        assert_eq!(transfers.announced_by(two, 9).await, None, "a later term");
    }
}
