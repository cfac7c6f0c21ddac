//! What all checkers derive from the history of a run, and what they answer.

use super::excuses::{IsolationPeriods, RetiredSmks};
use crate::history::{Event, Group, History, ListedKey, Process, Record, events};
use crate::op::{Ending, Op};
use std::collections::{BTreeMap, BTreeSet};

/// Complaints that are listed in a finding. Further ones are only counted.
const COMPLAINTS_MAX: usize = 20;
/// The end of the complaint of a checker that found no violation, but had nothing to check.
pub const NOTHING_CHECKED: &str = "nothing was checked";

/// The result of a checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub name: &'static str,
    /// Describes what was checked.
    pub checked: String,
    pub complaints: Vec<String>,
    pub violations: usize,
    pub numbers: Vec<(&'static str, usize)>,
}

impl Finding {
    /// The finding of a checker that has looked at `count` of `what`, which may be none.
    pub(super) fn new(name: &'static str, count: usize, what: &str, mut complaints: Vec<String>) -> Self {
        let violations = complaints.len();
        complaints.truncate(COMPLAINTS_MAX);
        Self { name, checked: format!("{count} {what}"), complaints, violations, numbers: Vec::new() }
    }

    /// A finding that also complains if there was nothing to check.
    pub(super) fn requiring(
        name: &'static str,
        count: usize,
        what: &str,
        mut complaints: Vec<String>,
    ) -> Self {
        complaints.extend((count == 0).then(|| format!("no {what} in the history: {NOTHING_CHECKED}")));
        Self::new(name, count, what, complaints)
    }

    pub(super) fn with(self, numbers: &[(&'static str, usize)]) -> Self {
        Self { numbers: numbers.into(), ..self }
    }

    pub fn passes(&self) -> bool {
        self.violations == 0
    }
}

/// A preprocessed history.
pub struct Analysis<'a> {
    pub history: &'a History,
    pub group: Group,
    /// The calls of each kind of process.
    pub operations: Vec<Record>,
    pub tenant_calls: Vec<Record>,
    pub value_calls: Vec<Record>,
    pub isolation: IsolationPeriods,
    pub retired_smks: RetiredSmks<'a>,
    /// The keys that were seen and belong to a creation without an answer, by the event of its call.
    inferred: BTreeMap<usize, u64>,
    /// The answer to the creation of each key. `usize::MAX` for an inferred one.
    pub created: BTreeMap<u64, usize>,
    /// The first call that may have deleted each key, and the first answer to one, or `usize::MAX`.
    pub deletions: BTreeMap<u64, (usize, usize)>,
    /// The last list of each member.
    pub listed: Vec<(usize, &'a BTreeSet<ListedKey>)>,
}

impl<'a> Analysis<'a> {
    pub fn of(history: &'a History) -> Result<Self, String> {
        let (operations, others): (Vec<_>, Vec<_>) =
            history.records()?.into_iter().partition(|record| matches!(record.process, Process::Client(_)));
        let (tenant_calls, value_calls) =
            others.into_iter().partition(|record| matches!(record.process, Process::Tenants(_)));
        let lists = events!(history, Event::KeyList { member, keys } => (*member, keys));
        let mut run = Self {
            history,
            group: history.group().cloned().unwrap_or_default(),
            isolation: IsolationPeriods::of(history),
            retired_smks: RetiredSmks::of(history, &operations),
            inferred: by_name(&operations).values().flat_map(|calls| infer_created_keys(calls)).collect(),
            created: BTreeMap::new(),
            deletions: BTreeMap::new(),
            listed: lists.map(|(_, list)| list).collect(),
            operations,
            tenant_calls,
            value_calls,
        };
        for record in run.operations.iter().filter(|record| record.ending.may_have_happened()) {
            if let (Op::Create, Some(key)) = (record.op, run.key_created_by(record)) {
                run.created.entry(key).or_insert(record.answered);
            } else if let (Op::Delete, Some(key)) = (record.op, record.key) {
                let (_, answered) = run.deletions.entry(key).or_insert((record.called, usize::MAX));
                *answered = record.answered.min(*answered);
            }
        }
        Ok(run)
    }

    pub fn key_created_by(&self, creation: &Record) -> Option<u64> {
        match creation.ending.keys() {
            [key] => Some(*key),
            _ => self.inferred.get(&creation.called).copied(),
        }
    }

    /// The clients' calls of one kind.
    pub fn all(&self, op: Op) -> impl Iterator<Item = &Record> {
        self.operations.iter().filter(move |record| record.op == op)
    }

    pub fn succeeded(&self, op: Op) -> impl Iterator<Item = &Record> {
        self.all(op).filter(|record| record.ending.is_ok())
    }

    /// Without those that an isolated member may have answered.
    pub fn current(&self, op: Op) -> impl Iterator<Item = &Record> {
        self.succeeded(op).filter(|record| !self.isolation.skips_check(record))
    }

    /// The acknowledged creations of one kind, each after its key.
    pub fn creations(&self, op: Op) -> impl Iterator<Item = (u64, &Record)> {
        self.succeeded(op).filter_map(|record| Some((self.key_created_by(record)?, record)))
    }

    /// The event of the first call that may have deleted a key, or `usize::MAX`.
    pub fn first_delete_call(&self, key: u64) -> usize {
        self.deletions.get(&key).map_or(usize::MAX, |(called, _)| *called)
    }

    /// The event of the first answer to its deletion.
    pub fn first_delete_answer(&self, key: u64) -> Option<usize> {
        self.deletions.get(&key).map(|(_, answered)| *answered).filter(|at| *at != usize::MAX)
    }

    /// The keys of tenants, each with its acknowledged creation or restore.
    pub fn tenant_keys(&self) -> impl Iterator<Item = (u64, &Record)> {
        let creations = self.tenant_calls.iter().filter(|call| matches!(call.op, Op::Create | Op::Restore));
        creations.filter_map(|call| Some((*call.ending.keys().first()?, call)))
    }

    /// The successful observations of a member's tenants at the end.
    pub fn final_tenant_calls(&self, member: usize, op: Op) -> impl Iterator<Item = &Record> {
        let observations = self.tenant_calls.iter().filter(|call| call.is_final && call.ending.is_ok());
        observations.filter(move |call| call.member == Some(member) && call.op == op)
    }

    /// The position of an event, for messages.
    pub fn at(&self, event: usize) -> String {
        format!("event {event}, {:.3} s", self.history.time(event) as f64 / 1e9)
    }

    /// A finding about rare calls. Of short seeds, only all together must have some.
    pub fn rare(&self, name: &'static str, count: usize, what: &str, complaints: Vec<String>) -> Finding {
        let finding = if self.group.demands.everything { Finding::requiring } else { Finding::new };
        finding(name, count, what, complaints)
    }
}

pub fn by_name<'r>(records: impl IntoIterator<Item = &'r Record>) -> BTreeMap<&'r str, Vec<&'r Record>> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    records.into_iter().for_each(|record| names.entry(record.call.name.as_str()).or_default().push(record));
    names
}

