//! Which keys exist: none is lost, invented, doubled or revived, and at the end all members have the same ones.

use super::analysis::{Analysis, Finding, by_name};
use crate::history::{Event, Record, events};
use crate::op::{Ending, Op};
use std::collections::{BTreeMap, BTreeSet};

fn missing_lists(run: &Analysis<'_>) -> Vec<String> {
    Vec::from_iter(run.listed.is_empty().then(|| "no member listed its keys at the end".to_string()))
}

/// A key whose creation was acknowledged exists on every member at the end, unless somebody may have deleted it.
pub fn lost_creates(run: &Analysis<'_>) -> Finding {
    let (mut complaints, mut count) = (missing_lists(run), 0);
    for (key, at) in
        run.created.iter().filter(|(key, at)| **at != usize::MAX && !run.deletions.contains_key(*key))
    {
        count += 1;
        for (member, _) in run.listed.iter().filter(|(_, rows)| rows.iter().all(|row| row.key != *key)) {
            complaints.push(format!("member {member} lacks key {key}, created at {}", run.at(*at)));
        }
    }
    Finding::requiring("no lost create", count, "keys that were created and not deleted", complaints)
}

/// A key whose deletion was acknowledged is never seen again, neither in a later search nor at the end.
pub fn undone_deletes(run: &Analysis<'_>) -> Finding {
    let mut complaints = missing_lists(run);
    for (member, rows) in &run.listed {
        for (key, when) in rows.iter().filter_map(|row| Some((row.key, run.first_delete_answer(row.key)?))) {
            complaints
                .push(format!("member {member} has key {key}, deleted at {}, at the end", run.at(when)));
        }
    }
    for find in run.current(Op::Find) {
        for key in find.ending.keys() {
            if let Some(when) = run.first_delete_answer(*key).filter(|when| *when < find.called) {
                complaints.push(format!(
                    "key {key} was deleted at {} and found at {}",
                    run.at(when),
                    run.at(find.called)
                ));
            }
        }
    }
    let count = run.deletions.keys().filter_map(|key| run.first_delete_answer(*key)).count();
    Finding::requiring("no undone delete", count, "answered deletions", complaints)
}

/// No client finds a key that was never created.
pub fn phantoms(run: &Analysis<'_>) -> Finding {
    let mut first_seen = BTreeMap::new();
    for record in
        run.operations.iter().filter(|one| matches!(one.op, Op::Find | Op::Read) && one.ending.is_ok())
    {
        for key in record.ending.keys().iter().chain(&record.key) {
            first_seen.entry(*key).or_insert_with(|| run.at(record.called));
        }
    }
    let mut listed_tags = BTreeMap::new();
    for (member, rows) in &run.listed {
        for row in *rows {
            first_seen.entry(row.key).or_insert_with(|| format!("the end, by member {member}"));
            listed_tags.entry(row.key).or_insert(&row.tag);
        }
    }
    let tags = BTreeMap::from_iter(run.all(Op::Create).map(|one| (&one.tag, one.ending.may_have_happened())));
    // If only the last lists contain a key, its tag shows which creation without an answer it belongs to.
    let is_created = |key: &u64| {
        run.created.contains_key(key) || listed_tags.get(key).is_some_and(|tag| tags.get(tag) == Some(&true))
    };
    let complaints = first_seen.iter().filter(|(key, _)| !is_created(key)).map(|(key, position)| {
        format!("key {key} was created by no client, or by a creation that failed; first seen at {position}")
    });
    Finding::requiring("no phantom keys", first_seen.len(), "keys that were seen", complaints.collect())
}

