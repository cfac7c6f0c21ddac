//! Only a restore brings a deleted key back: as the same key under a new handle, at most once, and not if it was purged.
//! Until then it is kept.

use super::{Analysis, Finding};
use crate::tenants::{Action, Ending, RecordedCall};
use std::collections::{BTreeMap, BTreeSet};

/// The changes that may have happened, by the key that they name.
struct Changes<'a>(BTreeMap<Option<i64>, Vec<&'a RecordedCall>>);

/// After these, a deleted key is no longer kept.
const ENDS: &[Action] = &[Action::Restore, Action::Purge];

impl Changes<'_> {
    fn of(&self, key: i64, actions: &[Action]) -> impl Iterator<Item = &RecordedCall> {
        self.0.get(&Some(key)).into_iter().flatten().copied().filter(|call| actions.contains(&call.action))
    }

    fn were_answered(&self, key: i64, actions: &[Action], before: usize) -> bool {
        self.of(key, actions).any(|call| call.answered < before)
    }
}

pub(super) fn check(analysis: &Analysis<'_>) -> Finding {
    let mut changes = Changes(BTreeMap::new());
    for call in analysis.tenant_calls.iter().filter(|call| call.action.changes() && call.may_have_happened())
    {
        changes.0.entry(call.key).or_default().push(call);
    }
    let complaints = [
        revived(analysis, &changes),
        different(analysis),
        unexplained(analysis, &changes),
        lost(analysis, &changes),
    ];
    let deleted =
        analysis.tenant_calls.iter().filter(|call| call.action == Action::Delete && call.ending.is_ok());
    Finding::requiring_calls(
        analysis,
        "only restores revive",
        deleted.count(),
        "deleted keys of tenants",
        complaints.concat(),
    )
}

fn revived(analysis: &Analysis<'_>, changes: &Changes<'_>) -> Vec<String> {
    let mut complaints = Vec::new();
    for call in analysis.tenant_calls.iter().filter(|call| call.ending.is_ok()) {
        let from = analysis.oldest_state_for(call);
        for key in call.key.iter().chain(call.ending.keys()).copied() {
            let is_end = ENDS.contains(&call.action) && call.key == Some(key);
            let why = if !is_end && call.action != Action::ListDeleted {
                changes.were_answered(key, &[Action::Delete], from).then_some("was deleted")
            } else if changes.were_answered(key, ENDS, if is_end { call.answered } else { from }) {
                Some("was already restored or purged")
            } else {
                changes
                    .of(key, &[Action::Delete])
                    .all(|deletion| deletion.called > call.answered)
                    .then_some("was not deleted")
            };
            complaints.extend(
                why.map(|why| format!("{}, although key {key} {why}", analysis.describe_success(call))),
            );
        }
    }
    complaints
}

/// A key has the ciphertext and the label of the one that it was restored from, at every member.
fn different(analysis: &Analysis<'_>) -> Vec<String> {
    let (mut origins, mut outputs, mut complaints) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    for (key, creation) in analysis.tenant_keys() {
        let origin = creation.key.and_then(|old| origins.get(&old).copied()).unwrap_or(key);
        if origins.insert(key, origin).is_some() || analysis.created.contains_key(&key) {
            complaints.push(format!("{}, with the used handle {key}", analysis.describe_success(creation)));
        }
    }
    for call in &analysis.tenant_calls {
        if let (Ending::Output(output), Some(origin)) =
            (&call.ending, call.key.and_then(|key| origins.get(&key)))
            && *outputs.entry((origin, call.action)).or_insert(output) != output
        {
            complaints.push(format!(
                "{}, with another result than key {origin} had",
                analysis.describe_success(call)
            ));
        }
    }
    complaints
}

/// Each key that no answer has announced needs its own creation or restore with an unknown outcome.
fn unexplained(analysis: &Analysis<'_>, changes: &Changes<'_>) -> Vec<String> {
    let mut keys: BTreeSet<i64> =
        analysis.tenant_calls.iter().flat_map(|call| call.ending.keys()).copied().collect();
    for (key, _) in analysis.tenant_keys() {
        keys.remove(&key);
    }
    let creations = changes
        .0
        .get(&None)
        .into_iter()
        .flatten()
        .filter(|call| call.action == Action::Create && !call.ending.is_ok());
    let restores = changes.0.keys().flatten().filter(|key| {
        changes.of(**key, &[Action::Restore]).next().is_some()
            && !changes.were_answered(**key, ENDS, usize::MAX)
    });
    let possible = creations.count() + restores.count();
    Vec::from_iter(
        (keys.len() > possible).then(|| {
            format!("the keys {keys:?} have appeared, and only {possible} calls may have created one")
        }),
    )
}

