//! Records in the formats of log collectors.

use crate::command::prelude::*;
use keyraft_core::clock::UnixMillis;
use keyraft_engine::audit::{Outcome, Record};

/// The facility "log audit" of RFC 5424.
const FACILITY: u8 = 13;

/// A record in the Common Event Format, with a line break.
pub(super) fn cef_line(record: &Record) -> String {
    let objects: Vec<String> = record.objects.iter().map(ToString::to_string).collect();
    let standard = [
        ("externalId", Some(record.seq.to_string())),
        ("rt", Some(record.time_ms.to_string())),
        ("deviceExternalId", Some(record.member.clone())),
        ("suser", Some(record.who.clone())),
        ("outcome", output::to_json(record.outcome).as_str().map(String::from)),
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
    // CEF has no further custom strings. Collectors take keys with this prefix as additional data.
    let additional = [
        ("ad.group", record.group.clone()),
        ("ad.login_uid", record.login_uid.map(|uid| uid.to_string())),
        ("ad.sudo_user", record.sudo_user.clone()),
        ("ad.fingerprint", record.fingerprint.clone()),
        ("ad.data_sha256", record.data_sha256.clone()),
        ("ad.signature_sha256", record.signature_sha256.clone()),
    ];
    let field = |key: &str, value: Option<String>| Some(format!("{key}={}", escape(&value?, '=')));
    let standard = standard.map(|(key, value)| field(key, value));
    let custom = custom.map(|(key, name, value)| Some(format!("{key}Label={name} {}", field(key, value)?)));
    let additional = additional.map(|(key, value)| field(key, value));
    let details =
        record.details.iter().filter(|(name, _)| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'));
    let details = details.map(|(name, value)| field(&format!("ad.details.{name}"), Some(value.clone())));
    let fields: Vec<String> =
        standard.into_iter().chain(custom).chain(additional).chain(details).flatten().collect();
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
