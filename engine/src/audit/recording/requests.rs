//! What is recorded about calls to the virtual slot. [`ClientRequest::info`] describes the other requests. A new call
//! does not compile until it is listed here. Parameters are selected one by one, because calls contain secrets.

#![deny(clippy::wildcard_enum_match_arm)]

use super::values;
use crate::audit::chain::record::{Class, Outcome, Record, sha256_hex};
use data_encoding::HEXLOWER;
use keyraft_core::domain::input_lengths::mac_bytes;
use keyraft_core::domain::{
    AttributeType, AttributeValue, ManagementChange, Mechanism, Name, ObjectId, PartitionChange, PartitionId,
    RingChange, UseKind, pkcs11_names,
};
use keyraft_core::limits;
use keyraft_policy::key_owner;
use keyraft_protocol::{
    AdoptionOutcome, Answer, BackupAnswer, BackupSummary, ClientRequest, CreateMethod, KeyAdoptionAnswer,
    KeyCopyAnswer, KeyCopyRequest, KeyManagement, KeyRef, ManagementRequest, Persistence, SlotAnswer,
    SlotCall, SlotRequest, StreamAction, StreamStep, ValueAnswer, ValueCall,
};
use std::fmt::Display;

const GENERATE: &str = "generate";

/// None for a request that is not recorded.
type Description = Option<(Class, Record)>;

/// Describes a request. `uses` is true if the uses of its key are recorded.
#[expect(clippy::wildcard_enum_match_arm, reason = "every other request declares its record")]
pub fn describe_request(request: &ClientRequest, uses: bool) -> Description {
    match request {
        ClientRequest::Slot(call) => describe_call(call, uses),
        ClientRequest::Operator(call) => describe_slot_request(&call.request, uses),
        ClientRequest::CompareAndSet(request) => {
            let record = Record { objects: vec![request.object], ..Record::new("compare-and-set") };
            let attribute = attribute_text(request.attribute, &request.value);
            change(record.with_detail(&attribute).with("attributes", attribute))
        }
        _ => {
            let (action, detail) = request.info().audit?;
            let mut record = Record::new(action).with_detail(detail).with_all(request.audit_details());
            if let ClientRequest::KeyCopy(step) = request
                && let KeyCopyRequest::Export { objects, .. } | KeyCopyRequest::ExportLocked { objects, .. } =
                    &**step
            {
                record.objects.extend(objects.iter().take(limits::OBJECTS_PER_REQUEST_MAX));
            }
            let mut partition = None;
            if let Some((name, change)) = partition_change(request) {
                record.objects.extend(change.objects().iter().take(limits::OBJECTS_PER_PARTITION_CHANGE_MAX));
                partition = Some(name);
            } else if let ClientRequest::SetPin { partition: name, .. } = request {
                partition = Some(name);
            }
            record.partition =
                partition.map(Name::to_string).filter(|name| name != PartitionId::DEFAULT_NAME);
            Some((Class::Change, record))
        }
    }
}

/// The change that a request makes to a partition.
pub fn partition_change(request: &ClientRequest) -> Option<(&Name, &PartitionChange)> {
    let ClientRequest::Management(request) = request else { return None };
    let ManagementRequest::Change { change: ManagementChange::Partition(name, change), .. } = &**request
    else {
        return None;
    };
    Some((name, change))
}

/// The partition that a request names by its number.
pub fn called_partition(request: &ClientRequest) -> PartitionId {
    if let ClientRequest::Slot(call) = request {
        call.partition()
    } else if let ClientRequest::Operator(call) = request {
        call.at.partition
    } else {
        request.info().partition
    }
}

/// The action and the key that are recorded if the caller has no grant. A module asks for Info by itself.
pub fn attempted_use(request: &ClientRequest) -> Option<(&'static str, Option<ObjectId>)> {
    let ClientRequest::Slot(call) = request else { return None };
    if let SlotRequest::Use { key, kind, .. } | SlotRequest::Stream { key, kind, .. } = &call.request {
        return Some((use_name(kind), if let KeyRef::Object(object) = key { Some(*object) } else { None }));
    }
    (!matches!(call.request, SlotRequest::Info)).then_some(("access", None))
}

