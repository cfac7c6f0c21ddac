//! Which members a fault affects, which links it interrupts, and which members still have a quorum.

use super::plan::{Effect, Fault, FaultTarget, ScheduledFault};
use crate::rng::Rng;
use keyraft_core::limits::VOTERS_MAX;
use std::collections::BTreeSet;

/// A fault with the affected members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedFault {
    /// The fault.
    pub fault: Fault,
    /// Members whose process, disk, clock, token or links are affected.
    pub members: BTreeSet<usize>,
    /// Interrupted links, each from the first member to the second.
    pub cut_links: BTreeSet<(usize, usize)>,
}

/// Selects the members for a scheduled fault.
pub fn choose_targets(
    scheduled: ScheduledFault,
    count: usize,
    primary: Option<usize>,
    rng: &mut Rng,
) -> AppliedFault {
    let all: Vec<usize> = rng.shuffled((0..count).collect());
    let first = all.first().copied().unwrap_or(0);
    let primary = primary.unwrap_or(first);
    let majority = count / 2 + 1;
    let random_members = |many: usize| all.iter().copied().take(many).collect::<BTreeSet<usize>>();
    let links_across = |side: &BTreeSet<usize>| {
        let crosses = |(from, to): &(usize, usize)| side.contains(from) != side.contains(to);
        all_links(count).filter(crosses).collect::<BTreeSet<_>>()
    };
    let no_links = BTreeSet::new;
    let (members, cut_links) = match scheduled.target {
        FaultTarget::Primary => (BTreeSet::from([primary]), no_links()),
        FaultTarget::One => (random_members(1), no_links()),
        FaultTarget::Minority => (random_members((count - majority).max(1)), no_links()),
        FaultTarget::Majority => (random_members(majority), no_links()),
        FaultTarget::All => (random_members(count), no_links()),
        FaultTarget::PrimaryAlone => (BTreeSet::new(), links_across(&BTreeSet::from([primary]))),
        FaultTarget::Halves => (BTreeSet::new(), links_across(&random_members((count - majority).max(1)))),
        FaultTarget::PrimaryInMinority | FaultTarget::PrimaryInMajority => {
            let minority = (count - majority).max(1);
            let others = all.iter().copied().filter(|member| *member != primary);
            let side = match scheduled.target {
                FaultTarget::PrimaryInMinority => others.take(minority - 1).chain([primary]).collect(),
                _ => others.take(minority).collect(),
            };
            (BTreeSet::new(), links_across(&side))
        }
        FaultTarget::NoInbound => {
            (BTreeSet::new(), all_links(count).filter(|(_, to)| *to == first).collect())
        }
        FaultTarget::NoOutbound => {
            (BTreeSet::new(), all_links(count).filter(|(from, _)| *from == first).collect())
        }
        FaultTarget::Bridge => {
            let side: BTreeSet<usize> = all.iter().copied().skip(1).take((count - 1).div_ceil(2)).collect();
            let mut cut_links = links_across(&side);
            cut_links.retain(|(from, to)| *from != first && *to != first);
            (BTreeSet::new(), cut_links)
        }
        FaultTarget::Ring => {
            // A ring of three members has no missing link, so a chain is used instead.
            let (ends, ring) = (count - 1, count > 3);
            let position = |member: usize| all.iter().position(|one| *one == member).unwrap_or(0);
            let is_neighbour = |from: usize, to: usize| {
                let distance = position(from).abs_diff(position(to));
                distance == 1 || (ring && distance == ends)
            };
            (BTreeSet::new(), all_links(count).filter(|(from, to)| !is_neighbour(*from, *to)).collect())
        }
    };
    AppliedFault { fault: scheduled.fault, members, cut_links }
}

fn all_links(count: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..count).flat_map(move |from| (0..count).map(move |to| (from, to))).filter(|(from, to)| from != to)
}

/// The remaining state of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumState {
    /// Members that may have no contact with a quorum, or not with the primary that another member knows. Any
    /// member with contact to a majority may have been elected.
    pub maybe_isolated: BTreeSet<usize>,
    /// True if some member has contact with a majority.
    pub quorum: bool,
}

