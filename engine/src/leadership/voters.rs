//! Adapts Raft's voters to the member list, one step at a time. A step is taken only if a quorum of live
//! voters remains.
//!
//! All members vote as long as there are at most [`VOTERS_MAX`]. An even number is not reduced by one: the
//! group tolerates the same number of failures, and every change is stored on one more disk. In larger
//! groups, the remaining members are learners. A learner replaces a voter that was removed or has been lost
//! for long.

use keyraft_core::domain::MemberId;
use keyraft_core::limits::{MEMBER_DEAD, PROMOTE_LAG_MAX_ENTRIES, VOTER_LOST, VOTERS_MAX};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What the primary knows.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// The primary.
    pub me: MemberId,
    /// The members in the replicated member list.
    pub roster: BTreeSet<MemberId>,
    pub voters: BTreeSet<MemberId>,
    /// The members that replicate without a vote.
    pub learners: BTreeSet<MemberId>,
    /// True if a change of the voters has started and is not finished.
    pub unfinished: bool,
    /// Time since each other member was heard. A member without an entry was never heard.
    pub silence: BTreeMap<MemberId, Duration>,
    /// Entries that each learner lacks. A learner without an entry lacks all.
    pub behind: BTreeMap<MemberId, u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Finish the change that an earlier primary started.
    Finish,
    /// Remove a member that is not in the member list any more.
    Remove(MemberId),
    AddLearner(MemberId),
    /// Give a vote to a learner.
    Promote(MemberId),
    /// Remove the vote of a member that has been lost for long, because a learner can replace it.
    Demote(MemberId),
}

impl ClusterView {
    fn is_alive(&self, member: MemberId) -> bool {
        let is_heard = self.silence.get(&member).is_some_and(|silence| *silence < MEMBER_DEAD);
        self.roster.contains(&member) && (member == self.me || is_heard)
    }

    /// True if a majority of these voters is alive.
    fn is_quorate(&self, voters: &BTreeSet<MemberId>) -> bool {
        voters.iter().filter(|member| self.is_alive(**member)).count() > voters.len() / 2
    }

    /// True if those heard within this time are a quorum once this member, and all removed ones, have lost their votes.
    pub fn has_quorum_without(&self, member: MemberId, heard_within: Duration) -> bool {
        let mut recent = self.clone();
        recent.silence.retain(|_, silence| *silence < heard_within);
        recent.is_quorate(&(&self.without(member) & &self.roster))
    }

    /// A step needs a quorum of live voters before and after it.
    fn keeps_quorum(&self, after: &BTreeSet<MemberId>) -> bool {
        self.is_quorate(&self.voters) && self.is_quorate(after)
    }

    fn with(&self, member: MemberId) -> BTreeSet<MemberId> {
        self.voters.iter().copied().chain([member]).collect()
    }

    fn without(&self, member: MemberId) -> BTreeSet<MemberId> {
        self.voters.iter().copied().filter(|voter| *voter != member).collect()
    }

    /// The learner to promote next: the oldest one that is alive and up to date.
    fn successor(&self) -> Option<MemberId> {
        let ready = |member: &MemberId| {
            let behind = self.behind.get(member);
            self.is_alive(*member) && behind.is_some_and(|entries| *entries <= PROMOTE_LAG_MAX_ENTRIES)
        };
        self.learners.iter().copied().find(ready)
    }

    /// The voter that has been lost for the longest time, if that is long enough.
    fn longest_lost_voter(&self) -> Option<MemberId> {
        let silence = |member: MemberId| self.silence.get(&member).copied().filter(|s| *s >= VOTER_LOST);
        let others = self.voters.iter().copied().filter(|member| *member != self.me);
        others.filter_map(|member| Some((silence(member)?, member))).max().map(|(_, member)| member)
    }
}

