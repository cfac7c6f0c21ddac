//! Where and when keys can be used and read: at every member from their creation, and nowhere after their deletion.

use super::analysis::{Analysis, Finding};
use crate::history::{Event, Probe, ProbeResult, Record, events};
use crate::op::{Ending, Op};
use std::collections::BTreeMap;

/// The minimum percentage of probes that must be answered, for the whole run and for each member while it is in sync. More
/// than half are answered while faults start and end. In fence mode, a member that may be isolated has to refuse, and still
/// considers itself in sync until it learns otherwise, so those attempts do not count.
const ANSWERED_PERCENT: usize = 25;
/// With fewer attempts, the percentage is not checked.
const PROBES_MIN: usize = 20;

/// A created key is immediately usable at every in-sync member. After the answer, the key is used at each member, and the
/// member's state is read before and after that. A member that was in sync both times must have the key.
pub fn in_sync(run: &Analysis<'_>) -> Finding {
    let (mut complaints, mut usable, mut excused) = (Vec::new(), 0, 0);
    // The unanswered and the answered attempts. None stands for all members.
    let mut attempts = BTreeMap::<Option<usize>, [usize; 2]>::from([(None, [0, 0])]);
    for (at, Probe { member, key, in_sync, result }) in events!(run.history, Event::Probe(probe) => *probe) {
        let is_due = in_sync && !run.isolation.must_not_answer(member, at);
        for whose in [None].into_iter().chain(is_due.then_some(Some(member))) {
            // A passive member has to refuse. If that were no answer, only its time in partitions would count.
            attempts.entry(whose).or_default()[usize::from(result != ProbeResult::Silent)] += 1;
        }
        match result {
            ProbeResult::Used => usable += 1,
            ProbeResult::Absent | ProbeResult::Lacking if in_sync && run.first_delete_call(key) > at => {
                complaints.push(format!("member {member} is in sync and lacks key {key} at {}", run.at(at)));
            }
            ProbeResult::Absent | ProbeResult::Lacking => excused += 1,
            ProbeResult::Standby | ProbeResult::Silent => {}
        }
    }
    for (whose, [silent, answered]) in &attempts {
        let (all, whose) =
            (silent + answered, whose.map_or("all members".into(), |it| format!("member {it}, in sync,")));
        if all >= PROBES_MIN && answered * 100 < all * ANSWERED_PERCENT {
            complaints
                .push(format!("{answered} of {all} attempts of {whose} were answered: too few to check"));
        }
    }
    Finding::requiring("in-sync guarantee", usable, "uses of new keys at each member", complaints).with(&[
        ("ok", usable),
        ("silent", attempts[&None][0]),
        ("excused", excused),
    ])
}

/// A key cannot be used successfully after its deletion was acknowledged. In serve mode an isolated member may still use it,
/// so that time is excluded, but not for a process that has learned of the deletion.
pub fn after_delete(run: &Analysis<'_>) -> Finding {
    let (mut complaints, mut count) = (uses_of_known_deletions(run), 0);
    for (key, used) in
        run.current(Op::Use).chain(run.current(Op::Read)).filter_map(|one| Some((one.key?, one.called)))
    {
        count += 1;
        if let Some(when) = run.first_delete_answer(key).filter(|when| *when < used) {
            complaints.push(format!(
                "key {key} was deleted at {} and used at {}",
                run.at(when),
                run.at(used)
            ));
        }
    }
    for (at, Probe { member, key, result, .. }) in
        events!(run.history, Event::DeletedKeyProbe(probe) => *probe)
    {
        let Some(when) = run.first_delete_answer(key) else { continue };
        count += 1;
        if result == ProbeResult::Used && !run.isolation.may_serve_isolated(Some(member), when, at) {
            let (deleted, used) = (run.at(when), run.at(at));
            complaints
                .push(format!("key {key} was deleted at {deleted}, and member {member} used it at {used}"));
        }
    }
    Finding::requiring("no use after delete", count, "uses", complaints)
}

