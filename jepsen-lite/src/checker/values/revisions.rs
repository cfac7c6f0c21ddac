//! Everything that a client sees was written, by one call and with one revision. That revision is higher than every one
//! that any client had seen before the call.

use super::writes::{KnownWrites, Reached, complaint};
use crate::checker::{Analysis, Finding};
use crate::values::{Call, Ending, Row, ValueCall};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(analysis: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    let reached = Reached::by(&analysis.value_calls);
    let (mut complaints, mut by_revision, mut acknowledged) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
    for call in &analysis.value_calls {
        for row in call.writes() {
            let Row { name, revision, content } = &row;
            let mut complain =
                |why: &str| complaints.push(complaint(analysis, call, &format!("shows {row:?}, {why}")));
            let can_be_author = |author: &&ValueCall| {
                author.called < call.answered
                    && (matches!(author.ending, Ending::Unknown(_)) || author.revision() == *revision)
            };
            let authors = writes.names[name].calls.get(content).into_iter().flatten();
            match authors.copied().find(can_be_author) {
                None => complain("which no call has written"),
                Some(author) if reached.before(author.called) >= *revision => {
                    complain("but that revision was reached before the write began");
                }
                Some(_) => {}
            }
            if content.is_some_and(|number| writes.revisions[&number] != *revision) {
                complain("but that content has another revision too");
            }
            let is_acknowledged_twice =
                matches!(call.call, Call::Write { .. }) && !acknowledged.insert(*revision);
            if *by_revision.entry(*revision).or_insert_with(|| row.clone()) != row || is_acknowledged_twice {
                complain("but another write has that revision too");
            }
        }
    }
    for (name, known) in &writes.names {
        let seen = known.seen.values().filter(|content| content.is_none()).count();
        let called = known.calls.get(&None).map_or(0, Vec::len);
        if seen > called {
            complaints.push(format!("'{name}' was deleted {seen} times by {called} calls"));
        }
    }
    Finding::requiring_events("revisions", by_revision.len(), "writes of values", complaints)
}
