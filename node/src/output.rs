//! Formats results as tables, or as JSON with `--json`. Pure.

mod addresses; // `address list`
mod audit; // `audit`
mod backup; // `backup`, and the last one in `status`
mod dependencies; // what depends on some of the members
mod domains; // `domain list`
mod enrolled_client; // `client add` and `client renew`
mod fingerprint; // the fingerprints of keys
mod host_config; // `host-config` and `settings push`
mod key_adoption; // `key adopt`
mod key_lists; // lists of existing and deleted objects
mod lock; // ceremonies, and locked groups in `status`
mod member_state; // roles and recovery of members
#[path = "command/diagnose/explain.rs"]
mod operations; // `explain`
mod partitions; // partitions, clients and their grants
mod quotas; // quotas of clients
mod scrub; // `check --deep`
mod smk; // `smk show`
mod status; // `status`
mod table; // the layout of tables
mod vacancies; // the places of former members

pub use addresses::{AddressRow, addresses};
pub use audit::{audit_verification, cef_line, syslog_line};
pub use backup::{backup_created, backup_differences, backup_object, backup_status, backup_table};
pub use dependencies::DependencyView;
pub use domains::{domain_warnings, domains};
pub use enrolled_client::{EnrolledClient, enrolled_client};
pub use fingerprint::describe_fingerprint;
pub use host_config::{host_config, host_configs, settings_push};
pub use key_adoption::adopted;
pub use key_lists::{
    deleted_objects, deleted_row, describe_lock, describe_object, describe_objects, objects_with_locks,
    objects_with_protection,
};
pub use lock::{
    CEREMONY_IS_NEXT, LockView, REQUEST_COMMAND, ROTATE_COMMAND, applied_answer, ceremony_request,
    receiver_name, running_ceremony,
};
pub use member_state::{leave_reason, recovery_json, recovery_text, synchronized, with_refused_keys};
pub use operations::operations;
pub use partitions::{changed_grants, client, clients, created_partition, partition, partitions, token_uri};
pub use quotas::quotas;
pub use scrub::scrub_report;
pub use smk::smk;
pub use status::{Risks, SingleMember, can_stop, status, status_exit, status_with_risks};

use crate::encoding::hex;
use keyraft_client::config::ClientFile;
use keyraft_core::domain::{
    AttributeType, AttributeValue, Attributes, Fingerprint, KeyAlgorithm, Name, OPTIONS, ObjectClass,
    OptionInfo, OptionValue,
};
use keyraft_protocol::{CoverageRow, CoverageState, GroupStatus, ObjectRow};
use serde_json::{Map, Value, json};
use std::path::PathBuf;
use table::table;

pub(crate) use keyraft_core::escape::line as printable;
pub(crate) use table::name_value_table;

#[cfg(test)]
pub(crate) use {status::tests::report as sample_report, tests::group as sample_group};

/// A result in both formats.
#[derive(Clone, Debug, PartialEq)]
pub struct CommandOutput {
    /// The text, without a line break at the end.
    pub text: String,
    /// The JSON value.
    pub json: Value,
}

impl CommandOutput {
    /// A result with a single line.
    pub fn line(text: impl Into<String>, json: Value) -> Self {
        Self { text: text.into(), json }
    }

    /// Adds a line for each warning.
    pub fn with_warnings(mut self, warnings: &[String]) -> Self {
        if !warnings.is_empty() {
            self.text.extend(warnings.iter().map(|warning| format!("\nwarning: {}", printable(warning))));
            self.json["warnings"] = json!(warnings);
        }
        self
    }