/// A process neither uses nor finds a key that it has deleted, or for which it got "no such key".
fn uses_of_known_deletions(run: &Analysis<'_>) -> Vec<String> {
    let (mut learned, mut complaints) = (BTreeMap::new(), Vec::new());
    for record in &run.operations {
        let (process, is_ok) = (record.process, record.ending.is_ok());
        match record.op {
            Op::Use | Op::Read | Op::Find if is_ok => {
                for key in record.key.iter().chain(record.ending.keys()) {
                    let Some(when) = learned.get(&(process, *key)) else { continue };
                    let (when, used) = (run.at(*when), run.at(record.called));
                    complaints.push(format!(
                        "{process} learned at {when} that key {key} is gone, and had it at {used}"
                    ));
                }
            }
            Op::Use | Op::Read | Op::Delete if is_ok || record.ending == Ending::Absent => {
                learned.extend(record.key.map(|key| ((process, key), record.called)));
            }
            _ => {}
        }
    }
    complaints
}

/// Reading an attribute never returns a text that was certainly overwritten before the read started.
pub fn stale_attributes(run: &Analysis<'_>) -> Finding {
    let mut sets = BTreeMap::<_, Vec<&Record>>::new();
    for set in run.all(Op::Set).filter(|set| set.ending.may_have_happened()) {
        sets.entry(set.key).or_default().push(set);
    }
    let (mut complaints, mut count) = (Vec::new(), 0);
    for read in run.current(Op::Read) {
        let (Ending::Id { text, .. }, Some(key)) = (&read.ending, read.key) else { continue };
        count += 1;
        let sets = || sets.get(&read.key).into_iter().flatten();
        // Since when the attribute certainly had the text. A change without an answer may be executed at any later time.
        let since = sets().filter(|set| set.text == *text).map(|set| set.answered).max();
        let Some(since) = text.is_empty().then_some(0).or(since) else {
            complaints
                .push(format!("key {key} has '{text}' at {}, which no client set", run.at(read.called)));
            continue;
        };
        if let Some(newer) = sets().find(|set| since < set.called && set.answered < read.called) {
            let (set, at) = (run.at(newer.called), run.at(read.called));
            complaints
                .push(format!("key {key} has '{text}' at {at}, though '{}' was set at {set}", newer.text));
        }
    }
    Finding::requiring("no stale attributes", count, "reads", complaints)
}

