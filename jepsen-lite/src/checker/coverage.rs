//! A run must have tested enough to prove something: it must have committed changes under each of its faults, elected
//! primaries, taken a snapshot, and received answers to enough of its operations and to each kind of call. A short seed cannot
//! do all that, so it is asked of many seeds together.

use super::analysis::{Analysis, Finding};
use super::known_writes::shown_rows;
use super::leases::required_lock;
use crate::history::{Event, Process, Record, events};
use crate::nemesis::Fault;
use crate::op::{Condition, Ending, Op, Workload};
use crate::workload::is_imported;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const IMPORT: &str = "create-by-value";
const TENANT_CALLS: &str =
    "Login,Create,Find,Use,Delete,Grant(None),Move,Restore,call with no-grant,call with no-key";
/// Even a real run may lack these.
const RARE_TENANT_CALLS: &str =
    "Read,Purge,Protect(false),call with no-officer,call with no-login,call with protection";
const VALUE_CALLS: &str = "put,conditional put,put with a failed condition,delete,conditional delete,\
                           delete with a failed condition,get,local get,listing,local listing,watch,later page,\
                           transaction,transaction with a failed condition,renewal,lock,write of a holder";
const RARE_VALUE_CALLS: &str = "write of a former holder,end of a lease,expiry";
/// Even a short seed must have these, because its workers try them after the faults.
const LAST_VALUE_CALLS: &str = "put,listing";

/// What a run has done. The numbers of many seeds are added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub operations: usize,
    pub answered: usize,
    pub primaries: usize,
    /// Runs that have taken a snapshot.
    pub snapshots: usize,
    /// Processes that exited by themselves.
    pub ended: usize,
    /// Simulated time, milliseconds.
    pub lived_ms: usize,
    /// Changes of keys that were requested and acknowledged during each fault that left a quorum.
    pub commits: BTreeMap<String, usize>,
    /// The same for values.
    pub value_writes: BTreeMap<String, usize>,
    /// Answered calls, and steps of ceremonies.
    pub calls: BTreeMap<String, usize>,
}

impl Counts {
    pub(super) fn of(run: &Analysis<'_>) -> Self {
        let statuses = || events!(run.history, Event::Status(status) => status).map(|(_, status)| status);
        let primaries = statuses().filter(|status| status.leads()).map(|status| (status.term, status.member));
        let mut counts = Self {
            operations: run.operations.len(),
            answered: run
                .operations
                .iter()
                .filter(|one| one.ending.is_ok() || one.ending == Ending::Absent)
                .count(),
            primaries: BTreeSet::from_iter(primaries).len(),
            snapshots: statuses().any(|status| status.has_snapshot).into(),
            ended: events!(run.history, Event::Exit { .. } => ()).count(),
            ..Self::default()
        };
        let calls =
            run.operations.iter().chain(&run.tenant_calls).chain(&run.value_calls).filter_map(coverage_name);
        let imports =
            run.succeeded(Op::Create).filter(|one| is_imported(&one.tag)).map(|_| IMPORT.to_string());
        let steps = events!(run.history, Event::Ceremony(step) => format!("ceremony {}", step.name));
        for name in calls.chain(imports).chain(steps.map(|(_, name)| name)) {
            *counts.calls.entry(name).or_default() += 1;
        }
        let mut spans = BTreeMap::<Fault, Vec<_>>::new();
        for (begin, fault) in events!(run.history, Event::FaultBegin(one) if one.quorum => one.fault) {
            spans.entry(fault).or_default().push((begin, run.history.end_of_fault(begin, fault)));
        }
        for (fault, spans) in spans {
            let is_within =
                |one: &&Record| spans.iter().any(|(begin, end)| one.called > *begin && one.answered < *end);
            let commits = run.operations.iter().filter(|one| one.op.changes() && one.ending.is_ok());
            counts.commits.insert(fault.name().into(), commits.filter(is_within).count());
            let writes = run.value_calls.iter().filter(|one| matches!(one.ending, Ending::Written(_)));
            counts.value_writes.insert(fault.name().into(), writes.filter(is_within).count());
        }
        counts
    }

