//! A member starts an election only if a majority would vote for it. So an isolated member does not increase
//! the term, and does not depose the primary when it is back.

use super::{Analysis, Finding};
use crate::edn::Value;
use crate::history::{Function, Process};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum increase of the term by an isolated member. Messages that were in transit when it was isolated
/// may still arrive.
const TERM_INCREASE_MAX: i64 = 2;
/// Faults after which the affected members do not respond.
const UNRESPONSIVE_FAULTS: [&str; 4] = ["kill", "pause", "power", "move"];

/// An active fault.
struct ActiveFault {
    name: String,
    /// Members that do not respond.
    unresponsive: BTreeSet<i64>,
    /// Interrupted links, each from the first member to the second.
    cut_links: BTreeSet<(i64, i64)>,
}

impl ActiveFault {
    fn of(value: &Value) -> Option<Self> {
        let name = value.get("fault").and_then(Value::text)?.to_string();
        let members = value.get("members").and_then(Value::ints).unwrap_or_default();
        let unresponsive =
            members.into_iter().filter(|_| UNRESPONSIVE_FAULTS.contains(&name.as_str())).collect();
        let link = |link: &Value| match link.ints()?.as_slice() {
            [from, to] => Some((*from, *to)),
            _ => None,
        };
        let cut_links =
            value.get("cut").and_then(Value::list).unwrap_or_default().iter().filter_map(link).collect();
        Some(Self { name, unresponsive, cut_links })
    }
}

fn is_isolated(faults: &[ActiveFault], member: i64, members: i64) -> bool {
    let is_silent = |other: i64| {
        faults
            .iter()
            .any(|fault| fault.unresponsive.contains(&other) || fault.cut_links.contains(&(other, member)))
    };
    (0..members).filter(|other| *other != member).all(is_silent)
}

pub(super) fn check(analysis: &Analysis<'_>) -> Finding {
    let groups = analysis.nemesis_values(&Function::Group);
    let members = groups.iter().find_map(|(_, value)| value.int_at("members")).unwrap_or_default();
    let mut faults: Vec<ActiveFault> = Vec::new();
    // For each isolated member, the first and the highest term that it has reported since.
    let mut reported_terms: BTreeMap<i64, (i64, i64)> = BTreeMap::new();
    let (mut complaints, mut observations, mut highest_increase) = (Vec::new(), 0, 0);
    let nemesis =
        analysis.history.events.iter().enumerate().filter(|(_, event)| event.process == Process::Nemesis);
    for (at, event) in nemesis {
        match event.function {
            Function::FaultBegin => faults.extend(ActiveFault::of(&event.value)),
            // If two faults of the same kind are active, it is unknown which one ends, so neither is
            // considered.
            Function::FaultEnd => {
                let name = event.value.get("fault").and_then(Value::text).unwrap_or_default();
                faults.retain(|fault| fault.name != name);
            }
            Function::MemberStatus => {
                let (Some(member), Some(term)) = (event.value.int_at("member"), event.value.int_at("term"))
                else {
                    continue;
                };
                if !is_isolated(&faults, member, members) {
                    continue;
                }
                observations += 1;
                let (first, highest) = reported_terms.entry(member).or_insert((term, term));
                let (increase, is_new) = (term - *first, term > *highest);
                *highest = term.max(*highest);
                highest_increase = highest_increase.max(increase);
                if increase > TERM_INCREASE_MAX && is_new {
                    let position = analysis.describe_position(at);
                    complaints.push(format!(
                        "member {member} is isolated, and goes from term {first} to {term}: {position}"
                    ));
                }
            }
            _ => {}
        }
        reported_terms.retain(|member, _| is_isolated(&faults, *member, members));
    }
    let mut finding = Finding::new(
        "no elections by isolated members",
        format!("{observations} observations of isolated members"),
        complaints,
    );
    finding.numbers = vec![("highest-rise", highest_increase)];
    finding
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint, correct_run};
    use super::*;

    fn partition(cut: &[(i64, i64)]) -> Value {
        let cut = cut.iter().map(|(from, to)| Value::numbers([*from, *to])).collect();
        Value::map([("fault", Value::keyword("partition")), ("cut", Value::List(cut))])
    }

    fn check_terms(cut: &[(i64, i64)], terms: &[i64]) -> Finding {
        let mut history = HistoryBuilder::new("serve");
        history.leader_report(1, 2, 0, 0);
        history.nemesis(Function::FaultBegin, partition(cut));
        for term in terms {
            let rows = [("member", Value::Int(1)), ("term", Value::Int(*term)), ("primary", Value::Nil)];
            history.nemesis(Function::MemberStatus, Value::map(rows));
        }
        history.check_with(check)
    }

    #[test]
    fn isolated_member_that_raises_the_term_is_reported() {
        let cut = [(0, 1), (1, 0)];
        assert_complaint(
            &check_terms(&cut, &[2, 3, 4, 5]),
            "member 1 is isolated, and goes from term 2 to 5",
        );
        let finding = check_terms(&cut, &[2, 3, 4]);
        assert!(finding.passes(), "{finding:?}");
        assert_eq!(finding.numbers, [("highest-rise", 2)]);
        assert!(
            check_terms(&[(1, 0)], &[2, 5, 9]).passes(),
            "it still receives messages of the other member"
        );
        assert!(correct_run().check_with(check).passes());
    }

    #[test]
    fn term_learned_after_the_isolation_is_ignored() {
        let mut history = HistoryBuilder::new("serve");
        history.nemesis(Function::FaultBegin, partition(&[(0, 1)]));
        history.leader_report(1, 2, 0, 0);
        history.nemesis(Function::FaultEnd, partition(&[]));
        history.leader_report(1, 9, 0, 0);
        assert!(history.check_with(check).passes());
    }
}
