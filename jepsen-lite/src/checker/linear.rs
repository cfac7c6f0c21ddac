//! The calls of clients about each label and each register fit into one order. The verdict `unknown` does not pass.

use super::analysis::{Analysis, Finding, by_name};
use crate::history::{History, Record};
use crate::limits;
use crate::model::{Fact, Keyraft};
use crate::op::Op;
use crate::texts::{Kv, KvOp};
use crate::wgl::{Resumable, Search, SearchResult, Timed, Verdict, run_round_robin};

#[derive(Clone, Debug)]
pub struct LinearizabilityResult {
    /// The worst result of all names.
    pub verdict: Verdict,
    pub operations: usize,
    /// The operations that provide information.
    pub checked: usize,
    pub names: usize,
    pub steps: u64,
    /// The call whose end is the first event of its name that no order explains. Other names may fail too.
    pub counterexample: Option<Record>,
}

impl LinearizabilityResult {
    pub(super) fn finding(&self, budget: u64) -> Finding {
        let what = format!("checked {} operations", self.operations);
        Finding::requiring(
            "linearizable",
            self.checked,
            &what,
            complaints(self.verdict, self.counterexample.as_ref(), budget),
        )
        .with(&[("keys", self.names), ("steps", self.steps as usize)])
    }
}

pub(super) fn complaints(verdict: Verdict, counterexample: Option<&Record>, budget: u64) -> Vec<String> {
    match counterexample {
        Some(record) => vec![format!("no order explains event {}: {record}", record.answered)],
        None if verdict == Verdict::Linearizable => Vec::new(),
        None => vec![format!("unknown: more than {budget} steps")],
    }
}

pub(super) fn timed<O>(record: &Record, op: O) -> Timed<O> {
    Timed { op, called: record.called, returned: Some(record.answered).filter(|at| *at != usize::MAX) }
}

/// Checks a history, until the search for one of its names fails or all have ended. An error says why it is inconsistent.
pub fn check_linearizability(history: &History, budget: u64) -> Result<LinearizabilityResult, String> {
    search(&Analysis::of(history)?, budget)
}

pub(super) fn search(run: &Analysis<'_>, budget: u64) -> Result<LinearizabilityResult, String> {
    if run.operations.is_empty() {
        return Err("the history contains no operations of clients".into());
    }
    let is_checked =
        |record: &&Record| !run.retired_smks.explains(record) && !run.isolation.skips_check(record);
    let names = by_name(run.operations.iter().filter(is_checked));
    let (mut searches, mut checked) = (Vec::<Box<dyn Resumable>>::new(), 0);
    for records in names.values() {
        if matches!(records[0].op, Op::GetText | Op::PutText | Op::AppendText) {
            let ops = convert(records, KvOp::of)?;
            checked += ops.len();
            searches.push(Box::new(Search::new(Kv::new(ops.iter().map(|timed| &timed.op)), ops)));
        } else {
            let facts =
                convert(records, |record| Fact::of(record, run.group.is_fenced, run.key_created_by(record)))?;
            checked += facts.len();
            searches.push(Box::new(Search::new(Keyraft, facts)));
        }
    }
    let SearchResult { verdict, steps, violation } =
        run_round_robin(searches, budget, limits::CACHE_MAX_BYTES);
    let counterexample =
        violation.and_then(|at| run.operations.iter().find(|one| one.called == at.called)).cloned();
    Ok(LinearizabilityResult {
        verdict,
        operations: run.operations.len(),
        checked,
        names: names.len(),
        steps,
        counterexample,
    })
}

fn convert<O>(
    records: &[&Record],
    of: impl Fn(&Record) -> Result<Option<O>, String>,
) -> Result<Vec<Timed<O>>, String> {
    let mut ops = Vec::new();
    for record in records {
        let op = of(record).map_err(|why| format!("line {}: {why}", record.called + 1))?;
        ops.extend(op.map(|op| timed(record, op)));
    }
    Ok(ops)
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::*;
    use super::*;
    use crate::history::{Event, Process};
    use crate::nemesis::Fault;
    use crate::op::{Call, Ending};

    fn check(history: HistoryBuilder) -> Finding {
        check_linearizability(&history.build(), 1000).expect("is checked").finding(1000)
    }

    #[test]
    fn search_that_misses_an_acknowledged_key_fails() {
        check(serve().create(1).find(&[])).assert_says("Find 'a' -> Keys([])");
    }

    #[test]
    fn unknown_result_does_not_pass() {
        let calls = (100..112).map(|key| Event::Call(Process::Client(key), creation(&format!("t{key}"))));
        let ends = (100..112).map(|key| Event::End(Process::Client(key), Ending::Keys(vec![key])));
        check(calls.chain(ends).fold(serve(), HistoryBuilder::event).find(&[99])).assert_says("unknown");
    }

    #[test]
    fn unacknowledged_key_may_exist_or_not() {
        for found in [&[][..], &[7]] {
            check(serve().call(creation("t7"), unknown()).find(found)).assert_passes();
        }
    }

    #[test]
    fn fence_mode_forbids_use_of_a_key_that_a_search_missed() {
        for (found, passes) in [(&[1, 2][..], true), (&[2], false)] {
            let history = fence()
                .create(1)
                .create(2)
                .during(on(Op::Delete, 1), Ending::Done, |it| it.find(found).use_key(1));
            assert_eq!(check(history).passes(), passes, "{found:?}");
        }
    }

    #[test]
    fn registers_and_session_keys_are_ordered_too() {
        let (register, session) =
            (|op| Call::new(op, "register-9", Some(9)), |op| Call::new(op, "session-0", Some(7)));
        for (read, later_uses, passes) in [(2, 0, true), (1, 0, false), (2, 1, false)] {
            let history = correct_run()
                .call(register(Op::WriteRegister(1)), Ending::Done)
                .call(register(Op::CompareAndSet(1, 2)), Ending::Done)
                .call(register(Op::CompareAndSet(1, 3)), Ending::ConditionFailed(None))
                .call(register(Op::ReadRegister), Ending::Number(Some(read)))
                .call(session(Op::SessionCreate), Ending::Keys(vec![7]))
                .call(session(Op::SessionUse), Ending::Done)
                .call(session(Op::SessionEnd), Ending::Done)
                .repeat(later_uses, |it| it.call(session(Op::SessionUse), Ending::Done));
            let verdict = check_linearizability(&history.build(), 1000).expect("is checked").verdict;
            assert_eq!(verdict, if passes { Verdict::Linearizable } else { Verdict::NotLinearizable });
        }
    }

    #[test]
    fn stale_reads_of_isolated_members_pass_only_in_serve_mode() {
        for (history, found, passes) in
            [(serve(), &[1][..], true), (serve(), &[], false), (fence(), &[1], false)]
        {
            let finding = check(history.create(1).create(2).isolate(1).find(found).heal(Fault::Partition));
            assert_eq!(finding.passes(), passes, "{finding:?}");
        }
    }

    #[test]
    fn answer_of_another_kind_of_call_is_an_error() {
        let history = serve().call(Call::new(Op::Find, "a", None), Ending::Number(None)).build();
        assert!(check_linearizability(&history, 1000).is_err_and(|why| why.starts_with("line 2: ")));
    }
}
