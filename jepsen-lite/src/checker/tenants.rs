//! The calls in tenants: who may do what, and what becomes of deleted keys.

use super::analysis::{Analysis, Finding};
use crate::history::Record;
use crate::op::{Ending, Op};
use keyraft_core::domain::ClientRole;
use std::collections::{BTreeMap, BTreeSet};

/// The earliest event whose state may have decided a call. Any member may pass a read to an isolated one.
fn oldest_state_for(run: &Analysis<'_>, call: &Record) -> usize {
    let may_be_stale =
        !call.op.changes() && run.isolation.may_serve_isolated(None, call.called, call.answered);
    if may_be_stale { 0 } else { call.called }
}

fn describe_success(run: &Analysis<'_>, call: &Record) -> String {
    let member = call.member.unwrap_or(0);
    format!(
        "{:?} in tenant {} succeeded at member {member} ({})",
        call.op,
        call.tenant,
        run.at(call.answered)
    )
}

/// A value that concurrent calls write: each with its start and its answer, in the order of their starts.
struct Writes<T>(Vec<(usize, usize, T)>);

impl<T: Copy> Writes<T> {
    fn starting_with(value: T) -> Self {
        Self(vec![(0, 0, value)])
    }

    fn add(&mut self, call: &Record, value: T) {
        self.0.push((call.called, call.answered, value));
    }

    /// The values that it may have had between two events: all but those that were certainly overwritten before.
    fn during(&self, from: usize, to: usize) -> impl Iterator<Item = T> {
        let last = self.0.iter().rfind(|(_, answered, _)| *answered < from).map_or(0, |(called, ..)| *called);
        self.0
            .iter()
            .filter(move |(called, answered, _)| *called < to && *answered >= last)
            .map(|(.., value)| *value)
    }
}

/// Nothing crosses from one tenant to another. A call succeeds only if, at some time during it, its client may have had the
/// role, its keys may have been in its tenant, and a key that it deletes may have been unprotected.
pub fn access(run: &Analysis<'_>) -> Finding {
    let (mut roles, mut protections) = (BTreeMap::new(), BTreeMap::new());
    let in_default = run.created.keys().map(|key| (*key, 0));
    let homes = in_default.chain(run.tenant_keys().map(|(key, creation)| (key, creation.tenant)));
    let mut homes: BTreeMap<_, _> = homes.map(|(key, tenant)| (key, Writes::starting_with(tenant))).collect();
    let mut unanswered_creations = Vec::new();
    for call in run.tenant_calls.iter().filter(|call| call.ending.may_have_happened()) {
        match (call.op, call.key) {
            (Op::Grant(role), _) => {
                roles.entry(call.tenant).or_insert_with(|| Writes::starting_with(None)).add(call, role)
            }
            (Op::Protect(on), key) => {
                protections.entry(key).or_insert_with(|| Writes::starting_with(false)).add(call, on)
            }
            (Op::Move(to), Some(key)) => homes.get_mut(&key).into_iter().for_each(|home| home.add(call, to)),
            (Op::Create | Op::Restore, _) if call.ending.is_unknown() => {
                unanswered_creations.push(call.tenant)
            }
            _ => {}
        }
    }
    let (mut complaints, mut checked) = (Vec::new(), 0);
    for call in run.tenant_calls.iter().filter(|call| call.ending.is_ok()) {
        checked += 1;
        let (from, to) = (oldest_state_for(run, call), call.answered);
        let mut complain =
            |why: &str| complaints.push(format!("{}, although {why}", describe_success(run, call)));
        let needed = if call.op.changes() { ClientRole::Officer } else { ClientRole::User };
        if call.by_client
            && roles.get(&call.tenant).and_then(|role| role.during(from, to).max()?) < Some(needed)
        {
            complain(&format!("the client was no {needed} there"));
        }
        if call.op == Op::UseWithOtherLogin {
            complain("the client had no login there");
        }
        if call.op == Op::Delete
            && protections.get(&call.key).is_some_and(|writes| writes.during(from, to).all(|on| on))
        {
            complain("the key was protected");
        }
        for key in call.key.iter().chain(call.ending.keys()) {
            let may_be_there = match homes.get(key) {
                Some(home) => home.during(from, to).any(|tenant| tenant == call.tenant),
                // Workers move only the keys whose creation was answered.
                None => unanswered_creations.contains(&call.tenant),
            };
            if !may_be_there {
                complain(&format!("key {key} was not there"));
            }
        }
    }
    Finding::requiring("tenants are separate", checked, "successful calls in tenants", complaints)
}

/// The changes that may have happened, by the key that they name.
struct Changes<'a>(BTreeMap<Option<u64>, Vec<&'a Record>>);

/// After these, a deleted key is no longer kept.
const ENDS: &[Op] = &[Op::Restore, Op::Purge];

