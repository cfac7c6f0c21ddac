//! The checkers of single values, of their listings and of their watches. They see each write of a transaction as a call with
//! the transaction's revision, so they also find a transaction of which only a part is shown.

use super::analysis::{Analysis, Finding};
use super::known_writes::{
    KnownWrites, Reached, complaint, reached_revision, shown_rows, with_single_writes,
};
use super::linear::{complaints, timed};
use super::{leases, transactions};
use crate::history::{Event, Record, events};
use crate::limits;
use crate::model::{Fact, Keyraft};
use crate::op::{Condition, Ending, Op, Row};
use crate::wgl::{Resumable, Search, run_round_robin};
use std::collections::BTreeMap;

pub fn check(run: &Analysis<'_>, budget: u64) -> [Finding; 8] {
    let calls = with_single_writes(&run.value_calls);
    let writes = &KnownWrites::of(&calls);
    [
        linear(run, writes, budget),
        revisions(run, writes),
        listings(run, writes),
        age(run, writes),
        watches(run, writes),
        transactions::serializable(run, writes),
        leases::expiry(run, writes),
        leases::locks(run, writes),
    ]
}

/// What a call is for each name. A listing reads several.
fn facts<'a>(call: &'a Record, writes: &'a KnownWrites<'_>) -> Vec<(&'a String, Fact)> {
    match call.op {
        Op::WriteValue(content, condition) => {
            let write = |revision| Fact::Write { content, revision, condition };
            let fact = match call.ending {
                Ending::Written(revision) => write(Some(revision)),
                Ending::Unknown(_) => {
                    write(content.and_then(|number| writes.revisions.get(&number).copied()))
                }
                Ending::ConditionFailed(current) => Fact::ConditionFailed(condition, current),
                Ending::Found(_) if condition == Condition::Always => Fact::Content(None),
                // A conditional delete of an absent value has to fail, so this is impossible in every state.
                Ending::Found(_) => Fact::Differs(Condition::Always),
                _ => return Vec::new(),
            };
            vec![(&call.call.name, fact)]
        }
        Op::GetValue { local: false } | Op::ListValues { local: false } | Op::ListPage { at: None, .. } => {
            let read = writes.read_by(call).into_iter();
            read.map(|(name, _, row)| (name, Fact::Content(row.and_then(|row| row.content)))).collect()
        }
        _ => Vec::new(),
    }
}

/// For each name, the writes, the failed conditions, and the linearizable gets and listings fit into one order, in which the
/// revisions grow. That holds also while isolated members serve.
fn linear(run: &Analysis<'_>, writes: &KnownWrites<'_>, budget: u64) -> Finding {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for call in writes.calls {
        facts(call, writes)
            .into_iter()
            .for_each(|(name, fact)| names.entry(name).or_default().push(timed(call, fact)));
    }
    let answered = names.values().flatten().filter(|timed| timed.returned.is_some()).count();
    let searches =
        names.into_values().map(|facts| Box::new(Search::new(Keyraft, facts)) as Box<dyn Resumable>);
    let result = run_round_robin(searches.collect(), budget, limits::CACHE_MAX_BYTES);
    let failed = result.violation.and_then(|at| run.value_calls.iter().find(|call| call.called == at.called));
    Finding::requiring(
        "values are linearizable",
        answered,
        "operations on values",
        complaints(result.verdict, failed, budget),
    )
}