/// A creation never creates two keys, however often it was repeated: each tag has one key.
pub fn duplicates(run: &Analysis<'_>) -> Finding {
    let created = run.creations(Op::Create).map(|(key, creation)| (&creation.call.tag, key));
    let read = run.all(Op::Read).filter_map(|read| match &read.ending {
        Ending::Id { tag, .. } => Some((tag, read.key?)),
        _ => None,
    });
    let listed = run.listed.iter().flat_map(|(_, rows)| *rows).map(|row| (&row.tag, row.key));
    let mut keys = BTreeMap::<_, BTreeSet<u64>>::new();
    for (tag, key) in created.chain(read).chain(listed) {
        keys.entry(tag).or_default().insert(key);
    }
    let duplicates = keys.iter().filter(|(_, keys)| keys.len() > 1);
    let complaints = duplicates.map(|(tag, keys)| format!("creation '{tag}' created the keys {keys:?}"));
    Finding::requiring("no duplicate keys", keys.len(), "creations", complaints.collect())
}

/// No two creations return the same id.
pub fn unique_ids(run: &Analysis<'_>) -> Finding {
    let (mut first, mut complaints) = (BTreeMap::new(), Vec::new());
    for (key, creation) in run.creations(Op::Create) {
        if let Some(before) = first.insert(key, creation.called) {
            complaints.push(format!(
                "id {key} was assigned at {} and at {}",
                run.at(before),
                run.at(creation.called)
            ));
        }
    }
    Finding::requiring("unique ids", run.creations(Op::Create).count(), "answered creations", complaints)
}

/// All keys with the same label form a set. Once a key is known to exist, every later search must return it until it may have
/// been deleted. A key that no later search returns is lost. A key that is missing in one search and returned by a later one
/// was stale for that time.
pub fn set_full(run: &Analysis<'_>) -> Finding {
    let (finds, mut complaints) = (by_name(run.current(Op::Find)), Vec::new());
    let (mut stable, mut never_read, mut lost, mut stale, mut longest) = (0, 0, 0, 0, 0);
    for (key, creation) in run.creations(Op::Create) {
        let finds = || finds.get(creation.name.as_str()).into_iter().flatten().copied();
        let has_key = |find: &Record| find.ending.keys().contains(&key);
        let known = finds()
            .filter(|find| has_key(find))
            .map(|find| find.answered)
            .fold(creation.answered, usize::min);
        let later =
            || finds().filter(|find| find.called > known && find.answered < run.first_delete_call(key));
        let [missed, had] = [false, true]
            .map(|has| later().filter(|find| has_key(find) == has).map(|find| find.called).max());
        let Some(at) = missed else {
            *(if had.is_some() { &mut stable } else { &mut never_read }) += 1;
            continue;
        };
        longest = longest.max(run.history.time(at).saturating_sub(run.history.time(known)));
        let (count, what) =
            if had > missed { (&mut stale, "was not found at") } else { (&mut lost, "is lost since") };
        *count += 1;
        complaints.push(format!("key {key} {what} {}", run.at(at)));
    }
    if never_read > 0 && stable + lost + stale == 0 {
        complaints.push("no key was searched for after it was created".into());
    }
    Finding::requiring("set-full", stable + never_read + lost + stale, "answered creations", complaints).with(
        &[
            ("stable", stable),
            ("never-read", never_read),
            ("lost", lost),
            ("stale", stale),
            ("longest-stale-ms", longest as usize / 1_000_000),
        ],
    )
}

