//! Periods with weaker guarantees for reads. In serve mode, a member without a quorum answers from its own
//! state and reports this only in its log. Reads at such a member, or at an unknown member during that time,
//! are not checked, except for a search that finds nothing. In fence mode everything is checked.

use crate::edn::Value;
use crate::history::{Function, History, Operation, OperationOutcome};
use std::collections::BTreeSet;

/// The behaviour of members without a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// They serve.
    Serve,
    /// They do not serve.
    Fence,
}

impl Mode {
    /// Its name in the group's option.
    pub fn name(self) -> &'static str {
        match self {
            Self::Serve => "serve",
            Self::Fence => "fence",
        }
    }
}

/// The periods in which members may have been isolated.
#[derive(Clone, Debug)]
pub struct IsolationPeriods {
    fenced: bool,
    /// From the start or the end of a fault to the event after which all members were in sync again, with the isolated
    /// members.
    spans: Vec<(usize, usize, BTreeSet<usize>)>,
}

impl IsolationPeriods {
    /// Derives the periods from the nemesis' events.
    pub fn of(history: &History) -> Self {
        let fenced = history
            .nemesis_events(&Function::Group)
            .any(|(_, event)| event.value.get("mode") == Some(&Value::keyword(Mode::Fence.name())));
        let recoveries: Vec<usize> = history
            .nemesis_events(&Function::Recovery)
            .filter(|(_, event)| event.value.get("in-time") == Some(&Value::Bool(true)))
            .map(|(at, _)| at)
            .collect();
        let spans = history
            .nemesis_events(&Function::FaultBegin)
            .chain(history.nemesis_events(&Function::FaultEnd))
            .filter_map(|(at, event)| {
                let members = event.value.get("weak").and_then(Value::ints).unwrap_or_default();
                let members: BTreeSet<usize> =
                    members.iter().filter_map(|m| usize::try_from(*m).ok()).collect();
                let end = recoveries.iter().find(|recovered| **recovered > at).copied().unwrap_or(usize::MAX);
                (!members.is_empty()).then_some((at, end, members))
            })
            .collect();
        Self { fenced, spans }
    }

    /// True if members without a quorum do not serve.
    pub fn fenced(&self) -> bool {
        self.fenced
    }

    /// True if the member, or any member if None, may have answered while it was isolated during these
    /// events.
    pub fn may_serve_isolated(&self, member: Option<usize>, from: usize, to: usize) -> bool {
        !self.fenced && self.is_isolated(member, from, to)
    }

    /// True if the member may have been isolated at this event, and must not answer.
    pub fn must_not_answer(&self, member: Option<usize>, at: usize) -> bool {
        self.fenced && self.is_isolated(member, at, at)
    }

    /// True if the member, or any member if None, may have been isolated during these events.
    fn is_isolated(&self, member: Option<usize>, from: usize, to: usize) -> bool {
        self.spans.iter().any(|(begin, end, members)| {
            *begin <= to && from <= *end && member.is_none_or(|member| members.contains(&member))
        })
    }

    /// True if the result of a read is not checked. Changes are always checked.
    pub fn skips_check(&self, operation: &Operation) -> bool {
        let reads = matches!(
            operation.function,
            Function::Find | Function::Use | Function::ReadAttribute | Function::Read
        );
        let to = operation.returned.unwrap_or(usize::MAX);
        // Without a quorum, a search for a label that no object has is an error.
        let finds_nothing = operation.function == Function::Find
            && operation.outcome == OperationOutcome::Ok
            && operation.output.list().is_some_and(<[Value]>::is_empty);
        reads && !finds_nothing && self.may_serve_isolated(operation.member, operation.called, to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Event, EventKind, Process};
    use crate::nemesis::{AppliedFault, Fault, FaultTarget, ScheduledFault, events};

    fn history(mode: Mode) -> History {
        let fault = Value::map([("fault", Value::keyword("partition")), ("weak", Value::numbers([1]))]);
        let recovered = Value::map([("in-time", Value::Bool(true))]);
        let client = |function| Event { process: Process::Client(0), ..Event::nemesis(function, Value::Nil) };
        History::new(vec![
            Event::nemesis(Function::Group, Value::map([("mode", Value::keyword(mode.name()))])),
            client(Function::Find),
            Event::nemesis(Function::FaultBegin, fault),
            client(Function::Find),
            Event::nemesis(Function::Recovery, recovered),
            Event { kind: EventKind::Ok, ..client(Function::Find) },
        ])
    }

    #[test]
    fn isolated_member_is_excused_until_the_group_recovers() {
        let isolation = IsolationPeriods::of(&history(Mode::Serve));
        assert!(isolation.may_serve_isolated(Some(1), 3, 3) && isolation.may_serve_isolated(None, 1, 5));
        assert!(!isolation.may_serve_isolated(Some(0), 1, 5), "another member");
        assert!(
            !isolation.may_serve_isolated(Some(1), 0, 1) && !isolation.may_serve_isolated(Some(1), 5, 9),
            "another time"
        );
    }

    #[test]
    fn member_is_isolated_from_one_that_returns_behind_a_cut_link() {
        let scheduled = |fault| ScheduledFault { fault, target: FaultTarget::One, start_ms: 0, end_ms: 1 };
        let active = [
            AppliedFault { fault: Fault::Pause, members: [0].into(), cut_links: [].into() },
            AppliedFault { fault: Fault::Partition, members: [].into(), cut_links: [(0, 2)].into() },
        ];
        let isolation = IsolationPeriods::of(&History::new(vec![
            events::fault_started(scheduled(Fault::Partition), &active[1], &active, 3),
            events::fault_ended(scheduled(Fault::Pause), &active[1..], 3),
        ]));
        let isolated = |at| [0, 1, 2].map(|member| isolation.may_serve_isolated(Some(member), at, at));
        assert_eq!([isolated(0), isolated(1)], [[true, false, false], [true, false, true]]);
    }

    #[test]
    fn in_fence_mode_nothing_is_excused() {
        assert!(!IsolationPeriods::of(&history(Mode::Fence)).may_serve_isolated(Some(1), 3, 3));
    }
}
