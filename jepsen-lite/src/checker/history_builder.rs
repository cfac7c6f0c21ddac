//! Small histories for the tests of the checkers: a correct one, and the parts of wrong ones.

use super::analysis::{Analysis, Finding};
use super::known_writes::{KnownWrites, with_single_writes};
use crate::history::{
    ActiveFault, Demands, Event, Group, History, ListedKey, Probe, ProbeResult, Process, Status,
};
use crate::nemesis::Fault;
use crate::op::{Call, Condition, Ending, Op, Row, WorkloadConfig};
use std::time::Duration;

#[derive(Clone)]
pub struct HistoryBuilder(Vec<Event>);

/// The beginning of a run with two members.
pub fn run_with(change: impl FnOnce(&mut Group)) -> HistoryBuilder {
    let mut group = Group {
        config: WorkloadConfig { members: 2, ..WorkloadConfig::default() },
        faults: vec![Fault::Kill],
        demands: Demands {
            answered: 4,
            answered_percent: 50,
            primaries: 2,
            snapshot: true,
            ..Demands::default()
        },
        ..Group::default()
    };
    change(&mut group);
    HistoryBuilder(vec![Event::Group(group)])
}

pub fn serve() -> HistoryBuilder {
    run_with(|_| {})
}

pub fn fence() -> HistoryBuilder {
    run_with(|group| group.is_fenced = true)
}

/// A call about a key with the label `a`.
pub fn on(op: Op, key: u64) -> Call {
    Call::new(op, "a", Some(key))
}

pub fn creation(tag: &str) -> Call {
    Call { tag: tag.into(), ..Call::new(Op::Create, "a", None) }
}

pub fn transaction(conditions: &[(&str, Condition)], writes: &[(&str, Option<u64>)]) -> Call {
    Call {
        conditions: conditions.iter().map(|(name, condition)| (name.to_string(), *condition)).collect(),
        writes: writes.iter().map(|(name, content)| (name.to_string(), *content)).collect(),
        ..Call::new(Op::Transact { until_decided: false }, "", None)
    }
}

/// Each row is a name, a revision and a content.
pub fn page(rows: &[(&str, u64, Option<u64>)], revision: u64) -> Ending {
    let rows = rows.iter().map(|&(name, revision, content)| Row { name: name.into(), revision, content });
    Ending::Page { rows: rows.collect(), revision, more: false }
}

pub fn unknown() -> Ending {
    Ending::Unknown(String::new())
}

pub fn failed() -> Ending {
    Ending::Failed(String::new())
}

/// A fault that leaves a quorum, and affects nobody.
pub fn active(fault: Fault) -> ActiveFault {
    ActiveFault {
        fault,
        shape: String::new(),
        members: [].into(),
        cut: [].into(),
        weak: [].into(),
        quorum: true,
    }
}

impl HistoryBuilder {
    pub fn event(mut self, event: Event) -> Self {
        self.0.push(event);
        self
    }

    pub fn repeat(self, times: usize, step: impl Fn(Self) -> Self) -> Self {
        (0..times).fold(self, |history, _| step(history))
    }

    pub fn call_by(self, process: Process, call: Call, ending: Ending) -> Self {
        self.event(Event::Call(process, call)).event(Event::End(process, ending))
    }

    /// A call of a new client.
    pub fn call(self, call: Call, ending: Ending) -> Self {
        self.during(call, ending, |history| history)
    }

    /// The same, with other events between its start and its end.
    pub fn during(self, call: Call, ending: Ending, others: impl FnOnce(Self) -> Self) -> Self {
        let process = Process::Client(self.0.len() as u64);
        others(self.event(Event::Call(process, call))).event(Event::End(process, ending))
    }

    /// An operator's successful call in a tenant.
    pub fn in_tenant(self, op: Op, tenant: u32, keys: &[u64]) -> Self {
        self.call_by(Process::Tenants(0), Call::in_tenant(op, tenant, None), Ending::Keys(keys.into()))
    }

    pub fn create(self, key: u64) -> Self {
        self.call(creation(&format!("t{key}")), Ending::Keys(vec![key]))
    }

    pub fn delete(self, key: u64) -> Self {
        self.call(on(Op::Delete, key), Ending::Done)
    }

