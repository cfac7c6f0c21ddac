//! Linearizability for each key. The result `unknown` does not pass.

use super::Finding;
use crate::history::{History, HistoryError};
use crate::linearizability::{LinearizabilityResult, check_linearizability, describe_event};
use crate::wgl::Verdict;

/// The result, and the corresponding finding.
///
/// # Errors
/// The history is inconsistent.
pub(super) fn check(
    history: &History,
    budget: u64,
) -> Result<(LinearizabilityResult, Finding), HistoryError> {
    let result = check_linearizability(history, budget)?;
    let mut complaints = Vec::new();
    match result.verdict {
        Verdict::Linearizable => {}
        Verdict::Unknown => complaints.push(format!("unknown: more than {budget} steps")),
        Verdict::NotLinearizable => complaints.extend(result.counterexample.as_ref().map(|counterexample| {
            let key = counterexample.key.as_deref().unwrap_or("the register");
            let end = history.events.get(counterexample.to).map(describe_event).unwrap_or_default();
            format!("'{key}': no order explains event {}: {end}", counterexample.to)
        })),
    }
    let what = format!("checked {} operations", result.operations);
    let mut finding = Finding::requiring_events("linearizable", result.checked, &what, complaints);
    finding.numbers = vec![
        ("keys", i64::try_from(result.keys).unwrap_or(i64::MAX)),
        ("steps", i64::try_from(result.steps).unwrap_or(i64::MAX)),
    ];
    Ok((result, finding))
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint, correct_run};
    use super::*;
    use crate::edn::Value;
    use crate::history::Function;

    #[test]
    fn search_that_misses_an_acknowledged_key_fails() {
        let mut history = HistoryBuilder::new("serve");
        history.create(1);
        history.find(&[]);
        let (result, finding) = check(&history.build(), 1000).expect("is checked");
        assert_eq!(result.verdict, Verdict::NotLinearizable);
        assert_complaint(&finding, "ok find a []");
    }

    #[test]
    fn unknown_result_does_not_pass() {
        let mut history = HistoryBuilder::new("serve");
        let calls: Vec<(u64, i64)> =
            (0..12).map(|id| (history.call(Function::Create, Value::Text(format!("t{id}"))), id)).collect();
        for (process, id) in calls {
            history.end(process, crate::history::EventKind::Ok, Function::Create, Value::Int(id));
        }
        history.find(&[99]);
        let history = history.build();
        let (result, finding) = check(&history, 100).expect("is checked");
        assert_eq!(result.verdict, Verdict::Unknown);
        assert_complaint(&finding, "unknown");
    }

    #[test]
    fn unacknowledged_key_may_exist_or_not() {
        for found in [&[][..], &[7]] {
            let mut history = HistoryBuilder::new("serve");
            history.unanswered(Function::Create, Value::Text("t7".into()));
            history.find(found);
            let (_, finding) = check(&history.build(), 1000).expect("is checked");
            assert!(finding.passes(), "{finding:?}");
        }
        let (_, finding) = check(&correct_run().build(), 1000).expect("is checked");
        assert!(finding.passes(), "{finding:?}");
    }

    #[test]
    fn fence_mode_forbids_use_of_a_key_that_a_search_missed() {
        for (found, passes) in [(&[1, 2][..], true), (&[2], false)] {
            let mut history = HistoryBuilder::new("fence");
            history.create(1);
            history.create(2);
            let delete = history.call(Function::Delete, Value::Int(1));
            history.find(found);
            history.use_key(1);
            history.end(delete, crate::history::EventKind::Ok, Function::Delete, Value::Int(1));
            let (_, finding) = check(&history.build(), 1000).expect("is checked");
            assert_eq!(finding.passes(), passes, "{found:?}: {finding:?}");
        }
    }

    #[test]
    fn each_key_is_checked_with_its_own_model() {
        for (read, used, verdict) in [
            (2, false, Verdict::Linearizable),
            (1, false, Verdict::NotLinearizable),
            (2, true, Verdict::NotLinearizable),
        ] {
            let mut history = correct_run();
            history.set_key("register-9");
            history.ok(Function::Write, Value::Int(1), Value::Int(1));
            history.ok(Function::Cas, Value::numbers([1, 2]), Value::numbers([1, 2]));
            let differs = history.call(Function::Cas, Value::numbers([1, 3]));
            history.end(differs, crate::history::EventKind::Fail, Function::Cas, Value::numbers([1, 3]));
            history.ok(Function::Read, Value::Nil, Value::Int(read));
            history.set_key("session-any-0");
            history.ok(Function::SessionCreate, Value::Text("1.1".into()), Value::Int(7));
            history.ok(Function::SessionUse, Value::Int(7), Value::Int(7));
            history.ok(Function::SessionEnd, Value::Int(7), Value::Int(7));
            if used {
                history.ok(Function::SessionUse, Value::Int(7), Value::Int(7));
            }
            let (result, _) = check(&history.build(), 1000).expect("is checked");
            assert_eq!(result.verdict, verdict, "{read} {used}");
        }
    }

    #[test]
    fn stale_reads_of_isolated_members_pass_only_in_serve_mode() {
        for (mode, found, passes) in
            [("serve", &[1][..], true), ("serve", &[], false), ("fence", &[1], false)]
        {
            let mut history = HistoryBuilder::new(mode);
            history.create(1);
            history.create(2);
            history.fault("partition", true, &[1]);
            history.find(found);
            history.heal("partition", true);
            let (_, finding) = check(&history.build(), 1000).expect("is checked");
            assert_eq!(finding.passes(), passes, "{mode}: {finding:?}");
        }
    }
}
