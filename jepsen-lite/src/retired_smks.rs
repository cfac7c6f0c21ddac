//! When a session key of a locked group may be lost (docs/how-to/locked-groups.md). A rotation of the locked SMK leaves an
//! idle key under the old one, which each member keeps only until it restarts.

use crate::edn::Value;
use crate::history::{Function, History, Operation, OperationOutcome};
use crate::nemesis::Fault;
use std::collections::{BTreeMap, BTreeSet};

/// A fault, from its event to the one after which all members were in sync again.
#[derive(Debug)]
struct FaultPeriod {
    begin: usize,
    end: usize,
    restarted: Vec<i64>,
    isolated: Vec<i64>,
    cut_links: Vec<Vec<i64>>,
}

/// The events that can take the SMK of a session key away.
#[derive(Debug)]
pub struct RetiredSmks {
    members: i64,
    /// The event that asked for each session key.
    creations: BTreeMap<i64, usize>,
    /// Any step counts, because a rotation whose answer was not awaited has no event.
    ceremony_steps: BTreeSet<usize>,
    faults: Vec<FaultPeriod>,
}

impl RetiredSmks {
    /// Collects them from a history and its operations.
    pub fn of(history: &History, operations: &[Operation]) -> Self {
        let positions = |function| BTreeSet::from_iter(history.nemesis_events(&function).map(|(at, _)| at));
        let recoveries = positions(Function::Recovery);
        let faults = history.nemesis_events(&Function::FaultBegin).map(|(begin, event)| {
            let list = |name| event.value.get(name).and_then(Value::ints).unwrap_or_default();
            let is_named = |fault: &&Fault| event.value.get("fault") == Some(&Value::keyword(fault.name()));
            let restarts = Fault::ALL.iter().find(is_named).is_some_and(|fault| {
                fault.needs_restart() || matches!(fault, Fault::Membership | Fault::NewToken)
            });
            let cut = event.value.get("cut").and_then(Value::list).unwrap_or_default();
            let cut_links = Vec::from_iter(cut.iter().filter_map(Value::ints));
            // Some faults make all members weak, also those that they leave alone.
            let affected = [list("members"), cut_links.concat()].concat();
            FaultPeriod {
                begin,
                end: recoveries.range(begin..).next().copied().unwrap_or(usize::MAX),
                restarted: if restarts { list("members") } else { Vec::new() },
                isolated: list("weak").into_iter().filter(|member| affected.contains(member)).collect(),
                cut_links,
            }
        });
        let creations = operations
            .iter()
            .filter(|one| one.function == Function::SessionCreate && one.outcome == OperationOutcome::Ok)
            .filter_map(|one| Some((one.output.int()?, one.called)));
        let mut groups = history.nemesis_events(&Function::Group);
        Self {
            members: groups.find_map(|(_, group)| group.value.get("members")?.int()).unwrap_or_default(),
            creations: creations.collect(),
            ceremony_steps: positions(Function::Ceremony),
            faults: faults.collect(),
        }
    }

    /// True for a use that has found no session key, if a ceremony has followed the key's creation, and each member
    /// has restarted since that ceremony or is out of reach.
    pub fn explains(&self, operation: &Operation) -> bool {
        let is_missing = operation.function == Function::SessionUse && operation.absent();
        let created =
            operation.arguments.int().filter(|_| is_missing).and_then(|key| self.creations.get(&key));
        let step = created.and_then(|created| self.ceremony_steps.range(created..).next().copied());
        let Some((step, returned)) = step.zip(operation.returned).filter(|(step, returned)| step < returned)
        else {
            return false;
        };
        let since = |event| self.faults.iter().filter(move |one| one.begin < returned && event < one.end);
        let restarted = BTreeSet::from_iter(since(step).flat_map(|fault| fault.restarted.iter().copied()));
        let is_cut = |from: i64, to: i64| {
            since(operation.called).any(|fault| fault.cut_links.iter().any(|link| *link == [from, to]))
        };
        let is_isolated = |member: i64| since(operation.called).any(|fault| fault.isolated.contains(&member));
        let is_within_reach = |asked: &i64| operation.member.is_none_or(|own| !is_cut(own as i64, *asked));
        restarted.iter().copied().filter(is_within_reach).any(|asked| {
            (0..self.members)
                .all(|other| restarted.contains(&other) || is_isolated(other) || is_cut(asked, other))
        })
    }
}