    pub fn add(&mut self, other: &Self) {
        self.operations += other.operations;
        self.answered += other.answered;
        self.primaries += other.primaries;
        self.snapshots += other.snapshots;
        self.ended += other.ended;
        self.lived_ms += other.lived_ms;
        let sums = [&mut self.commits, &mut self.value_writes, &mut self.calls];
        for (sum, counts) in sums.into_iter().zip([&other.commits, &other.value_writes, &other.calls]) {
            counts.iter().for_each(|(name, count)| *sum.entry(name.clone()).or_default() += count);
        }
    }

    /// The complaints about those of these calls that were never answered. `names` has commas between them.
    fn missing_calls(&self, prefix: &str, names: &str) -> Vec<String> {
        let missing = names
            .split(',')
            .map(|name| format!("{prefix}{name}"))
            .filter(|name| !self.calls.contains_key(name));
        missing.map(|name| format!("no '{name}' was answered")).collect()
    }

    /// The complaints of a run that demands everything.
    fn missing(&self, workload: Workload, faults: &[Fault]) -> Vec<String> {
        // Faults come first, because a finding lists only its first complaints.
        let mut missing = Vec::new();
        for fault in faults.iter().map(|fault| fault.name()) {
            match self.commits.get(fault) {
                None => missing.push(format!("no fault '{fault}' left a quorum")),
                Some(0) => missing.push(format!("nothing was changed during '{fault}'")),
                Some(_) => {}
            }
            if workload.has_values() && self.value_writes.get(fault) == Some(&0) {
                missing.push(format!("no value was written during '{fault}'"));
            }
        }
        missing.extend(workload.key_ops().iter().flat_map(|op| self.missing_calls("", &op.name())));
        missing.extend(
            self.missing_calls("tenant ", TENANT_CALLS).into_iter().filter(|_| workload.has_tenants()),
        );
        missing
            .extend(self.missing_calls("value ", VALUE_CALLS).into_iter().filter(|_| workload.has_values()));
        missing
    }
}

/// What a call counts as. None if it has shown nothing.
fn coverage_name(record: &Record) -> Option<String> {
    let verb = |content: Option<u64>| if content.is_some() { "put" } else { "delete" };
    let locality = |local: bool| if local { "local " } else { "" };
    let is_fenced = required_lock(record).is_some();
    Some(match (record.process, record.op, &record.ending) {
        _ if record.is_final => return None,
        (Process::Tenants(_), _, Ending::Failed(why)) => format!("tenant call with {why}"),
        (_, Op::WriteValue(content, _), Ending::ConditionFailed(_)) => {
            format!("value {} with a failed condition", verb(content))
        }
        (.., Ending::Unmet(..)) if is_fenced => "value write of a former holder".into(),
        (.., Ending::Unmet(..)) => "value transaction with a failed condition".into(),
        (_, Op::RenewLease | Op::AwaitLock | Op::EndLease, Ending::Absent) => "value expiry".into(),
        (.., ending) if !ending.is_ok() => return None,
        (Process::Client(_), op, _) => op.name(),
        (Process::Tenants(_), op, _) => format!("tenant {}", op.name()),
        (_, Op::Transact { .. }, _) if is_fenced => "value write of a holder".into(),
        (_, Op::Transact { .. }, _) => "value transaction".into(),
        (_, Op::RenewLease, _) => "value renewal".into(),
        (_, Op::EndLease, _) => "value end of a lease".into(),
        (.., Ending::Turn { holds: true, .. }) => "value lock".into(),
        _ if shown_rows(record).is_empty() => return None,
        (_, Op::WriteValue(content, Condition::Always), _) => format!("value {}", verb(content)),
        (_, Op::WriteValue(content, _), _) => format!("value conditional {}", verb(content)),
        (_, Op::GetValue { local }, _) => format!("value {}get", locality(local)),
        (_, Op::ListValues { local }, _) => format!("value {}listing", locality(local)),
        (_, Op::ListPage { at: Some(_), .. }, _) => "value later page".into(),
        (_, Op::Watch { .. }, _) => "value watch".into(),
        _ => return None,
    })
}

