//! Each page of a watch has exactly the writes under its prefix from its start to its end, in order. The next page
//! starts at that end, so the watch misses and repeats nothing. [`super::revisions`] finds changes that nobody wrote.

use super::writes::{KnownWrites, Reached, complaint};
use crate::checker::{Analysis, Finding};
use crate::history::Function;
use crate::values::{Call, Ending, Row};

pub(super) fn check(analysis: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    let reached = Reached::by(&analysis.value_calls);
    let first_fault =
        analysis.nemesis_values(&Function::FaultBegin).first().map_or(usize::MAX, |(at, _)| *at);
    let (mut complaints, mut changes, mut too_old) = (Vec::new(), 0, 0);
    for call in &analysis.value_calls {
        let Call::Watch { ref prefix, after, waits } = call.call else { continue };
        let mut complain = |why: &str| complaints.push(complaint(analysis, call, why));
        match call.ending {
            Ending::Page { ref rows, revision, .. } => {
                changes += rows.len();
                let mut expected = Vec::new();
                for (name, known) in writes.under(prefix) {
                    let row = |(revision, content): (&u64, &Option<u64>)| Row {
                        name: name.clone(),
                        revision: *revision,
                        content: *content,
                    };
                    expected.extend(known.between(after, revision).map(row));
                }
                expected.sort_by_key(|row| row.revision);
                if *rows != expected || revision < after {
                    complain(&format!("has {rows:?} up to revision {revision}, in place of {expected:?}"));
                }
                let seen = reached.before(call.called);
                if rows.is_empty() && !waits && revision < seen {
                    complain(&format!(
                        "says that nothing follows revision {revision}, but {seen} was seen before"
                    ));
                }
            }
            Ending::TooOld if call.answered < first_fault => {
                complain("is too old, although there was no fault")
            }
            Ending::TooOld => too_old += 1,
            Ending::Foreign => complain("is refused as from another history, although nothing was restored"),
            _ => {}
        }
    }
    let mut finding = Finding::requiring_events("watches", changes, "watched changes", complaints);
    finding.numbers = vec![("too-old", too_old)];
    finding
}
