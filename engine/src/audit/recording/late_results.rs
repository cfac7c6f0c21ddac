//! Writes the second records of changes that a crash has lost. Their callers have not waited for them.
//!
//! If the entry has carried the first record, the state has that record and the outcome. The member looks whether its log has
//! a result for it, and the primary writes the results of former members.
//!
//! Otherwise the first record is on disk. It has the request id, and the group has the outcome of that request. So a member that
//! starts looks for first records without a second one, and notes their outcomes while it catches up.

use super::callers::MEMBER_START;
use super::carried::FirstRecord;
use super::values::{REQUEST_ID, WRITE, add_outcome, outcome_of_write, parse_request_id};
use crate::audit::chain::record::bounded;
use crate::audit::task::fetch::blocking;
use crate::audit::task::queue::RECORDS_LOST;
use crate::audit::{AuditLog, Class, Outcome, Record, list_files, read_log};
use crate::context::{internal, rejection_failure};
use crate::timer::next_tick;
use keyraft_core::domain::{LogIndex, MemberId, RequestId};
use keyraft_core::limits::{AUDIT_HEAD_INTERVAL, AUDIT_OPEN_RECORDS_MAX, FIND_WAIT};
use keyraft_protocol::ApiResult;
use keyraft_state::{KeptRecord, RequestState, State};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use tracing::debug;

const LATE: &str = "late";

/// The first records among the last ones of a log that have no second one, oldest first. Blocks.
fn open_records(dir: &Path) -> io::Result<Vec<(RequestId, Record)>> {
    let (mut open, mut closed, mut left) = (Vec::new(), BTreeSet::new(), AUDIT_OPEN_RECORDS_MAX);
    let mut files = list_files(dir)?;
    while left > 0
        && let Some(file) = files.pop()
    {
        let content = file.read()?;
        let lines = content.lines().rev().take(left).inspect(|_| left -= 1);
        let of_values = lines.filter(|line| str::from_utf8(line).is_ok_and(|line| line.contains(REQUEST_ID)));
        for record in of_values.filter_map(Record::parse) {
            let Some(id) = record.details.get(REQUEST_ID).and_then(|id| parse_request_id(id)) else {
                continue;
            };
            // A late record has no number, and stands for all attempts of its request.
            let attempt = |number| (id, record.details.get(WRITE).cloned(), number);
            if record.outcome != Outcome::Requested {
                if record.request.is_some() || record.details.contains_key(LATE) {
                    closed.insert(attempt(record.request));
                }
            } else if !closed.contains(&attempt(record.request)) && closed.insert(attempt(None)) {
                open.push((id, record));
            }
        }
    }
    open.reverse();
    Ok(open)
}

/// The results of one process that its log lacks, each with the record that it would follow. Blocks.
fn missing_results(dir: &Path, results: Vec<(u64, Record)>) -> io::Result<Vec<Record>> {
    // A log that has given up that place was written far beyond it.
    let first = list_files(dir)?.first().map_or(0, |file| file.first);
    let results = Vec::from_iter(results.into_iter().filter(|(after, _)| after.saturating_add(1) >= first));
    let Some(after) = results.iter().map(|(after, _)| *after).min() else { return Ok(Vec::new()) };
    let name =
        |record: &Record| (record.request, record.details.get(WRITE).and_then(|it| it.parse::<u64>().ok()));
    let mut missing = BTreeMap::from_iter(results.into_iter().map(|(_, record)| (name(&record), record)));
    // The numbers of requests begin again with the next process, which may have written the results late.
    let (mut is_same_process, mut late) = (true, BTreeSet::new());
    for line in read_log(dir, after)? {
        let Some(mut record) = line?.record else { continue };
        is_same_process &= record.action != MEMBER_START;
        if record.details.remove(LATE).is_some() {
            late.insert((record.details, record.objects));
        } else if is_same_process && record.outcome != Outcome::Requested {
            missing.remove(&name(&record));
        }
        if missing.is_empty() {
            break;
        }
    }
    Ok(missing.into_values().filter(|it| !late.contains(&(it.details.clone(), it.objects.clone()))).collect())
}

