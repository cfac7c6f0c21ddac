//! The checkers of lifetimes, leases and locks. They use the times of the history, which no fault of a clock affects.

use super::analysis::{Analysis, Finding};
use super::known_writes::{KnownWrites, complaint, shown_rows};
use crate::history::Record;
use crate::op::{Call, Condition, Ending, Op};
use keyraft_protocol::lock_of;
use std::collections::{BTreeMap, BTreeSet};

/// The lock that a transaction requires, and the token with which it does.
pub fn required_lock(call: &Call) -> Option<(&str, u64)> {
    call.conditions.iter().find_map(|(entry, condition)| match condition {
        Condition::Revision(token) => Some((lock_of(entry)?, *token)),
        _ => None,
    })
}

/// What the calls about a value's lease are named after: its directory, or a lock's entry itself.
fn lease_of(name: &str) -> &str {
    if lock_of(name).is_some() { name } else { name.trim_end_matches(|it: char| it != '/') }
}

/// Until when a call lets its client count on a lease, nanoseconds.
fn promise(run: &Analysis<'_>, call: &Record) -> Option<u64> {
    let millis = match (call.op, &call.ending) {
        (_, Ending::Turn { lasts_ms, .. }) => *lasts_ms,
        (Op::GrantLease | Op::RenewLease, ending) if ending.is_ok() => call.life_ms,
        // A put with a lease does not renew it.
        (Op::Transact { .. } | Op::Contend(_), Ending::Written(_)) if call.key.is_none() => call.life_ms,
        _ => 0,
    };
    (millis > 0).then(|| run.history.time(call.called) + millis * 1_000_000)
}

/// The event at which the owner of each lease has begun to end it.
fn releases<'a>(writes: &KnownWrites<'a>) -> BTreeMap<&'a str, usize> {
    let ends = writes.calls.iter().rev().filter(|call| call.op == Op::EndLease);
    ends.map(|call| (call.call.name.as_str(), call.called)).collect()
}

/// The values and leases that an answer shows to be gone.
fn shown_as_gone(call: &Record, writes: &KnownWrites<'_>) -> Vec<String> {
    match (call.op, &call.ending) {
        (_, Ending::Absent) | (Op::WriteValue(_, Condition::Revision(_)), Ending::ConditionFailed(None)) => {
            vec![call.name.clone()]
        }
        (Op::Watch { .. }, _) => {
            shown_rows(call).into_iter().filter(|row| row.content.is_none()).map(|row| row.name).collect()
        }
        (_, Ending::Page { revision, .. }) => {
            let mut read = writes.read_by(call);
            read.retain(|(_, known, row)| row.is_none() && known.between(0, *revision).next().is_some());
            read.into_iter().map(|(name, ..)| name.clone()).collect()
        }
        _ => Vec::new(),
    }
}

/// Unless its owner ends it, nobody sees a lease or its values gone before its lifetime has passed since the start of the last
/// confirmed put or renewal. The values of a lease go under one revision, and after the faults, all values go.
pub fn expiry(run: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    let (mut promises, releases) = (BTreeMap::<&str, u64>::new(), releases(writes));
    for call in writes.calls {
        if let Some(until) = promise(run, call) {
            let latest = promises.entry(&call.name).or_default();
            *latest = until.max(*latest);
        }
    }
    let mut complaints = Vec::new();
    for call in writes.calls {
        for name in shown_as_gone(call, writes) {
            let (lease, now) = (lease_of(&name), run.history.time(call.answered));
            if let Some(until) = promises.get(lease).filter(|until| now < **until)
                && releases.get(lease).is_none_or(|released| call.answered < *released)
            {
                let why = format!("shows that '{name}' is gone {} ms early", (until - now) / 1_000_000);
                complaints.push(complaint(run, call, &why));
            }
        }
    }
    for call in writes.calls.iter().filter(|call| call.key.is_some() && call.ending.is_ok()) {
        let deletion = |(name, _): &(String, _)| {
            writes.names[name]
                .seen
                .iter()
                .find(|(_, content)| content.is_none())
                .map(|(revision, _)| revision)
        };
        let deletions = BTreeSet::from_iter(call.writes.iter().map(deletion));
        if deletions.len() > 1 {
            complaints.push(complaint(run, call, &format!("has values that go apart, at {deletions:?}")));
        }
    }
    let last_listings = || writes.calls.iter().rev().filter(|call| call.is_final);
    if let Some(last) = last_listings().find(|call| call.ending.is_ok()).or(last_listings().next())
        && !matches!(&last.ending, Ending::Page { rows, .. } if rows.is_empty())
    {
        let why = format!("does not show that all values have expired at the end: {:?}", last.ending);
        complaints.push(complaint(run, last, &why));
    }
    Finding::requiring("leases", promises.len(), "lifetimes and leases", complaints)
}

