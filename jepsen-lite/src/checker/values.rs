//! The checkers of values. They share what the answers of a run show about the writes that took effect, and about the
//! revisions that were reached.

use super::analysis::{Analysis, Finding};
use super::linear::{complaints, timed};
use crate::history::{Event, Record, events};
use crate::limits;
use crate::model::{Fact, Keyraft};
use crate::op::{Condition, Ending, Op, Row};
use crate::wgl::{Resumable, Search, run_round_robin};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};

pub fn check(run: &Analysis<'_>, budget: u64) -> [Finding; 5] {
    let writes = &KnownWrites::of(&run.value_calls);
    [
        linear(run, writes, budget),
        revisions(run, writes),
        listings(run, writes),
        age(run, writes),
        watches(run, writes),
    ]
}

/// The writes that an answer shows: its own, or those that it has read.
pub fn shown_rows(call: &Record) -> Vec<Row> {
    match (call.op, &call.ending) {
        (Op::WriteValue(content, _), &Ending::Written(revision)) => {
            vec![Row { name: call.name.clone(), revision, content }]
        }
        (_, Ending::Found(row)) => Vec::from_iter(row.clone()),
        (_, Ending::Page { rows, .. }) => rows.clone(),
        _ => Vec::new(),
    }
}

/// A revision that the group had reached when it answered, or 0.
fn reached_revision(call: &Record) -> u64 {
    match call.ending {
        Ending::Written(revision)
        | Ending::Found(Some(Row { revision, .. }))
        | Ending::ConditionFailed(Some(revision))
        | Ending::Page { revision, .. } => revision,
        _ => 0,
    }
}

/// The writes of one name.
#[derive(Default)]
struct Name<'a> {
    /// The content at each revision that any client has seen. None for a delete.
    seen: BTreeMap<u64, Option<u64>>,
    /// The calls that have or may have written: by the content, and with None the deletes.
    calls: BTreeMap<Option<u64>, Vec<&'a Record>>,
}

impl Name<'_> {
    /// The writes after one revision and up to another.
    fn between(&self, after: u64, up_to: u64) -> impl Iterator<Item = (&u64, &Option<u64>)> {
        self.seen.range((Excluded(after), Included(up_to.max(after))))
    }

    /// True if it can have had this revision, or with None been absent, at some revision from `first` to `last`, and
    /// before the event `answered`.
    fn may_have_been(&self, revision: Option<u64>, first: u64, last: u64, answered: usize) -> bool {
        if let Some(revision) = revision {
            return revision <= last && self.between(revision, first).next().is_none();
        }
        let is_delete_between = |call: &&Record| match call.ending {
            Ending::Written(revision) => first < revision && revision <= last,
            // Nobody may have seen its revision.
            _ => true,
        };
        let mut deletes = self.calls.get(&None).into_iter().flatten();
        self.seen.range(..=first).next_back().is_none_or(|(_, content)| content.is_none())
            || deletes.any(|call| call.called < answered && is_delete_between(call))
    }
}

/// The writes of all names.
struct KnownWrites<'a> {
    names: BTreeMap<String, Name<'a>>,
    /// The revision with which each content was first seen.
    revisions: BTreeMap<u64, u64>,
}

impl<'a> KnownWrites<'a> {
    fn of(calls: &'a [Record]) -> Self {
        let mut known = Self { names: BTreeMap::new(), revisions: BTreeMap::new() };
        for call in calls {
            if let Op::WriteValue(content, _) = call.op
                && matches!(call.ending, Ending::Written(_) | Ending::Unknown(_))
            {
                known
                    .names
                    .entry(call.name.clone())
                    .or_default()
                    .calls
                    .entry(content)
                    .or_default()
                    .push(call);
            }
            for Row { name, revision, content } in shown_rows(call) {
                known.names.entry(name).or_default().seen.entry(revision).or_insert(content);
                if let Some(content) = content {
                    known.revisions.entry(content).or_insert(revision);
                }
            }
        }
        known
    }