/// At the end, every member has the same keys. This is tested by using them: each key gives the same output for the same
/// text on all members.
pub fn equal_keys(run: &Analysis<'_>) -> Finding {
    let silent =
        (0..run.group.config.members).filter(|member| run.listed.iter().all(|(other, _)| other != member));
    let mut complaints =
        Vec::from_iter(silent.map(|member| format!("member {member} did not list its keys at the end")));
    if let [(first, rows), others @ ..] = &run.listed[..] {
        for (member, others) in others {
            for row in rows.symmetric_difference(others) {
                complaints.push(format!("members {first} and {member} list key {} differently", row.key));
            }
        }
    }
    let outputs = events!(run.history, Event::KeyOutput { member, key, output } => ((*key, *member), output));
    let outputs = BTreeMap::from_iter(outputs.map(|(_, output)| output));
    for (member, rows) in &run.listed {
        for key in rows.iter().map(|row| row.key) {
            match outputs.get(&(key, *member)).zip(outputs.range((key, 0)..).next()) {
                None => complaints.push(format!("member {member} lists key {key} and cannot use it")),
                Some((own, ((_, other), first))) if own != first => {
                    complaints.push(format!(
                        "key {key} of member {member} ({own}) is not that of {other} ({first})"
                    ));
                }
                Some(_) => {}
            }
        }
    }
    Finding::requiring("equal keys", outputs.len(), "uses at the end", complaints)
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::*;
    use super::*;
    use crate::history::ListedKey;

    #[test]
    fn lost_key_and_missing_lists_are_reported() {
        let finding = serve().create(1).create(2).end_with(&[1]).check(lost_creates);
        assert_eq!(finding.assert_says("member 0 lacks key 2").violations, 2);
        serve().create(1).check(lost_creates).assert_says("no member listed");
    }

    #[test]
    fn deleted_key_that_returns_is_reported() {
        serve().create(1).delete(1).end_with(&[1]).check(undone_deletes).assert_says("member 1 has key 1");
        serve().create(1).delete(1).find(&[1]).end_with(&[]).check(undone_deletes).assert_says("found at");
    }

    #[test]
    fn key_that_nobody_created_is_reported() {
        serve().create(1).find(&[1, 5]).check(phantoms).assert_says("key 5 was created by no client");
        serve().create(1).end_with(&[1, 6]).check(phantoms).assert_says("key 6 was created by no client");
    }

    #[test]
    fn unacknowledged_create_may_leave_a_key_but_a_failed_one_may_not() {
        serve().call(creation("t1"), unknown()).end_with(&[1]).check(phantoms).assert_passes();
        serve()
            .call(creation("t1"), failed())
            .end_with(&[1])
            .check(phantoms)
            .assert_says("a creation that failed");
    }

    #[test]
    fn create_executed_twice_is_reported() {
        let keys = [1, 2].map(|key| ListedKey { key, tag: "t1".into(), label: "a".into() }).into();
        let finding = serve().create(1).event(Event::KeyList { member: 0, keys }).check(duplicates);
        finding.assert_says("'t1' created the keys {1, 2}");
    }

    #[test]
    fn reused_object_id_is_reported() {
        let history = serve().create(1).call(creation("another"), Ending::Keys(vec![1]));
        history.check(unique_ids).assert_says("id 1 was assigned");
    }

    #[test]
    fn lost_and_stale_keys_are_distinguished() {
        let finding = serve().create(1).create(2).find(&[1]).find(&[2]).check(set_full);
        finding.assert_says("key 1 is lost").assert_says("key 2 was not found");
        assert!(finding.numbers.contains(&("lost", 1)) && finding.numbers.contains(&("stale", 1)));
        assert!(correct_run().check(set_full).numbers.contains(&("stable", 3)));
        serve().create(1).check(set_full).assert_says("no key was searched for");
    }

    #[test]
    fn key_with_an_unacknowledged_deletion_may_be_missing() {
        serve()
            .create(1)
            .find(&[1])
            .call(on(Op::Delete, 1), unknown())
            .find(&[])
            .check(set_full)
            .assert_passes();
    }

    #[test]
    fn isolated_member_may_miss_a_key_but_may_not_find_nothing() {
        for (found, passes) in [(&[1][..], true), (&[], false)] {
            let history = serve().create(1).find(&[1]).isolate(1).create(2).find(found);
            assert_eq!(history.check(set_full).passes(), passes, "{found:?}");
        }
    }

    #[test]
    fn members_with_different_keys_are_reported() {
        let history = serve().list(0, &[1]).output(0, 1, "d0");
        history.clone().check(equal_keys).assert_says("member 1 did not list");
        let finding = history.list(1, &[1]).output(1, 1, "d1").check(equal_keys);
        finding.assert_says("key 1 of member 1 (d1) is not that of 0 (d0)");
        let finding =
            serve().list(0, &[1, 2]).list(1, &[1]).output(0, 1, "d").output(1, 1, "d").check(equal_keys);
        finding.assert_says("list key 2 differently").assert_says("member 0 lists key 2 and cannot use it");
    }
}