/// A time in which a contender believes that it holds its lock, nanoseconds.
struct Hold<'a> {
    call: &'a Record,
    token: u64,
    from: u64,
    until: u64,
}

/// The times in which two contenders believe that they hold a lock never overlap, and the later one has the greater token. A
/// write that requires the lock never commits after a later holder has got it, or has written.
pub fn locks(run: &Analysis<'_>, writes: &KnownWrites<'_>) -> Finding {
    let (mut holds, mut fenced, releases) = (BTreeMap::<_, Vec<_>>::new(), Vec::new(), releases(writes));
    for call in writes.calls {
        match (&call.ending, lock_of(&call.name).zip(call.key), required_lock(call)) {
            (Ending::Turn { holds: true, .. }, Some((lock, token)), _) => {
                let released = releases.get(call.name.as_str()).map_or(u64::MAX, |at| run.history.time(*at));
                let until = promise(run, call).unwrap_or_default().min(released);
                let hold = Hold { call, token, from: run.history.time(call.answered), until };
                holds.entry(lock).or_default().push(hold);
            }
            (Ending::Written(revision), _, Some((lock, token))) => {
                fenced.push((lock, *revision, token, call))
            }
            _ => {}
        }
    }
    let (mut complaints, checked) = (Vec::new(), holds.values().map(Vec::len).sum::<usize>());
    for all in holds.values_mut() {
        all.sort_by_key(|hold| hold.from);
        // The highest token so far, and the end of its time. A client that was slow to read its answer believes nothing.
        let (mut token, mut until) = (0, 0);
        for hold in all.iter().filter(|hold| hold.from < hold.until) {
            if hold.token < token || hold.token > token && hold.from < until {
                let why = format!("holds the lock with token {} during or after token {token}", hold.token);
                complaints.push(complaint(run, hold.call, &why));
            }
            (token, until) = (token.max(hold.token), until.max(hold.until));
        }
    }
    fenced.sort_by_key(|(lock, revision, ..)| (*lock, *revision));
    let mut last_writers = BTreeMap::new();
    for &(lock, _, token, call) in &fenced {
        let earlier = holds.get(lock).into_iter().flatten().filter(|hold| hold.call.answered < call.called);
        let highest = earlier.map(|hold| hold.token).max().max(last_writers.insert(lock, token));
        if let Some(later) = highest.filter(|highest| *highest > token) {
            complaints.push(complaint(run, call, &format!("commits with token {token} after token {later}")));
        }
    }
    Finding::requiring("locks", checked, "answers to holders", complaints).with(&[("writes", fenced.len())])
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::*;
    use super::*;
    use crate::op::Ending::{Absent, Done, Unmet, Written};
    use keyraft_protocol::lock_entry;

    type Step = (Call, Ending);

    fn about(op: Op, life_ms: u64) -> Call {
        Call { life_ms, ..Call::new(op, "t/1/", Some(7)) }
    }

    fn put(life_ms: u64, lease: Option<u64>) -> Step {
        let call = transaction(&[], &[("t/1/x", Some(1))]);
        (Call { name: "t/1/".into(), life_ms, key: lease, ..call }, Written(10))
    }

    fn listing(ending: Ending) -> Step {
        (Call::new(Op::ListValues { local: false }, "t/", None), ending)
    }

    fn turn(token: u64, holds: bool, lasts_ms: u64) -> Step {
        (Call::new(Op::AwaitLock, lock_entry("l", token), Some(token)), Ending::Turn { holds, lasts_ms })
    }

    fn write(token: u64, ending: Ending) -> Step {
        (transaction(&[(&lock_entry("l", token), Condition::Revision(token))], &[("c", Some(token))]), ending)
    }

    #[test]
    fn nothing_is_gone_before_its_time() {
        let watch = Call::new(Op::Watch { after: 10, waits: true }, "", None);
        let renewal = (about(Op::RenewLease, 100), Absent);
        for gone in [(watch, page(&[("t/1/x", 20, None)], 20)), listing(page(&[], 20)), renewal] {
            check_values(expiry, &[put(3, None), gone.clone()]).assert_passes();
            check_values(expiry, &[put(4, None), gone.clone()]).assert_says("is gone 1 ms early");
            check_values(expiry, &[put(100, None), (about(Op::EndLease, 0), unknown()), gone])
                .assert_passes();
        }
        check_values(expiry, &[put(100, None), listing(page(&[], 5))]).assert_passes();
        let refused = write(1, Unmet(lock_entry("l", 1), None));
        check_values(expiry, &[turn(1, true, 100), refused]).assert_says("early");
    }

    #[test]
    fn only_a_confirmed_renewal_extends_a_lease() {
        let renewed = |ending| {
            let (grant, renewal) = ((about(Op::GrantLease, 6), Done), (about(Op::RenewLease, 6), ending));
            check_values(expiry, &[grant, put(6, Some(7)), renewal, listing(page(&[], 20))])
        };
        renewed(unknown()).assert_passes();
        renewed(Done).assert_says("is gone 3 ms early");
    }

    #[test]
    fn values_of_a_lease_go_together() {
        let both = transaction(&[], &[("t/1/x", Some(1)), ("t/1/y", Some(1))]);
        let watched = |rows: &[_]| {
            let (put, watch) = (
                Call { writes: both.writes.clone(), ..put(1, Some(7)).0 },
                Op::Watch { after: 10, waits: true },
            );
            let (grant, watch) = ((about(Op::GrantLease, 1), Done), Call::new(watch, "", None));
            check_values(expiry, &[grant, (put, Written(10)), (watch, page(rows, 30))])
        };
        let x = ("t/1/x", 20, None);
        watched(&[x, ("t/1/y", 20, None)]).assert_passes();
        watched(&[x, ("t/1/y", 30, None)]).assert_says("go apart");
        watched(&[x]).assert_says("go apart");
    }

    #[test]
    fn every_value_has_expired_at_the_end() {
        let last = |ending| (Call { is_final: true, ..listing(Done).0 }, ending);
        let (left, gone) = (last(page(&[("t/1/x", 10, Some(1))], 20)), last(page(&[], 30)));
        check_values(expiry, &[put(1, None), left.clone(), gone]).assert_passes();
        check_values(expiry, &[put(1, None), left, last(failed())]).assert_says("t/1/x");
        check_values(expiry, &[put(1, None), last(failed())]).assert_says("have expired at the end");
    }

    #[test]
    fn lock_has_one_holder_at_a_time_and_tokens_grow() {
        let release = (Call::new(Op::EndLease, lock_entry("l", 1), None), unknown());
        check_values(locks, &[turn(1, true, 3), turn(2, true, 9)]).assert_passes();
        check_values(locks, &[turn(1, true, 9), turn(2, false, 9), release, turn(2, true, 9)])
            .assert_passes();
        check_values(locks, &[turn(1, true, 4), turn(2, true, 9)])
            .assert_says("token 2 during or after token 1");
        check_values(locks, &[turn(2, true, 2), turn(1, true, 9)])
            .assert_says("token 1 during or after token 2");
    }

    #[test]
    fn former_holder_cannot_write() {
        let (first, second) = (turn(1, true, 2), turn(2, true, 9));
        let refused = write(1, Unmet(lock_entry("l", 1), None));
        check_values(locks, &[first.clone(), write(1, Written(10)), second.clone(), refused]).assert_passes();
        check_values(locks, &[first.clone(), second.clone(), write(1, Written(10))])
            .assert_says("commits with token 1 after token 2");
        check_values(locks, &[first, write(1, Written(20)), second, write(2, Written(10))])
            .assert_says("commits with token 1 after token 2");
    }
}
