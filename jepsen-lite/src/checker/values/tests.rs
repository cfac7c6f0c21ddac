//! Small histories of values, and the checkers that complain about each.

use crate::checker::history_builder::HistoryBuilder;
use crate::checker::{Analysis, NOTHING_CHECKED};
use crate::values::Condition::{self, Absent, Always, Revision};
use crate::values::Ending::{self, ConditionFailed, Found, Written};
use crate::values::{Call, Content, Row};

const LINEAR: &str = "values are linearizable";
const REVISIONS: &str = "revisions";
const LISTINGS: &str = "listings are states";
const STALE: &str = "no stale values";
const WATCHES: &str = "watches";
const NONE: [&str; 0] = [];

fn write(name: &str, content: Option<u64>, condition: Condition) -> Call {
    Call::Write { name: name.into(), content, condition }
}

fn get(local: bool) -> Call {
    Call::Get { name: "a".into(), local }
}

fn found(number: u64, revision: u64) -> Ending {
    Found(Some(Content { number, revision }))
}

fn list(local: bool) -> Call {
    Call::List { prefix: String::new(), local }
}

fn watch(after: u64) -> Call {
    Call::Watch { prefix: String::new(), after, waits: false }
}

fn page(rows: &[(&str, u64, Option<u64>)], revision: u64) -> Ending {
    let rows = rows.iter().map(|&(name, revision, content)| Row { name: name.into(), revision, content });
    Ending::Page { rows: rows.collect(), revision, more: false }
}

fn unknown() -> Ending {
    Ending::Unknown(String::new())
}

/// Worker 0 has put 1 and 2 into `a` at the revisions 10 and 20, and 3 into `b` at 30.
fn three_puts(mode: &str) -> HistoryBuilder {
    let mut history = HistoryBuilder::new(mode);
    for (name, number) in [("a", 1), ("a", 2), ("b", 3)] {
        history.value_call(0, &write(name, Some(number), Always), &Written(number * 10));
    }
    history
}

fn complaining(history: HistoryBuilder) -> Vec<&'static str> {
    let history = history.build();
    let mut findings = Vec::from(super::check(&Analysis::of(&history).expect("is consistent"), 1000));
    findings.retain(|finding| finding.complaints.iter().any(|one| !one.ends_with(NOTHING_CHECKED)));
    findings.iter().map(|finding| finding.name).collect()
}

/// The checkers that complain if worker 1 makes these calls after [`three_puts`].
fn after_puts(calls: &[(Call, Ending)]) -> Vec<&'static str> {
    let mut history = three_puts("serve");
    calls.iter().for_each(|(call, ending)| history.value_call(1, call, ending));
    complaining(history)
}

#[test]
fn history_without_values_passes_no_checker() {
    let history = HistoryBuilder::new("serve").build();
    let findings = super::check(&Analysis::of(&history).expect("is consistent"), 1000);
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
        assert_eq!(complaints, Vec::from_iter((!is_correct).then_some(LINEAR)), "{condition:?} {ending:?}");
    }
}

#[test]
fn write_without_an_answer_happens_once_or_never_and_a_failed_one_never() {
    let put = |ending| (write("a", Some(4), Always), ending);
    let (old, new) = ((get(false), found(2, 20)), (get(false), found(4, 40)));
    assert_eq!(after_puts(&[put(unknown()), old.clone(), new.clone()]), NONE);
    assert_eq!(after_puts(&[put(unknown()), new.clone(), old]), [LINEAR, STALE]);
    assert_eq!(after_puts(&[put(unknown()), new.clone(), (get(false), found(4, 50))]), [REVISIONS]);
    assert_eq!(after_puts(&[put(unknown()), (write("a", Some(5), Absent), ConditionFailed(Some(40)))]), NONE);
    assert_eq!(after_puts(&[put(Ending::Failed(String::new())), new]), [LINEAR, REVISIONS]);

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
    for (mode, expected) in [("serve", &NONE[..]), ("fence", &[STALE])] {
        let mut history = three_puts(mode);
        history.fault("partition", true, &[1]);
        history.value_call(0, &get(true), &found(1, 10));
        assert_eq!(complaining(history), expected, "{mode}");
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
        let mut history = three_puts("serve");
        history.fault("kill", true, &[]);
        history.value_call(1, &watch(10), &ending);
        assert_eq!(complaining(history), expected);
    }
}
