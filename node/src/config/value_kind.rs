//! The types of values in the configuration file.

use keyraft_core::limits::{INTERFACES_MAX, KMIP_NAMES_MAX};
use keyraft_engine::transport::pki::kmip::is_host_name;
use keyraft_token::Adaptation;
use toml::Value;

/// The type of a value.
#[derive(Clone, Copy, Debug)]
pub(super) enum ValueKind {
    /// Any text that is not empty.
    Text,
    /// A path. Relative paths start at the directory of the file.
    Path,
    /// One of these texts.
    OneOf(&'static [&'static str]),
    /// Milliseconds between a minimum and a maximum.
    Millis(i64, i64),
    /// A number between a minimum and a maximum.
    Count(i64, i64),
    /// A list of texts.
    Texts,
    /// A table of texts.
    TextTable,
    /// A list of user ids.
    UserIds,
    /// A list of network interfaces.
    Interfaces,
    /// A list of DNS names and IP addresses.
    HostNames,
    /// True or false.
    Flag,
    /// A number that PKCS#11 or a library assigns.
    Number,
    /// A list of parts of a dialect.
    Adaptations,
}

impl ValueKind {
    pub fn description(self) -> String {
        match self {
            Self::Text => "text in quotes".into(),
            Self::Path => "a path in quotes".into(),
            Self::OneOf(texts) => format!("one of \"{}\"", texts.join("\", \"")),
            Self::Millis(from, to) => {
                format!("a number of milliseconds from {from} to {to}, or a duration like \"2s\"")
            }
            Self::Count(from, to) => format!("a number from {from} to {to}"),
            Self::Texts => "a list of texts in quotes".into(),
            Self::Flag => "true or false".into(),
            Self::Number => "a number that is not negative".into(),
            Self::Adaptations => {
                let names: Vec<_> = Adaptation::all().map(|name| format!("\"{name}\"")).collect();
                format!("a list with any of {}", names.join(", "))
            }
            Self::UserIds => "a list of user ids, like [1000, 1001]".into(),
            Self::Interfaces => {
                format!("a list of at most {INTERFACES_MAX} network interfaces, as 'ip link' names them")
            }
            Self::HostNames => {
                format!("a list of at most {KMIP_NAMES_MAX} host names or IP addresses, without ports")
            }
            Self::TextTable => "a table of texts, like { NAME = \"value\" }".into(),
        }
    }

    pub fn accepts(self, value: &Value) -> bool {
        match (self, value) {
            (Self::Text | Self::Path, Value::String(text)) => !text.trim().is_empty(),
            (Self::OneOf(texts), Value::String(text)) => texts.contains(&text.as_str()),
            (Self::Millis(from, to) | Self::Count(from, to), Value::Integer(number)) => {
                (from..=to).contains(number)
            }
            (Self::Millis(from, to), Value::String(text)) => keyraft_core::duration::parse(text)
                .is_ok_and(|time| i64::try_from(time.as_millis()).is_ok_and(|ms| (from..=to).contains(&ms))),
            (Self::UserIds, Value::Array(list)) => {
                list.iter().all(|v| v.as_integer().is_some_and(|n| u32::try_from(n).is_ok()))
            }
            (Self::Interfaces, Value::Array(list)) => {
                list.len() <= INTERFACES_MAX && list.iter().all(|v| v.as_str().is_some_and(is_interface))
            }
            (Self::HostNames, Value::Array(list)) => {
                list.len() <= KMIP_NAMES_MAX && list.iter().all(|v| v.as_str().is_some_and(is_host_name))
            }
            (Self::Texts, Value::Array(list)) => list.iter().all(Value::is_str),
            (Self::TextTable, Value::Table(table)) => table.values().all(Value::is_str),
            (Self::Flag, Value::Boolean(_)) | (Self::Number, Value::Integer(0..)) => true,
            (Self::Adaptations, Value::Array(list)) => {
                list.iter().all(|v| v.as_str().is_some_and(|name| name.parse::<Adaptation>().is_ok()))
            }
            _ => false,
        }
    }
}

/// Linux accepts names of up to 15 bytes without slash, colon or space, except `.` and `..`.
fn is_interface(name: &str) -> bool {
    let plain = !name.contains(|c: char| c == '/' || c == ':' || c.is_whitespace() || c.is_control());
    plain && (1..=15).contains(&name.len()) && name != "." && name != ".."
}