/// Everything that a client sees was written, by one call and with one revision. That revision is higher than every one that
/// any client had seen before the call. Only the writes of one call, or values that expire, share a revision.
fn revisions(run: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    #[derive(Clone, PartialEq)]
    enum Origin {
        /// The call that began at this event.
        Call(usize),
        Expiry,
        Undecided(Row),
    }
    let (mut complaints, mut by_revision) = (Vec::new(), BTreeMap::new());
    for call in writes.calls {
        for row in shown_rows(call) {
            let Row { name, revision, content } = &row;
            let mut complain =
                |why: &str| complaints.push(complaint(run, call, &format!("shows {row:?}, {why}")));
            let can_be_author = |author: &&Record| {
                author.called < call.answered
                    && (author.ending.is_unknown() || reached_revision(author) == *revision)
            };
            let mut authors = writes.names[name].calls.get(content).into_iter().flatten().copied();
            match authors.clone().find(can_be_author) {
                None => complain("which no call has written"),
                Some(author) if writes.reached.before(author.called) >= *revision => {
                    complain("but that revision was reached before the write began");
                }
                Some(_) => {}
            }
            if content.is_some_and(|number| writes.revisions[&number] != *revision) {
                complain("but that content has another revision too");
            }
            let origin = match authors.find(|author| author.ending == Ending::Written(*revision)) {
                _ if matches!(call.op, Op::WriteValue(..)) => Origin::Call(call.called),
                Some(author) => Origin::Call(author.called),
                None if content.is_none() && writes.names[name].expires => Origin::Expiry,
                None => Origin::Undecided(row.clone()),
            };
            if *by_revision.entry(*revision).or_insert_with(|| origin.clone()) != origin {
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
    Finding::requiring("revisions", by_revision.len(), "writes of values", complaints)
}

/// A page of a listing is the state at its revision, which is that of the first page.
fn listings(run: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    let (mut complaints, mut checked, first_fault) = (Vec::new(), 0, first_fault(run));
    for call in &run.value_calls {
        let (limit, at) = match call.op {
            Op::ListValues { .. } => (usize::MAX, None),
            Op::ListPage { limit, at } => (limit as usize, at),
            _ => continue,
        };
        let Ending::Page { rows, revision, .. } = &call.ending else {
            complaints.extend(wrong_refusal(call, first_fault).map(|why| complaint(run, call, why)));
            continue;
        };
        if !rows.is_sorted_by(|a, b| a.name < b.name)
            || rows.iter().any(|row| !row.name.starts_with(&call.name) || row.name <= call.text)
            || rows.len() > limit
        {
            complaints.push(complaint(run, call, &format!("is out of order or of its range: {rows:?}")));
        }
        if at.is_some_and(|at| at != *revision) {
            complaints.push(complaint(run, call, &format!("continues at revision {revision}")));
        }
        for (name, known, row) in writes.read_by(call) {
            checked += 1;
            if !known.may_have_been(row.as_ref().map(|row| row.revision), *revision, *revision, call.answered)
            {
                let why = format!("has {row:?} for '{name}', which is not its state at revision {revision}");
                complaints.push(complaint(run, call, &why));
            }
        }
    }
    Finding::requiring("listings are states", checked, "names in listings", complaints)
}

/// A linearizable read includes what any client has seen, also through a watch or of another name. A local read includes
/// what its own client has seen, unless an isolated member may have served it.
fn age(run: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    let calls = &run.value_calls;
    let (by_all, mut by_worker) = (&writes.reached, BTreeMap::new());
    let (mut complaints, mut checked) = (Vec::new(), 0);
    for call in calls {
        let local = match call.op {
            Op::GetValue { local } | Op::ListValues { local } => local,
            Op::ListPage { at: None, .. } => false,
            _ => continue,
        };
        if local && run.isolation.may_serve_isolated(None, call.called, call.answered) {
            continue;
        }
        let own = by_worker
            .entry(call.process)
            .or_insert_with(|| Reached::by(calls.iter().filter(|other| other.process == call.process)));
        let seen = if local { own.before(call.called) } else { by_all.before(call.called) };
        let is_recent = match call.ending {
            Ending::Page { revision, .. } => revision >= seen,
            Ending::Found(ref found) => writes.read_by(call).iter().all(|(_, known, _)| {
                known.may_have_been(found.as_ref().map(|found| found.revision), seen, u64::MAX, call.answered)
            }),
            _ => continue,
        };
        checked += 1;
        if !is_recent {
            let why = format!("is older than revision {seen}, which was seen before: {:?}", call.ending);
            complaints.push(complaint(run, call, &why));
        }
    }
    Finding::requiring("no stale values", checked, "reads of values", complaints)
}

/// Each page of a watch has exactly the writes under its prefix from its start to its end, in order. The next page starts at
/// that end, so the watch misses and repeats nothing. [`revisions`] finds changes that nobody wrote.
fn watches(run: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    let first_fault = first_fault(run);
    let (mut complaints, mut changes, mut too_old) = (Vec::new(), 0, 0);
    for call in &run.value_calls {
        let Op::Watch { after, waits } = call.op else { continue };
        let mut complain = |why: &str| complaints.push(complaint(run, call, why));
        if let Some(why) = wrong_refusal(call, first_fault) {
            complain(why);
        }
        match call.ending {
            Ending::Page { ref rows, revision, .. } => {
                changes += rows.len();
                let mut expected = Vec::new();
                for (name, known) in writes.under(&call.name) {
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
                let seen = writes.reached.before(call.called);
                if rows.is_empty() && !waits && revision < seen {
                    complain(&format!(
                        "says that nothing follows revision {revision}, but {seen} was seen before"
                    ));
                }
            }
            Ending::TooOld => too_old += 1,
            _ => {}
        }
    }
    Finding::requiring("watches", changes, "watched changes", complaints).with(&[("too-old", too_old)])
}

fn first_fault(run: &Analysis<'_>) -> usize {
    events!(run.history, Event::FaultBegin(_) => ()).next().map_or(usize::MAX, |(at, ())| at)
}

/// What is wrong if a watch or a listing could not continue at its revision.
fn wrong_refusal(call: &Record, first_fault: usize) -> Option<&'static str> {
    match call.ending {
        Ending::TooOld if call.answered < first_fault => Some("is too old, although there was no fault"),
        Ending::Foreign => Some("is refused as from another history, although nothing was restored"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::analysis::NOTHING_CHECKED;
    use super::super::history_builder::*;
    use super::*;
    use crate::history::Process::Values;
    use crate::nemesis::Fault;
    use crate::op::Call;
    use crate::op::Condition::{Absent, Always, Revision};
    use crate::op::Ending::{ConditionFailed, Found, Written};

    const LINEAR: &str = "values are linearizable";
    const REVISIONS: &str = "revisions";
    const LISTINGS: &str = "listings are states";
    const STALE: &str = "no stale values";
    const WATCHES: &str = "watches";
    const NONE: [&str; 0] = [];

    fn write(name: &str, content: Option<u64>, condition: Condition) -> Call {
        Call::new(Op::WriteValue(content, condition), name, None)
    }

    fn get(local: bool) -> Call {
        Call::new(Op::GetValue { local }, "a", None)
    }

    fn found(number: u64, revision: u64) -> Ending {
        Found(Some(Row { name: "a".into(), revision, content: Some(number) }))
    }

    fn list(local: bool) -> Call {
        Call::new(Op::ListValues { local }, "", None)
    }

    fn watch(after: u64) -> Call {
        Call::new(Op::Watch { after, waits: false }, "", None)
    }

    /// Worker 0 has put 1 and 2 into `a` at the revisions 10 and 20, and 3 into `b` at 30.
    fn three_puts(history: HistoryBuilder) -> HistoryBuilder {
        [("a", 1), ("a", 2), ("b", 3)].into_iter().fold(history, |history, (name, number)| {
            history.call_by(Values(0), write(name, Some(number), Always), Written(number * 10))
        })
    }

    fn complaining(history: HistoryBuilder) -> Vec<&'static str> {
        let mut findings = Vec::from(history.check(|run| check(run, 1000)));
        findings.retain(|finding| finding.complaints.iter().any(|one| !one.ends_with(NOTHING_CHECKED)));
        findings.iter().map(|finding| finding.name).collect()
    }

    /// The checkers that complain if worker 1 makes these calls after [`three_puts`].
    fn after_puts(calls: &[(Call, Ending)]) -> Vec<&'static str> {
        let add = |history: HistoryBuilder, (call, ending)| history.call_by(Values(1), call, ending);
        complaining(calls.iter().cloned().fold(three_puts(serve()), add))
    }

    #[test]
    fn history_without_values_passes_no_checker() {
        let findings = serve().check(|run| check(run, 1000));
        assert!(findings.iter().all(|finding| !finding.passes()), "{findings:?}");
    }

    #[test]
    fn conditions_are_decided_by_the_current_revision() {
        for (content, condition, ending, is_correct) in [
            (Some(4), Revision(20), Written(40), true),
            (Some(4), Revision(10), Written(40), false),
            (Some(4), Absent, Written(40), false),
            (None, Revision(10), Written(40), false),
            (None, Revision(10), ConditionFailed(Some(20)), true),
            (None, Revision(20), ConditionFailed(Some(20)), false),
            (None, Revision(10), ConditionFailed(Some(15)), false),
            (None, Revision(10), ConditionFailed(None), false),
            (None, Always, Found(None), false),
        ] {
            let complaints = after_puts(&[(write("a", content, condition), ending.clone())]);
            assert_eq!(
                complaints,
                Vec::from_iter((!is_correct).then_some(LINEAR)),
                "{condition:?} {ending:?}"
            );
        }
    }

    #[test]
    fn write_without_an_answer_happens_once_or_never_and_a_failed_one_never() {
        let put = |ending| (write("a", Some(4), Always), ending);
        let (old, new) = ((get(false), found(2, 20)), (get(false), found(4, 40)));
        assert_eq!(after_puts(&[put(unknown()), old.clone(), new.clone()]), NONE);
        assert_eq!(after_puts(&[put(unknown()), new.clone(), old]), [LINEAR, STALE]);
        assert_eq!(after_puts(&[put(unknown()), new.clone(), (get(false), found(4, 50))]), [REVISIONS]);
        assert_eq!(
            after_puts(&[put(unknown()), (write("a", Some(5), Absent), ConditionFailed(Some(40)))]),
            NONE
        );
        assert_eq!(after_puts(&[put(failed()), new]), [LINEAR, REVISIONS]);

        let delete = (write("a", None, Always), unknown());
        assert_eq!(after_puts(&[delete.clone(), (list(false), page(&[("b", 30, Some(3))], 40))]), NONE);
        assert_eq!(after_puts(&[delete.clone(), (watch(30), page(&[("a", 40, None)], 40))]), NONE);
        assert_eq!(
            after_puts(&[delete, (watch(30), page(&[("a", 40, None), ("a", 41, None)], 41))]),
            [REVISIONS]
        );
    }

    #[test]
    fn revisions_grow_with_time_across_names() {
        assert_eq!(after_puts(&[(write("c", Some(4), Always), Written(25))]), [REVISIONS]);
        assert_eq!(after_puts(&[(write("a", Some(4), Always), Written(15))]), [LINEAR, REVISIONS]);
    }

    #[test]
    fn listing_is_the_state_at_its_revision() {
        let (first, second, other) = (("a", 10, Some(1)), ("a", 20, Some(2)), ("b", 30, Some(3)));
        assert_eq!(
            after_puts(&[(list(true), page(&[first], 15)), (list(false), page(&[second, other], 30))]),
            NONE
        );
        for (rows, revision) in
            [(&[first, other][..], 30), (&[other], 30), (&[other, second], 30), (&[second], 15)]
        {
            assert_eq!(after_puts(&[(list(true), page(rows, revision))]), [LISTINGS], "{rows:?}");
        }
        assert_eq!(after_puts(&[(list(false), page(&[second], 25))]), [LINEAR, STALE]);
    }

    #[test]
    fn later_page_is_the_state_at_the_revision_of_the_first() {
        let later =
            |at| Call { text: "a".into(), ..Call::new(Op::ListPage { limit: 1, at: Some(at) }, "", None) };
        let (second, other) = (("a", 20, Some(2)), ("b", 30, Some(3)));
        assert_eq!(after_puts(&[(later(25), page(&[], 25)), (later(30), page(&[other], 30))]), NONE);
        for (at, ending) in [
            (25, page(&[other], 25)),
            (25, page(&[other], 30)),
            (30, page(&[], 30)),
            (25, page(&[second], 25)),
            (25, Ending::TooOld),
        ] {
            assert_eq!(after_puts(&[(later(at), ending.clone())]), [LISTINGS], "{ending:?}");
        }
    }

    #[test]
    fn transaction_is_shown_whole_and_under_one_revision_even_without_an_answer() {
        let call = transaction(&[("b", Revision(30))], &[("a", Some(4)), ("b", None), ("c", Some(4))]);
        let (a, b, c) = (("a", 40, Some(4)), ("b", 40, None), ("c", 40, Some(4)));
        for ending in [Written(40), unknown()] {
            let then = |read, answer| after_puts(&[(call.clone(), ending.clone()), (read, answer)]);
            assert_eq!(then(watch(30), page(&[a, b, c], 40)), NONE);
            assert_eq!(then(list(false), page(&[a, c], 40)), NONE);
            assert_eq!(then(watch(30), page(&[a, b], 40)), [WATCHES]);
            assert_eq!(then(watch(30), page(&[a, b, ("c", 41, Some(4))], 41)), [REVISIONS, WATCHES]);
            assert_eq!(then(list(true), page(&[a, ("b", 30, Some(3)), c], 40)), [LISTINGS]);
        }
        let other = (write("d", Some(5), Always), unknown());
        let both = (watch(30), page(&[a, b, c, ("d", 40, Some(5))], 40));
        assert_eq!(after_puts(&[other, (call, Written(40)), both]), [REVISIONS]);
    }

    #[test]
    fn value_with_a_lifetime_is_deleted_once_and_at_the_latest_with_its_lease() {
        let writes = [("t/1/x", Some(4)), ("t/1/y", Some(4))];
        let put = (Call { name: "t/1/".into(), life_ms: 1, ..transaction(&[], &writes) }, Written(40));
        let (x, y) = (("t/1/x", 50, None), ("t/1/y", 50, None));
        assert_eq!(after_puts(&[put.clone(), (watch(40), page(&[x, y], 50))]), NONE);
        assert_eq!(after_puts(&[put.clone(), (watch(40), page(&[x, ("t/1/x", 60, None)], 60))]), [REVISIONS]);
        let gone = (Call::new(Op::ListValues { local: false }, "t/", None), page(&[], 50));
        let quiet = |after, up_to| (watch(after), page(&[], up_to));
        assert_eq!(after_puts(&[put.clone(), quiet(40, 45), quiet(46, 50), gone.clone()]), NONE);
        assert_eq!(after_puts(&[put.clone(), quiet(40, 45), quiet(45, 50), gone]), [LISTINGS]);
        let end = (Call::new(Op::EndLease, "t/1/", None), Written(50));
        assert_eq!(after_puts(&[put.clone(), end.clone(), (watch(40), page(&[x, y], 50))]), NONE);
        assert_eq!(after_puts(&[put, end, (watch(40), page(&[x], 50))]), [WATCHES]);
    }

    #[test]
    fn local_read_may_lag_but_not_behind_its_own_client() {
        let (old, new) = ((get(true), found(1, 10)), (get(true), found(2, 20)));
        assert_eq!(after_puts(&[(get(true), Found(None)), old.clone(), new.clone()]), NONE);
        assert_eq!(after_puts(&[new, old.clone()]), [STALE]);
        assert_eq!(after_puts(&[old, (get(true), Found(None))]), [STALE]);
        assert_eq!(after_puts(&[(get(true), found(9, 40))]), [REVISIONS]);
        for (history, expected) in [(serve(), &NONE[..]), (fence(), &[STALE])] {
            assert_eq!(
                complaining(three_puts(history).isolate(1).call_by(Values(0), get(true), found(1, 10))),
                expected
            );
        }
    }

    #[test]
    fn watch_has_each_later_write_once_and_in_order() {
        let (first, second, third) = (("a", 10, Some(1)), ("a", 20, Some(2)), ("b", 30, Some(3)));
        assert_eq!(after_puts(&[(watch(10), page(&[second], 25)), (watch(25), page(&[third], 30))]), NONE);
        for (rows, revision) in [
            (&[third][..], 30),
            (&[third, second], 30),
            (&[second, second, third], 30),
            (&[first, second, third], 30),
            (&[second, third], 20),
            (&[], 15),
        ] {
            assert_eq!(after_puts(&[(watch(10), page(rows, revision))]), [WATCHES], "{rows:?}");
        }
    }

    #[test]
    fn watch_is_refused_only_as_too_old_and_after_a_fault() {
        assert_eq!(after_puts(&[(watch(10), Ending::TooOld)]), [WATCHES]);
        for (ending, expected) in [(Ending::TooOld, &NONE[..]), (Ending::Foreign, &[WATCHES])] {
            let history = three_puts(serve()).fault(Fault::Kill).call_by(Values(1), watch(10), ending);
            assert_eq!(complaining(history), expected);
        }
    }
}
