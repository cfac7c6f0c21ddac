//! What tokens, disks and the traffic hold, whatever the members report. A checker gives None for a run that cannot see that.

use super::analysis::{Analysis, Finding};
use crate::history::{Event, events};
use crate::nemesis::Fault;
use crate::op::Op;
use crate::workload::is_imported;
use std::collections::BTreeSet;

/// Deleted keys are also removed from the tokens. At the end, no token has a key that its member does not list, or any object
/// that should have been removed with its session.
pub fn leftovers(run: &Analysis<'_>) -> Option<Finding> {
    let (mut complaints, mut tokens) = (Vec::new(), 0);
    for (_, (member, keys, strangers)) in
        events!(run.history, Event::TokenKeys { member, keys, strangers } => (*member, keys, *strangers))
    {
        let Some((_, rows)) = run.listed.iter().find(|(other, _)| *other == member) else { continue };
        tokens += 1;
        if strangers > 0 {
            complaints.push(format!(
                "the token of member {member} still holds {strangers} objects that do not belong to the group: session \
                 objects whose session is closed, or objects of incomplete creations"
            ));
        }
        let of_tenants = run.final_tenant_calls(member, Op::Find).flat_map(|call| call.ending.keys());
        let listed = BTreeSet::from_iter(rows.iter().map(|row| &row.key).chain(of_tenants));
        for key in keys.iter().filter(|key| !listed.contains(key)) {
            let deleted = run.first_delete_answer(*key).map(|at| format!(", deleted at {}", run.at(at)));
            complaints.push(format!(
                "the token of member {member} still holds key {key}{}",
                deleted.unwrap_or_default()
            ));
        }
    }
    run.group
        .demands
        .tokens
        .then(|| Finding::requiring("no leftover objects", tokens, "tokens examined at the end", complaints))
}

/// A token destroys its last copy of a key only after the deletion of the key was requested. A member that restarts with an
/// old state must not destroy keys that this state does not contain.
pub fn premature_destruction(run: &Analysis<'_>) -> Option<Finding> {
    let (mut complaints, mut count) = (Vec::new(), 0);
    for (at, (member, key)) in events!(run.history, Event::Destroyed { member, key } => (member, *key)) {
        count += 1;
        let was_created = run.created.get(&key).is_some_and(|answered| *answered < at)
            || run.tenant_keys().any(|(other, creation)| other == key && creation.answered < at);
        let was_deleted = run.first_delete_call(key) < at
            || run.tenant_calls.iter().any(|call| {
                (call.op, call.key) == (Op::Delete, Some(key))
                    && call.called < at
                    && call.ending.may_have_happened()
            });
        if was_created && !was_deleted {
            complaints.push(format!(
                "member {member} destroyed key {key} at {}, and no client had deleted it",
                run.at(at)
            ));
        }
    }
    run.group
        .demands
        .tokens
        .then(|| Finding::new("no premature destruction", count, "copies that were destroyed", complaints))
}

/// The values of imported keys appear neither on a member's disk nor in the traffic between members.
pub fn keys_in_clear(run: &Analysis<'_>) -> Finding {
    let (mut complaints, mut searched) = (Vec::new(), Vec::new());
    for (_, (disk, wire, leaks)) in
        events!(run.history, Event::InClear { disk, wire, leaks } => (*disk, *wire, leaks))
    {
        complaints.extend(leaks.iter().map(|leak| format!("a key was found in clear: {leak}")));
        searched.extend([("disk", disk), ("wire", wire)]);
    }
    let skipped = searched.iter().filter(|(_, count)| *count == 0);
    complaints.extend(skipped.map(|(what, _)| format!("nothing of the {what} was searched")));
    complaints.extend(searched.is_empty().then(|| "nothing was searched".to_string()));
    let imports = run.succeeded(Op::Create).filter(|creation| is_imported(&creation.tag)).count();
    run.rare("no key in clear", imports, "keys whose value a client supplied", complaints).with(&searched)
}

