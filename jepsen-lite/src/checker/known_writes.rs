//! What the answers of a run show about the writes of values that took effect, and about the revisions that were reached.

use super::analysis::Analysis;
use crate::history::Record;
use crate::op::{Call, Condition, Ending, Op, Row};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

/// The calls, each followed by what it does to single values: the writes of a transaction, or its failed condition. A value
/// that expires also gets its deletion, which may happen at any time unless its lease was ended.
pub fn with_single_writes(calls: &[Record]) -> Vec<Record> {
    let (mut shown, mut ends) = (BTreeMap::new(), BTreeMap::new());
    for call in calls {
        for row in shown_rows(call) {
            shown.entry(row.content).or_insert(row);
        }
        if let (Op::EndLease, Ending::Written(_)) = (call.op, &call.ending) {
            ends.insert(call.name.as_str(), call);
        }
    }
    let mut all = Vec::new();
    for call in calls.iter().map(|call| decided(call, &shown)) {
        let condition_on = |name: &str| call.condition_on(name).unwrap_or(Condition::Always);
        let write = |of: &Record, name: &str, content, condition| Record {
            call: Call::new(Op::WriteValue(content, condition), name, None),
            ending: of.ending.clone(),
            ..*of
        };
        all.push(call.clone());
        if let Ending::Unmet(name, current) = &call.ending {
            let ending = Ending::ConditionFailed(*current);
            all.push(Record { ending, ..write(&call, name, None, condition_on(name)) });
        }
        for (name, content) in call.writes.iter().filter(|_| call.ending.may_have_happened()) {
            all.push(write(&call, name, *content, condition_on(name)));
            let delete = |of| write(of, name, None, Condition::Always);
            match ends.get(call.name.as_str()) {
                _ if call.life_ms == 0 => {}
                Some(end) if call.ending.is_ok() => all.push(delete(end)),
                _ => all.push(Record {
                    ending: Ending::Unknown(String::new()),
                    answered: usize::MAX,
                    ..delete(&call)
                }),
            }
        }
    }
    all
}

/// A transaction without an answer has happened if anybody has seen its content, which also gives its revision. A contender
/// makes a transaction too, and is named after its entry from here on.
fn decided(call: &Record, shown: &BTreeMap<Option<u64>, Row>) -> Record {
    let number = match call.op {
        Op::Contend(number) => Some(number),
        _ => call.writes.iter().find_map(|(_, content)| *content),
    };
    let seen = shown.get(&number).filter(|_| number.is_some() && call.ending.is_unknown());
    let mut decided = call.clone();
    if let Some(row) = shown_rows(call).first().filter(|_| number.is_some()).or(seen) {
        decided.ending = Ending::Written(row.revision);
        if let Op::Contend(_) = call.op {
            (decided.call.name, decided.call.writes) = (row.name.clone(), vec![(row.name.clone(), number)]);
        }
    }
    decided
}

/// The writes that an answer shows: its own, or those that it has read.
pub fn shown_rows(call: &Record) -> Vec<Row> {
    match (call.op, &call.ending) {
        (Op::WriteValue(content, _), &Ending::Written(revision)) => {
            vec![Row { name: call.name.clone(), revision, content }]
        }
        (_, Ending::Found(row)) => Vec::from_iter(row.clone()),
        (_, Ending::Page { rows, .. }) => rows.clone(),
        _ => Vec::new(),
    }
}

/// A revision that the group had reached when it answered, or 0.
pub fn reached_revision(call: &Record) -> u64 {
    match call.ending {
        Ending::Written(revision)
        | Ending::Found(Some(Row { revision, .. }))
        | Ending::ConditionFailed(Some(revision))
        | Ending::Unmet(_, Some(revision))
        | Ending::Page { revision, .. } => revision,
        _ => 0,
    }
}

/// The writes of one name.
#[derive(Default)]
pub struct Name<'a> {
    /// The content at each revision that any client has seen. None for a delete.
    pub seen: BTreeMap<u64, Option<u64>>,
    /// The calls that have or may have written: by the content, and with None the deletes.
    pub calls: BTreeMap<Option<u64>, Vec<&'a Record>>,
    /// True if it was put with a lifetime or a lease.
    pub expires: bool,
    /// Watches have shown all its writes after the first revision of each pair, and up to the second.
    watched: Vec<(u64, u64)>,
}