/// The keys of one label whose creation had no answer. They are taken from reads of the attribute if possible. Other keys
/// that were seen and have no creation are assigned to the earliest creation that started before. These creations differ only
/// in their time, so the earlier one is always at least as suitable.
fn infer_created_keys(records: &[&Record]) -> BTreeMap<usize, u64> {
    let creations = || records.iter().filter(|record| record.op == Op::Create);
    let unanswered = Vec::from_iter(creations().filter(|record| record.ending.is_unknown()));
    let (mut inferred, mut first_seen) = (BTreeMap::new(), BTreeMap::<u64, usize>::new());
    for record in records.iter().filter(|record| record.ending.is_ok()) {
        let seen = match record.op {
            Op::Find => record.ending.keys(),
            Op::Use | Op::Read | Op::Delete => record.key.as_slice(),
            _ => &[],
        };
        for key in seen {
            first_seen.entry(*key).and_modify(|at| *at = record.answered.min(*at)).or_insert(record.answered);
        }
        if let (Ending::Id { tag, .. }, Some(key)) = (&record.ending, record.key)
            && let Some(creation) = unanswered.iter().find(|creation| creation.tag == *tag)
        {
            inferred.entry(creation.called).or_insert(key);
        }
    }
    for key in creations().flat_map(|record| record.ending.keys()).chain(inferred.values()) {
        first_seen.remove(key);
    }
    for (when, key) in BTreeSet::from_iter(first_seen.into_iter().map(|(key, when)| (when, key))) {
        let creation = unanswered.iter().find(|one| one.called < when && !inferred.contains_key(&one.called));
        inferred.extend(creation.map(|creation| (creation.called, key)));
    }
    inferred
}