/// In a locked group, ceremonies were completed, and whenever all members reported that the promise holds, no token had a
/// one-time transport key or an opened SMK, and all keys were locked.
pub fn ceremonies(run: &Analysis<'_>) -> Option<Finding> {
    let steps = Vec::from_iter(events!(run.history, Event::Ceremony(step) => step));
    let left = steps.iter().filter(|(_, step)| step.ceremony_keys > 0 || step.unlocked_keys > 0);
    let mut complaints =
        Vec::from_iter(left.map(|(at, step)| format!("keys are left at {}: {step:?}", run.at(*at))));
    // The operator inspects only after the locked SMK from before the faults is gone.
    if steps.last().is_none_or(|(_, step)| step.name != "inspected") {
        complaints.push("the ceremonies were not completed".into());
    }
    // A purpose stands for an applied answer.
    let numbers = ["requested", "cancelled", "lock", "deliver", "rotate"]
        .map(|name| (name, steps.iter().filter(|(_, step)| step.name == name).count()));
    let finding = Finding::new("ceremonies", steps.len(), "steps of the operator", complaints).with(&numbers);
    run.group.faults.contains(&Fault::Ceremony).then_some(finding)
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::*;
    use super::*;
    use crate::nemesis::ceremonies::CeremonyStep;
    use crate::op::Ending;

    fn inspected() -> HistoryBuilder {
        run_with(|group| group.demands.tokens = true)
    }

    #[test]
    fn remaining_copy_of_a_deleted_key_and_remaining_session_objects_are_reported() {
        let holds = |keys: &[u64], strangers| {
            let history = inspected().create(1).create(2).delete(1).end_with(&[2]);
            history
                .event(Event::TokenKeys { member: 1, keys: keys.into(), strangers })
                .check(leftovers)
                .expect("sees tokens")
        };
        holds(&[2], 0).assert_passes();
        holds(&[1, 2], 0).assert_says("the token of member 1 still holds key 1, deleted at");
        holds(&[2], 2).assert_says("the token of member 1 still holds 2 objects");
        inspected().check(leftovers).expect("sees tokens").assert_says("nothing was checked");
        assert_eq!(correct_run().check(leftovers), None);
    }

    #[test]
    fn destroyed_copy_of_an_existing_key_is_reported() {
        let destroyed = |member, key| Event::Destroyed { member, key };
        let check = |history: HistoryBuilder| history.check(premature_destruction).expect("sees tokens");
        check(inspected().create(1).event(destroyed(1, 1)).delete(1)).assert_says("member 1 destroyed key 1");
        // Key 2 is from a creation without an answer, which is undone.
        check(inspected().create(1).delete(1).event(destroyed(1, 1)).event(destroyed(0, 2))).assert_passes();
        assert_eq!(correct_run().check(premature_destruction), None);
    }

    #[test]
    fn unencrypted_key_is_reported() {
        let search = |wire, leaks: &[&str]| {
            let history = run_with(|group| group.demands.everything = true)
                .call(creation("v1.1"), Ending::Keys(vec![1]));
            let leaks = leaks.iter().map(|leak| leak.to_string()).collect();
            history.event(Event::InClear { disk: 9, wire, leaks }).check(keys_in_clear)
        };
        search(9, &[]).assert_passes();
        search(9, &["m1/data/log/3"]).assert_says("m1/data/log/3");
        search(0, &[]).assert_says("nothing of the wire was searched");
    }

    #[test]
    fn run_without_a_search_for_keys_fails() {
        let finding = run_with(|group| group.demands.everything = true).check(keys_in_clear);
        finding.assert_says("nothing was searched").assert_says("nothing was checked");
        let violations = serve().check(keys_in_clear).assert_says("nothing was searched").violations;
        assert_eq!(violations, 1, "one seed of many need not have such keys");
    }

    #[test]
    fn unfinished_ceremony_and_remaining_transport_key_are_reported() {
        let after = |name: &str, ceremony_keys| {
            let step = Event::Ceremony(CeremonyStep { name: name.into(), ceremony_keys, unlocked_keys: 0 });
            run_with(|group| group.faults.push(Fault::Ceremony))
                .event(step)
                .check(ceremonies)
                .expect("is locked")
        };
        after("inspected", 0).assert_passes();
        after("inspected", 1).assert_says("keys are left");
        after("requested", 0).assert_says("not completed");
    }
}
