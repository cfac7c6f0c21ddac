//! The history of leaders as one member has seen it: how often the leader changed, and which members lost the
//! leadership recently.
//!
//! An overloaded leader loses the leadership, but may still look like the best candidate. If the next leader
//! transferred the leadership back at once, it would move back and forth as long as the overload lasts. So a
//! member that has lost the leadership receives it by a transfer only after a pause, which doubles with each
//! loss. Every member keeps this history from its own Raft metrics, so a new leader already has it. It
//! restricts transfers, never elections.

use crate::raft::LeaderTransfer;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// How long no leadership is transferred to a member that lost it. Doubles with each further loss.
const LOST_LEAD_PAUSE: Duration = Duration::from_secs(60);
/// Maximum of these pauses. A member that has led for this long starts with the shortest one again.
const LOST_LEAD_PAUSE_MAX: Duration = Duration::from_secs(16 * 60);
/// Leader changes that a member remembers.
const LEADER_CHANGES_MAX: usize = 1_000;

/// The leaders that a member has seen since its start.
#[derive(Clone, Debug, Default)]
pub struct LeaderHistory {
    last: Option<LeaderTerm>,
    losses: BTreeMap<MemberId, LeadershipLosses>,
    /// The times of leader changes, oldest first.
    changes: VecDeque<Instant>,
    warned: Option<Instant>,
}

/// A member's period as leader.
#[derive(Clone, Copy, Debug)]
struct LeaderTerm {
    leader: MemberId,
    term: u64,
    since: Instant,
}

/// How often a member lost the leadership without having held it for long, and when it did last.
#[derive(Clone, Copy, Debug)]
struct LeadershipLosses {
    count: u32,
    last: Instant,
}

impl LeadershipLosses {
    fn pause(&self) -> Duration {
        let doublings = self.count.saturating_sub(1).min(31);
        LOST_LEAD_PAUSE.saturating_mul(1 << doublings).min(LOST_LEAD_PAUSE_MAX)
    }
}

impl LeaderHistory {
    /// Records the leader of a term. `transfer` is the last transfer that this member knows about. Repeating
    /// a call has no effect.
    pub fn note(&mut self, leader: MemberId, term: u64, transfer: Option<LeaderTransfer>, now: Instant) {
        let Some(before) = self.last else {
            self.last = Some(LeaderTerm { leader, term, since: now });
            return;
        };
        if term <= before.term {
            return;
        }
        let since = if leader == before.leader { before.since } else { now };
        self.last = Some(LeaderTerm { leader, term, since });
        if leader != before.leader {
            if self.changes.len() == LEADER_CHANGES_MAX {
                self.changes.pop_front();
            }
            self.changes.push_back(now);
        }
        match transfer.filter(|transfer| transfer.term == before.term) {
            Some(LeaderTransfer { to, .. }) if to == leader => {}
            // A transfer to this member failed.
            Some(LeaderTransfer { to, .. }) => self.note_loss(to, Duration::ZERO, now),
            None if leader != before.leader => {
                self.note_loss(before.leader, now.saturating_duration_since(before.since), now);
            }
            None => {}
        }
    }

    fn note_loss(&mut self, member: MemberId, led: Duration, now: Instant) {
        let earlier = self.losses.get(&member).filter(|_| led < LOST_LEAD_PAUSE_MAX);
        let count = earlier.map_or(0, |losses| losses.count).saturating_add(1);
        self.losses.insert(member, LeadershipLosses { count, last: now });
    }

    /// Removes members that are not in the member list any more.
    pub fn retain(&mut self, on_roster: impl Fn(MemberId) -> bool) {
        self.losses.retain(|member, _| on_roster(*member));
    }

    /// True if no leadership may be transferred to this member now, because it lost it recently.
    pub fn must_pause(&self, member: MemberId, now: Instant) -> bool {
        let losses = self.losses.get(&member);
        losses.is_some_and(|losses| now.saturating_duration_since(losses.last) < losses.pause())
    }

    /// Moves candidates that must pause to the end. The leader `me` keeps its position.
    pub fn postpone(&self, ranking: Vec<MemberId>, me: MemberId, now: Instant) -> Vec<MemberId> {
        let (paused, mut order): (Vec<_>, Vec<_>) =
            ranking.into_iter().partition(|member| *member != me && self.must_pause(*member, now));
        order.extend(paused);
        order
    }

    /// The number of leader changes within [`limits::LEADER_CHANGES_WINDOW`].
    pub fn changes(&self, now: Instant) -> usize {
        let is_recent = |at: &&Instant| now.saturating_duration_since(**at) < limits::LEADER_CHANGES_WINDOW;
        self.changes.iter().rev().take_while(is_recent).count()
    }

