//! A result as text and as JSON, and the parts of results that several commands show. Pure.

pub(crate) mod approval; // approval rules and requests
mod key_lists; // objects
mod lock; // ceremonies and locked groups
mod member_state; // roles and recovery of members, and the SMK
pub mod options; // the options of the group, and warnings about them

pub(crate) use key_lists::{FingerprintFields, KeyFields};
pub use key_lists::{
    deleted_objects, deleted_row, describe_fingerprint, describe_lock, describe_object, describe_objects,
    objects_with_locks, objects_with_protection,
};
pub use keyraft::operations::status::{
    DependencyView, REQUEST_COMMAND, ROTATE_COMMAND, RunningCeremony, with_reported_reasons,
};
pub(crate) use keyraft_core::escape::line as printable;
pub use lock::{CEREMONY_IS_NEXT, LockView, ceremony_request, receiver_name};
pub(crate) use lock::{ReceiverFields, ceremony_line, lock_text};
pub(crate) use member_state::smk_summary;
pub use member_state::{members, smk};
pub use options::list_options;
pub(crate) use options::{option_json, option_text};

use comfy_table::{ColumnConstraint, ContentArrangement, Table, presets};
use keyraft::operations::status::Vacancy;
use keyraft_core::domain::{Place, Places};
use serde::Serialize;
use serde_json::Value;

#[cfg(test)]
pub(crate) use tests::group as sample_group;

/// A result in both formats. The default prints nothing, for a command that has written its result by itself.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CommandOutput {
    /// The text, without a line break at the end.
    pub text: String,
    /// The JSON value.
    pub json: Value,
    /// The warnings in both, for a command that runs this one as a step.
    pub warnings: Vec<String>,
}

impl CommandOutput {
    /// A text, and a struct with the same facts.
    pub fn new(text: impl Into<String>, fields: impl Serialize) -> Self {
        Self { text: text.into(), json: to_json(fields), warnings: Vec::new() }
    }

    /// Adds the fields of another struct.
    pub fn with(mut self, fields: impl Serialize) -> Self {
        add_fields(&mut self.json, fields);
        self
    }

    /// Adds a line for each warning.
    pub fn with_warnings(mut self, warnings: &[String]) -> Self {
        if !warnings.is_empty() {
            self.text.extend(warnings.iter().map(|warning| format!("\nwarning: {}", printable(warning))));
            add_fields(&mut self.json, Warnings { warnings: warnings.into() });
            self.warnings = warnings.into();
        }
        self
    }

    /// A result without data.
    pub fn done(text: impl Into<String>) -> Self {
        Self::new(text, Done { done: true })
    }
}

/// Adds the fields of a struct to an object.
pub(crate) fn add_fields(object: &mut Value, fields: impl Serialize) {
    if let (Value::Object(object), Value::Object(fields)) = (object, to_json(fields)) {
        object.extend(fields);
    }
}

/// A value is printed with its fields in alphabetical order, whatever their order in a struct.
pub(crate) fn to_json(fields: impl Serialize) -> Value {
    serde_json::to_value(fields).expect("the keys of all maps are texts")
}

/// Members or other things by their names.
pub(crate) fn names<T: ToString>(all: impl IntoIterator<Item = T>) -> Vec<String> {
    all.into_iter().map(|one| one.to_string()).collect()
}

fields! {
    struct Done { done: bool }
    pub(crate) struct Warnings { warnings: Vec<String> }
}

// Tables. Their layout does not depend on the terminal, and nothing is cut off.

/// The width at which the values of a [`name_value_table`] continue on the next line.
const LINE_WIDTH: u16 = 80;
/// The spaces between two columns.
const GAP: u16 = 2;

/// A table with a header. Columns without values are left out. Each row is one line, however long, so that names and ids
/// stay in one piece and can be searched and copied.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows =
        Vec::from_iter(rows.into_iter().map(|row| Vec::from_iter(row.iter().map(|cell| printable(cell)))));
    let has_values =
        |index: usize| rows.iter().any(|row| row.get(index).is_some_and(|cell| !cell.is_empty()));
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).add_row(header).add_rows(&rows);
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, GAP));
        if !rows.is_empty() && !has_values(index) {
            column.set_constraint(ColumnConstraint::Hidden);
        }
    }
    table.trim_fmt()
}

/// Rows of a short name and a value. Long values continue on the next lines.
pub(crate) fn name_value_table(rows: impl IntoIterator<Item = [String; 2]>) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_width(LINE_WIDTH).add_rows(rows);
    let mut columns = table.column_iter_mut();
    if let (Some(names), Some(values)) = (columns.next(), columns.next()) {
        names.set_padding((0, GAP)).set_constraint(ColumnConstraint::ContentWidth);
        values.set_padding((0, 0));
    }
    table.trim_fmt()
}

// Adds what depends on some of the members, and vacant places, to the results of other commands than `status`.

impl CommandOutput {
    /// Adds the notes about dependencies to the output of a command that has no others.
    #[must_use]
    pub fn with_dependencies(mut self, view: &DependencyView) -> Self {
        let notes = view.notes();
        self.text.extend(notes.iter().map(|note| format!("\nnote: {note}")));
        self.with(Notes { notes }).with(view)
    }

