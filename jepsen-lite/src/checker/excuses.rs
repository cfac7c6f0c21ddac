//! The two cases in which a run accepts a weaker answer.
//!
//! In serve mode, a member without a quorum answers from its own state and reports this only in its log. Reads at such a
//! member, or at an unknown member during that time, are not checked, except for a search that finds nothing.
//!
//! In a locked group, a rotation of the locked SMK leaves an idle session key under the old one, which each member keeps only
//! until it restarts.

use crate::history::{ActiveFault, Event, History, Record, events};
use crate::nemesis::Fault;
use crate::op::{Ending, Op};
use std::collections::{BTreeMap, BTreeSet};

/// The periods in which members may have been isolated.
pub struct IsolationPeriods {
    is_fenced: bool,
    /// From the start or the end of a fault to the event after which all members were in sync again, with the isolated
    /// members.
    spans: Vec<(usize, usize, BTreeSet<usize>)>,
}

impl IsolationPeriods {
    pub fn of(history: &History) -> Self {
        let weak = events!(history, Event::FaultBegin(ActiveFault { weak, .. }) | Event::FaultEnd { weak, .. } => weak);
        let weak = weak.filter(|(_, members)| !members.is_empty());
        Self {
            is_fenced: history.group().is_some_and(|group| group.is_fenced),
            spans: weak.map(|(at, members)| (at, history.recovery_after(at), members.clone())).collect(),
        }
    }

    /// True if the member, or any member if None, may have answered while it was isolated during these events.
    pub fn may_serve_isolated(&self, member: Option<usize>, from: usize, to: usize) -> bool {
        !self.is_fenced && self.is_isolated(member, from, to)
    }

    /// True if the member may have been isolated at this event, and must not answer.
    pub fn must_not_answer(&self, member: usize, at: usize) -> bool {
        self.is_fenced && self.is_isolated(Some(member), at, at)
    }

    fn is_isolated(&self, member: Option<usize>, from: usize, to: usize) -> bool {
        self.spans.iter().any(|(begin, end, members)| {
            *begin <= to && from <= *end && member.is_none_or(|member| members.contains(&member))
        })
    }

    /// True if the result of a read of keys is not checked. Changes and registers are always checked.
    pub fn skips_check(&self, record: &Record) -> bool {
        // Without a quorum, a search for a label that no object has is an error.
        let finds_nothing = matches!(&record.ending, Ending::Keys(keys) if keys.is_empty());
        matches!(record.op, Op::Find | Op::Use | Op::Read)
            && !finds_nothing
            && self.may_serve_isolated(record.member, record.called, record.answered)
    }
}

/// The events that can take the SMK of a session key away.
pub struct RetiredSmks<'a> {
    members: usize,
    /// The event that asked for each session key.
    creations: BTreeMap<u64, usize>,
    /// Any step counts, because a rotation whose answer was not awaited has no event.
    ceremony_steps: BTreeSet<usize>,
    /// Each from its event to the end of the next wait for the group's recovery.
    faults: Vec<(usize, usize, &'a ActiveFault)>,
}

impl<'a> RetiredSmks<'a> {
    pub fn of(history: &'a History, operations: &[Record]) -> Self {
        let recoveries = BTreeMap::from_iter(events!(history, Event::Recovery { .. } => ()));
        let end = |begin: usize| recoveries.range(begin..).next().map_or(usize::MAX, |(at, ())| *at);
        let creations = operations.iter().filter(|record| record.op == Op::SessionCreate);
        Self {
            members: history.group().map_or(0, |group| group.config.members),
            creations: creations.filter_map(|one| Some((*one.ending.keys().first()?, one.called))).collect(),
            ceremony_steps: events!(history, Event::Ceremony(_) => ()).map(|(at, ())| at).collect(),
            faults: events!(history, Event::FaultBegin(fault) => fault)
                .map(|(at, fault)| (at, end(at), fault))
                .collect(),
        }
    }

    /// True for a use that has found no session key, if a ceremony has followed the key's creation, and each member has
    /// restarted since that ceremony or is out of reach.
    pub fn explains(&self, record: &Record) -> bool {
        let is_missing = record.op == Op::SessionUse && record.ending == Ending::Absent;
        let created = record.key.filter(|_| is_missing).and_then(|key| self.creations.get(&key));
        let step = created.and_then(|created| self.ceremony_steps.range(created..).next().copied());
        let Some(step) = step.filter(|step| *step < record.answered) else { return false };
        let since = |event: usize| {
            let faults =
                self.faults.iter().filter(move |(begin, end, _)| *begin < record.answered && event < *end);
            faults.map(|(.., fault)| *fault)
        };
        let restarts =
            |fault: Fault| fault.needs_restart() || matches!(fault, Fault::Membership | Fault::NewToken);
        let restarted = BTreeSet::from_iter(
            since(step).filter(|one| restarts(one.fault)).flat_map(|one| one.members.iter().copied()),
        );
        let is_cut = |from, to| since(record.called).any(|fault| fault.cut.contains(&(from, to)));
        // Some faults make all members weak, also those that they leave alone.
        let is_isolated = |member: usize| {
            since(record.called).any(|fault| {
                let has_cut_link = fault.cut.iter().any(|(from, to)| *from == member || *to == member);
                fault.weak.contains(&member) && (fault.members.contains(&member) || has_cut_link)
            })
        };
        let is_within_reach = |asked: &usize| record.member.is_none_or(|own| !is_cut(own, *asked));
        restarted.iter().copied().filter(is_within_reach).any(|asked| {
            (0..self.members)
                .all(|other| restarted.contains(&other) || is_isolated(other) || is_cut(asked, other))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, fence, serve};
    use super::*;
    use crate::nemesis::{AppliedFault, FaultTarget, ScheduledFault};

    /// Member 1 is isolated from event 3 to event 7.
    fn periods(history: HistoryBuilder) -> IsolationPeriods {
        IsolationPeriods::of(&history.find(&[]).isolate(1).find(&[]).heal(Fault::Partition).find(&[]).build())
    }

    #[test]
    fn isolated_member_is_excused_until_the_group_recovers() {
        let isolation = periods(serve());
        assert!(isolation.may_serve_isolated(Some(1), 4, 4) && isolation.may_serve_isolated(None, 1, 9));
        assert!(!isolation.may_serve_isolated(Some(0), 1, 9), "another member");
        assert!(!isolation.may_serve_isolated(Some(1), 0, 2) && !isolation.may_serve_isolated(Some(1), 8, 9));
    }

    #[test]
    fn member_is_isolated_from_one_that_returns_behind_a_cut_link() {
        let scheduled = |fault| ScheduledFault { fault, target: FaultTarget::One, start_ms: 0, end_ms: 1 };
        let active = [
            AppliedFault { fault: Fault::Pause, members: [0].into(), cut_links: [].into() },
            AppliedFault { fault: Fault::Partition, members: [].into(), cut_links: [(0, 2)].into() },
        ];
        let isolation = IsolationPeriods::of(&History::from_iter([
            Event::fault_started(scheduled(Fault::Partition), &active[1], &active, 3),
            Event::fault_ended(scheduled(Fault::Pause), &active[1..], 3),
        ]));
        let isolated = |at| [0, 1, 2].map(|member| isolation.may_serve_isolated(Some(member), at, at));
        assert_eq!([isolated(0), isolated(1)], [[true, false, false], [true, false, true]]);
    }

    #[test]
    fn in_fence_mode_nothing_is_excused() {
        assert!(!periods(fence()).may_serve_isolated(Some(1), 4, 4));
    }
}
