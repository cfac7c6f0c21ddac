//! Small histories for the tests of the checkers: a correct one, and changes that make it wrong.

use super::{Analysis, Finding};
use crate::edn::Value;
use crate::history::{ABSENT, Event, EventKind, Function, History, Process, worker_event};
use crate::tenants::{Action, Ending, TenantCall};
use crate::values;

/// A sequence of events.
pub struct HistoryBuilder {
    events: Vec<Event>,
    key: String,
    next_process: u64,
}

impl HistoryBuilder {
    /// Starts with the event that describes the group.
    pub fn new(mode: &str) -> Self {
        Self::with_requirements(mode, &[])
    }

    /// The same, with further requirements of the run.
    pub fn with_requirements(mode: &str, more: &[(&str, Value)]) -> Self {
        let mut history = Self { events: Vec::new(), key: "a".into(), next_process: 0 };
        let requirements = [
            ("answered", Value::Int(4)),
            ("ok-percent", Value::Int(50)),
            ("primaries", Value::Int(2)),
            ("snapshot", Value::Bool(true)),
        ];
        let requirements = requirements.into_iter().chain(more.iter().cloned());
        let requirements =
            Value::Map(requirements.map(|(name, value)| (Value::keyword(name), value)).collect());
        history.nemesis(
            Function::Group,
            Value::map([
                ("mode", Value::keyword(mode)),
                ("members", Value::Int(2)),
                ("faults", Value::List(vec![Value::keyword("kill")])),
                ("demands", requirements),
            ]),
        );
        history
    }

    /// The history of a run that can inspect tokens.
    pub fn with_token_inspection() -> Self {
        let mut history = Self { events: Vec::new(), key: "a".into(), next_process: 0 };
        let group =
            [("mode", Value::keyword("serve")), ("members", Value::Int(2)), ("tokens", Value::Bool(true))];
        history.nemesis(Function::Group, Value::map(group));
        history
    }

    /// Records the keys in a member's token at the end.
    pub fn token_keys(&mut self, member: i64, ids: &[i64]) {
        let objects = Value::numbers(ids.iter().copied());
        self.nemesis(Function::TokenKeys, Value::map([("member", Value::Int(member)), ("objects", objects)]));
    }

    /// Records the use of a key at a member just after its deletion.
    pub fn probe_deleted(&mut self, id: i64, member: i64, result: &str) {
        let rows =
            [("object", Value::Int(id)), ("member", Value::Int(member)), ("result", Value::keyword(result))];
        self.nemesis(Function::DeletedKeyProbe, Value::map(rows));
    }

    /// Records that a member's token deletes a key.
    pub fn destroy_copy(&mut self, member: i64, id: i64) {
        self.nemesis(
            Function::Destroyed,
            Value::map([("member", Value::Int(member)), ("object", Value::Int(id))]),
        );
    }

    /// Adds an event of the nemesis.
    pub fn nemesis(&mut self, function: Function, value: Value) {
        self.events.push(Event::nemesis(function, value));
    }

    /// Adds a call in a tenant with its ending.
    pub fn tenant_call(&mut self, call: TenantCall, ending: &Ending) {
        self.events.extend([
            worker_event(Function::TenantCall, 0, &call),
            worker_event(Function::TenantEnding, 0, ending),
        ]);
    }

    /// Adds a call about values with its ending.
    pub fn value_call(&mut self, worker: usize, call: &values::Call, ending: &values::Ending) {
        self.events.extend([
            worker_event(Function::ValueCall, worker, call),
            worker_event(Function::ValueEnding, worker, ending),
        ]);
    }

    /// Adds an operator's successful call in a tenant.
    pub fn in_tenant(&mut self, action: Action, tenant: u32, key: Option<i64>, keys: &[i64]) {
        self.tenant_call(TenantCall::new(action, tenant, key), &Ending::Keys(keys.into()));
    }

    /// Sets the label or register of the following events.
    pub fn set_key(&mut self, key: &str) {
        self.key = key.into();
    }

    /// Adds a call, and returns its process.
    pub fn call(&mut self, function: Function, value: Value) -> u64 {
        let process = self.next_process;
        self.next_process += 1;
        self.push(process, EventKind::Invoke, function, value, None);
        process
    }

    /// Adds the end of a call.
    pub fn end(&mut self, process: u64, kind: EventKind, function: Function, value: Value) {
        self.push(process, kind, function, value, None);
    }

    /// Adds a call for which the key does not exist.
    pub fn absent(&mut self, process: u64, function: Function, value: Value) {
        self.push(process, EventKind::Fail, function, value, Some(ABSENT.into()));
    }

    /// Adds a successful call.
    pub fn ok(&mut self, function: Function, arguments: Value, result: Value) {
        let process = self.call(function.clone(), arguments);
        self.end(process, EventKind::Ok, function, result);
    }

    /// Adds a call without an answer.
    pub fn unanswered(&mut self, function: Function, arguments: Value) {
        let process = self.call(function.clone(), arguments.clone());
        self.end(process, EventKind::Info, function, arguments);
    }

    fn push(
        &mut self,
        process: u64,
        kind: EventKind,
        function: Function,
        value: Value,
        error: Option<String>,
    ) {
        self.events.push(Event {
            process: Process::Client(process),
            kind,
            function,
            key: Some(self.key.clone()),
            value,
            error,
            member: None,
            time: None,
        });
    }

    /// Creates a key.
    pub fn create(&mut self, id: i64) {
        self.ok(Function::Create, Value::Text(format!("t{id}")), Value::Int(id));
    }

