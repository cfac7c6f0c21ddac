//! For each name, the writes, the failed conditions, and the linearizable gets and listings fit into one order, in which
//! the revisions grow. That holds also while isolated members serve.

use super::writes::{KnownWrites, complaint};
use crate::checker::{Analysis, Finding};
use crate::limits;
use crate::model::{NamedValue, ValueOp};
use crate::values::{Call, Condition, Ending, ValueCall};
use crate::wgl::{Resumable, Search, Timed, Verdict, run_round_robin};
use std::collections::BTreeMap;

/// What a call is for each name. A listing reads several.
fn operations<'a>(call: &'a ValueCall, writes: &'a KnownWrites<'_>) -> Vec<(&'a String, ValueOp)> {
    match call.call {
        Call::Write { ref name, content, condition } => {
            let write = |revision| ValueOp::Write { content, revision, condition };
            let op = match call.ending {
                Ending::Written(revision) => write(Some(revision)),
                Ending::Unknown(_) => {
                    write(content.and_then(|number| writes.revisions.get(&number).copied()))
                }
                Ending::ConditionFailed(current) => ValueOp::ConditionFailed(condition, current),
                Ending::Found(_) if condition == Condition::Always => ValueOp::Read(None),
                // A conditional delete of an absent value has to fail, so this is impossible in every state.
                Ending::Found(_) => ValueOp::ConditionFailed(Condition::Always, None),
                _ => return Vec::new(),
            };
            vec![(name, op)]
        }
        Call::Get { local: false, .. } | Call::List { local: false, .. } => {
            let read = writes.read_by(call).into_iter();
            read.map(|(name, _, row)| (name, ValueOp::Read(row.and_then(|row| row.content)))).collect()
        }
        _ => Vec::new(),
    }
}

pub(super) fn check(analysis: &Analysis<'_>, writes: &KnownWrites<'_>, budget: u64) -> Finding {
    let mut names: BTreeMap<&String, Vec<Timed<ValueOp>>> = BTreeMap::new();
    for call in &analysis.value_calls {
        let (called, returned) = (call.called, Some(call.answered).filter(|at| *at != usize::MAX));
        for (name, op) in operations(call, writes) {
            names.entry(name).or_default().push(Timed { op, called, returned });
        }
    }
    let answered = names.values().flatten().filter(|timed| timed.returned.is_some()).count();
    let searches =
        names.into_values().map(|ops| Box::new(Search::new(NamedValue, ops)) as Box<dyn Resumable>);
    let result = run_round_robin(searches.collect(), budget, limits::CACHE_MAX_BYTES);
    let failed = result.violation.map(|violation| violation.called);
    let complaints = match analysis.value_calls.iter().find(|call| Some(call.called) == failed) {
        Some(call) => vec![complaint(analysis, call, &format!("fits into no order: {:?}", call.ending))],
        None if result.verdict == Verdict::Linearizable => Vec::new(),
        None => vec![format!("unknown: more than {budget} steps")],
    };
    Finding::requiring_events("values are linearizable", answered, "operations on values", complaints)
}
