//! Objects in lists and messages.

use super::{CommandOutput, printable, table};
use crate::encoding::hex;
use crate::time_format::format_utc;
use keyraft_core::domain::{AttributeType, AttributeValue, Attributes, KeyFingerprint, KeyLock, ObjectId};
use keyraft_protocol::{DeletedObject, KeyLocks, ObjectRow};
use serde_json::{Value, json};

/// The results of commands that create objects. `more` is true if there are further objects.
pub fn objects_with_protection(
    rows: &[ObjectRow],
    more: bool,
    is_protected: impl Fn(ObjectId) -> bool,
) -> CommandOutput {
    objects_with_locks(rows, more, is_protected, &KeyLocks::default())
}

/// `key list`.
pub fn objects_with_locks(
    rows: &[ObjectRow],
    more: bool,
    is_protected: impl Fn(ObjectId) -> bool,
    locks: &KeyLocks,
) -> CommandOutput {
    let entries = rows.iter().map(|row| {
        let (mut cells, mut json, is_protected) =
            (first_cells(row), object_json(row), is_protected(row.object));
        cells.push(hex_of(&row.attributes, AttributeType::ID));
        cells.push(if is_protected { "yes" } else { "" }.into());
        json["protected"] = json!(is_protected);
        cells.push(
            locks.keys.get(&row.object).map(|lock| describe_lock(*lock, &mut json)).unwrap_or_default(),
        );
        (cells, json)
    });
    // Only a table with rows leaves out its empty columns.
    list(if rows.is_empty() { &["ID"] } else { &["ID", "PROTECTED", "LOCK"] }, entries, more)
}

/// Adds the lock of a key to its JSON, and returns it as text.
pub fn describe_lock(lock: KeyLock, json: &mut Value) -> String {
    json["lock"] = json!(lock.to_string());
    match lock {
        KeyLock::Locked => "locked".into(),
        KeyLock::WasUnlocked => "locked, but was unlocked".into(),
        KeyLock::Unlocked(reason) => {
            json["unlocked_because"] = json!(reason.to_string());
            format!("unlocked: {reason}")
        }
    }
}

/// `key list --deleted`.
pub fn deleted_objects(deleted: &[DeletedObject], more: bool) -> CommandOutput {
    let entries = deleted.iter().map(|kept| {
        let row = deleted_row(kept);
        let (mut cells, mut json) = (first_cells(&row), object_json(&row));
        let [at, until] = [kept.deleted, kept.until].map(format_utc);
        let minute = |time: &str| time.rsplit_once(':').map_or(time.into(), |(start, _)| format!("{start}Z"));
        cells.extend([minute(&at), printable(&kept.by.0), minute(&until)]);
        json["deleted_at"] = json!(at);
        json["deleted_by"] = json!(kept.by);
        json["kept_until"] = json!(until);
        (cells, json)
    });
    list(&["DELETED", "BY", "KEPT UNTIL"], entries, more)
}

/// A deleted object as it was.
pub fn deleted_row(DeletedObject { object, record, .. }: &DeletedObject) -> ObjectRow {
    let (class, algorithm, attributes) = (record.class, record.algorithm, record.attributes.clone());
    ObjectRow { object: *object, class, algorithm, attributes, warnings: Vec::new() }
}

/// `object 2 (private ec:p256, label "ca")`
pub fn describe_object(row: &ObjectRow) -> String {
    let kind = row.algorithm.map(|kind| format!(" {kind}")).unwrap_or_default();
    format!(
        "object {} ({}{kind}, label {:?})",
        row.object,
        row.class,
        text_of(&row.attributes, AttributeType::LABEL)
    )
}

/// The same for several objects, each after a line break.
pub fn describe_objects(rows: &[ObjectRow]) -> String {
    rows.iter().flat_map(|row| ["\n  ".into(), describe_object(row)]).collect()
}

fn first_cells(row: &ObjectRow) -> Vec<String> {
    vec![
        row.object.to_string(),
        row.class.to_string(),
        row.algorithm.map(|kind| kind.to_string()).unwrap_or_default(),
        printable(&text_of(&row.attributes, AttributeType::LABEL)),
    ]
}

fn list(
    last_columns: &[&str],
    entries: impl Iterator<Item = (Vec<String>, Value)>,
    more: bool,
) -> CommandOutput {
    let (cells, objects): (Vec<_>, Vec<_>) = entries.unzip();
    let mut text = table(&[&["OBJECT", "CLASS", "KIND", "LABEL"], last_columns].concat(), cells);
    if more {
        text.push_str("\nthere are more objects: increase --limit, or select a --label");
    }
    CommandOutput { text, json: json!({"objects": objects, "more": more}) }
}

fn text_of(attributes: &Attributes, attribute: AttributeType) -> String {
    match attributes.get(&attribute) {
        Some(AttributeValue::Bytes(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    }
}

fn hex_of(attributes: &Attributes, attribute: AttributeType) -> String {
    match attributes.get(&attribute) {
        Some(AttributeValue::Bytes(bytes)) => hex(bytes),
        _ => String::new(),
    }
}

pub(crate) fn object_json(row: &ObjectRow) -> Value {
    json!({
        "object": row.object.0,
        "class": row.class.to_string(),
        "kind": row.algorithm.map(|k| k.to_string()),
        "label": text_of(&row.attributes, AttributeType::LABEL),
        "id": hex_of(&row.attributes, AttributeType::ID),
    })
}

/// Adds a fingerprint to the JSON of its object, and returns it as text.
pub fn describe_fingerprint(fingerprint: &KeyFingerprint, json: &mut Value) -> String {
    json["fingerprint"] = json!(fingerprint.value().ok().map(|value| value.to_string()));
    match fingerprint.value() {
        Ok(value) => value.to_string(),
        Err(reason) => {
            json["no_fingerprint_because"] = json!(reason.to_string());
            format!("none, because {}", printable(&reason.to_string()))
        }
    }
}
