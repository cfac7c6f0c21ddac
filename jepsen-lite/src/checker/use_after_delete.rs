//! A key cannot be used successfully after its deletion was acknowledged. In serve mode an isolated member
//! may still use it, so that time is excluded, but not for a process that has learned of the deletion.

use super::{Analysis, Finding};
use crate::edn::Value;
use crate::history::{Function, OperationOutcome};
use std::collections::BTreeMap;

pub(super) fn check(analysis: &Analysis<'_>) -> Finding {
    let mut complaints = uses_of_known_deletions(analysis);
    let mut count = 0;
    for operation in &analysis.operations {
        let uses = matches!(operation.function, Function::Use | Function::ReadAttribute);
        if !uses || operation.outcome != OperationOutcome::Ok || analysis.isolation.skips_check(operation) {
            continue;
        }
        count += 1;
        let Some(id) = operation.arguments.int() else { continue };
        if let Some(when) = analysis.first_delete_answer(id).filter(|when| *when < operation.called) {
            let (deleted, used) =
                (analysis.describe_position(when), analysis.describe_position(operation.called));
            complaints.push(format!("key {id} was deleted at {deleted} and used at {used}"));
        }
    }
    for (at, probe) in analysis.nemesis_values(&Function::DeletedKeyProbe) {
        let (Some(id), Some(member)) = (probe.int_at("object"), probe.int_at("member")) else { continue };
        let Some(when) = analysis.first_delete_answer(id) else { continue };
        count += 1;
        let excused = analysis.isolation.may_serve_isolated(usize::try_from(member).ok(), when, at);
        if probe.get("result") == Some(&Value::keyword("ok")) && !excused {
            let (deleted, used) = (analysis.describe_position(when), analysis.describe_position(at));
            complaints
                .push(format!("key {id} was deleted at {deleted}, and member {member} used it at {used}"));
        }
    }
    Finding::requiring_events("no use after delete", count, "uses", complaints)
}

/// A process neither uses nor finds a key that it has deleted, or for which it got "no such key".
fn uses_of_known_deletions(analysis: &Analysis<'_>) -> Vec<String> {
    let (mut learned, mut complaints) = (BTreeMap::new(), Vec::new());
    for operation in &analysis.operations {
        let (process, is_ok) = (operation.process, operation.outcome == OperationOutcome::Ok);
        let named = operation.arguments.int();
        let used = match operation.function {
            Function::Use | Function::ReadAttribute if is_ok => Vec::from_iter(named),
            Function::Find if is_ok => operation.output.ints().unwrap_or_default(),
            Function::Use | Function::ReadAttribute | Function::Delete if is_ok || operation.absent() => {
                learned.extend(named.map(|id| ((process, id), operation.called)));
                continue;
            }
            _ => continue,
        };
        for id in used {
            if let Some(when) = learned.get(&(process, id)) {
                let [when, used] = [*when, operation.called].map(|at| analysis.describe_position(at));
                complaints.push(format!(
                    "process {process} learned at {when} that key {id} is gone, and had it at {used}"
                ));
            }
        }
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint, correct_run};
    use super::{Function, Value, check};
    use crate::history::EventKind;

    fn run_with_partition(mode: &str) -> HistoryBuilder {
        let mut history = HistoryBuilder::new(mode);
        history.create(1);
        history.fault("partition", true, &[1]);
        history.delete(1);
        history.use_key(1);
        history.heal("partition", true);
        history.create(2);
        history.use_key(2);
        history
    }

    #[test]
    fn member_that_still_uses_a_deleted_key_is_reported() {
        let check_probe = |mode, result| {
            let mut history = HistoryBuilder::new(mode);
            history.create(1);
            history.use_key(1);
            history.fault("partition", true, &[1]);
            history.delete(1);
            history.probe_deleted(1, 1, result);
            history.heal("partition", true);
            history.check_with(check)
        };
        assert_complaint(&check_probe("fence", "ok"), "and member 1 used it");
        assert!(check_probe("fence", "absent").passes() && check_probe("fence", "silent").passes());
        assert!(check_probe("serve", "ok").passes(), "it was isolated");
    }

    #[test]
    fn isolation_does_not_excuse_a_process_that_knows_of_the_deletion() {
        for function in [Function::Delete, Function::Use] {
            let mut history = run_with_partition("serve");
            history.fault("partition", true, &[1]);
            let process = history.call(function.clone(), Value::Int(2));
            match function {
                Function::Delete => history.end(process, EventKind::Ok, function, Value::Int(2)),
                _ => history.absent(process, function, Value::Int(2)),
            }
            for kind in [EventKind::Invoke, EventKind::Ok] {
                history.end(process, kind, Function::Use, Value::Int(2));
            }
            assert_complaint(&history.check_with(check), "that key 2 is gone");
        }
    }

    #[test]
    fn client_use_of_a_deleted_key_is_reported() {
        assert_complaint(&run_with_partition("fence").check_with(check), "key 1 was deleted");
        let finding = run_with_partition("serve").check_with(check);
        assert!(finding.passes(), "a member was isolated: {finding:?}");
        let mut later_use = run_with_partition("serve");
        later_use.use_key(1);
        assert_complaint(&later_use.check_with(check), "key 1 was deleted");
        assert!(correct_run().check_with(check).passes());
    }
}