/// The second record of a request.
fn with_outcome(mut record: Record, outcome: &RequestState) -> Record {
    record.outcome = Outcome::Ok;
    match outcome {
        RequestState::Value(outcome) => {
            match record.details.get(WRITE).and_then(|number| number.parse().ok()) {
                Some(number) => add_outcome(&mut record, &outcome_of_write(outcome, number)),
                None => add_outcome(&mut record, outcome),
            }
        }
        RequestState::Creating(objects) | RequestState::Created(objects) => record.objects.extend(objects),
        RequestState::Aborted(refusal) => {
            (record.outcome, record.error) = (Outcome::Refused, bounded(&refusal.reason));
        }
        RequestState::Rejected(rejection) => record.set_failure(&rejection_failure(rejection)),
        _ => record.outcome = Outcome::Unknown,
    }
    record
}

impl AuditLog {
    /// It has to be called before the member catches up, because the group forgets an outcome when its client goes on. The
    /// future writes the records, and then keeps the state free of carried ones.
    pub fn complete_open_records(self: Arc<Self>) -> impl Future<Output = ()> {
        // The writer reports a log that cannot be read.
        let open = open_records(&self.dir).inspect_err(|error| debug!(%error, "no record can be completed"));
        let open = open.unwrap_or_default();
        self.cx.state.seek_outcomes(open.iter().map(|(id, _)| *id));
        async move {
            if self.quorum.confirmation().wait_for(|is_confirmed| *is_confirmed).await.is_err() {
                return;
            }
            let mut outcomes = self.cx.state.take_sought_outcomes();
            self.cx.state.read(|state| {
                for (_, carried) in state.carried_records().after(self.cx.me, LogIndex(0)) {
                    outcomes.remove(&carried.request);
                }
            });
            for (id, first) in open {
                if let Some(Some(outcome @ RequestState::Value(_))) = outcomes.get(&id) {
                    self.enqueue_late(with_outcome(first, outcome));
                }
            }
            self.release_records_loop().await;
        }
    }

    fn enqueue_late(&self, record: Record) -> Option<u64> {
        let record = Record { request: None, ..record }.with_detail("written after a crash");
        self.enqueue_record(Class::Change, record.with(LATE, true))
    }

