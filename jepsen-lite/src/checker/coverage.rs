//! A run must have tested enough to prove something: it must have committed changes under each of its faults,
//! elected primaries, taken a snapshot, and received answers to enough of its operations.

use super::{Analysis, Finding};
use crate::edn::Value;
use crate::history::{Function, Operation, OperationOutcome};
use crate::tenants::{RecordedCall, required_calls};
use crate::values::{self, Ending, ValueCall};
use std::collections::BTreeSet;

pub(super) fn check(analysis: &Analysis<'_>) -> Finding {
    let groups = analysis.nemesis_values(&Function::Group);
    let Some((_, group)) = groups.first() else {
        return Finding::requiring_events("coverage", 0, "description of the group", Vec::new());
    };
    let mut complaints = Vec::new();
    let Some(requirements) = group.get("demands") else {
        return Finding::requiring_events("coverage", 0, "demands", Vec::new());
    };
    let required = |key: &str| requirements.int_at(key).unwrap_or(i64::MAX);
    let all = analysis.operations.len() as i64;
    let answers = analysis
        .operations
        .iter()
        .filter(|operation| operation.outcome == OperationOutcome::Ok || operation.absent());
    let answered = answers.count() as i64;
    if answered < required("answered") {
        complaints.push(format!("{answered} operations were answered, not {}", required("answered")));
    }
    let percent = (answered * 100).checked_div(all).unwrap_or(0);
    if percent < required("ok-percent") {
        complaints.push(format!("{percent} % of operations were answered, not {}", required("ok-percent")));
    }
    let is_primary = |value: &&Value| value.get("leads") == Some(&Value::Bool(true));
    let statuses = analysis.nemesis_values(&Function::MemberStatus);
    let primaries: BTreeSet<(Option<i64>, Option<i64>)> = statuses
        .iter()
        .map(|(_, value)| *value)
        .filter(is_primary)
        .map(|value| (value.int_at("term"), value.int_at("member")))
        .collect();
    if (primaries.len() as i64) < required("primaries") {
        complaints.push(format!("{} primaries were elected, not {}", primaries.len(), required("primaries")));
    }
    // Only snapshots taken since the run began are counted.
    let snapshots = statuses.iter().filter_map(|(_, value)| value.int_at("snapshots")).max().unwrap_or(0);
    if requirements.get("snapshot") == Some(&Value::Bool(true)) && snapshots == 0 {
        complaints.push("no snapshot was taken".into());
    }
    let functions =
        requirements.get("functions").filter(|_| analysis.requires_every_call()).and_then(Value::list);
    for function in functions.unwrap_or_default() {
        let Some(name) = function.text() else { continue };
        let is_answered = |operation: &&Operation| {
            operation.outcome == OperationOutcome::Ok && operation.function.name() == name
        };
        if analysis.operations.iter().find(is_answered).is_none() {
            complaints.push(format!("no '{name}' was answered"));
        }
    }
    complaints.extend(missing_tenant_calls(analysis));
    if analysis.has_values() {
        complaints.extend(missing_value_calls(analysis));
    }
    let mut commits = 0;
    for fault in group.get("faults").and_then(Value::list).unwrap_or_default().iter().filter_map(Value::text)
    {
        let count = commits_under(analysis, fault);
        commits += count.unwrap_or(0);
        match count {
            None => complaints.push(format!("no fault '{fault}' left a quorum")),
            Some(0) => complaints.push(format!("nothing was changed during '{fault}'")),
            Some(_) => {}
        }
        if analysis.has_values() && count.is_some() && values_written_under(analysis, fault) == 0 {
            complaints.push(format!("no value was written during '{fault}'"));
        }
    }
    let checked = format!("{answered} of {all} operations answered, {} primaries", primaries.len());
    let mut finding = Finding::new("coverage", checked, complaints);
    finding.numbers = vec![
        ("answered", answered),
        ("answered-percent", percent),
        ("primaries", primaries.len() as i64),
        ("snapshots", snapshots),
        ("commits-under-faults", commits),
    ];
    finding
}

fn missing_tenant_calls(analysis: &Analysis<'_>) -> Vec<String> {
    if !analysis.has_tenants() || !analysis.requires_every_call() {
        return Vec::new();
    }
    let answered: BTreeSet<String> =
        analysis.tenant_calls.iter().filter_map(RecordedCall::coverage_name).collect();
    required_calls(false)
        .filter(|name| !answered.contains(name))
        .map(|name| format!("no '{name}' was answered"))
        .collect()
}