/// The call to a slot that a request makes.
pub fn slot_request(request: &ClientRequest) -> Option<&SlotRequest> {
    if let ClientRequest::Slot(call) = request {
        Some(&call.request)
    } else if let ClientRequest::Operator(call) = request {
        Some(&call.request)
    } else {
        None
    }
}

fn group_request(request: &ClientRequest) -> Option<&SlotRequest> {
    slot_request(request)
        .filter(|_| !matches!(request, ClientRequest::Slot(call) if call.is_to_member_slot()))
}

/// True for a change that has no effect before its entry, and whose result follows from the outcome of that entry.
pub fn takes_one_entry(change: &ClientRequest) -> bool {
    group_request(change).is_some_and(|call| {
        call.values().is_some()
            || matches!(call, SlotRequest::Create { by, .. } if creation_name(by) == GENERATE)
    })
}

/// The name in a read of one value, and the version if it asks for one. Reads of values do not wait for the index of
/// objects, which may lack the label.
pub fn requested_value(request: &ClientRequest) -> Option<(String, Option<u32>)> {
    let call = group_request(request)?.values()?;
    if let ValueCall::Versions { name, version, .. } = call {
        return Some((name.clone(), version.filter(|number| *number != keyraft_protocol::PRESENT_VERSION)));
    }
    let ValueCall::Get { name, .. } = call else { return None };
    Some((name.clone(), None))
}

pub fn value_answer(answer: &Answer) -> Option<&ValueAnswer> {
    let (Answer::Slot(reply) | Answer::Operator { reply, .. }) = answer else { return None };
    if let SlotAnswer::Values(answer) = &reply.answer { Some(answer) } else { None }
}

pub fn describe_call(call: &SlotCall, uses: bool) -> Description {
    let (class, record) = describe_slot_request(&call.request, uses)?;
    Some((
        class,
        if call.is_to_member_slot() { record.with_detail("own slot").with("own_slot", true) } else { record },
    ))
}

/// Describes an answer that contains the values of these keys in clear.
pub fn describe_values(keys: &[KeyRef]) -> Record {
    let mut record = Record::new("read-value");
    keys.iter().for_each(|key| add_key(&mut record, key));
    record
}

/// Adds what only the answer shows.
pub fn add_answer(record: &mut Record, answer: &Answer) {
    if let Answer::ComparedAndSet(false) = answer {
        add_result(record, "differs", "not set: the value differs");
    } else if let Answer::Backup(BackupAnswer::Begun(_, summary)) = answer {
        add_backup(record, summary);
    } else if let Answer::Backup(BackupAnswer::Opened(opened)) = answer {
        add_backup(record, &opened.summary);
        if !opened.has_quorum {
            add_result(record, "without-quorum", "without a quorum");
        }
    } else if let Answer::Backup(BackupAnswer::Restored(objects)) = answer {
        record.objects.extend(objects);
    } else if let Answer::KeyCopy(answer) = answer
        && let KeyCopyAnswer::Imported(objects) = &**answer
    {
        record.objects.extend(objects);
    } else if let Answer::KeyAdoption(KeyAdoptionAnswer::Adopted(row)) = answer {
        record.set_label(&row.label);
        match &row.outcome {
            AdoptionOutcome::Adopted => add_result(record, "adopted", "adopted"),
            AdoptionOutcome::Present(object) => {
                add_result(record, "exists", format!("exists as object {object}"))
            }
            AdoptionOutcome::MemberOnly(why) => {
                add_result(record, "member-only", format!("only on this member: {why}"))
            }
            AdoptionOutcome::Skipped(why) => add_result(record, "skipped", format!("skipped: {why}")),
        }
        if matches!(row.outcome, AdoptionOutcome::Skipped(_)) {
            record.outcome = Outcome::Refused;
        }
    }
    let (Answer::Slot(reply) | Answer::Operator { reply, .. }) = answer else { return };
    if let SlotAnswer::Output(output) = &reply.answer {
        let is_hashed =
            record.action == use_name(&UseKind::Sign) && output.0.len() >= limits::AUDIT_SIGNATURE_MIN_BYTES;
        record.signature_sha256 = is_hashed.then(|| sha256_hex(&output.0));
    } else if let SlotAnswer::Created(created) = &reply.answer {
        created.iter().for_each(|created| add_key(record, &created.key));
        if created.is_empty() {
            record.outcome = Outcome::Refused;
            add_result(record, "exists", "not created: a name is in use");
        }
    } else if let Some(outcome) = value_answer(answer).and_then(ValueAnswer::outcome) {
        values::add_outcome(record, outcome);
    } else if let SlotAnswer::Ticket(ticket) = &reply.answer
        && ticket.pin.is_none()
    {
        record.add_detail("by certificate");
        record.set("login", "certificate");
    } else if let SlotAnswer::SendSealed(_) = reply.answer {
        record.outcome = Outcome::Failed;
        add_result(record, "repeat", "the caller has to send the session object");
    }
}

