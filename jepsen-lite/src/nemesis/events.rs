//! The events for faults and heals, which are the same for all types of runs.

use super::{AppliedFault, ScheduledFault, quorum_state};
use crate::edn::Value;
use crate::history::{Event, Function};
use std::collections::BTreeSet;
use std::time::Duration;

fn numbers(members: &BTreeSet<usize>) -> Value {
    Value::numbers(members.iter().map(|member| *member as i64))
}

/// A fault starts. `active` are all active faults including this one, in a group of `count` members.
pub fn fault_started(
    scheduled: ScheduledFault,
    applied: &AppliedFault,
    active: &[AppliedFault],
    count: usize,
) -> Event {
    let state = quorum_state(active, count);
    let cut_links =
        applied.cut_links.iter().map(|(from, to)| Value::numbers([*from as i64, *to as i64])).collect();
    let value = Value::map([
        ("fault", Value::keyword(scheduled.fault.name())),
        ("shape", Value::keyword(scheduled.target.name())),
        ("members", numbers(&applied.members)),
        ("cut", Value::List(cut_links)),
        ("weak", numbers(&state.maybe_isolated)),
        ("quorum", Value::Bool(state.quorum)),
    ]);
    Event::nemesis(Function::FaultBegin, value)
}

/// A fault ends. That can isolate a member too: the one that returns may lead, and the `others` may separate the two.
pub fn fault_ended(scheduled: ScheduledFault, others: &[AppliedFault], count: usize) -> Event {
    let weak = quorum_state(others, count).maybe_isolated;
    let value = Value::map([("fault", Value::keyword(scheduled.fault.name())), ("weak", numbers(&weak))]);
    Event::nemesis(Function::FaultEnd, value)
}

/// Whether all members were in sync again in time, and if not, why.
pub fn recovery_result(took: Duration, failure: Option<String>) -> Event {
    let took = i64::try_from(took.as_millis()).unwrap_or(i64::MAX);
    let mut rows = vec![
        (Value::keyword("in-time"), Value::Bool(failure.is_none())),
        (Value::keyword("took-ms"), Value::Int(took)),
    ];
    rows.extend(failure.map(|why| (Value::keyword("why"), Value::Text(why))));
    Event::nemesis(Function::Recovery, Value::Map(rows))
}