/// At the end, every member can use or keeps each key, unless it may have been restored or purged.
fn lost(analysis: &Analysis<'_>, changes: &Changes<'_>) -> Vec<String> {
    let mut complaints = Vec::new();
    for (member, _) in &analysis.listed {
        let usable = analysis.final_tenant_calls(*member, Action::Use).filter_map(|call| call.key);
        let kept = analysis
            .final_tenant_calls(*member, Action::ListDeleted)
            .flat_map(|call| call.ending.keys())
            .copied();
        let present: BTreeSet<i64> = usable.chain(kept).collect();
        for (key, _) in analysis.tenant_keys().filter(|(key, _)| !present.contains(key)) {
            if changes.of(key, ENDS).next().and(changes.of(key, &[Action::Delete]).next()).is_none() {
                complaints.push(format!("member {member} neither uses nor keeps key {key} at the end"));
            }
        }
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint, record_equal_keys};
    use super::*;
    use crate::tenants::Action::{Create, Delete, Find, ListDeleted, Purge, Restore, Use};
    use crate::tenants::TenantCall;

    type Step = (Action, Option<i64>, Ending);

    fn ok(action: Action, key: impl Into<Option<i64>>, keys: &[i64]) -> Step {
        (action, key.into(), Ending::Keys(keys.into()))
    }

    fn used(key: i64, output: u8) -> Step {
        (Use, Some(key), Ending::Output(vec![output]))
    }

    fn after_deletion(steps: &[Step]) -> HistoryBuilder {
        let mut history = HistoryBuilder::new("fence");
        for (action, key, ending) in
            [ok(Create, None, &[7]), used(7, 1), ok(Delete, 7, &[])].iter().chain(steps)
        {
            history.tenant_call(TenantCall::new(*action, 1, *key), ending);
        }
        history
    }

    #[test]
    fn key_returns_once_as_the_same_key_and_only_by_a_restore() {
        let (restore, unknown) =
            (|| ok(Restore, 7, &[8]), || (Restore, Some(7), Ending::Unknown(String::new())));
        for steps in
            [[restore(), used(8, 1)], [unknown(), ok(Find, None, &[8])], [unknown(), ok(Purge, 7, &[])]]
        {
            assert!(after_deletion(&steps).check_with(check).passes(), "{steps:?}");
        }
        for (steps, complaint) in [
            (vec![used(7, 1)], "key 7 was deleted"),
            (vec![restore(), ok(Find, None, &[7, 8])], "key 7 was deleted"),
            (vec![ok(Restore, 7, &[7])], "the used handle 7"),
            (
                vec![restore(), ok(Delete, 8, &[]), ok(Restore, 8, &[9]), used(9, 2)],
                "another result than key 7",
            ),
            (vec![restore(), ok(Restore, 7, &[9])], "already restored or purged"),
            (vec![restore(), ok(Restore, 8, &[9])], "key 8 was not deleted"),
            (vec![ok(Purge, 7, &[]), restore()], "already restored or purged"),
            (vec![ok(Purge, 7, &[]), ok(ListDeleted, None, &[7])], "already restored or purged"),
            (vec![ok(Purge, 7, &[]), unknown(), ok(Find, None, &[8])], "only 0 calls"),
            (vec![unknown(), unknown(), ok(Find, None, &[8, 9])], "only 1 calls"),
        ] {
            assert_complaint(&after_deletion(&steps).check_with(check), complaint);
        }
    }

    #[test]
    fn deleted_key_that_a_member_does_not_keep_is_reported() {
        let mut history = after_deletion(&[]);
        record_equal_keys(&mut history, &[]);
        history.tenant_call(
            TenantCall { is_final: true, ..TenantCall::new(ListDeleted, 1, None) },
            &Ending::Keys(vec![7]),
        );
        assert_eq!(
            history.check_with(check).complaints,
            ["member 1 neither uses nor keeps key 7 at the end"]
        );
    }
}