    /// Adds the vacant places that concern this result, if there are any.
    #[must_use]
    pub fn with_vacancies(mut self, places: &Places, is_shown: impl Fn(&Place) -> bool) -> Self {
        let vacancies = Vacancy::find(places, is_shown);
        if !vacancies.is_empty() {
            self.text.extend(vacancies.iter().map(|vacancy| format!("\n{}", vacancy.sentence)));
            return self.with(Vacancies { vacant_places: vacancies });
        }
        self
    }
}

fields! {
    struct Notes { notes: Vec<String> }
    struct Vacancies { vacant_places: Vec<Vacancy> }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use keyraft_core::domain::Release;
    use keyraft_core::domain::{LeaveReason, Options, RecoveryCopy, ServingRole, *};
    use keyraft_core::limits::PRIORITY_DEFAULT;
    use keyraft_protocol::{GroupStatus, MemberStatus, ObjectRow};

    pub(crate) fn group() -> GroupStatus {
        let member = |id, name: &str, in_sync, reason, cannot| MemberStatus {
            domains: Vec::new(),
            member: MemberId(id),
            name: name.into(),
            address: format!("{name}:1"),
            voter: true,
            in_sync,
            reason,
            reached: Some(LogIndex(9)),
            token: "SoftHSM v2".into(),
            cannot,
            serving_role: if in_sync { ServingRole::Active } else { ServingRole::Standby },
            awaits_operator: false,
            has_sealed_pin: false,
            has_private_recovery_key: false,
            priority: PRIORITY_DEFAULT,
            weight: 1,
            release: Release { version: [0, 1, 0], ..Release::BUILT },
        };
        GroupStatus {
            answered_by: MemberId(1),
            group: GroupId([1; 8]),
            epoch: ClusterEpoch(1),
            label: "demo".into(),
            primary: Some(MemberId(2)),
            term: 3,
            applied: LogIndex(9),
            objects: 2,
            pending: 0,
            options: Options::default(),
            user_pin: true,
            so_pin: false,
            members: vec![
                member(1, "a", true, None, vec![(KeyAlgorithm::Ed25519, UnsupportedReason::Kind)]),
                member(2, "b", false, Some(LeaveReason::Unreachable), vec![]),
            ],
            recovery: vec![(
                Generation(1),
                RecoveryCopy { recipient: vec![1], smk: vec![2], envelope_key: vec![3], tag: [4; 32] },
            )],
            smk: keyraft_protocol::SmkStatus { current: Generation(1), ..Default::default() },
            leader_changes: 0,
            feature_level: Default::default(),
            has_newer_values: false,
            absent_machines: Vec::new(),
            suspended_clients: Vec::new(),
            suspended_operators: Vec::new(),
            is_starting: false,
            other_epochs: Vec::new(),
            is_from_removed_member: false,
            removed: vec![],
        }
    }

    pub(crate) fn row() -> ObjectRow {
        let attributes = [
            (AttributeType::LABEL, AttributeValue::Bytes(b"pay\x1b[2Jments".to_vec())),
            (AttributeType::ID, AttributeValue::Bytes(vec![10, 27])),
            (AttributeType::SENSITIVE, AttributeValue::Bool(false)),
            (AttributeType::VALUE, AttributeValue::Bytes(b"secret".to_vec())),
            (AttributeType::PRIME_1, AttributeValue::Bytes(b"secret".to_vec())),
        ];
        ObjectRow {
            object: ObjectId(7),
            class: ObjectClass::SecretKey,
            algorithm: Some(KeyAlgorithm::Aes { bits: 256 }),
            attributes: attributes.into(),
            warnings: Vec::new(),
        }
    }

    #[test]
    fn objects_golden() {
        assert_eq!(
            objects_with_protection(&[row()], true, |_| false).text,
            "OBJECT  CLASS   KIND     LABEL                ID\n\
             7       secret  aes:256  \"pay\\u001b[2Jments\"  0a1b\n\
             there are more objects: increase --limit, or select a --label"
        );
    }

    #[test]
    fn each_row_is_one_aligned_line_without_the_empty_columns() {
        let long = "x ".repeat(50) + "x";
        let rows = [["1", &long, "", "a"], ["2", "鍵\n", "", "b"]].map(|row| row.map(String::from).into());
        let expected = [
            format!("OBJECT  {:101}  ID", "LABEL"),
            format!("1       {long}  a"),
            format!("2       鍵{:99}  b", printable("\n")),
        ];
        assert_eq!(table(&["OBJECT", "LABEL", "EMPTY", "ID"], rows), expected.join("\n"));
        assert_eq!(table(&["OBJECT", "ID"], []), "OBJECT  ID");
    }

    #[test]
    fn long_values_beside_names_fit_and_lose_nothing() {
        // `~` and `鍵` occur only in values, and the second takes two columns.
        for (unit, counted) in [("~", '~'), ("~~~~ ", '~'), ("鍵", '鍵')] {
            for value in [1, 7, 40, 44, 64, 81, 512].map(|count| unit.repeat(count)) {
                let text = name_value_table([["name".into(), value.clone()]]);
                assert!(text.lines().all(|line| line.replace('鍵', "~~").len() <= 80), "{text}");
                assert_eq!(text.matches(counted).count(), value.matches(counted).count(), "{text}");
            }
        }
    }
}
