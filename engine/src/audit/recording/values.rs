//! What is recorded about changes of values and leases. A transaction has the records that its writes would have alone.

#![deny(clippy::wildcard_enum_match_arm)]

use super::requests::add_result;
use crate::audit::chain::record::{Outcome, Record};
use keyraft_core::domain::{ClientId, Expiry, LogIndex, RequestId, Revision, ValueOutcome};
use keyraft_core::limits;
use keyraft_protocol::{PRESENT_VERSION, Transaction, ValueCall, ValueEdit};

const DELETE: &str = "value delete";
pub(super) const REQUEST_ID: &str = "request_id";
/// The number of a write in its transaction, from 1.
pub(super) const WRITE: &str = "write";

/// None for a call that changes nothing. A renewal only keeps what another record has, and is sent every few seconds.
pub(super) fn describe(call: &ValueCall) -> Option<Record> {
    let RequestId { client: ClientId { born, nonce }, sequence } = call.change()?.request;
    Some(describe_change(call)?.with(REQUEST_ID, format!("{}.{nonce:016x}.{sequence}", born.0)))
}

pub(super) fn parse_request_id(text: &str) -> Option<RequestId> {
    let (born, rest) = text.split_once('.')?;
    let (nonce, sequence) = rest.split_once('.')?;
    let client = ClientId { born: LogIndex(born.parse().ok()?), nonce: u64::from_str_radix(nonce, 16).ok()? };
    Some(RequestId { client, sequence: sequence.parse().ok()? })
}

fn describe_change(call: &ValueCall) -> Option<Record> {
    match call {
        ValueCall::Write { name, data, .. } => Some(write(name, data.as_ref().map(|_| Expiry::Never))),
        ValueCall::Transact(_, transaction) => describe_transaction(transaction),
        ValueCall::Edit(_, name, edit) => Some(describe_edit(name, edit)),
        ValueCall::GrantLease(_, life_ms) => {
            Some(with_expiry(Record::new("lease grant"), Expiry::After(*life_ms)))
        }
        ValueCall::EndLease(_, lease) => Some(with_expiry(Record::new("lease end"), Expiry::With(*lease))),
        ValueCall::Get { .. }
        | ValueCall::List { .. }
        | ValueCall::Changes { .. }
        | ValueCall::Range { .. }
        | ValueCall::Versions { .. }
        | ValueCall::Names { .. }
        | ValueCall::RenewLease(_)
        | ValueCall::AwaitLock { .. } => None,
    }
}

fn describe_transaction(transaction: &Transaction) -> Option<Record> {
    // Its size has not been checked yet.
    let writes = transaction.writes.iter().take(limits::TRANSACTION_STEPS_MAX);
    let parts = writes.map(|(name, put)| write(name, put.as_ref().map(|put| put.expiry)));
    let parts = Vec::from_iter(parts.zip(1..).map(|(part, number)| part.with(WRITE, number)));
    let first = parts.first()?;
    let whole = Record { label: first.label.clone(), ..Record::new(&first.action) };
    Some(Record { parts, ..whole.with("writes", transaction.writes.len()) })
}

fn describe_edit(name: &str, edit: &ValueEdit) -> Record {
    let mut record = Record::new(&format!("value {}", edit.verb()));
    record.set_label(name);
    // Its size has not been checked yet.
    let versions = edit.versions().iter().take(limits::EDITED_VERSIONS_MAX);
    let name_of =
        |number: &u32| if *number == PRESENT_VERSION { "present".into() } else { number.to_string() };
    let mut details = vec![("versions", Some(Vec::from_iter(versions.map(name_of)).join(",")))];
    if let ValueEdit::Configure(change) = edit {
        details.extend([
            ("max_versions", change.max_versions.map(|it| it.to_string())),
            ("cas_required", change.cas_required.map(|it| it.to_string())),
            ("delete_after_ms", change.delete_after_ms.map(|it| it.to_string())),
        ]);
    }
    for (key, text) in details {
        if let Some(text) = text.filter(|text| !text.is_empty()) {
            record.add_detail(format!("{key} {text}"));
            record.set(key, text);
        }
    }
    record
}

/// `put` is None for a delete.
fn write(name: &str, put: Option<Expiry>) -> Record {
    let mut record = Record::new(if put.is_some() { "value put" } else { DELETE });
    record.set_label(name);
    with_expiry(record, put.unwrap_or_default())
}

fn with_expiry(record: Record, expiry: Expiry) -> Record {
    match expiry {
        Expiry::Never => record,
        Expiry::After(life_ms) => record.with_detail(format!("for {life_ms} ms")).with("life_ms", life_ms),
        Expiry::With(lease) => record.with_detail(format!("lease {lease}")).with("lease", lease),
    }
}