    /// The oldest records of a member that this one has not written, as far as they are of one process that has ended.
    fn left_by_process<'a>(&self, state: &'a State, member: MemberId) -> Vec<(LogIndex, &'a KeptRecord)> {
        let carried = self.carried.lock();
        let written = carried.written.get(&member).copied().unwrap_or_default();
        let rows = || state.carried_records().after(member, written);
        let first = rows().next().map(|(_, row)| &row.record);
        let process = first.filter(|first| !carried.is_of_this_process(first)).map(|first| first.process);
        let is_pending = |request| matches!(state.request(request), Some(RequestState::Creating(_)));
        rows()
            .take_while(|(_, row)| Some(row.record.process) == process && !is_pending(row.request))
            .collect()
    }

    /// Writes the results of the records that the state has of a member's earlier process.
    pub(super) async fn complete_carried_records(&self, state: &State, member: MemberId) -> ApiResult<()> {
        let rows = self.left_by_process(state, member);
        let Some(&(last, _)) = rows.last() else { return Ok(()) };
        self.check_open()?;
        if self.status.read().problem.is_some() {
            return Err(self.not_written());
        }
        let (mut results, mut unreadable) = (Vec::new(), 0);
        for (_, row) in rows {
            let Some(FirstRecord { after, time_ms, record, parts }) = self.open_carried(&row.record)? else {
                unreadable += 1;
                continue;
            };
            let first = Record { parts: parts.into_owned(), ..record.into_owned() };
            let first = first.with("received_by", member).with("received_ms", time_ms);
            results.extend(first.split().map(|part| (after, with_outcome(part, &row.outcome))));
        }
        let dir = self.dir.clone();
        let missing = match member == self.cx.me {
            true => blocking(move || missing_results(&dir, results)).await.map_err(internal)?,
            false => results.into_iter().map(|(_, record)| record).collect(),
        };
        // For the labels and fingerprints of new keys.
        self.quorum.catch_up(FIND_WAIT).await;
        if unreadable > 0 {
            let lost = Record { outcome: Outcome::Failed, ..Record::new(RECORDS_LOST) };
            self.record_own(lost.with_detail(unreadable).with("count", unreadable));
        }
        let mut position = Some(0);
        for mut record in missing {
            self.add_label(&mut record);
            self.add_fingerprint(&mut record);
            position = position.and(self.enqueue_late(record));
        }
        let position = position.ok_or_else(|| self.not_written())?;
        // They stay in the queue while the disk fails, so another attempt would write them twice.
        while !self.wait_until_synced(Some(position)).await {
            next_tick(AUDIT_HEAD_INTERVAL).await;
        }
        self.carried.lock().written.insert(member, last);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::Writer;

    #[test]
    fn only_an_attempt_without_a_result_is_open() {
        let record = |sequence: u64, request, outcome| Record {
            request,
            outcome,
            ..Record::new("value put").with(REQUEST_ID, format!("5.00000000000000ab.{sequence}"))
        };
        let first = |sequence, request| record(sequence, Some(request), Outcome::Requested);
        let records = [
            first(1, 1),
            first(2, 2),
            record(1, Some(1), Outcome::Ok),
            record(2, Some(2), Outcome::Failed),
            first(2, 3),
            first(2, 4),
            first(3, 5),
            record(3, None, Outcome::Ok).with(LATE, true),
            first(4, 1).with(WRITE, 1),
            first(4, 1).with(WRITE, 2),
            record(4, Some(1), Outcome::Ok).with(WRITE, 1),
        ];
        let dir = tempfile::tempdir().expect("a directory");
        let mut writer = Writer::open(dir.path()).expect("opens");
        // Each record gets a file of its own.
        records.into_iter().for_each(|record| _ = writer.append(&mut [record], 0).expect("writes"));
        let open = open_records(dir.path()).expect("reads");
        assert_eq!(
            Vec::from_iter(open.iter().map(|(id, record)| (id.sequence, record.seq))),
            [(2, 6), (4, 10)]
        );
    }

    #[test]
    fn result_is_missing_unless_its_own_process_or_a_late_record_has_it() {
        let record = |request, outcome| Record { request: Some(request), outcome, ..Record::new("generate") };
        let mut log = [
            record(1, Outcome::Ok),
            Record::new(MEMBER_START),
            record(1, Outcome::Requested),
            record(2, Outcome::Failed),
            record(3, Outcome::Ok).with(WRITE, 1),
            Record::new(MEMBER_START),
            record(4, Outcome::Ok),
            Record::new("generate").with("received_ms", 9).with(LATE, true),
        ];
        let dir = tempfile::tempdir().expect("a directory");
        Writer::open(dir.path()).and_then(|mut writer| writer.append(&mut log, u64::MAX)).expect("writes");
        let of_transaction = [1, 2].map(|write| record(3, Outcome::Ok).with(WRITE, write));
        let results = [1, 2, 4].map(|request| record(request, Outcome::Ok)).into_iter().chain(of_transaction);
        let results = results.chain([record(5, Outcome::Ok).with("received_ms", 9)]);
        let missing = missing_results(dir.path(), results.map(|it| (2, it)).collect()).expect("reads");
        assert_eq!(
            missing,
            [record(1, Outcome::Ok), record(3, Outcome::Ok).with(WRITE, 2), record(4, Outcome::Ok)]
        );
    }
}
