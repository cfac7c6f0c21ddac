//! Writes the second records of changes of values that a crash has lost.
//!
//! Their callers do not wait for these records. The first record has the request id, and the group has the outcome of that
//! request. So a member that starts looks for first records without a second one, and notes their outcomes while it catches up.

use super::values::{REQUEST_ID, WRITE, add_outcome, outcome_of_write, parse_request_id};
use crate::audit::{AuditLog, Class, Outcome, Record, list_files};
use keyraft_core::domain::RequestId;
use keyraft_core::limits::AUDIT_OPEN_RECORDS_MAX;
use keyraft_state::RequestState;
use std::collections::BTreeSet;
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

impl AuditLog {
    /// It has to be called before the member catches up, because the group forgets an outcome when its client goes on. The
    /// future writes the records.
    pub fn complete_open_records(self: Arc<Self>) -> impl Future<Output = ()> {
        // The writer reports a log that cannot be read.
        let open = open_records(&self.dir).inspect_err(|error| debug!(%error, "no record can be completed"));
        let open = open.unwrap_or_default();
        self.cx.state.seek_outcomes(open.iter().map(|(id, _)| *id));
        async move {
            if self.quorum.confirmation().wait_for(|is_confirmed| *is_confirmed).await.is_err() {
                return;
            }
            let outcomes = self.cx.state.take_sought_outcomes();
            for (id, first) in open {
                let Some(Some(RequestState::Value(outcome))) = outcomes.get(&id) else { continue };
                let mut record = Record { outcome: Outcome::Ok, request: None, ..first };
                match record.details.get(WRITE).and_then(|number| number.parse().ok()) {
                    Some(number) => add_outcome(&mut record, &outcome_of_write(outcome, number)),
                    None => add_outcome(&mut record, outcome),
                }
                self.enqueue_record(
                    Class::Change,
                    record.with_detail("written after a crash").with(LATE, true),
                );
            }
        }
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
}