/// The state of a group with this number of members and these faults.
pub fn quorum_state(active: &[AppliedFault], count: usize) -> QuorumState {
    let has_effect = |member: usize, effect: Effect| {
        active.iter().any(|applied| applied.fault.effect() == effect && applied.members.contains(&member))
    };
    let is_unavailable = |member: usize| has_effect(member, Effect::Unavailable);
    // If the links of one member are unreliable, any member may temporarily lose contact.
    let any_unreliable = (0..count).any(|member| has_effect(member, Effect::Unreliable));
    let is_cut =
        |from: usize, to: usize| active.iter().any(|applied| applied.cut_links.contains(&(from, to)));
    let reaches = |one: usize, other: usize| {
        one == other
            || (!is_unavailable(one) && !is_unavailable(other) && !is_cut(one, other) && !is_cut(other, one))
    };
    let reaches_majority = |member: &usize| {
        !is_unavailable(*member) && (0..count).filter(|other| reaches(*member, *other)).count() > count / 2
    };
    let electable: Vec<usize> = (0..count).filter(reaches_majority).collect();
    let reaches_all_electable =
        |member: &usize| electable.contains(member) && electable.iter().all(|other| reaches(*member, *other));
    // In a large group, a minority of the members may be a majority of the voters.
    let are_voters_unknown = count > VOTERS_MAX;
    let maybe_isolated = (0..count)
        .filter(|member| any_unreliable || are_voters_unknown || !reaches_all_electable(member))
        .collect();
    QuorumState { maybe_isolated, quorum: !electable.is_empty() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(fault: Fault, target: FaultTarget, count: usize) -> AppliedFault {
        let scheduled = ScheduledFault { fault, target, start_ms: 0, end_ms: 1 };
        choose_targets(scheduled, count, Some(1), &mut Rng::new(5))
    }

    #[test]
    fn fault_shapes_leave_the_expected_members() {
        for (faults, count, connected) in [
            (vec![apply(Fault::Kill, FaultTarget::Primary, 3)], 3, 2),
            (vec![apply(Fault::Kill, FaultTarget::Majority, 3)], 3, 0),
            (vec![apply(Fault::Kill, FaultTarget::All, 3)], 3, 0),
            (vec![apply(Fault::Kill, FaultTarget::Minority, 5)], 5, 3),
            (vec![apply(Fault::Partition, FaultTarget::PrimaryAlone, 3)], 3, 2),
            (vec![apply(Fault::Partition, FaultTarget::Halves, 5)], 5, 3),
            (vec![apply(Fault::Partition, FaultTarget::PrimaryInMinority, 5)], 5, 3),
            (vec![apply(Fault::Partition, FaultTarget::PrimaryInMajority, 5)], 5, 3),
            (vec![apply(Fault::Partition, FaultTarget::NoInbound, 3)], 3, 2),
            (vec![apply(Fault::Partition, FaultTarget::NoOutbound, 3)], 3, 2),
            // In a group of five, each member has contact with the one in the middle and with its own side: a
            // majority, but perhaps not the primary.
            (vec![apply(Fault::Partition, FaultTarget::Bridge, 5)], 5, 1),
            // In a chain of three, the member in the middle has contact with all. In a ring of five, each
            // member has contact with three, and none with all.
            (vec![apply(Fault::Partition, FaultTarget::Ring, 3)], 3, 1),
            (vec![apply(Fault::Partition, FaultTarget::Ring, 5)], 5, 0),
            (vec![apply(Fault::TokenLost, FaultTarget::Primary, 3)], 3, 3),
            (vec![], 3, 3),
        ] {
            let state = quorum_state(&faults, count);
            assert_eq!(count - state.maybe_isolated.len(), connected, "{faults:?}");
            let quorum = !matches!(faults.first(), Some(applied) if applied.members.len() > count / 2);
            assert_eq!(state.quorum, quorum, "{faults:?}");
        }
        let primary = apply(Fault::Partition, FaultTarget::PrimaryAlone, 3);
        assert_eq!(quorum_state(&[primary], 3).maybe_isolated, BTreeSet::from([1]));
        let with = apply(Fault::Partition, FaultTarget::PrimaryInMinority, 5);
        assert!(quorum_state(&[with], 5).maybe_isolated.contains(&1));
        let without = apply(Fault::Partition, FaultTarget::PrimaryInMajority, 5);
        assert!(!quorum_state(&[without], 5).maybe_isolated.contains(&1));
    }

    #[test]
    fn packet_loss_keeps_the_quorum_but_may_affect_all_members() {
        let state = quorum_state(&[apply(Fault::Loss, FaultTarget::One, 3)], 3);
        assert_eq!((state.maybe_isolated.len(), state.quorum), (3, true));
    }

    #[test]
    fn effects_of_concurrent_faults_are_combined() {
        let killed =
            AppliedFault { fault: Fault::Kill, members: BTreeSet::from([0]), cut_links: BTreeSet::new() };
        let cut = AppliedFault {
            fault: Fault::Partition,
            members: BTreeSet::new(),
            cut_links: BTreeSet::from([(1, 2)]),
        };
        assert_eq!(quorum_state(std::slice::from_ref(&killed), 3).maybe_isolated.len(), 1);
        assert_eq!(quorum_state(&[killed, cut], 3).maybe_isolated.len(), 3);
    }
}
