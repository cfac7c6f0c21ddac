//! All keys with the same label form a set. Once a key is known to exist, every later search must return it
//! until it may have been deleted. A key that no later search returns is lost. A key that is missing in one
//! search and returned by a later one was stale for that time.

use super::{Analysis, Finding};
use crate::history::{Function, Operation, OperationOutcome};
use std::collections::BTreeMap;

/// The result for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyStatus {
    /// All searches returned it.
    Stable,
    /// No search started after it was known to exist.
    NeverRead,
    /// The last search did not return it.
    Lost(usize),
    /// A search did not return it, but a later one did.
    Stale(usize),
}

pub(super) fn check(analysis: &Analysis<'_>) -> Finding {
    let mut finds: BTreeMap<Option<String>, Vec<Operation>> = BTreeMap::new();
    for find in analysis
        .of_function(&Function::Find)
        .filter(|find| find.outcome == OperationOutcome::Ok && !analysis.isolation.skips_check(find))
    {
        finds.entry(find.key.clone()).or_default().push(find);
    }
    let mut complaints = Vec::new();
    let (mut stable, mut never_read, mut lost, mut stale, mut longest) = (0, 0, 0, 0, 0);
    let creations =
        analysis.of_function(&Function::Create).filter(|create| create.outcome == OperationOutcome::Ok);
    let mut count = 0;
    for create in creations {
        let (Some(id), Some(answered)) = (create.output.int(), create.returned) else { continue };
        count += 1;
        let finds = finds.get(&create.key).map(Vec::as_slice).unwrap_or_default();
        let (status, latency) = key_status(analysis, id, answered, finds);
        longest = longest.max(latency);
        match status {
            KeyStatus::Stable => stable += 1,
            KeyStatus::NeverRead => never_read += 1,
            KeyStatus::Lost(at) => {
                lost += 1;
                complaints.push(format!("key {id} is lost since {}", analysis.describe_position(at)));
            }
            KeyStatus::Stale(at) => {
                stale += 1;
                complaints.push(format!("key {id} was not found at {}", analysis.describe_position(at)));
            }
        }
    }
    if count > 0 && stable + lost + stale == 0 {
        complaints.push("no key was searched for after it was created".into());
    }
    let mut finding = Finding::requiring_events("set-full", count, "answered creations", complaints);
    finding.numbers = vec![
        ("stable", stable),
        ("never-read", never_read),
        ("lost", lost),
        ("stale", stale),
        ("longest-stale-ms", i64::try_from(longest / 1_000_000).unwrap_or(i64::MAX)),
    ];
    finding
}

/// The result for a key, and how long after its creation a search still missed it, nanoseconds.
fn key_status(analysis: &Analysis<'_>, id: i64, answered: usize, finds: &[Operation]) -> (KeyStatus, u64) {
    let contains_key = |find: &Operation| {
        find.output.list().is_some_and(|list| list.iter().any(|one| one.int() == Some(id)))
    };
    let returned = |find: &Operation| find.returned.unwrap_or(usize::MAX);
    let first_seen = finds.iter().filter(|find| contains_key(find)).map(returned).min();
    let known = first_seen.map_or(answered, |seen| seen.min(answered));
    let until = analysis.first_delete_call(id).unwrap_or(usize::MAX);
    let mut last_missed = None;
    let mut last_had = None;
    for find in finds.iter().filter(|find| find.called > known && returned(find) < until) {
        let last = if contains_key(find) { &mut last_had } else { &mut last_missed };
        *last = (*last).max(Some(find.called));
    }
    match (last_missed, last_had) {
        (None, None) => (KeyStatus::NeverRead, 0),
        (None, Some(_)) => (KeyStatus::Stable, 0),
        (Some(missed), had) => {
            let latency = analysis.history.time(missed).saturating_sub(analysis.history.time(known));
            let status = if had > Some(missed) { KeyStatus::Stale(missed) } else { KeyStatus::Lost(missed) };
            (status, latency)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint, correct_run};
    use super::check;

    #[test]
    fn lost_and_stale_keys_are_distinguished() {
        let mut history = HistoryBuilder::new("serve");
        history.create(1);
        history.create(2);
        history.find(&[1]);
        history.find(&[2]);
        let finding = history.check_with(check);
        assert_complaint(&finding, "key 1 is lost");
        assert_complaint(&finding, "key 2 was not found");
        assert!(finding.numbers.contains(&("lost", 1)) && finding.numbers.contains(&("stale", 1)));
        let finding = correct_run().check_with(check);
        assert!(finding.passes(), "{finding:?}");
        assert!(finding.numbers.contains(&("stable", 3)), "{finding:?}");
    }

    #[test]
    fn key_with_an_unacknowledged_deletion_may_be_missing() {
        let mut history = HistoryBuilder::new("serve");
        history.create(1);
        history.find(&[1]);
        history.unanswered(crate::history::Function::Delete, crate::edn::Value::Int(1));
        history.find(&[]);
        let finding = history.check_with(check);
        assert!(finding.passes(), "{finding:?}");
    }

    #[test]
    fn isolated_member_may_miss_a_key_but_may_not_find_nothing() {
        for (found, passes) in [(&[1][..], true), (&[], false)] {
            let mut history = HistoryBuilder::new("serve");
            history.create(1);
            history.find(&[1]);
            history.fault("partition", true, &[1]);
            history.create(2);
            history.find(found);
            assert_eq!(history.check_with(check).passes(), passes, "{found:?}");
        }
    }

    #[test]
    fn run_without_searches_fails() {
        let mut history = HistoryBuilder::new("serve");
        history.create(1);
        assert_complaint(&history.check_with(check), "no key was searched for");
    }
}
