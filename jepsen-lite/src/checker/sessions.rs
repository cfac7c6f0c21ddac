//! A session key exists for all clients of its slot and at every member from the answer to its creation until
//! its session is closed, and not longer. A locked group may lose it with its SMK. Only for runs with session keys.

use super::{Analysis, Finding};
use crate::edn::Value;
use crate::history::{Function, Operation, OperationOutcome};
use crate::retired_smks::RetiredSmks;
use std::collections::BTreeMap;

pub(super) fn check(analysis: &Analysis<'_>) -> Option<Finding> {
    let created: BTreeMap<i64, usize> = analysis
        .of_function(&Function::SessionCreate)
        .filter(|make| make.outcome == OperationOutcome::Ok)
        .filter_map(|make| Some((make.output.int()?, make.returned?)))
        .collect();
    let session_ends: BTreeMap<i64, Operation> = analysis
        .of_function(&Function::SessionEnd)
        .filter_map(|end| Some((end.arguments.int()?, end)))
        .collect();
    analysis.of_function(&Function::SessionCreate).next()?;
    let affects_members =
        |value: &Value| value.get("members").and_then(Value::list).is_some_and(|list| !list.is_empty());
    let faults: Vec<usize> = analysis
        .nemesis_values(&Function::FaultBegin)
        .into_iter()
        .filter(|(_, value)| affects_members(value))
        .map(|(at, _)| at)
        .collect();
    let mut complaints = Vec::new();
    let (mut uses, mut used_after_fault, mut without_smk) = (0, 0, 0);
    let retired_smks = RetiredSmks::of(analysis.history, &analysis.operations);
    for operation in analysis.of_function(&Function::SessionUse) {
        let Some(id) = operation.arguments.int() else { continue };
        let (end, returned) = (session_ends.get(&id), operation.returned.unwrap_or(usize::MAX));
        let position = analysis.describe_position(operation.called);
        if operation.absent() {
            let existed = created.get(&id).is_some_and(|created| *created < operation.called);
            let is_missing = existed && end.is_none_or(|end| end.called > returned);
            if is_missing && retired_smks.explains(&operation) {
                without_smk += 1;
            } else if is_missing {
                complaints
                    .push(format!("session key {id} was missing at {position}, and its session was open"));
            }
        }
        if operation.outcome != OperationOutcome::Ok {
            continue;
        }
        uses += 1;
        let created = created.get(&id).copied().unwrap_or(usize::MAX);
        used_after_fault +=
            i64::from(faults.iter().any(|fault| created < *fault && *fault < operation.called));
        let closed = end.filter(|end| end.outcome == OperationOutcome::Ok).and_then(|end| end.returned);
        if closed.is_some_and(|closed| closed < operation.called) {
            complaints.push(format!("session key {id} was used at {position}, after its session was closed"));
        }
    }
    let mut finding =
        Finding::requiring_calls(analysis, "sessions", uses, "uses of session keys", complaints);
    finding.numbers = vec![
        ("made", created.len() as i64),
        ("ended", session_ends.len() as i64),
        ("used-after-a-fault", used_after_fault),
        ("smk-retired", without_smk),
    ];
    Some(finding)
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint, correct_run};
    use super::check;
    use crate::edn::Value;
    use crate::history::{EventKind, Function};

    fn with_session() -> HistoryBuilder {
        let mut history = HistoryBuilder::new("serve");
        history.ok(Function::SessionCreate, Value::Text("1.1".into()), Value::Int(7));
        history
    }

    fn use_session_key(history: &mut HistoryBuilder, absent: bool) {
        match absent {
            true => {
                let process = history.call(Function::SessionUse, Value::Int(7));
                history.absent(process, Function::SessionUse, Value::Int(7));
            }
            false => history.ok(Function::SessionUse, Value::Int(7), Value::Int(7)),
        }
    }

    #[test]
    fn session_key_exists_exactly_while_its_session_is_open() {
        for (before, after, complaint) in [
            (false, true, None),
            (true, true, Some("its session was open")),
            (false, false, Some("after its session was closed")),
        ] {
            let mut history = with_session();
            use_session_key(&mut history, false);
            use_session_key(&mut history, before);
            history.ok(Function::SessionEnd, Value::Int(7), Value::Int(7));
            use_session_key(&mut history, after);
            let finding = history.check_with(|analysis| check(analysis).expect("has sessions"));
            match complaint {
                None => assert!(finding.passes(), "{finding:?}"),
                Some(complaint) => assert_complaint(&finding, complaint),
            }
        }
    }

    #[test]
    fn session_key_may_be_lost_only_after_a_ceremony_and_the_restart_of_all_reachable_members() {
        for (events, is_excused) in [
            ("ceremony kill:0 heal new-token:1 heal", true),
            ("ceremony kill:0 heal partition:1", true),
            ("kill:0 heal kill:1 heal", false),
            ("kill:0 heal kill:1 heal ceremony", false),
            ("ceremony kill:0 heal kill:0 heal", false),
            ("ceremony kill:0 heal pause:1 heal", false),
            ("ceremony kill:0 heal partition:1 heal", false),
            ("ceremony partition:1", false),
        ] {
            let mut history = with_session();
            use_session_key(&mut history, false);
            for event in events.split(' ') {
                match event.split_once(':') {
                    Some((fault, member)) => {
                        let members = || Value::numbers([member.parse().expect("is a number")]);
                        let rows =
                            [("fault", Value::keyword(fault)), ("members", members()), ("weak", members())];
                        history.nemesis(Function::FaultBegin, Value::map(rows));
                    }
                    None if event == "heal" => history.nemesis(Function::Recovery, Value::Nil),
                    None => history.nemesis(Function::Ceremony, Value::Nil),
                }
            }
            use_session_key(&mut history, true);
            let finding = history.check_with(|analysis| check(analysis).expect("has sessions"));
            assert_eq!(finding.passes(), is_excused, "{events}: {finding:?}");
        }
    }

    #[test]
    fn session_key_may_exist_or_not_while_its_session_closes() {
        for absent in [false, true] {
            let mut history = with_session();
            use_session_key(&mut history, false);
            let process = history.call(Function::SessionEnd, Value::Int(7));
            use_session_key(&mut history, absent);
            history.end(process, EventKind::Ok, Function::SessionEnd, Value::Int(7));
            let finding = history.check_with(|analysis| check(analysis).expect("has sessions"));
            assert!(finding.passes(), "{finding:?}");
        }
    }

    #[test]
    fn run_must_use_its_session_keys_if_it_creates_any() {
        for each_call in [true, false] {
            let mut history =
                HistoryBuilder::with_requirements("serve", &[("each-call", Value::Bool(each_call))]);
            history.ok(Function::SessionCreate, Value::Text("1.1".into()), Value::Int(7));
            let finding = history.check_with(|analysis| check(analysis).expect("has sessions"));
            // A single seed of many may have no session keys.
            assert_eq!(finding.passes(), !each_call, "{finding:?}");
        }
        let history = correct_run().build();
        assert!(check(&super::Analysis::of(&history).expect("is consistent")).is_none());
    }
}