    /// A result without data.
    pub fn done(text: impl Into<String>) -> Self {
        Self::line(text, json!({"done": true}))
    }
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

/// `client config`: a client.toml with one group.
pub fn client_config(sockets: &[PathBuf]) -> CommandOutput {
    let text = ClientFile::of_sockets(sockets).to_toml().trim_end().to_string();
    let names: Vec<String> = sockets.iter().map(|path| path.display().to_string()).collect();
    CommandOutput { text, json: json!({"group": [{"sockets": names}]}) }
}

/// `operator list`.
pub fn operators(operators: &[(Name, Fingerprint)], read_only: &[(Name, Fingerprint)]) -> CommandOutput {
    let all = || operators.iter().map(|row| (&row.0, hex(&row.1.0), read_only.contains(row)));
    let rows = all().map(|(name, key, read_only)| {
        vec![name.to_string(), key, if read_only { "read-only" } else { "full" }.into()]
    });
    let json: Vec<Value> = all()
        .map(|(name, key, read_only)| json!({"operator": name, "key": key, "read_only": read_only}))
        .collect();
    let text = if operators.is_empty() {
        "no operator has a certificate: 'keyraft operator add' creates one".into()
    } else {
        table(&["OPERATOR", "KEY SHA-256", "ACCESS"], rows)
    };
    CommandOutput { text, json: json!({"operators": json}) }
}

/// `member list`.
pub fn members(status: &GroupStatus) -> CommandOutput {
    let roles = status.members.iter().map(|m| {
        vec![
            m.member.to_string(),
            printable(&m.name),
            printable(&m.address),
            status::role(status, m).into(),
            m.serving_role.to_string(),
            printable(&member_state::sync_state(m)),
        ]
    });
    let tokens = status.members.iter().map(|m| {
        let cannot: Vec<KeyAlgorithm> = m.cannot.iter().map(|(kind, _)| *kind).collect();
        vec![
            m.member.to_string(),
            m.priority.to_string(),
            m.weight.to_string(),
            m.reached.map(|i| i.to_string()).unwrap_or_default(),
            printable(&m.token),
            key_type_names(&cannot),
        ]
    });
    let json = status.members.iter().map(|m| {
        json!({
            "member": m.member.to_string(),
            "name": m.name,
            "address": m.address,
            "voter": m.voter,
            "priority": m.priority,
            "weight": m.weight,
            "version": m.release.to_string(),
            "primary": status.primary == Some(m.member),
            "mode": m.serving_role.to_string(),
            "duty": m.serving_role.to_string(), // its name before 0.1.0
            "in_sync": m.in_sync,
            "awaits_operator": m.awaits_operator,
            "reason": leave_reason(m),
            "reached": m.reached.map(|i| i.0),
            "token": m.token,
            "cannot": m.cannot.iter()
                .map(|(kind, why)| json!({"kind": kind.to_string(), "why": why.to_string()}))
                .collect::<Vec<_>>(),
        })
    });
    let roles = table(&["MEMBER", "NAME", "ADDRESS", "ROLE", "MODE", "SYNC"], roles);
    let tokens = table(&["MEMBER", "PRIORITY", "WEIGHT", "LOG INDEX", "TOKEN", "UNSUPPORTED KEYS"], tokens);
    CommandOutput { json: json.collect(), text: format!("{roles}\n\n{tokens}") }
}

/// The names of key types. All parameter sets of a post-quantum type are named as one, such as `ml-dsa`.
fn key_type_names(kinds: &[KeyAlgorithm]) -> String {
    let name = |kind: &KeyAlgorithm| {
        let mut sets = KeyAlgorithm::post_quantum().filter(|set| set.key_type() == kind.key_type());
        let has_all_sets = kind.is_post_quantum() && sets.all(|set| kinds.contains(&set));
        let name = kind.to_string();
        match name.split_once(':') {
            Some((family, _)) if has_all_sets => family.to_string(),
            _ => name,
        }
    };
    let mut names: Vec<String> = kinds.iter().map(name).collect();
    names.dedup();
    names.join(" ")
}

/// `option list`.
pub fn options(status: &GroupStatus) -> CommandOutput {
    let values = OPTIONS.iter().map(|option| (option, (option.value)(&status.options)));
    let rows = values.clone().map(|(option, value)| {
        [option.name.into(), format!("{}\n{}", option_text(value), option.meaning.replace('`', "'"))]
    });
    CommandOutput {
        text: name_value_table(std::iter::once(["OPTION".into(), "VALUE AND MEANING".into()]).chain(rows)),
        json: values
            .map(|(option, value)| (option.name.to_string(), option_json(value)))
            .collect::<Map<_, _>>()
            .into(),
    }
}

/// `option get`.
pub fn option(option: &OptionInfo, status: &GroupStatus) -> CommandOutput {
    let value = (option.value)(&status.options);
    CommandOutput::line(value.to_string(), json!({option.name: option_json(value)}))
}

fn option_json(value: OptionValue) -> Value {
    match value {
        OptionValue::Flag(flag) => json!(flag),
        OptionValue::Number(number) => json!(number),
        OptionValue::Recovery(recovery) => recovery_json(&recovery),
        OptionValue::Word(_) | OptionValue::Interval(_) => json!(value.to_string()),
    }
}

fn option_text(value: OptionValue) -> String {
    match value {
        OptionValue::Recovery(recovery) => recovery_text(&recovery),
        other => other.to_string(),
    }
}

fn object_json(row: &ObjectRow) -> Value {
    json!({
        "object": row.object.0,
        "class": row.class.to_string(),
        "kind": row.algorithm.map(|k| k.to_string()),
        "label": text_of(&row.attributes, AttributeType::LABEL),
        "id": hex_of(&row.attributes, AttributeType::ID),
    })
}

/// `key show`: all readable attributes. For a readable key only the lengths of its secret parts are printed.
pub fn object(row: &ObjectRow, is_protected: bool) -> CommandOutput {
    let is_key = matches!(row.class, ObjectClass::SecretKey | ObjectClass::PrivateKey);
    let value = |attribute: AttributeType, value: &AttributeValue| match value {
        AttributeValue::Bool(flag) => json!(flag),
        AttributeValue::Number(number) => json!(number),
        AttributeValue::Bytes(bytes) if is_key && attribute.is_secret_part() => {
            json!(format!("<{} bytes>", bytes.len()))
        }
        AttributeValue::Bytes(bytes) if matches!(attribute, AttributeType::LABEL | AttributeType::OWNER) => {
            json!(String::from_utf8_lossy(bytes))
        }
        AttributeValue::Bytes(bytes) => json!(hex(bytes)),
        AttributeValue::Template(map) => json!(format!("<{} attributes>", map.len())),
    };
    let attributes: serde_json::Map<String, Value> =
        row.attributes.iter().map(|(attribute, v)| (attribute.to_string(), value(*attribute, v))).collect();
    let first_rows = [
        ["object".to_string(), row.object.to_string()],
        ["class".into(), row.class.to_string()],
        ["kind".into(), row.algorithm.map(|k| k.to_string()).unwrap_or_default()],
    ];
    // A post-quantum public key would fill up to a hundred lines.
    let is_post_quantum = row.algorithm.is_some_and(KeyAlgorithm::is_post_quantum);
    let is_public_key = |name: &str| name == "CKA_PUBLIC_KEY_INFO" || (name == "CKA_VALUE" && !is_key);
    let shown = attributes.iter().map(|(name, v)| {
        let text = match v.as_str() {
            Some(_) if is_post_quantum && is_public_key(name) => "<use --pem or --json>".to_string(),
            Some(text) => printable(text),
            None => v.to_string(),
        };
        [name.clone(), text]
    });
    let protection = is_protected.then(|| ["protected".into(), "yes".into()]);
    let text = name_value_table(first_rows.into_iter().chain(protection).chain(shown));
    let mut json = object_json(row);
    json["protected"] = json!(is_protected);
    json["attributes"] = Value::Object(attributes);
    CommandOutput { text, json }
}

fn cell_text(state: &CoverageState) -> String {
    match state {
        CoverageState::Present => "present".into(),
        CoverageState::Pending => "pending".into(),
        CoverageState::Excluded { why } => format!("excluded: {}", printable(why)),
        CoverageState::Failed { why, tries } => format!("failed {tries} times: {}", printable(why)),
        CoverageState::Unknown => "no answer".into(),
    }
}

fn cell_json(state: &CoverageState) -> Value {
    match state {
        CoverageState::Present => json!({"state": "present"}),
        CoverageState::Pending => json!({"state": "pending"}),
        CoverageState::Excluded { why } => json!({"state": "excluded", "why": why}),
        CoverageState::Failed { why, tries } => json!({"state": "failed", "why": why, "tries": tries}),
        CoverageState::Unknown => json!({"state": "unknown"}),
    }
}

/// The largest group whose coverage has a column for each member.
const COVERAGE_COLUMNS_MAX: usize = 5;

/// A column for each member. For a larger group, the number of members with the object, and the exceptions.
fn coverage_table(rows: &[CoverageRow]) -> String {
    let members: Vec<_> =
        rows.first().map(|r| r.members.iter().map(|c| c.member).collect()).unwrap_or_default();
    let is_large = members.len() > COVERAGE_COLUMNS_MAX;
    let names: Vec<String> = match is_large {
        true => vec!["PRESENT".into(), "MISSING".into()],
        false => members.iter().map(|m| m.to_string().to_uppercase()).collect(),
    };
    let header: Vec<&str> =
        ["OBJECT", "CLASS", "LABEL"].into_iter().chain(names.iter().map(|n| n.as_str())).collect();
    let cells = rows.iter().map(|row| {
        let mut line = vec![row.object.to_string(), row.class.to_string(), printable(&row.label)];
        if is_large {
            let missing = row.members.iter().filter(|c| c.state != CoverageState::Present);
            let missing: Vec<_> =
                missing.map(|c| format!("{} ({})", c.member, cell_text(&c.state))).collect();
            let all = row.members.len();
            line.extend([format!("{} of {all}", all - missing.len()), missing.join(", ")]);
        } else {
            line.extend(members.iter().map(|m| {
                row.members.iter().find(|c| c.member == *m).map(|c| cell_text(&c.state)).unwrap_or_default()
            }));
        }
        line
    });
    table(&header, cells)
}

/// `coverage`.
pub fn coverage(rows: &[CoverageRow]) -> CommandOutput {
    let json = rows.iter().map(|row| {
        let cells: serde_json::Map<String, Value> =
            row.members.iter().map(|c| (c.member.to_string(), cell_json(&c.state))).collect();
        json!({"object": row.object.0, "class": row.class.to_string(), "label": row.label, "members": cells})
    });
    let complete =
        rows.iter().filter(|r| r.members.iter().all(|c| c.state == CoverageState::Present)).count();
    let text = coverage_table(rows);
    CommandOutput {
        text: format!("{text}\n\n{complete} of {} objects are on every member", rows.len()),
        json: json.collect(),
    }
}

/// `check`.
pub fn findings(lines: &[String]) -> CommandOutput {
    let healthy = "this member, its token and its place in the group are healthy; 'keyraft status' shows \
                   the others";
    let text = if lines.is_empty() { healthy.to_string() } else { lines.join("\n") };
    CommandOutput { text, json: json!({"findings": lines}) }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use keyraft_core::domain::Release;
    use keyraft_core::domain::{LeaveReason, Options, RecoveryCopy, ServingRole, *};
    use keyraft_core::limits::PRIORITY_DEFAULT;
    use keyraft_protocol::{CoverageCell, MemberStatus};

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
            removed: vec![],
        }
    }

    fn row() -> ObjectRow {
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
            "OBJECT  CLASS   KIND     LABEL              ID\n\
             7       secret  aes:256  pay\\u001b[2Jments  0a1b\n\
             there are more objects: increase --limit, or select a --label"
        );
    }

    #[test]
    fn a_secret_value_is_never_printed() {
        let view = object(&row(), false);
        for text in [view.text, view.json.to_string()] {
            assert!(text.contains("<6 bytes>"), "{text}");
            assert!(!text.contains(&hex(b"secret")) && !text.contains("\"secret\",\"v"), "{text}");
        }
    }

    #[test]
    fn post_quantum_public_key_is_only_in_the_json() {
        let value = AttributeValue::Bytes(vec![0xAB; 1952]);
        let attributes = [AttributeType::VALUE, AttributeType::PUBLIC_KEY_INFO].map(|a| (a, value.clone()));
        let (class, algorithm) = (ObjectClass::PublicKey, "ml-dsa:65".parse().ok());
        let view = object(&ObjectRow { class, algorithm, attributes: attributes.into(), ..row() }, false);
        assert!(!view.text.contains("abab"), "{}", view.text);
        assert_eq!(view.json["attributes"]["CKA_VALUE"], "ab".repeat(1952));
    }

    #[test]
    fn unsupported_key_types_are_named_by_family() {
        let mut kinds = vec![KeyAlgorithm::Aes { bits: 192 }];
        kinds.extend(KeyAlgorithm::post_quantum());
        assert_eq!(key_type_names(&kinds), "aes:192 ml-dsa ml-kem slh-dsa");
        kinds.retain(|kind| *kind != KeyAlgorithm::MlDsa(MlDsa::MlDsa65));
        assert_eq!(key_type_names(&kinds), "aes:192 ml-dsa:44 ml-dsa:87 ml-kem slh-dsa");
    }

    #[test]
    fn coverage_golden() {
        let cell = |id, state| CoverageCell { member: MemberId(id), state };
        let rows = [
            CoverageRow {
                object: ObjectId(1),
                class: ObjectClass::PrivateKey,
                label: "x".into(),
                members: vec![cell(1, CoverageState::Present), cell(2, CoverageState::Present)],
            },
            CoverageRow {
                object: ObjectId(2),
                class: ObjectClass::SecretKey,
                label: "y".into(),
                members: vec![
                    cell(1, CoverageState::Present),
                    cell(2, CoverageState::Failed { why: "full".into(), tries: 3 }),
                ],
            },
        ];
        assert_eq!(
            coverage(&rows).text,
            "OBJECT  CLASS    LABEL  M1       M2\n\
             1       private  x      present  present\n\
             2       secret   y      present  failed 3 times: full\n\
             \n\
             1 of 2 objects are on every member"
        );
        assert_eq!(coverage(&rows).json[1]["members"]["m2"]["tries"], 3);
    }

    #[test]
    fn coverage_of_a_large_group_lists_the_exceptions() {
        let state = |id| if id == 7 { CoverageState::Pending } else { CoverageState::Present };
        let members = (1..=32).map(|id| CoverageCell { member: MemberId(id), state: state(id) }).collect();
        let row =
            CoverageRow { object: ObjectId(1), class: ObjectClass::SecretKey, label: "x".into(), members };
        assert_eq!(
            coverage_table(&[row]),
            "OBJECT  CLASS   LABEL  PRESENT   MISSING\n1       secret  x      31 of 32  m7 (pending)"
        );
    }

    #[test]
    fn findings_golden() {
        assert!(findings(&[]).text.starts_with("this member, its token"));
        assert_eq!(findings(&["a".into(), "b".into()]).text, "a\nb");
    }
}