/// The next step. None if the voters are as they should be, or if nothing can be done now.
pub fn next_step(view: &ClusterView) -> Option<Step> {
    if view.unfinished {
        return Some(Step::Finish);
    }
    if view.roster.is_empty() {
        return None;
    }
    // Other members ignore a member that is not in the member list, so it must not count for the quorum.
    if let Some(removed) = view.voters.iter().chain(&view.learners).find(|m| !view.roster.contains(m)) {
        return Some(Step::Remove(*removed));
    }
    let is_in_raft = |member: &&MemberId| view.voters.contains(member) || view.learners.contains(member);
    if let Some(added) = view.roster.iter().find(|member| !is_in_raft(member)) {
        return Some(Step::AddLearner(*added));
    }
    let successor = view.successor()?;
    if view.voters.len() < VOTERS_MAX {
        return view.keeps_quorum(&view.with(successor)).then_some(Step::Promote(successor));
    }
    // The lost member's vote is removed before its successor is promoted, so that there are never too many
    // voters.
    let lost = view.longest_lost_voter()?;
    view.keeps_quorum(&view.without(lost)).then_some(Step::Demote(lost))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn ids(range: std::ops::RangeInclusive<u64>) -> BTreeSet<MemberId> {
        range.map(MemberId).collect()
    }

    /// A group of live members, some of which vote.
    fn view(members: u64, voters: u64) -> ClusterView {
        let learners = ids(voters + 1..=members);
        ClusterView {
            me: MemberId(1),
            roster: ids(1..=members),
            voters: ids(1..=voters),
            unfinished: false,
            silence: (2..=members).map(|m| (MemberId(m), Duration::ZERO)).collect(),
            behind: learners.iter().map(|m| (*m, 0)).collect(),
            learners,
        }
    }

    fn apply(view: &mut ClusterView, step: Step) {
        match step {
            Step::Finish => view.unfinished = false,
            Step::Remove(member) => {
                view.voters.remove(&member);
                view.learners.remove(&member);
            }
            Step::AddLearner(member) => {
                view.learners.insert(member);
                view.behind.insert(member, 0);
            }
            Step::Promote(member) => {
                assert!(view.learners.remove(&member), "{member} is a learner");
                view.voters.insert(member);
            }
            Step::Demote(member) => {
                assert!(view.voters.remove(&member), "{member} is a voter");
                view.learners.insert(member);
            }
        }
    }

    /// Takes steps until none is left, and returns their number.
    fn apply_all(view: &mut ClusterView) -> usize {
        for count in 0..200 {
            let Some(step) = next_step(view) else { return count };
            apply(view, step);
        }
        panic!("the steps do not end: {view:?}");
    }

    #[test]
    fn at_most_seven_members_are_voters() {
        for (members, voters) in [(1, 1), (2, 2), (3, 3), (4, 4), (6, 6), (7, 7), (8, 7), (9, 7), (32, 7)] {
            let mut view = view(members, 1);
            apply_all(&mut view);
            assert_eq!((view.voters.len(), view.learners.len()), (voters, members as usize - voters));
        }
    }

    #[test]
    fn unfinished_change_precedes_removals_and_additions() {
        let mut view = view(3, 3);
        view.unfinished = true;
        view.roster = [MemberId(1), MemberId(3), MemberId(4)].into();
        assert_eq!(next_step(&view), Some(Step::Finish));
        view.unfinished = false;
        assert_eq!(next_step(&view), Some(Step::Remove(MemberId(2))));
        apply(&mut view, Step::Remove(MemberId(2)));
        assert_eq!(next_step(&view), Some(Step::AddLearner(MemberId(4))));
        view.roster.clear();
        assert_eq!(next_step(&view), None, "without a replicated state, no member is removed");
    }

    #[test]
    fn oldest_up_to_date_learner_is_promoted_first() {
        let mut view = view(5, 2);
        view.behind.insert(MemberId(3), PROMOTE_LAG_MAX_ENTRIES + 1);
        view.silence.insert(MemberId(4), MEMBER_DEAD);
        assert_eq!(next_step(&view), Some(Step::Promote(MemberId(5))));
        view.behind.remove(&MemberId(5));
        assert_eq!(next_step(&view), None);
        view.behind.insert(MemberId(3), 0);
        view.silence.insert(MemberId(4), Duration::ZERO);
        assert_eq!(next_step(&view), Some(Step::Promote(MemberId(3))));
    }

    #[test]
    fn long_lost_voter_is_replaced_by_a_learner() {
        let mut view = view(9, 7);
        view.silence.insert(MemberId(5), VOTER_LOST - Duration::from_millis(1));
        assert_eq!(next_step(&view), None);
        view.silence.insert(MemberId(5), VOTER_LOST);
        view.silence.insert(MemberId(6), VOTER_LOST * 2);
        assert_eq!(next_step(&view), Some(Step::Demote(MemberId(6))));
        assert_eq!(apply_all(&mut view), 4);
        assert_eq!(view.voters, ids(1..=4).into_iter().chain([7, 8, 9].map(MemberId)).collect());
        // They come back, and wait until a voter has to be replaced.
        view.silence.values_mut().for_each(|silence| *silence = Duration::ZERO);
        assert_eq!(next_step(&view), None);
        // Without a learner, the lost member keeps its vote.
        let mut without_learners = self::view(7, 7);
        without_learners.silence.insert(MemberId(5), VOTER_LOST);
        assert_eq!(next_step(&without_learners), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(512))]

        /// For any sequence of losses and returns: there are never too many voters, no step loses the quorum,
        /// the steps come to an end, and then no possible vote is missing.
        #[test]
        fn membership_steps_keep_the_quorum_and_terminate(
            roster in 1u64..40,
            voters in 1u64..=7,
            learners in 0u64..20,
            removed in proptest::collection::btree_set(2u64..40, 0..10),
            silent in proptest::collection::btree_map(2u64..40, 0u64..60, 0..20),
            lagging in proptest::collection::btree_set(2u64..40, 0..10),
            unfinished: bool,
        ) {
            let mut view = view(roster.max(voters), voters);
            view.learners.retain(|member| member.0 <= voters + learners);
            view.roster.retain(|member| !removed.contains(&member.0));
            view.unfinished = unfinished;
            for (member, seconds) in silent {
                view.silence.insert(MemberId(member), Duration::from_secs(seconds));
            }
            view.behind = (1..40).map(|m| (MemberId(m), if lagging.contains(&m) { u64::MAX } else { 0 })).collect();
            let mut steps = 0;
            while let Some(step) = next_step(&view) {
                let had_quorum = view.is_quorate(&view.voters);
                apply(&mut view, step);
                prop_assert!(view.voters.len() <= VOTERS_MAX);
                prop_assert!(view.voters.contains(&view.me));
                prop_assert!(!had_quorum || view.is_quorate(&view.voters), "{:?} of {:?}", step, view);
                if let Step::AddLearner(member) = step
                    && lagging.contains(&member.0)
                {
                    view.behind.insert(member, u64::MAX);
                }
                steps += 1;
                prop_assert!(steps < 200, "the steps do not end: {:?}", view);
            }
            let members: BTreeSet<MemberId> = view.voters.union(&view.learners).copied().collect();
            prop_assert_eq!(&members, &view.roster);
            if view.is_quorate(&view.voters) && view.successor().is_some() {
                prop_assert_eq!(view.voters.len(), VOTERS_MAX);
                prop_assert_eq!(view.longest_lost_voter(), None);
            }
        }
    }
}
