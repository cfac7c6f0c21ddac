//! Which answered changes must have records in an audit log, and from when on. Pure.
//!
//! The rules are those of docs/security/audit-log.md. Steps never overlap, and simulated members have one wall clock, so a
//! record belongs to the change during which its request was received.

use super::model::Versions;
use super::state::{Change, Place, predictable};
use keyraft_core::clock::UnixMillis;
use keyraft_engine::audit::{Outcome, Record};
use std::ops::RangeInclusive;
use std::time::Duration;

/// A process that lives on has written the records of an answer by then.
pub const WRITTEN_WITHIN: Duration = keyraft_core::limits::AUDIT_BATCH_DELAY.saturating_mul(3);
/// A group that is OK for so long has written what crashes have lost. It takes a round for each process that has ended.
pub const COMPLETED_WITHIN: Duration = keyraft_core::limits::AUDIT_HEAD_INTERVAL.saturating_mul(5);

/// What a pair of records is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A new key. A late record has the label that the key has by then, if any.
    Key,
    /// A verb such as `put`, and the name of the value.
    Value(&'static str, String),
}

impl Subject {
    /// Those of a change that has succeeded in one of these versions.
    pub fn all_of(change: &Change, before: &Versions) -> Vec<Self> {
        let value = |verb, place: &Place| vec![Self::Value(verb, place.label.clone())];
        match change {
            Change::Create(_) => vec![Self::Key],
            Change::WriteValue { place, content: None, .. } => value("delete", place),
            Change::WriteValue { place, .. } | Change::PutExpiring(place, ..) => value("put", place),
            Change::EditSecret(place, edit) => value(edit.verb(), place),
            Change::AsUser { change, .. } => Self::all_of(change, before),
            Change::Transact(changes) => {
                // A command that deletes what it has listed leaves out a value that has expired.
                let is_sent = |change: &&Change| match change {
                    Change::WriteValue { place, content: None, .. } => {
                        before.iter().all(|version| version.state.has_value(place))
                    }
                    _ => true,
                };
                changes.iter().filter(is_sent).flat_map(|change| Self::all_of(change, before)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The primary's record of a forwarded change does not count, because it does not prove who the caller was.
    fn is_in(&self, record: &Record) -> bool {
        let is_equal = match self {
            Self::Key => ["generate", "create", "unwrap"].contains(&record.action.as_str()),
            Self::Value(verb, name) => {
                record.action.strip_prefix("value ") == Some(*verb)
                    && record.label.clone().is_some_and(|label| predictable(label) == *name)
            }
        };
        is_equal && !record.who.starts_with("member:")
    }
}

/// A change whose records have not been seen yet.
#[derive(Debug)]
pub struct Answered {
    subject: Subject,
    /// The machine whose member has answered.
    machine: usize,
    during: RangeInclusive<UnixMillis>,
    at: Duration,
    /// True once the records have had the time to reach a log. No later loss excuses them.
    is_due: bool,
}

impl Answered {
    fn first_records<'a>(&self, log: &'a [Record]) -> impl Iterator<Item = &'a Record> {
        log.iter().filter(|record| {
            record.outcome == Outcome::Requested
                && self.during.contains(&UnixMillis(record.time_ms))
                && self.subject.is_in(record)
        })
    }

    /// Its second record, if that has the fields of the first one, or the log has the first one too.
    fn result<'a>(&self, log: &'a [Record]) -> Option<&'a Record> {
        let mut results = log.iter().filter(|it| it.outcome == Outcome::Ok && self.subject.is_in(it));
        results.find(|result| match (result.details.get("received_ms"), result.details.get("request_id")) {
            (Some(time), _) => time.parse().is_ok_and(|time| self.during.contains(&UnixMillis(time))),
            (None, Some(id)) if is_late(result) => {
                self.first_records(log).any(|first| first.details.get("request_id") == Some(id))
            }
            (None, _) => {
                self.during.contains(&UnixMillis(result.time_ms))
                    && self.first_records(log).any(|first| first.request == result.request)
            }
        })
    }
}

pub fn is_late(record: &Record) -> bool {
    record.details.contains_key("late")
}

/// The answered changes whose records have not been seen yet.
#[derive(Default)]
pub struct Unrecorded {
    changes: Vec<Answered>,
    /// Since when the group is OK, and nothing has happened to a machine.
    pub ok_since: Option<Duration>,
}