    /// The names under a prefix.
    fn under(&self, prefix: &str) -> impl Iterator<Item = (&String, &Name<'a>)> {
        self.names.range(prefix.to_string()..).take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// What a get or a listing says about each name that was ever written: its row, or that it is absent.
    fn read_by<'s>(&'s self, call: &'s Record) -> Vec<(&'s String, &'s Name<'a>, Option<Row>)> {
        let names = match (call.op, &call.ending) {
            (Op::GetValue { .. }, Ending::Found(_)) => Vec::from_iter(self.names.get_key_value(&call.name)),
            (Op::ListValues { .. }, Ending::Page { rows, more, .. }) => {
                let is_on_page = |name: &String| !more || rows.last().is_some_and(|last| *name <= last.name);
                self.under(&call.name).filter(|(name, _)| is_on_page(name)).collect()
            }
            _ => Vec::new(),
        };
        let rows = shown_rows(call);
        let row_of = |name: &String| rows.iter().find(|row| row.name == *name).cloned();
        names.into_iter().map(|(name, writes)| (name, writes, row_of(name))).collect()
    }
}

/// The highest revision in the answers of some calls, at each event.
struct Reached(BTreeMap<usize, u64>);

impl Reached {
    fn by<'a>(calls: impl IntoIterator<Item = &'a Record>) -> Self {
        let mut answers =
            BTreeMap::from_iter(calls.into_iter().map(|call| (call.answered, reached_revision(call))));
        let mut highest = 0;
        for revision in answers.values_mut() {
            highest = highest.max(*revision);
            *revision = highest;
        }
        Self(answers)
    }

    fn before(&self, event: usize) -> u64 {
        self.0.range(..event).next_back().map_or(0, |(_, revision)| *revision)
    }
}

/// The complaint about a call.
fn complaint(run: &Analysis<'_>, call: &Record, why: &str) -> String {
    format!("{:?} '{}' of {} ({}) {why}", call.op, call.name, call.process, run.at(call.called))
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
        Op::GetValue { local: false } | Op::ListValues { local: false } => {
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
    for call in &run.value_calls {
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
/// any client had seen before the call.
fn revisions(run: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    let reached = Reached::by(&run.value_calls);
    let (mut complaints, mut by_revision, mut acknowledged) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
    for call in &run.value_calls {
        for row in shown_rows(call) {
            let Row { name, revision, content } = &row;
            let mut complain =
                |why: &str| complaints.push(complaint(run, call, &format!("shows {row:?}, {why}")));
            let can_be_author = |author: &&Record| {
                author.called < call.answered
                    && (author.ending.is_unknown() || reached_revision(author) == *revision)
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
                matches!(call.op, Op::WriteValue(..)) && !acknowledged.insert(*revision);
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
    Finding::requiring("revisions", by_revision.len(), "writes of values", complaints)
}

/// A listing is the state at its revision.
fn listings(run: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    let (mut complaints, mut checked) = (Vec::new(), 0);
    for call in &run.value_calls {
        let (Op::ListValues { .. }, Ending::Page { rows, revision, .. }) = (call.op, &call.ending) else {
            continue;
        };
        if !rows.is_sorted_by(|a, b| a.name < b.name)
            || rows.iter().any(|row| !row.name.starts_with(&call.name))
        {
            complaints.push(complaint(run, call, &format!("is out of order or of its prefix: {rows:?}")));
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
    let (by_all, mut by_worker) = (Reached::by(calls), BTreeMap::new());
    let (mut complaints, mut checked) = (Vec::new(), 0);
    for call in calls {
        let (Op::GetValue { local } | Op::ListValues { local }) = call.op else { continue };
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
    let reached = Reached::by(&run.value_calls);
    let first_fault =
        events!(run.history, Event::FaultBegin(_) => ()).next().map_or(usize::MAX, |(at, ())| at);
    let (mut complaints, mut changes, mut too_old) = (Vec::new(), 0, 0);
    for call in &run.value_calls {
        let Op::Watch { after, waits } = call.op else { continue };
        let mut complain = |why: &str| complaints.push(complaint(run, call, why));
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
    Finding::requiring("watches", changes, "watched changes", complaints).with(&[("too-old", too_old)])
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

    fn page(rows: &[(&str, u64, Option<u64>)], revision: u64) -> Ending {
        let rows = rows.iter().map(|&(name, revision, content)| Row { name: name.into(), revision, content });
        Ending::Page { rows: rows.collect(), revision, more: false }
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