    pub fn find(self, keys: &[u64]) -> Self {
        self.call(Call::new(Op::Find, "a", None), Ending::Keys(keys.into()))
    }

    pub fn use_key(self, key: u64) -> Self {
        self.call(on(Op::Use, key), Ending::Done)
    }

    pub fn set(self, key: u64, text: &str, ending: Ending) -> Self {
        self.call(Call { text: text.into(), ..on(Op::Set, key) }, ending)
    }

    pub fn read(self, key: u64, text: &str) -> Self {
        self.call(on(Op::Read, key), Ending::Id { tag: format!("t{key}"), text: text.into() })
    }

    pub fn list(self, member: usize, keys: &[u64]) -> Self {
        let keys = keys.iter().map(|key| ListedKey { key: *key, tag: format!("t{key}"), label: "a".into() });
        self.event(Event::KeyList { member, keys: keys.collect() })
    }

    pub fn output(self, member: usize, key: u64, output: &str) -> Self {
        self.event(Event::KeyOutput { member, key, output: output.into() })
    }

    /// Both members list these keys, and give the same output with them.
    pub fn end_with(self, keys: &[u64]) -> Self {
        let both = |history: Self, key: &u64| history.output(0, *key, "d").output(1, *key, "d");
        keys.iter().fold(self.list(0, keys).list(1, keys), both)
    }

    pub fn status(self, member: usize, term: u64, primary: Option<usize>) -> Self {
        self.event(Event::Status(Status { member, term, primary, ..Status::default() }))
    }

    pub fn probe(self, key: u64, member: usize, in_sync: bool, result: ProbeResult) -> Self {
        self.event(Event::Probe(Probe { member, key, in_sync, result }))
    }

    pub fn fault(self, fault: Fault) -> Self {
        self.event(Event::FaultBegin(active(fault)))
    }

    pub fn isolate(self, member: usize) -> Self {
        self.event(Event::FaultBegin(ActiveFault { weak: [member].into(), ..active(Fault::Partition) }))
    }

    pub fn recovery(self, failure: Option<&str>) -> Self {
        self.event(Event::Recovery { took: Duration::ZERO, failure: failure.map(String::from) })
    }

    pub fn heal(self, fault: Fault) -> Self {
        self.event(Event::FaultEnd { fault, weak: [].into() }).recovery(None)
    }

    pub fn build(self) -> History {
        self.0.into_iter().collect()
    }

    pub fn check<T>(self, checker: impl Fn(&Analysis<'_>) -> T) -> T {
        checker(&Analysis::of(&self.build()).expect("the history is consistent"))
    }
}

/// The finding of a checker of values about these calls. Each takes a millisecond, and so does the pause after it.
pub fn check_values(
    checker: fn(&Analysis<'_>, &KnownWrites<'_>) -> Finding,
    calls: &[(Call, Ending)],
) -> Finding {
    let add = |history: HistoryBuilder, (call, ending)| history.call_by(Process::Values(0), call, ending);
    let history = calls.iter().cloned().fold(serve(), add);
    history.check(|run| checker(run, &KnownWrites::of(&with_single_writes(&run.value_calls))))
}

/// Keys are created, used and deleted, a member is killed, and at the end all members have the same keys.
pub fn correct_run() -> HistoryBuilder {
    let new_primary =
        Status { member: 1, term: 2, primary: Some(1), has_snapshot: true, ..Status::default() };
    let before = serve().status(0, 1, Some(0)).create(1).probe(1, 0, true, ProbeResult::Used);
    let before = before.probe(1, 1, true, ProbeResult::Used).create(2).find(&[1, 2]);
    let during = before.fault(Fault::Kill).create(3).use_key(3).delete(1).event(Event::Status(new_primary));
    during.heal(Fault::Kill).set(2, "x", Ending::Done).read(2, "x").find(&[2, 3]).end_with(&[2, 3])
}

impl Finding {
    #[track_caller]
    pub(super) fn assert_passes(&self) -> &Self {
        assert!(self.passes(), "{self:?}");
        self
    }

    #[track_caller]
    pub(super) fn assert_says(&self, text: &str) -> &Self {
        assert!(
            !self.passes() && self.complaints.iter().any(|one| one.contains(text)),
            "{self:?} lacks '{text}'"
        );
        self
    }
}