/// Every run has to store and list a value, because its workers try that after the faults.
fn missing_value_calls(analysis: &Analysis<'_>) -> Vec<String> {
    let answered: BTreeSet<String> =
        analysis.value_calls.iter().filter_map(ValueCall::coverage_name).collect();
    let required = if analysis.requires_every_call() {
        &values::REQUIRED_CALLS[..]
    } else {
        &["value put", "value listing"]
    };
    let missing = required.iter().filter(|name| !answered.contains(**name));
    missing.map(|name| format!("no '{name}' was answered")).collect()
}

/// The first and the last event of each fault with this name that left a quorum.
fn spans_with_quorum(analysis: &Analysis<'_>, fault: &str) -> Vec<(usize, usize)> {
    let is_this_fault = |value: &Value| value.get("fault") == Some(&Value::keyword(fault));
    let has_quorum = |value: &Value| value.get("quorum") == Some(&Value::Bool(true));
    let ends = analysis.nemesis_values(&Function::FaultEnd);
    analysis
        .nemesis_values(&Function::FaultBegin)
        .into_iter()
        .filter(|(_, value)| is_this_fault(value) && has_quorum(value))
        .map(|(begin, _)| {
            let end = ends.iter().find(|(at, value)| *at > begin && is_this_fault(value));
            (begin, end.map_or(usize::MAX, |(at, _)| *at))
        })
        .collect()
}

/// The number of changes that were requested and acknowledged during a fault with this name that left a
/// quorum. None if there was no such fault.
pub(crate) fn commits_under(analysis: &Analysis<'_>, fault: &str) -> Option<i64> {
    let spans = spans_with_quorum(analysis, fault);
    let changes = analysis.operations.iter().filter(|operation| {
        let is_change = operation.function.changes();
        let returned = operation.returned.unwrap_or(usize::MAX);
        let within = |(begin, end): &(usize, usize)| operation.called > *begin && returned < *end;
        is_change && operation.outcome == OperationOutcome::Ok && spans.iter().any(within)
    });
    (!spans.is_empty()).then(|| changes.count() as i64)
}

/// The same for puts and deletes of values.
pub(crate) fn values_written_under(analysis: &Analysis<'_>, fault: &str) -> usize {
    let spans = spans_with_quorum(analysis, fault);
    let writes = analysis.value_calls.iter().filter(|call| matches!(call.ending, Ending::Written(_)));
    writes
        .filter(|call| spans.iter().any(|(begin, end)| call.called > *begin && call.answered < *end))
        .count()
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint, correct_run};
    use super::check;
    use crate::edn::Value;
    use crate::history::{EventKind, Function};

    #[test]
    fn run_with_too_few_operations_fails() {
        let mut history = HistoryBuilder::new("serve");
        for _ in 0..9 {
            let process = history.call(Function::Find, Value::Nil);
            history.end(process, EventKind::Fail, Function::Find, Value::Nil);
        }
        history.create(1);
        history.fault("kill", true, &[]);
        history.find(&[1]);
        history.heal("kill", true);
        let finding = history.check_with(check);
        for text in [
            "2 operations were answered, not 4",
            "18 % of operations",
            "0 primaries",
            "no snapshot",
            "nothing was changed during 'kill'",
        ] {
            assert_complaint(&finding, text);
        }
        assert!(correct_run().check_with(check).passes());
    }

    #[test]
    fn missing_client_operation_is_reported() {
        let functions = Value::List(vec![Value::keyword("create"), Value::keyword("cas")]);
        let mut history = HistoryBuilder::with_requirements(
            "serve",
            &[("functions", functions), ("each-call", Value::Bool(true)), ("tenants", Value::Bool(true))],
        );
        history.create(1);
        let finding = history.check_with(check);
        assert_complaint(&finding, "no 'cas' was answered");
        assert_complaint(&finding, "no 'tenant Restore' was answered");
        assert!(!finding.complaints.iter().any(|one| one.contains("'create'")), "{finding:?}");
    }

    #[test]
    fn run_without_calls_about_values_fails() {
        let mut history = HistoryBuilder::with_requirements("serve", &[("values", Value::Bool(true))]);
        history.fault("kill", true, &[]);
        history.create(1);
        history.heal("kill", true);
        let finding = history.check_with(check);
        assert_complaint(&finding, "no 'value put' was answered");
        assert_complaint(&finding, "no value was written during 'kill'");
    }

    #[test]
    fn missing_fault_is_reported() {
        let mut history = HistoryBuilder::new("serve");
        history.fault("kill", false, &[0, 1]);
        history.create(1);
        history.heal("kill", true);
        assert_complaint(&history.check_with(check), "no fault 'kill' left a quorum");
    }
}
