//! `audit verify`, and the formats of `audit export`.

use super::{CommandOutput, printable};
use crate::encoding::hex;
use crate::time_format::format_utc;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::MemberId;
use keyraft_engine::audit::{Outcome, Record, Verification};
use serde_json::{Map, json};

/// The facility "log audit" of RFC 5424.
const FACILITY: u8 = 13;

/// `audit verify`. `held_by` has the record whose hash each other member holds.
pub fn audit_verification(result: &Verification, held_by: &[(MemberId, u64)]) -> CommandOutput {
    let Verification { first, last, hash, problems, notes } = result;
    let mut lines: Vec<String> = problems.iter().map(|problem| format!("error: {problem}")).collect();
    if problems.is_empty() {
        lines.push(format!("OK: records {} to {last} form a chain, head {}", first.unwrap_or(0), hex(hash)));
        lines.extend(held_by.iter().map(|(member, seq)| format!("{member} confirms it up to record {seq}")));
    }
    if held_by.is_empty() {
        lines.push(
            "note: without another member, cut ends and hashes that were computed again go unnoticed".into(),
        );
    }
    lines.extend(notes.iter().map(|note| format!("note: {}", printable(note))));
    let held_by: Map<_, _> = held_by.iter().map(|(member, seq)| (member.to_string(), json!(seq))).collect();
    let json = json!({
        "first": first, "last": last, "head": hex(hash), "held_by": held_by, "errors": problems, "notes": notes,
    });
    CommandOutput { text: lines.join("\n"), json }
}

/// A record in the Common Event Format, with a line break.
pub fn cef_line(record: &Record) -> String {
    let objects: Vec<String> = record.objects.iter().map(ToString::to_string).collect();
    let standard = [
        ("externalId", Some(record.seq.to_string())),
        ("rt", Some(record.time_ms.to_string())),
        ("deviceExternalId", Some(record.member.clone())),
        ("suser", Some(record.who.clone())),
        ("outcome", json!(record.outcome).as_str().map(String::from)),
        ("reason", record.error.clone()),
        ("msg", record.detail.clone()),
    ];
    let custom = [
        ("cn1", "request", record.request.map(|number| number.to_string())),
        ("cs1", "objects", (!objects.is_empty()).then(|| objects.join(","))),
        ("cs2", "label", record.label.clone()),
        ("cs3", "mechanism", record.mechanism.clone()),
        ("cs4", "executed_by", record.executed_by.clone()),
        ("cs5", "prev", Some(record.prev.clone())),
        ("cs6", "partition", record.partition.clone()),
    ];
    let field = |key: &str, value: Option<String>| Some(format!("{key}={}", escape(&value?, '=')));
    let standard = standard.map(|(key, value)| field(key, value));
    let custom = custom.map(|(key, name, value)| Some(format!("{key}Label={name} {}", field(key, value)?)));
    let fields: Vec<String> = standard.into_iter().chain(custom).flatten().collect();
    let (version, action) = (env!("CARGO_PKG_VERSION"), escape(&record.action, '|'));
    let severity = if is_warning(record) { 6 } else { 3 };
    format!("CEF:0|keyraft|keyraft|{version}|{action}|{action}|{severity}|{}\n", fields.join(" "))
}

/// The same as a syslog message. The member's id is the host name.
pub fn syslog_line(record: &Record) -> String {
    let priority = FACILITY * 8 + if is_warning(record) { 4 } else { 6 };
    let (time, host) = (format_utc(UnixMillis(record.time_ms)), printable(&record.member));
    format!("<{priority}>1 {time} {host} keyraft - audit - {}", cef_line(record))
}

fn is_warning(record: &Record) -> bool {
    !matches!(record.outcome, Outcome::Ok | Outcome::Requested)
}

/// A label must not be able to add a field or a line.
fn escape(text: &str, separator: char) -> String {
    printable(text).replace('\\', "\\\\").replace(separator, &format!("\\{separator}"))
}