impl Changes<'_> {
    fn of(&self, key: u64, ops: &[Op]) -> impl Iterator<Item = &Record> {
        self.0.get(&Some(key)).into_iter().flatten().copied().filter(|call| ops.contains(&call.op))
    }

    fn were_answered(&self, key: u64, ops: &[Op], before: usize) -> bool {
        self.of(key, ops).any(|call| call.answered < before)
    }
}

/// Only a restore brings a deleted key back: as the same key under a new handle, at most once, and not if it was purged. Until
/// then it is kept.
pub fn restores(run: &Analysis<'_>) -> Finding {
    let mut changes = Changes(BTreeMap::new());
    for call in run.tenant_calls.iter().filter(|call| call.op.changes() && call.ending.may_have_happened()) {
        changes.0.entry(call.key).or_default().push(call);
    }
    let complaints =
        [revived(run, &changes), different(run), unexplained(run, &changes), lost(run, &changes)];
    let deleted = run.tenant_calls.iter().filter(|call| call.op == Op::Delete && call.ending.is_ok());
    run.rare("only restores revive", deleted.count(), "deleted keys of tenants", complaints.concat())
}

fn revived(run: &Analysis<'_>, changes: &Changes<'_>) -> Vec<String> {
    let mut complaints = Vec::new();
    for call in run.tenant_calls.iter().filter(|call| call.ending.is_ok()) {
        let from = oldest_state_for(run, call);
        for key in call.key.iter().chain(call.ending.keys()).copied() {
            let is_end = ENDS.contains(&call.op) && call.key == Some(key);
            let why = if !is_end && call.op != Op::ListDeleted {
                changes.were_answered(key, &[Op::Delete], from).then_some("was deleted")
            } else if changes.were_answered(key, ENDS, if is_end { call.answered } else { from }) {
                Some("was already restored or purged")
            } else {
                changes
                    .of(key, &[Op::Delete])
                    .all(|deletion| deletion.called > call.answered)
                    .then_some("was not deleted")
            };
            complaints
                .extend(why.map(|why| format!("{}, although key {key} {why}", describe_success(run, call))));
        }
    }
    complaints
}

/// A key has the ciphertext and the label of the one that it was restored from, at every member.
fn different(run: &Analysis<'_>) -> Vec<String> {
    let (mut origins, mut outputs, mut complaints) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    for (key, creation) in run.tenant_keys() {
        let origin = creation.key.and_then(|old| origins.get(&old).copied()).unwrap_or(key);
        if origins.insert(key, origin).is_some() || run.created.contains_key(&key) {
            complaints.push(format!("{}, with the used handle {key}", describe_success(run, creation)));
        }
    }
    for call in &run.tenant_calls {
        if let (Ending::Output(output), Some(origin)) =
            (&call.ending, call.key.and_then(|key| origins.get(&key)))
            && *outputs.entry((origin, call.op)).or_insert(output) != output
        {
            complaints
                .push(format!("{}, with another result than key {origin} had", describe_success(run, call)));
        }
    }
    complaints
}

/// Each key that no answer has announced needs its own creation or restore with an unknown outcome.
fn unexplained(run: &Analysis<'_>, changes: &Changes<'_>) -> Vec<String> {
    let mut keys: BTreeSet<u64> =
        run.tenant_calls.iter().flat_map(|call| call.ending.keys()).copied().collect();
    for (key, _) in run.tenant_keys() {
        keys.remove(&key);
    }
    let creations = changes
        .0
        .get(&None)
        .into_iter()
        .flatten()
        .filter(|call| call.op == Op::Create && !call.ending.is_ok());
    let restores = changes.0.keys().flatten().filter(|key| {
        changes.of(**key, &[Op::Restore]).next().is_some() && !changes.were_answered(**key, ENDS, usize::MAX)
    });
    let possible = creations.count() + restores.count();
    Vec::from_iter(
        (keys.len() > possible).then(|| {
            format!("the keys {keys:?} have appeared, and only {possible} calls may have created one")
        }),
    )
}