/// A session key exists for all clients of its slot and at every member from the answer to its creation until its session is
/// closed, and not longer. A locked group may lose it with its SMK. None for a run without session keys.
pub fn sessions(run: &Analysis<'_>) -> Option<Finding> {
    run.all(Op::SessionCreate).next()?;
    let created =
        BTreeMap::from_iter(run.creations(Op::SessionCreate).map(|(key, creation)| (key, creation.answered)));
    let ends = BTreeMap::from_iter(run.all(Op::SessionEnd).map(|end| (end.key, end)));
    let faults =
        Vec::from_iter(events!(run.history, Event::FaultBegin(fault) if !fault.members.is_empty() => ()));
    let (mut complaints, mut uses, mut used_after_fault, mut without_smk) = (Vec::new(), 0, 0, 0);
    for record in run.all(Op::SessionUse) {
        let Some(key) = record.key else { continue };
        let (created, end) = (created.get(&key).copied().unwrap_or(usize::MAX), ends.get(&record.key));
        let is_open = created < record.called && end.is_none_or(|end| end.called > record.answered);
        let mut complain = |what: &str, why: &str| {
            complaints.push(format!("session key {key} was {what} at {}, {why}", run.at(record.called)));
        };
        if record.ending == Ending::Absent && is_open {
            match run.retired_smks.explains(record) {
                true => without_smk += 1,
                false => complain("missing", "and its session was open"),
            }
        } else if record.ending.is_ok() {
            uses += 1;
            used_after_fault +=
                usize::from(faults.iter().any(|(at, ())| created < *at && *at < record.called));
            if end.is_some_and(|end| end.ending.is_ok() && end.answered < record.called) {
                complain("used", "after its session was closed");
            }
        }
    }
    Some(run.rare("sessions", uses, "uses of session keys", complaints).with(&[
        ("made", created.len()),
        ("ended", ends.len()),
        ("used-after-a-fault", used_after_fault),
        ("smk-retired", without_smk),
    ]))
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::*;
    use super::*;
    use crate::history::ProbeResult::{Absent, Lacking, Silent, Standby, Used};
    use crate::history::{ActiveFault, Process};
    use crate::nemesis::Fault;
    use crate::nemesis::ceremonies::CeremonyStep;

    fn probes(history: HistoryBuilder, runs: &[(usize, usize, bool, ProbeResult)]) -> HistoryBuilder {
        runs.iter().fold(history, |history, &(times, member, in_sync, result)| {
            history.repeat(times, |it| it.probe(1, member, in_sync, result))
        })
    }

    #[test]
    fn in_sync_member_without_the_key_is_reported() {
        for result in [Absent, Lacking] {
            let history = serve().create(1).probe(1, 0, true, Used).probe(1, 1, true, result);
            history.check(in_sync).assert_says("member 1 is in sync and lacks key 1");
        }
        serve().create(1).check(in_sync).assert_says("nothing was checked");
    }

    #[test]
    fn out_of_sync_members_and_deleted_keys_are_excused() {
        let history = serve().create(1).probe(1, 0, true, Used).probe(1, 1, false, Absent).delete(1);
        let finding = history.probe(1, 0, true, Absent).probe(1, 1, true, Silent).check(in_sync);
        assert!(finding.assert_passes().numbers.contains(&("excused", 2)), "{finding:?}");
    }

    #[test]
    fn member_that_stays_silent_is_reported() {
        let answers =
            |history: HistoryBuilder| probes(history.create(1), &[(30, 0, true, Used), (1, 1, true, Used)]);
        let silent =
            |history, times, is_in_sync| probes(history, &[(times, 1, is_in_sync, Silent)]).check(in_sync);
        silent(answers(serve()), 3, true).assert_passes();
        silent(answers(serve()), 19, false).assert_passes();
        silent(answers(serve()), 19, true)
            .assert_says("1 of 20 attempts of member 1, in sync, were answered");
        silent(answers(serve()), 99, false).assert_says("31 of 130 attempts of all members were answered");
        silent(answers(fence()).isolate(1), 30, true).assert_passes();
        silent(answers(serve()).isolate(1), 30, true).assert_says("too few to check");
        silent(answers(fence()).isolate(1).heal(Fault::Partition), 30, true).assert_says("too few to check");
    }

    #[test]
    fn refusals_of_a_passive_member_are_answers_but_no_uses() {
        let with_primary = |result| {
            let runs = [(205, 1, true, Standby), (46, 1, true, Silent), (20, 0, true, result)];
            probes(serve().create(1), &runs).check(in_sync)
        };
        with_primary(Used).assert_passes();
        with_primary(Silent).assert_says("0 of 20 attempts of member 0");
        with_primary(Standby).assert_says("nothing was checked");
    }

    fn use_while_isolated(history: HistoryBuilder) -> HistoryBuilder {
        history.create(1).isolate(1).delete(1).use_key(1).heal(Fault::Partition).create(2).use_key(2)
    }

    #[test]
    fn member_that_still_uses_a_deleted_key_is_reported() {
        let probe = |history: HistoryBuilder, result| {
            let probe = Event::DeletedKeyProbe(Probe { member: 1, key: 1, in_sync: true, result });
            history
                .create(1)
                .use_key(1)
                .isolate(1)
                .delete(1)
                .event(probe)
                .heal(Fault::Partition)
                .check(after_delete)
        };
        probe(fence(), Used).assert_says("and member 1 used it");
        assert!(
            probe(fence(), Absent).passes()
                && probe(fence(), Silent).passes()
                && probe(serve(), Used).passes()
        );
    }

    #[test]
    fn isolation_does_not_excuse_a_process_that_knows_of_the_deletion() {
        for (op, ending) in [(Op::Delete, Ending::Done), (Op::Use, Ending::Absent)] {
            let history =
                use_while_isolated(serve()).isolate(1).call_by(Process::Client(99), on(op, 2), ending);
            let finding =
                history.call_by(Process::Client(99), on(Op::Use, 2), Ending::Done).check(after_delete);
            finding.assert_says("that key 2 is gone");
        }
    }

    #[test]
    fn client_use_of_a_deleted_key_is_reported() {
        use_while_isolated(fence()).check(after_delete).assert_says("key 1 was deleted");
        use_while_isolated(serve()).check(after_delete).assert_passes();
        use_while_isolated(serve()).use_key(1).check(after_delete).assert_says("key 1 was deleted");
    }

    #[test]
    fn read_of_an_overwritten_text_is_reported() {
        for (first, read, passes) in [
            (Ending::Done, "x", false),
            (Ending::Done, "", false),
            (Ending::Done, "y", true),
            (unknown(), "x", true),
        ] {
            let history = serve().create(1).set(1, "x", first).set(1, "y", Ending::Done).read(1, read);
            assert_eq!(history.check(stale_attributes).passes(), passes, "'{read}'");
        }
        serve().create(1).read(1, "z").check(stale_attributes).assert_says("which no client set");
    }

    fn session_key(history: HistoryBuilder) -> HistoryBuilder {
        history.call(on(Op::SessionCreate, 0), Ending::Keys(vec![7]))
    }

    fn use_it(history: HistoryBuilder, exists: bool) -> HistoryBuilder {
        history.call(on(Op::SessionUse, 7), if exists { Ending::Done } else { Ending::Absent })
    }

    fn check_sessions(history: HistoryBuilder) -> Finding {
        history.check(sessions).expect("has sessions")
    }

    #[test]
    fn session_key_exists_exactly_while_its_session_is_open() {
        let exists = |before, during, after| {
            let open = use_it(use_it(session_key(serve()), true), before);
            check_sessions(use_it(
                open.during(on(Op::SessionEnd, 7), Ending::Done, |it| use_it(it, during)),
                after,
            ))
        };
        assert!(exists(true, true, false).passes() && exists(true, false, false).passes());
        exists(false, false, false).assert_says("its session was open");
        exists(true, true, true).assert_says("after its session was closed");
    }

    #[test]
    fn session_key_may_be_lost_only_after_a_ceremony_and_the_restart_of_all_reachable_members() {
        for (events, is_excused) in [
            ("ceremony kill:0 heal new-token:1 heal", true),
            ("ceremony kill:0 heal partition:1", true),
            ("kill:0 heal kill:1 heal", false),
            ("kill:0 heal kill:1 heal ceremony", false),
            ("ceremony kill:0 heal kill:0 heal", false),
            ("ceremony kill:0 heal pause:1 heal", false),
            ("ceremony kill:0 heal partition:1 heal", false),
            ("ceremony partition:1", false),
        ] {
            let add = |history: HistoryBuilder, event: &str| match event.split_once(':') {
                Some((name, member)) => {
                    let (fault, member) =
                        (Fault::named(name).expect("is one"), [member.parse().expect("is one")]);
                    let fault = ActiveFault { members: member.into(), weak: member.into(), ..active(fault) };
                    history.event(Event::FaultBegin(fault))
                }
                None if event == "heal" => history.recovery(None),
                None => history.event(Event::Ceremony(CeremonyStep::default())),
            };
            let history = events.split(' ').fold(use_it(session_key(serve()), true), add);
            assert_eq!(check_sessions(use_it(history, false)).passes(), is_excused, "{events}");
        }
    }

    #[test]
    fn run_must_use_its_session_keys_unless_it_is_one_of_many_seeds() {
        for everything in [true, false] {
            let history = session_key(run_with(|group| group.demands.everything = everything));
            assert_eq!(check_sessions(history).passes(), !everything);
        }
        assert_eq!(correct_run().check(sessions), None);
    }
}
