//! Objects in lists and messages.

use super::{CommandOutput, printable, table};
use crate::encoding::hex;
use crate::time_format::format_utc;
use keyraft_core::domain::NoFingerprint;
use keyraft_core::domain::{AttributeType, AttributeValue, Attributes, KeyFingerprint, KeyLock, ObjectId};
use keyraft_core::names::quoted;
use keyraft_protocol::{DeletedObject, KeyLocks, ObjectRow};
use serde::Serialize;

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
        let (mut cells, is_protected) = (first_cells(row), is_protected(row.object));
        let lock = locks.keys.get(&row.object).copied();
        cells.push(hex_of(&row.attributes, AttributeType::ID));
        cells.push(if is_protected { "yes" } else { "" }.into());
        cells.push(lock.map(describe_lock).unwrap_or_default());
        (cells, KeyFields::new(row, is_protected, lock))
    });
    // Only a table with rows leaves out its empty columns.
    list(if rows.is_empty() { &["ID"] } else { &["ID", "PROTECTED", "LOCK"] }, entries, more)
}

/// The lock of a key in words.
pub fn describe_lock(lock: KeyLock) -> String {
    match lock {
        KeyLock::Locked => "locked".into(),
        KeyLock::WasUnlocked => "locked, but was unlocked".into(),
        KeyLock::Unlocked(reason) => format!("unlocked: {reason}"),
    }
}

/// `key list --deleted`.
pub fn deleted_objects(deleted: &[DeletedObject], more: bool) -> CommandOutput {
    let entries = deleted.iter().map(|kept| {
        let row = deleted_row(kept);
        let mut cells = first_cells(&row);
        let [at, until] = [kept.deleted, kept.until].map(format_utc);
        let minute = |time: &str| time.rsplit_once(':').map_or(time.into(), |(start, _)| format!("{start}Z"));
        cells.extend([minute(&at), printable(&kept.by.0), minute(&until)]);
        (cells, DeletedKey::new(kept))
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
        quoted(&text_of(&row.attributes, AttributeType::LABEL)).into(),
    ]
}

fn list<T: Serialize>(
    last_columns: &[&str],
    entries: impl Iterator<Item = (Vec<String>, T)>,
    more: bool,
) -> CommandOutput {
    let (cells, objects): (Vec<_>, Vec<_>) = entries.unzip();
    let mut text = table(&[&["OBJECT", "CLASS", "KIND", "LABEL"], last_columns].concat(), cells);
    if more {
        text.push_str("\nthere are more objects: increase --limit, or select a --label");
    }
    CommandOutput::new(text, ObjectList { objects, more })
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

/// The fingerprint of a key, or why it has none.
pub fn describe_fingerprint(fingerprint: &KeyFingerprint) -> String {
    let none = |reason: &NoFingerprint| format!("none, because {}", printable(&reason.to_string()));
    fingerprint.value().map_or_else(none, |value| value.to_string())
}

#[derive(Serialize)]
struct ObjectList<T> {
    objects: Vec<T>,
    more: bool,
}

fields! {
    pub(crate) struct ObjectFields(row: &ObjectRow) {
        object: u64 = row.object.0,
        class: String = row.class.to_string(),
        kind: Option<String> = row.algorithm.map(|k| k.to_string()),
        label: String = text_of(&row.attributes, AttributeType::LABEL),
        id: String = hex_of(&row.attributes, AttributeType::ID),
    }
    pub(crate) struct KeyFields(row: &ObjectRow, is_protected: bool, lock: Option<KeyLock>) {
        #[serde(flatten)] object: ObjectFields = ObjectFields::new(row),
        protected: bool = is_protected,
        #[serde(skip_serializing_if = "Option::is_none")]
        lock: Option<String> = lock.map(|lock| lock.to_string()),
        #[serde(skip_serializing_if = "Option::is_none")]
        unlocked_because: Option<String> =
            if let Some(KeyLock::Unlocked(why)) = lock { Some(why.to_string()) } else { None },
    }
    struct DeletedKey(kept: &DeletedObject) {
        #[serde(flatten)] object: ObjectFields = ObjectFields::new(&deleted_row(kept)),
        deleted_at: String = format_utc(kept.deleted),
        deleted_by: String = kept.by.0.clone(),
        kept_until: String = format_utc(kept.until),
    }
    pub(crate) struct FingerprintFields(found: &KeyFingerprint) {
        fingerprint: Option<String> = found.value().ok().map(|value| value.to_string()),
        #[serde(skip_serializing_if = "Option::is_none")]
        no_fingerprint_because: Option<String> = found.value().err().map(ToString::to_string),
    }
}