/// At the end, every member can use or keeps each key, unless it may have been restored or purged.
fn lost(run: &Analysis<'_>, changes: &Changes<'_>) -> Vec<String> {
    let mut complaints = Vec::new();
    for (member, _) in &run.listed {
        let usable = run.final_tenant_calls(*member, Op::Use).filter_map(|call| call.key);
        let kept =
            run.final_tenant_calls(*member, Op::ListDeleted).flat_map(|call| call.ending.keys()).copied();
        let present: BTreeSet<u64> = usable.chain(kept).collect();
        for (key, _) in run.tenant_keys().filter(|(key, _)| !present.contains(key)) {
            if changes.of(key, ENDS).next().and(changes.of(key, &[Op::Delete]).next()).is_none() {
                complaints.push(format!("member {member} neither uses nor keeps key {key} at the end"));
            }
        }
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::*;
    use super::*;
    use crate::history::Process;
    use crate::op::Call;
    use crate::op::Op::*;

    const WORKER: Process = Process::Tenants(0);

    /// The client is an officer of tenant 1, which has key 7. Key 8 is in tenant 2, and key 9 in `default`.
    fn three_keys(history: HistoryBuilder) -> HistoryBuilder {
        let history = history.in_tenant(Grant(Some(ClientRole::Officer)), 1, &[]);
        history.in_tenant(Create, 1, &[7]).in_tenant(Create, 2, &[8]).create(9)
    }

    fn after_success(history: HistoryBuilder, op: Op, tenant: u32, key: u64) -> Finding {
        let call = Call { by_client: true, ..Call::in_tenant(op, tenant, Some(key)) };
        history.call_by(WORKER, call, Ending::Done).check(access)
    }

    #[test]
    fn foreign_keys_slots_and_logins_are_reported_even_at_isolated_members() {
        let isolated = || three_keys(serve()).isolate(0);
        after_success(isolated(), Use, 1, 7).assert_passes();
        after_success(isolated(), Use, 2, 8).assert_says("was no user");
        after_success(isolated(), UseWithOtherLogin, 1, 7).assert_says("no login");
        for key in [8, 9, 10] {
            after_success(isolated(), Use, 1, key).assert_says("was not there");
            isolated()
                .in_tenant(Find, 1, &[7, key])
                .check(access)
                .assert_says(&format!("key {key} was not there"));
        }
    }

    #[test]
    fn acknowledged_change_holds_except_for_reads_while_an_isolated_member_serves() {
        for (change, op, complaint) in [
            (Grant(None), Use, "was no user"),
            (Move(2), Use, "was not there"),
            (Grant(Some(ClientRole::User)), Delete, "was no officer"),
            (Protect(true), Delete, "was protected"),
        ] {
            let finding = |history: HistoryBuilder, ending| {
                after_success(history.call_by(WORKER, Call::in_tenant(change, 1, Some(7)), ending), op, 1, 7)
            };
            finding(three_keys(serve()), Ending::Done).assert_says(complaint);
            finding(three_keys(fence()).isolate(0), Ending::Done).assert_says(complaint);
            assert_eq!(finding(three_keys(serve()).isolate(0), Ending::Done).passes(), op == Use);
            finding(three_keys(fence()), unknown()).assert_passes();
            finding(three_keys(fence()), failed()).assert_passes();
        }
    }

    #[test]
    fn concurrent_and_unanswered_writes_may_be_the_last() {
        let writes = Writes(vec![(0, 0, 'a'), (1, usize::MAX, 'b'), (2, 5, 'c'), (3, 4, 'd'), (8, 11, 'e')]);
        let during = |from, to| writes.during(from, to).collect::<String>();
        assert_eq!([during(6, 7), during(9, 10), during(12, 13)], ["bcd", "bcde", "be"]);
    }

    type Step = (Op, Option<u64>, Ending);

    fn ok(op: Op, key: impl Into<Option<u64>>, keys: &[u64]) -> Step {
        (op, key.into(), Ending::Keys(keys.into()))
    }

    fn used(key: u64, output: u8) -> Step {
        (Use, Some(key), Ending::Output(vec![output]))
    }

    fn after_deletion(steps: &[Step]) -> HistoryBuilder {
        let steps =
            [ok(Create, None, &[7]), used(7, 1), ok(Delete, 7, &[])].into_iter().chain(steps.iter().cloned());
        steps.fold(fence(), |history, (op, key, ending)| {
            history.call_by(WORKER, Call::in_tenant(op, 1, key), ending)
        })
    }

    #[test]
    fn key_returns_once_as_the_same_key_and_only_by_a_restore() {
        let (restore, unknown) =
            (|| ok(Restore, 7, &[8]), || (Restore, Some(7), Ending::Unknown(String::new())));
        for steps in
            [[restore(), used(8, 1)], [unknown(), ok(Find, None, &[8])], [unknown(), ok(Purge, 7, &[])]]
        {
            assert!(after_deletion(&steps).check(restores).passes(), "{steps:?}");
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
            after_deletion(&steps).check(restores).assert_says(complaint);
        }
    }

    #[test]
    fn deleted_key_that_a_member_does_not_keep_is_reported() {
        let list = Call { is_final: true, ..Call::in_tenant(ListDeleted, 1, None) };
        let finding =
            after_deletion(&[]).end_with(&[]).call_by(WORKER, list, Ending::Keys(vec![7])).check(restores);
        assert_eq!(finding.complaints, ["member 1 neither uses nor keeps key 7 at the end"]);
    }
}