pub(super) fn check(run: &Analysis<'_>, counts: &Counts) -> Finding {
    if run.history.group().is_none() {
        return Finding::requiring("coverage", 0, "description of the group", Vec::new());
    }
    let (workload, demands) = (run.group.config.workload, &run.group.demands);
    let Counts { operations, answered, primaries, snapshots, .. } = *counts;
    let percent = (answered * 100).checked_div(operations).unwrap_or(0);
    let mut complaints = Vec::new();
    for (count, what, required) in [
        (answered, "operations were answered", demands.answered),
        (percent, "% of operations were answered", demands.answered_percent),
        (primaries, "primaries were elected", demands.primaries),
    ] {
        complaints.extend((count < required).then(|| format!("{count} {what}, not {required}")));
    }
    complaints.extend((demands.snapshot && snapshots == 0).then(|| "no snapshot was taken".to_string()));
    if demands.everything {
        complaints.extend(counts.missing(workload, &run.group.faults));
    } else if workload.has_values() {
        complaints.extend(counts.missing_calls("value ", LAST_VALUE_CALLS));
    }
    let what = format!("of {operations} operations answered, {primaries} primaries");
    Finding::new("coverage", answered, &what, complaints).with(&[
        ("answered", answered),
        ("answered-percent", percent),
        ("primaries", primaries),
        ("snapshots", snapshots),
        ("commits-under-faults", counts.commits.values().sum()),
    ])
}

/// What this number of seeds should have done together, but did not.
pub fn missing_in_all_seeds(
    counts: &Counts,
    seeds: usize,
    workload: Workload,
    faults: &[Fault],
) -> Vec<String> {
    let mut missing = [counts.missing(workload, faults), counts.missing_calls("", IMPORT)].concat();
    missing.extend(
        counts.missing_calls("tenant ", RARE_TENANT_CALLS).into_iter().filter(|_| workload.has_tenants()),
    );
    missing.extend(
        counts.missing_calls("value ", RARE_VALUE_CALLS).into_iter().filter(|_| workload.has_values()),
    );
    if faults.iter().any(|fault| fault.forces_election()) && counts.primaries <= seeds {
        missing.push(format!(
            "{} primaries in {seeds} seeds: no primary was elected at the end",
            counts.primaries
        ));
    }
    if faults.contains(&Fault::Snapshot) && counts.snapshots == 0 {
        missing.push("no snapshot was taken".into());
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::*;
    use super::*;
    use crate::history::ActiveFault;

    fn demanding(workload: Workload) -> HistoryBuilder {
        run_with(|group| (group.config.workload, group.demands.everything) = (workload, true))
    }

    fn finding(history: HistoryBuilder) -> Finding {
        history.check(|run| check(run, &Counts::of(run)))
    }

    #[test]
    fn run_with_too_few_operations_fails() {
        let history = demanding(Workload::Lives).repeat(9, |it| it.call(on(Op::Use, 1), failed())).create(1);
        finding(history.fault(Fault::Kill).find(&[1]).heal(Fault::Kill))
            .assert_says("2 operations were answered, not 4")
            .assert_says("18 % of operations")
            .assert_says("0 primaries")
            .assert_says("no snapshot")
            .assert_says("nothing was changed during 'kill'");
        assert_eq!(correct_run().check(Counts::of).missing(Workload::Lives, &[Fault::Kill]), [""; 0]);
    }

    #[test]
    fn missing_kinds_of_calls_are_reported() {
        for (workload, call) in [(Workload::Register, "CompareAndSet"), (Workload::Tenants, "tenant Restore")]
        {
            let finding = finding(demanding(workload).create(1));
            finding.assert_says(&format!("no '{call}' was answered"));
            assert!(!finding.complaints.iter().any(|one| one.contains("'Create'")), "{finding:?}");
        }
    }

    #[test]
    fn run_without_calls_about_values_fails() {
        let history = demanding(Workload::Values).fault(Fault::Kill).create(1).heal(Fault::Kill);
        finding(history)
            .assert_says("no 'value put' was answered")
            .assert_says("no value was written during 'kill'");
        finding(run_with(|group| group.config.workload = Workload::Values))
            .assert_says("no 'value put' was answered");
    }

    #[test]
    fn missing_fault_is_reported() {
        let fault = Event::FaultBegin(ActiveFault { quorum: false, ..active(Fault::Kill) });
        finding(demanding(Workload::Lives).event(fault).create(1).heal(Fault::Kill))
            .assert_says("no fault 'kill' left a quorum");
    }
}