fn change(record: Record) -> Description {
    Some((Class::Change, record))
}

fn describe_slot_request(request: &SlotRequest, uses: bool) -> Description {
    let with_keys = |class, action, keys: &[&KeyRef]| {
        // No key may leave the group without a record.
        (uses || class == Class::Change || matches!(request, SlotRequest::Wrap { .. })).then(|| {
            let mut record = Record::new(action);
            record.mechanism = request.mechanism().map(pkcs11_names::mechanism);
            keys.iter().for_each(|key| add_key(&mut record, key));
            (class, record)
        })
    };
    match request {
        SlotRequest::Login { role, .. } => change(Record::new("login").with_detail(role).with("role", role)),
        SlotRequest::SetPin { .. } => change(Record::new("set-pin")),
        SlotRequest::InitPin { .. } => change(Record::new("init-pin")),
        SlotRequest::InitToken { .. } => change(Record::new("init-token")),
        SlotRequest::Create { keep, by, .. } => {
            // Later records name only a copy, so this one says which key that is.
            let is_change = *keep != Persistence::Session
                || matches!(**by, CreateMethod::Copy { of: KeyRef::Object(_), .. });
            let class = if is_change { Class::Change } else { Class::Use };
            let (class, record) = with_keys(class, creation_name(by), by.used_key().as_slice())?;
            Some((
                class,
                if *keep == Persistence::Protected { record.with("protected", true) } else { record },
            ))
        }
        SlotRequest::SetAttributes { key, attributes, .. } => {
            let class = if matches!(key, KeyRef::Object(_)) { Class::Change } else { Class::Use };
            if let Some(client) = key_owner::released_to(attributes) {
                let (class, record) = with_keys(class, "key release", &[key])?;
                return Some((
                    class,
                    record.with_detail(format!("to client:{client}")).with("client", client),
                ));
            }
            if let Some(change) = RingChange::of(attributes) {
                let (class, record) = with_keys(class, "key-ring set", &[key])?;
                return Some((class, record.with_detail(change.to_string())));
            }
            let (class, record) = with_keys(class, "set-attributes", &[key])?;
            let shown = attributes.iter().take(limits::AUDIT_TEXT_MAX_BYTES);
            let texts: Vec<_> = shown.map(|(attribute, value)| attribute_text(*attribute, value)).collect();
            Some((class, record.with_detail(texts.join(", ")).with("attributes", texts.join(" "))))
        }
        SlotRequest::Destroy { object, .. } | SlotRequest::Manage(KeyManagement::Destroy(_, object)) => {
            with_keys(Class::Change, "destroy", &[&KeyRef::Object(*object)])
        }
        SlotRequest::Use { key, kind, mechanism, data } => {
            let (class, mut record) = with_keys(Class::Use, use_name(kind), &[key])?;
            // The data of a MAC is often a secret that can be guessed, such as a password or a card number.
            record.data_sha256 = is_signature(kind, mechanism).then(|| sha256_hex(&data.0));
            Some((class, record))
        }
        SlotRequest::Stream { key, kind, step, .. } => {
            let (class, record) = with_keys(Class::Use, use_name(kind), &[key])?;
            Some((class, describe_step(record, step)?))
        }
        SlotRequest::Wrap { wrapping, key: key @ KeyRef::Object(_), .. } => {
            with_keys(Class::Change, "wrap", &[key, wrapping])
        }
        SlotRequest::Wrap { wrapping, key, .. } => with_keys(Class::Use, "wrap", &[key, wrapping]),
        SlotRequest::Manage(KeyManagement::ForceDestroy(_, object)) => {
            let (class, record) = with_keys(Class::Change, "destroy", &[&KeyRef::Object(*object)])?;
            Some((class, record.with_detail("by force").with("force", true)))
        }
        SlotRequest::Manage(KeyManagement::Restore(_, deleted)) => {
            let ids: Vec<_> =
                deleted.iter().take(limits::OBJECTS_PER_REQUEST_MAX).map(ToString::to_string).collect();
            let record = Record::new("key restore").with("source_objects", ids.join(" "));
            change(record.with_detail(format!("of the deleted {}", ids.join(" and "))))
        }
        SlotRequest::Values(call) => change(values::describe(call)?),
        SlotRequest::Info
        | SlotRequest::Partitions
        | SlotRequest::AwaitMembers
        | SlotRequest::Manage(
            KeyManagement::ListProtected(_)
            | KeyManagement::ListDeleted(_)
            | KeyManagement::ListLocks(_)
            | KeyManagement::ListFingerprints(_),
        )
        | SlotRequest::Renew
        | SlotRequest::Reseal { .. }
        | SlotRequest::Find { .. }
        | SlotRequest::Read(_)
        | SlotRequest::ReadValue(_)
        | SlotRequest::ReadAhead { .. }
        | SlotRequest::Random { .. } => None,
    }
}

