//! A listing is the state at its revision, and no read is older than its consistency permits.

use super::writes::{KnownWrites, Reached, complaint};
use crate::checker::{Analysis, Finding};
use crate::values::{Call, Ending};
use std::collections::BTreeMap;

pub(super) fn check_listings(analysis: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    let (mut complaints, mut checked) = (Vec::new(), 0);
    for call in &analysis.value_calls {
        let (Call::List { prefix, .. }, Ending::Page { rows, revision, .. }) = (&call.call, &call.ending)
        else {
            continue;
        };
        if !rows.is_sorted_by(|a, b| a.name < b.name) || rows.iter().any(|row| !row.name.starts_with(prefix))
        {
            complaints.push(complaint(
                analysis,
                call,
                &format!("is out of order or of its prefix: {rows:?}"),
            ));
        }
        for (name, known, row) in writes.read_by(call) {
            checked += 1;
            if !known.may_have_been(row.as_ref().map(|row| row.revision), *revision, *revision, call.answered)
            {
                let why = format!("has {row:?} for '{name}', which is not its state at revision {revision}");
                complaints.push(complaint(analysis, call, &why));
            }
        }
    }
    Finding::requiring_events("listings are states", checked, "names in listings", complaints)
}

/// A linearizable read includes what any client has seen, also through a watch or of another name. A local read includes
/// what its own client has seen, unless an isolated member may have served it.
pub(super) fn check_age(analysis: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    let calls = &analysis.value_calls;
    let (by_all, mut by_worker) = (Reached::by(calls), BTreeMap::new());
    let (mut complaints, mut checked) = (Vec::new(), 0);
    for call in calls {
        let (Call::Get { local, .. } | Call::List { local, .. }) = call.call else { continue };
        if local && analysis.isolation.may_serve_isolated(None, call.called, call.answered) {
            continue;
        }
        let own = by_worker
            .entry(call.worker)
            .or_insert_with(|| Reached::by(calls.iter().filter(|other| other.worker == call.worker)));
        let seen = if local { own.before(call.called) } else { by_all.before(call.called) };
        let is_recent = match call.ending {
            Ending::Page { revision, .. } => revision >= seen,
            Ending::Found(found) => writes.read_by(call).iter().all(|(_, known, _)| {
                known.may_have_been(found.map(|found| found.revision), seen, u64::MAX, call.answered)
            }),
            _ => continue,
        };
        checked += 1;
        if !is_recent {
            let why = format!("is older than revision {seen}, which was seen before: {:?}", call.ending);
            complaints.push(complaint(analysis, call, &why));
        }
    }
    Finding::requiring_events("no stale values", checked, "reads of values", complaints)
}