pub(super) fn add_outcome(record: &mut Record, outcome: &ValueOutcome) {
    match outcome {
        ValueOutcome::Changed { revision, object } => {
            record.objects.push(*object);
            add_revision(record, *revision);
        }
        ValueOutcome::Added { revision, object, version, .. } => {
            record.objects.push(*object);
            record.set("version", version);
            add_revision(record, *revision);
        }
        ValueOutcome::Absent if record.action == DELETE => {
            add_result(record, "absent", "there is no such value")
        }
        ValueOutcome::Absent => add_result(record, "absent", "there is nothing to change"),
        ValueOutcome::ConditionFailed(_) | ValueOutcome::Unmet { .. } => {
            record.outcome = Outcome::Refused;
            add_result(record, "differs", "the condition does not hold");
        }
        // An edit, or the end of a lease.
        ValueOutcome::Committed { revision, objects } if record.parts.is_empty() => {
            record.objects.extend(objects.iter().flatten());
            add_revision(record, *revision);
        }
        ValueOutcome::Committed { .. } => {
            for (part, number) in record.parts.iter_mut().zip(1..) {
                add_outcome(part, &outcome_of_write(outcome, number));
            }
        }
        ValueOutcome::Leased(lease) => *record = with_expiry(std::mem::take(record), Expiry::With(*lease)),
        ValueOutcome::NoLease(_) => {
            record.outcome = Outcome::Refused;
            add_result(record, "no-lease", "the lease has ended, or is another caller's");
        }
    }
}

/// What the outcome of a transaction means for one of its writes.
pub(super) fn outcome_of_write(outcome: &ValueOutcome, number: usize) -> ValueOutcome {
    let ValueOutcome::Committed { revision, objects } = outcome else { return outcome.clone() };
    let object = objects.get(number.wrapping_sub(1)).copied().flatten();
    object.map_or(ValueOutcome::Absent, |object| ValueOutcome::Changed { revision: *revision, object })
}

pub(super) fn add_revision(record: &mut Record, revision: Revision) {
    record.add_detail(format!("revision {revision}"));
    record.set("revision", revision);
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{ObjectId, ValueLeaseId};
    use keyraft_protocol::{SecretBytes, ValuePut};

    fn shown(record: Record) -> Vec<String> {
        let show = |it: Record| {
            let details = Vec::from_iter(it.details.iter().map(|(name, value)| format!("{name}={value}")));
            let (label, objects) = (it.label.unwrap_or_default(), it.objects.iter().map(|id| id.0));
            format!(
                "{} {label} {:?} {:?} {}",
                it.action,
                it.outcome,
                Vec::from_iter(objects),
                details.join(" ")
            )
        };
        record.split().map(show).collect()
    }

    #[test]
    fn each_write_of_a_transaction_has_its_own_record() {
        let put = |expiry| Some(ValuePut { data: SecretBytes(vec![1].into()), expiry });
        let writes = vec![
            ("a".into(), put(Expiry::After(5000))),
            ("b".into(), None),
            ("c".into(), put(Expiry::With(ValueLeaseId(3)))),
        ];
        let request = describe_transaction(&Transaction { conditions: Vec::new(), writes }).expect("writes");
        let result = |outcome| {
            let mut record = request.clone();
            add_outcome(&mut record, &outcome);
            shown(record)
        };
        let objects = vec![Some(ObjectId(7)), None, Some(ObjectId(8))];
        assert_eq!(
            result(ValueOutcome::Committed { revision: Revision(40), objects }),
            [
                "value put a Ok [7] life_ms=5000 revision=40 write=1 writes=3",
                "value delete b Ok [] result=absent write=2 writes=3",
                "value put c Ok [8] lease=3 revision=40 write=3 writes=3",
            ]
        );
        let refused = result(ValueOutcome::Unmet { condition: 0, current: None });
        assert_eq!(
            (refused.len(), &*refused[1]),
            (3, "value delete b Refused [] result=differs write=2 writes=3")
        );
    }

    #[test]
    fn transaction_has_no_record_without_writes_and_not_too_many_if_it_is_too_large() {
        let of = |count| Transaction { conditions: Vec::new(), writes: vec![("a".into(), None); count] };
        assert_eq!(describe_transaction(&of(0)), None);
        let records = describe_transaction(&of(10_000)).expect("writes").split();
        assert_eq!(records.count(), limits::TRANSACTION_STEPS_MAX);
    }

    #[test]
    fn end_of_a_lease_names_the_objects_that_it_deletes() {
        let mut record = with_expiry(Record::new("lease end"), Expiry::With(ValueLeaseId(3)));
        let objects = vec![Some(ObjectId(7)), Some(ObjectId(8))];
        add_outcome(&mut record, &ValueOutcome::Committed { revision: Revision(40), objects });
        assert_eq!(shown(record), ["lease end  Ok [7, 8] lease=3 revision=40"]);
    }
}