/// The beginning is recorded too, because an encryption has output even if it never ends.
fn describe_step(record: Record, step: &StreamStep) -> Option<Record> {
    match step {
        StreamStep::Begin { .. } => Some(record.with_detail("stream begins").with("stream", "begin")),
        StreamStep::Continue { offset, action: StreamAction::Finish { from: 0 }, .. } => Some(
            record
                .with_detail(format!("stream ends after {offset} bytes"))
                .with("stream", "end")
                .with("bytes", offset),
        ),
        StreamStep::Continue { .. } | StreamStep::Close(_) => None,
    }
}

fn add_backup(record: &mut Record, backup: &BackupSummary) {
    record.add_detail(format!("{} objects at {}", backup.objects, backup.index));
    record.set("count", backup.objects);
    record.set("backup_index", backup.index.0);
    record.set("backup_time_ms", backup.created.0);
}

/// Says what became of a request that has no error, in a word for programs and a text for people.
pub(super) fn add_result(record: &mut Record, word: &str, text: impl Display) {
    record.set("result", word);
    record.add_detail(text);
}

fn creation_name(by: &CreateMethod) -> &'static str {
    match by {
        CreateMethod::Generate { .. } | CreateMethod::GeneratePair { .. } => GENERATE,
        CreateMethod::Batch(_) if !by.is_import() => GENERATE,
        CreateMethod::Create { .. } | CreateMethod::Batch(_) => "create",
        CreateMethod::Copy { .. } => "copy",
        CreateMethod::Unwrap { .. } => "unwrap",
        CreateMethod::Derive { .. } => "derive",
        CreateMethod::Encapsulate { .. } => "encapsulate",
        CreateMethod::Decapsulate { .. } => "decapsulate",
    }
}

fn use_name(kind: &UseKind) -> &'static str {
    match kind {
        UseKind::Sign | UseKind::SignRecover => "sign",
        UseKind::Verify(_) | UseKind::VerifyRecover => "verify",
        UseKind::Encrypt => "encrypt",
        UseKind::Decrypt => "decrypt",
    }
}

fn add_key(record: &mut Record, key: &KeyRef) {
    match key {
        KeyRef::Object(object) => record.objects.push(*object),
        // The complete name would allow a reader to use the object.
        KeyRef::Session { name, .. } => {
            let name = HEXLOWER.encode(&name.0[..4]);
            record.add_detail(format!("session object {name}"));
            let before =
                record.details.remove("session_objects").map(|names| names + " ").unwrap_or_default();
            record.set("session_objects", before + &name);
        }
    }
}

/// Only flags are shown with their value. Other values may be secret.
fn attribute_text(attribute: AttributeType, value: &AttributeValue) -> String {
    if let AttributeValue::Bool(flag) = value { format!("{attribute}={flag}") } else { attribute.to_string() }
}

/// False for a MAC.
pub(crate) fn is_signature(kind: &UseKind, mechanism: &Mechanism) -> bool {
    matches!(kind, UseKind::Sign | UseKind::SignRecover) && mac_bytes(mechanism).is_none()
}