impl Unrecorded {
    pub fn add(
        &mut self,
        subjects: Vec<Subject>,
        machine: usize,
        during: &RangeInclusive<UnixMillis>,
        at: Duration,
    ) {
        let answered = |subject| Answered { subject, machine, during: during.clone(), at, is_due: false };
        self.changes.extend(subjects.into_iter().map(answered));
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The first change whose records should be in a log by now.
    pub fn overdue(&self) -> Option<&Answered> {
        self.changes.iter().find(|change| change.is_due)
    }

    /// Follows a check. `steady_since` says since when each machine's member has run in one process.
    pub fn note_check(&mut self, is_ok: bool, steady_since: &[Option<Duration>], now: Duration) {
        self.ok_since = is_ok.then(|| self.ok_since.unwrap_or(now));
        for change in &mut self.changes {
            let has_lived_on = steady_since[change.machine].is_some_and(|since| since < change.at);
            change.is_due |= has_lived_on && change.at + WRITTEN_WITHIN <= now
                || self.ok_since.is_some_and(|since| since.max(change.at) + COMPLETED_WITHIN <= now);
        }
    }

    /// Forgets the changes that a member's log has, and returns their second records.
    pub fn note_log<'a>(&mut self, log: &'a [Record]) -> Vec<&'a Record> {
        let mut found = Vec::new();
        self.changes.retain(|change| {
            let result = change.result(log);
            found.extend(result);
            result.is_none()
        });
        found
    }

    /// Only its own member completes a change of values whose first record has not travelled in the entry.
    pub fn note_lost_log(&mut self, log: &[Record]) {
        self.changes.retain(|change| {
            change.is_due || change.subject == Subject::Key || change.first_records(log).next().is_none()
        });
    }

    /// The group may continue without the last entries, and so without the records in them.
    pub fn note_lost_history(&mut self) {
        self.changes.retain(|change| change.is_due);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWER: Duration = Duration::from_secs(1);

    /// A put of `x` that was answered between the times 10 and 20.
    fn put() -> Unrecorded {
        let mut unrecorded = Unrecorded::default();
        unrecorded.add(
            vec![Subject::Value("put", "x".into())],
            0,
            &(UnixMillis(10)..=UnixMillis(20)),
            ANSWER,
        );
        unrecorded
    }

    fn record(outcome: Outcome, time_ms: u64) -> Record {
        let (who, label) = ("uid:0".into(), Some("x".into()));
        let record = Record { who, label, outcome, time_ms, request: Some(1), ..Record::new("value put") };
        record.with("request_id", "a")
    }

    #[test]
    fn only_both_records_of_the_same_request_count() {
        let (first, second) = (|| record(Outcome::Requested, 11), || record(Outcome::Ok, 19));
        let late = || Record { request: None, ..record(Outcome::Ok, 99) }.with("late", true);
        for (log, is_complete) in [
            (vec![first(), second()], true),
            (vec![first(), late()], true),
            (vec![late().with("received_ms", 11)], true),
            (vec![first()], false),
            (vec![second()], false),
            (vec![late()], false),
            (vec![late().with("received_ms", 21)], false),
            (vec![first(), late().with("request_id", "b")], false),
            (vec![first(), record(Outcome::Unknown, 19)], false),
            (vec![first(), Record { who: "member:m2".into(), ..second() }], false),
            (vec![first(), Record { label: Some("y".into()), ..second() }], false),
            (vec![record(Outcome::Requested, 1), record(Outcome::Ok, 9)], false),
        ] {
            let mut unrecorded = put();
            unrecorded.note_log(&log);
            assert_eq!(unrecorded.is_empty(), is_complete, "{log:?}");
        }
    }

    #[test]
    fn no_loss_excuses_records_that_have_had_their_time() {
        let (steady, restarted) = (Some(Duration::ZERO), Some(ANSWER));
        for (is_ok, steady_since, time, is_due) in [
            (false, steady, WRITTEN_WITHIN, true),
            (true, steady, WRITTEN_WITHIN / 2, false),
            (true, restarted, COMPLETED_WITHIN, true),
            (true, restarted, COMPLETED_WITHIN / 2, false),
            (false, None, COMPLETED_WITHIN, false),
        ] {
            let mut unrecorded = put();
            for now in [ANSWER, ANSWER + time] {
                unrecorded.note_check(is_ok, &[steady_since], now);
            }
            unrecorded.note_lost_log(&[]);
            assert!(!unrecorded.is_empty(), "the primary has to write what a lost log lacks");
            unrecorded.note_lost_log(&[record(Outcome::Requested, 11)]);
            unrecorded.note_lost_history();
            assert_eq!(unrecorded.overdue().is_some(), is_due, "{is_ok} {steady_since:?} {time:?}");
        }
    }
}