    /// Deletes a key.
    pub fn delete(&mut self, id: i64) {
        self.ok(Function::Delete, Value::Int(id), Value::Int(id));
    }

    /// Adds a search that returns these keys.
    pub fn find(&mut self, ids: &[i64]) {
        self.ok(Function::Find, Value::Nil, Value::numbers(ids.iter().copied()));
    }

    /// Uses a key.
    pub fn use_key(&mut self, id: i64) {
        self.ok(Function::Use, Value::Int(id), Value::Int(id));
    }

    /// Records the keys that a member lists at the end.
    pub fn list_keys(&mut self, member: i64, ids: &[i64]) {
        let row = |id: &i64| {
            let text = |text: String| Value::Text(text);
            Value::List(vec![Value::Int(*id), text(format!("t{id}")), text("a".into())])
        };
        let objects = Value::List(ids.iter().map(row).collect());
        self.nemesis(Function::KeyList, Value::map([("member", Value::Int(member)), ("objects", objects)]));
    }

    /// Records a member's output with a key.
    pub fn key_output(&mut self, member: i64, id: i64, digest: &str) {
        let rows = [
            ("member", Value::Int(member)),
            ("object", Value::Int(id)),
            ("digest", Value::Text(digest.into())),
        ];
        self.nemesis(Function::KeyOutput, Value::map(rows));
    }

    /// Records which leader a member reports.
    pub fn leader_report(&mut self, member: i64, term: i64, primary: i64, snapshots: i64) {
        let rows = [
            ("member", Value::Int(member)),
            ("term", Value::Int(term)),
            ("primary", Value::Int(primary)),
            ("leads", Value::Bool(member == primary)),
            ("snapshots", Value::Int(snapshots)),
        ];
        self.nemesis(Function::MemberStatus, Value::map(rows));
    }

    /// Starts a fault that isolates these members.
    pub fn fault(&mut self, name: &str, quorum: bool, weak: &[i64]) {
        let rows = [
            ("fault", Value::keyword(name)),
            ("quorum", Value::Bool(quorum)),
            ("weak", Value::numbers(weak.iter().copied())),
        ];
        self.nemesis(Function::FaultBegin, Value::map(rows));
    }

    /// Ends a fault.
    pub fn heal(&mut self, name: &str, in_time: bool) {
        self.nemesis(Function::FaultEnd, Value::map([("fault", Value::keyword(name))]));
        self.nemesis(Function::Recovery, Value::map([("in-time", Value::Bool(in_time))]));
    }

    /// Records the use of a key at a member just after its creation.
    pub fn probe(&mut self, id: i64, member: i64, sure: bool, result: &str) {
        let rows = [
            ("object", Value::Int(id)),
            ("member", Value::Int(member)),
            ("in-sync-before", Value::Bool(true)),
            ("in-sync-after", Value::Bool(sure)),
            ("result", Value::keyword(result)),
        ];
        self.nemesis(Function::Probe, Value::map(rows));
    }

    /// Runs a checker on the history.
    pub fn check_with(self, checker: impl Fn(&Analysis<'_>) -> Finding) -> Finding {
        let history = History::new(self.events);
        checker(&Analysis::of(&history).expect("the history is consistent"))
    }

    /// The history.
    pub fn build(self) -> History {
        History::new(self.events)
    }
}

/// A correct run: keys are created, used and deleted, a member is killed, and at the end all members have the
/// same keys.
pub fn correct_run() -> HistoryBuilder {
    let mut history = HistoryBuilder::new("serve");
    history.leader_report(0, 1, 0, 0);
    history.create(1);
    history.probe(1, 0, true, "ok");
    history.probe(1, 1, true, "ok");
    history.create(2);
    history.find(&[1, 2]);
    history.fault("kill", true, &[]);
    history.create(3);
    history.use_key(3);
    history.delete(1);
    history.leader_report(1, 2, 1, 1);
    history.heal("kill", true);
    let set = |value: &str| Value::List(vec![Value::Int(2), Value::Text(value.into())]);
    history.ok(Function::Set, set("x"), set("x"));
    let attributes = Value::List(vec![Value::Int(2), Value::Text("t2".into()), Value::Text("x".into())]);
    history.ok(Function::ReadAttribute, Value::Int(2), attributes);
    history.find(&[2, 3]);
    record_equal_keys(&mut history, &[2, 3]);
    history
}

/// Both members list these keys and give the same output with them.
pub fn record_equal_keys(history: &mut HistoryBuilder, ids: &[i64]) {
    for member in [0, 1] {
        history.list_keys(member, ids);
        for id in ids {
            history.key_output(member, *id, &format!("d{id}"));
        }
    }
}

/// Checks that a complaint contains this text.
pub fn assert_complaint(finding: &Finding, text: &str) {
    assert!(!finding.passes(), "{} passes", finding.name);
    assert!(finding.complaints.iter().any(|one| one.contains(text)), "{finding:?} does not contain '{text}'");
}

#[test]
fn correct_history_passes_every_checker() {
    let findings =
        super::check_all(&correct_run().build(), crate::linearizability::BUDGET).expect("is checked");
    for finding in &findings.all {
        assert!(finding.passes(), "{finding:?}");
    }
    assert!(findings.pass());
}

#[test]
fn empty_run_fails_the_checkers() {
    let mut history = HistoryBuilder::new("serve");
    history.find(&[]);
    let findings = super::check_all(&history.build(), crate::linearizability::BUDGET).expect("is checked");
    assert!(!findings.pass());
    let empty = findings.all.iter().filter(|finding| !finding.passes()).count();
    assert!(empty >= 6, "{:#?}", findings.all);
}