impl Name<'_> {
    /// The writes after one revision and up to another.
    pub fn between(&self, after: u64, up_to: u64) -> impl Iterator<Item = (&u64, &Option<u64>)> {
        self.seen.range((Excluded(after), Included(up_to.max(after))))
    }

    /// True if it can have had this revision, or with None been absent, at some revision from `first` to `last`, and
    /// before the event `answered`.
    pub fn may_have_been(&self, revision: Option<u64>, first: u64, last: u64, answered: usize) -> bool {
        if let Some(revision) = revision {
            return revision <= last && self.between(revision, first).next().is_none();
        }
        let Some((put, Some(_))) = self.seen.range(..=first).next_back() else { return true };
        let deletes = self.calls.get(&None).map_or(&[][..], Vec::as_slice);
        let is_seen = || self.between(first, last).any(|(_, content)| content.is_none());
        // A delete without an answer may have a revision that nobody has seen, but not where a watch would have shown it.
        let may_be_unseen = || {
            !self.watched.iter().any(|(after, up_to)| after <= put && last <= *up_to)
                && self.seen.values().filter(|content| content.is_none()).count() < deletes.len()
        };
        deletes.iter().filter(|call| call.called < answered).any(|call| match call.ending {
            Ending::Written(revision) => first < revision && revision <= last,
            _ => is_seen() || may_be_unseen(),
        })
    }
}

/// The writes of all names.
pub struct KnownWrites<'a> {
    /// As [`with_single_writes`] gives them.
    pub calls: &'a [Record],
    pub reached: Reached,
    pub names: BTreeMap<String, Name<'a>>,
    /// The revision with which each content was first seen.
    pub revisions: BTreeMap<u64, u64>,
}

impl<'a> KnownWrites<'a> {
    pub fn of(calls: &'a [Record]) -> Self {
        let mut known =
            Self { calls, reached: Reached::by(calls), names: BTreeMap::new(), revisions: BTreeMap::new() };
        for call in calls {
            if let Op::WriteValue(content, _) = call.op
                && matches!(call.ending, Ending::Written(_) | Ending::Unknown(_))
            {
                known
                    .names
                    .entry(call.name.clone())
                    .or_default()
                    .calls
                    .entry(content)
                    .or_default()
                    .push(call);
            }
            for (name, _) in call.writes.iter().filter(|_| call.life_ms > 0) {
                known.names.entry(name.clone()).or_default().expires = true;
            }
            for Row { name, revision, content } in shown_rows(call) {
                known.names.entry(name).or_default().seen.entry(revision).or_insert(content);
                if let Some(content) = content {
                    known.revisions.entry(content).or_insert(revision);
                }
            }
        }
        for (prefix, after, up_to) in watched_spans(calls) {
            let under = known.names.iter_mut().filter(|(name, _)| name.starts_with(prefix));
            under.for_each(|(_, name)| name.watched.push((after, up_to)));
        }
        known
    }

    /// The names under a prefix.
    pub fn under(&self, prefix: &str) -> impl Iterator<Item = (&String, &Name<'a>)> {
        self.names.range(prefix.to_string()..).take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// What a get or a listing says about each name that was ever written: its row, or that it is absent.
    pub fn read_by<'s>(&'s self, call: &'s Record) -> Vec<(&'s String, &'s Name<'a>, Option<Row>)> {
        let names = match (call.op, &call.ending) {
            (Op::GetValue { .. }, Ending::Found(_)) => Vec::from_iter(self.names.get_key_value(&call.name)),
            (Op::ListValues { .. } | Op::ListPage { .. }, Ending::Page { rows, more, .. }) => {
                let is_on_page = |name: &String| {
                    *name > call.text && (!more || rows.last().is_some_and(|last| *name <= last.name))
                };
                self.under(&call.name).filter(|(name, _)| is_on_page(name)).collect()
            }
            _ => Vec::new(),
        };
        let rows = shown_rows(call);
        let row_of = |name: &String| rows.iter().find(|row| row.name == *name).cloned();
        names.into_iter().map(|(name, writes)| (name, writes, row_of(name))).collect()
    }
}

/// The prefixes that were watched without a gap, each after one revision and up to another.
fn watched_spans(calls: &[Record]) -> Vec<(&str, u64, u64)> {
    let mut spans = Vec::from_iter(calls.iter().filter_map(|call| match (call.op, &call.ending) {
        (Op::Watch { after, .. }, Ending::Page { revision, .. }) => {
            Some((call.name.as_str(), after, *revision))
        }
        _ => None,
    }));
    spans.sort_unstable();
    spans.dedup_by(|next, span| {
        let continues = next.0 == span.0 && next.1 <= span.2;
        span.2 = if continues { span.2.max(next.2) } else { span.2 };
        continues
    });
    spans
}

/// The highest revision in the answers of some calls, at each event.
pub struct Reached(BTreeMap<usize, u64>);

impl Reached {
    pub fn by<'a>(calls: impl IntoIterator<Item = &'a Record>) -> Self {
        let mut answers =
            BTreeMap::from_iter(calls.into_iter().map(|call| (call.answered, reached_revision(call))));
        let mut highest = 0;
        for revision in answers.values_mut() {
            highest = highest.max(*revision);
            *revision = highest;
        }
        Self(answers)
    }

    pub fn before(&self, event: usize) -> u64 {
        self.0.range(..event).next_back().map_or(0, |(_, revision)| *revision)
    }
}

/// The complaint about a call.
pub fn complaint(run: &Analysis<'_>, call: &Record, why: &str) -> String {
    format!("{:?} '{}' of {} ({}) {why}", call.op, call.name, call.process, run.at(call.called))
}