    /// The number of leader changes, if it is too high and was not reported within the same window.
    pub fn warning(&mut self, now: Instant) -> Option<usize> {
        let is_recent = |at: Instant| now.saturating_duration_since(at) < limits::LEADER_CHANGES_WINDOW;
        let changes = self.changes(now);
        if changes < limits::LEADER_CHANGES_MANY || self.warned.is_some_and(is_recent) {
            return None;
        }
        self.warned = Some(now);
        Some(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leadership::TransferPolicy;
    use crate::leadership::transfer_policy::LeadershipView;
    use keyraft_core::clock::Clock;

    const SLOW: MemberId = MemberId(1);
    const OTHER: MemberId = MemberId(2);

    #[test]
    fn each_lost_leadership_doubles_the_pause_up_to_a_limit() {
        let (mut history, mut now, mut term) = (LeaderHistory::default(), Clock.now(), 0);
        let mut pause = LOST_LEAD_PAUSE;
        for _ in 0..12 {
            for leader in [SLOW, OTHER] {
                // The other member transfers the leadership, and the slow one loses it.
                let transfer = (leader == SLOW).then_some(LeaderTransfer { term, to: SLOW });
                term += 1;
                history.note(leader, term, transfer, now);
                now += Duration::from_secs(1);
            }
            let lost = now.checked_sub(Duration::from_secs(1)).expect("later than the start");
            assert!(history.must_pause(SLOW, lost + pause - Duration::from_millis(1)));
            assert!(!history.must_pause(SLOW, lost + pause));
            assert!(!history.must_pause(OTHER, now), "a transfer does not count as a loss");
            pause = (pause * 2).min(LOST_LEAD_PAUSE_MAX);
        }
        // It is the leader for a long time: the next loss counts as the first.
        history.note(SLOW, term + 1, Some(LeaderTransfer { term, to: SLOW }), now);
        now += LOST_LEAD_PAUSE_MAX;
        history.note(OTHER, term + 2, None, now);
        assert!(!history.must_pause(SLOW, now + LOST_LEAD_PAUSE));
        history.retain(|member| member != SLOW);
        assert!(!history.must_pause(SLOW, now));
    }

    #[test]
    fn candidate_that_fails_to_take_leadership_pauses_too() {
        let (mut history, now) = (LeaderHistory::default(), Clock.now());
        history.note(OTHER, 1, None, now);
        // A transfer was requested in term 1, but the same leader was elected again.
        history.note(OTHER, 2, Some(LeaderTransfer { term: 1, to: SLOW }), now);
        assert!(history.must_pause(SLOW, now) && !history.must_pause(OTHER, now));
        assert_eq!(history.changes(now), 0, "it is the same leader");
        let ranking = vec![SLOW, MemberId(3), OTHER];
        assert_eq!(history.postpone(ranking.clone(), OTHER, now), [MemberId(3), OTHER, SLOW]);
        assert_eq!(history.postpone(ranking.clone(), SLOW, now), ranking, "the leader keeps its position");
    }

    #[test]
    fn frequent_leader_changes_are_logged_once_per_window() {
        let (mut history, now) = (LeaderHistory::default(), Clock.now());
        for term in 0..=limits::LEADER_CHANGES_MANY as u64 {
            assert_eq!(history.warning(now), None);
            history.note(MemberId(1 + term % 2), term + 1, None, now);
        }
        assert_eq!(history.warning(now), Some(limits::LEADER_CHANGES_MANY));
        assert_eq!(history.warning(now), None);
        assert_eq!(history.changes(now + limits::LEADER_CHANGES_WINDOW), 0);
    }

    /// For ten minutes, the best candidate loses the leadership five seconds after each transfer. Without the
    /// history, the leader changes more than 200 times.
    #[test]
    fn overloaded_candidate_does_not_regain_leadership_repeatedly() {
        let changes = |keeps_history: bool| {
            let (begin, mut history) = (Clock.now(), LeaderHistory::default());
            let (mut term, mut leader, mut elected) = (1, OTHER, begin);
            let (mut policy, mut changes, mut transfer) = (TransferPolicy::new(begin), 0, None);
            for millis in (0..600_000).step_by(300) {
                let now = begin + Duration::from_millis(millis);
                history.note(leader, term, transfer, now);
                let lost = leader == SLOW && now.duration_since(elected) >= Duration::from_secs(5);
                let ranking = vec![SLOW, OTHER];
                let ranking = if keeps_history { history.postpone(ranking, leader, now) } else { ranking };
                let view = LeadershipView {
                    me: leader,
                    fit: true,
                    best: ranking.first().copied(),
                    all_reported: true,
                };
                let next = if lost { Some(OTHER) } else { policy.decide(view, now) };
                if let Some(next) = next {
                    transfer = (!lost).then_some(LeaderTransfer { term, to: next });
                    (term, leader, elected, changes) = (term + 1, next, now, changes + 1);
                    policy = TransferPolicy::new(now);
                }
            }
            changes
        };
        assert!(changes(false) > 200, "{}", changes(false));
        assert!(changes(true) <= 10, "{}", changes(true));
    }
}
