//! Transactions are strictly serializable. Revisions name the serial order, so no search is needed: the writes are replayed in
//! that order, and each condition must hold where its transaction stands. The checkers of single values add that every read
//! shows a state of that order, and that it has all writes of a transaction or none.

use super::analysis::{Analysis, Finding};
use super::known_writes::{KnownWrites, complaint};
use crate::op::{Condition, Ending, Op};

/// All conditions of a transaction held right before its revision, which is above all that were seen before its call. A
/// condition that has failed did so in a state that is at least as recent.
pub fn serializable(run: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    let (mut complaints, mut checked) = (Vec::new(), 0);
    for call in writes.calls.iter().filter(|call| matches!(call.op, Op::Transact { .. })) {
        let mut complain = |why: String| complaints.push(complaint(run, call, &why));
        let may_have_been = |name: &String, revision: Option<u64>, first, last| match writes.names.get(name) {
            Some(known) => known.may_have_been(revision, first, last, call.answered),
            None => revision.is_none(),
        };
        let seen = writes.reached.before(call.called);
        match &call.ending {
            Ending::Written(revision) => {
                // One without writes need not take a revision of its own.
                let before = revision.saturating_sub((!call.writes.is_empty()).into());
                if before < seen {
                    complain(format!("has revision {revision}, but {seen} was seen before"));
                }
                for (name, condition) in &call.conditions {
                    let required = if let Condition::Revision(at) = condition { Some(*at) } else { None };
                    if !may_have_been(name, required, before, before) {
                        complain(format!("has revision {revision}, where '{name}' was not {condition:?}"));
                    }
                }
            }
            Ending::Unmet(name, current) => {
                let holds = call.condition_on(name).is_none_or(|it| it.holds(*current, *current));
                if holds || !may_have_been(name, *current, seen, u64::MAX) {
                    complain(format!("is refused because '{name}' has {current:?}, after {seen} was seen"));
                }
            }
            _ => continue,
        }
        checked += 1;
    }
    Finding::requiring("transactions are serializable", checked, "transactions", complaints)
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::*;
    use super::*;
    use crate::op::Call;
    use crate::op::Condition::{Absent, Revision};
    use crate::op::Ending::{Unmet, Written};

    /// After a transaction has put `a` and `b` at revision 10.
    fn after_puts(calls: &[(Call, Ending)]) -> Finding {
        let first = (transaction(&[("a", Absent)], &[("a", Some(1)), ("b", Some(1))]), Written(10));
        check_values(serializable, &[&[first], calls].concat())
    }

    /// It has read both values, and writes one.
    fn skewed(name: &str, number: u64) -> Call {
        transaction(&[("a", Revision(10)), ("b", Revision(10)), ("c", Absent)], &[(name, Some(number))])
    }

    #[test]
    fn write_skew_is_found_even_without_an_answer() {
        let first = (skewed("a", 2), Written(20));
        after_puts(&[first.clone(), (skewed("b", 3), Unmet("a".into(), Some(20)))]).assert_passes();
        after_puts(&[first.clone(), (skewed("b", 3), Written(30))]).assert_says("'a' was not Revision(10)");
        after_puts(&[(skewed("c", 2), Written(20)), (skewed("b", 3), Written(30))])
            .assert_says("'c' was not Absent");

        let undecided = (skewed("b", 3), unknown());
        let seen = (Call::new(Op::ListValues { local: false }, "b", None), page(&[("b", 30, Some(3))], 30));
        after_puts(&[first.clone(), undecided.clone()]).assert_passes();
        after_puts(&[first, undecided, seen]).assert_says("'a' was not Revision(10)");
    }

    #[test]
    fn delete_without_an_answer_explains_one_absence() {
        let delete = (Call::new(Op::WriteValue(None, Condition::Always), "a", None), unknown());
        let create =
            |number, revision| (transaction(&[("a", Absent)], &[("a", Some(number))]), Written(revision));
        let watch =
            |rows, up_to| (Call::new(Op::Watch { after: 10, waits: true }, "", None), page(rows, up_to));
        let seen = watch(&[("a", 15, None)], 15);
        after_puts(&[delete.clone(), seen.clone(), create(2, 20)]).assert_passes();
        after_puts(&[delete.clone(), seen, create(2, 20), create(3, 30)]).assert_says("'a' was not Absent");
        after_puts(&[delete, create(2, 20), watch(&[("a", 20, Some(2))], 20)])
            .assert_says("'a' was not Absent");
    }

    #[test]
    fn transaction_is_decided_after_all_that_was_seen() {
        let (put, check) = ((skewed("a", 2), Written(20)), |at| transaction(&[("a", Revision(at))], &[]));
        after_puts(&[put.clone(), (check(20), Written(20))]).assert_passes();
        after_puts(&[put.clone(), (check(10), Written(15))]).assert_says("20 was seen before");
        after_puts(&[put.clone(), (check(10), Written(20))]).assert_says("'a' was not");
        for (required, current) in [(20, Some(10)), (20, None), (20, Some(20))] {
            after_puts(&[put.clone(), (check(required), Unmet("a".into(), current))])
                .assert_says("is refused");
        }
    }
}
