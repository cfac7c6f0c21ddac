//! What the answers of a run show about the writes that took effect, and about the revisions that were reached.

use crate::checker::Analysis;
use crate::values::{Call, Ending, Row, ValueCall};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

/// The writes of one name.
#[derive(Default)]
pub struct Name<'a> {
    /// The content at each revision that any client has seen. None for a delete.
    pub seen: BTreeMap<u64, Option<u64>>,
    /// The calls that have or may have written: by the content, and with None the deletes.
    pub calls: BTreeMap<Option<u64>, Vec<&'a ValueCall>>,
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
        let is_delete_between = |call: &&ValueCall| match call.ending {
            Ending::Written(revision) => first < revision && revision <= last,
            // Nobody may have seen its revision.
            _ => true,
        };
        let mut deletes = self.calls.get(&None).into_iter().flatten();
        self.seen.range(..=first).next_back().is_none_or(|(_, content)| content.is_none())
            || deletes.any(|call| call.called < answered && is_delete_between(call))
    }
}

/// The writes of all names.
pub struct KnownWrites<'a> {
    pub names: BTreeMap<String, Name<'a>>,
    /// The revision with which each content was first seen.
    pub revisions: BTreeMap<u64, u64>,
}

impl<'a> KnownWrites<'a> {
    pub fn of(calls: &'a [ValueCall]) -> Self {
        let mut known = Self { names: BTreeMap::new(), revisions: BTreeMap::new() };
        for call in calls {
            if let Call::Write { name, content, .. } = &call.call
                && matches!(call.ending, Ending::Written(_) | Ending::Unknown(_))
            {
                known.names.entry(name.clone()).or_default().calls.entry(*content).or_default().push(call);
            }
            for Row { name, revision, content } in call.writes() {
                known.names.entry(name).or_default().seen.entry(revision).or_insert(content);
                if let Some(content) = content {
                    known.revisions.entry(content).or_insert(revision);
                }
            }
        }
        known
    }

    /// The names under a prefix.
    pub fn under(&self, prefix: &str) -> impl Iterator<Item = (&String, &Name<'a>)> {
        self.names.range(prefix.to_string()..).take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// What a get or a listing says about each name that was ever written: its row, or that it is absent.
    pub fn read_by<'s>(&'s self, call: &'s ValueCall) -> Vec<(&'s String, &'s Name<'a>, Option<Row>)> {
        let names = match (&call.call, &call.ending) {
            (Call::Get { name, .. }, Ending::Found(_)) => Vec::from_iter(self.names.get_key_value(name)),
            (Call::List { prefix, .. }, Ending::Page { rows, more, .. }) => {
                let is_on_page = |name: &String| !more || rows.last().is_some_and(|last| *name <= last.name);
                self.under(prefix).filter(|(name, _)| is_on_page(name)).collect()
            }
            _ => Vec::new(),
        };
        let rows = call.writes();
        let row_of = |name: &String| rows.iter().find(|row| row.name == *name).cloned();
        names.into_iter().map(|(name, writes)| (name, writes, row_of(name))).collect()
    }
}

/// The highest revision in the answers of some calls, at each event.
pub struct Reached(BTreeMap<usize, u64>);

impl Reached {
    pub fn by<'a>(calls: impl IntoIterator<Item = &'a ValueCall>) -> Self {
        let mut answers = BTreeMap::from_iter(calls.into_iter().map(|call| (call.answered, call.revision())));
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
pub fn complaint(analysis: &Analysis<'_>, call: &ValueCall, why: &str) -> String {
    format!("{:?} of worker {} ({}) {why}", call.call, call.worker, analysis.describe_position(call.called))
}
