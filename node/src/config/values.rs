//! The types of values in the configuration file. Each refuses what is invalid while serde reads it, and its `title` says
//! what is valid. The errors here have no text, because [`super::schema`] words them without the value.

use keyraft_core::limits::ON_DEMAND_KEYS_MIN;
use keyraft_engine::transport::pki::kmip::is_host_name;
use keyraft_token::{Adaptation, TokenSettings};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::{Deserializer, Error};
use std::collections::BTreeSet;
use std::time::Duration;

/// The largest `on_demand_keys`. An eviction looks at every key in the token.
const ON_DEMAND_KEYS_MAX: u16 = 10_000;
/// Network interfaces that a member may monitor.
const INTERFACES_MAX: usize = 32;
/// Host names in `kmip_names` or `http_names`.
const PORT_NAMES_MAX: usize = 64;

/// A text or a path that is not blank.
#[derive(Clone, Deserialize, JsonSchema, PartialEq)]
pub(super) struct Text(#[serde(deserialize_with = "text")] pub String);

impl From<Text> for String {
    fn from(text: Text) -> Self {
        text.0
    }
}

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[schemars(title = format!("a number from {MIN} to {MAX}"))]
pub(super) struct Count<const MIN: u16, const MAX: u16>(
    #[serde(deserialize_with = "count::<_, MIN, MAX>")] pub u16,
);

pub(super) type OnDemandKeys = Count<ON_DEMAND_KEYS_MIN, ON_DEMAND_KEYS_MAX>;
pub(super) type Sessions =
    Count<{ *TokenSettings::SESSIONS.start() as u16 }, { *TokenSettings::SESSIONS.end() as u16 }>;

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[schemars(title = format!("a number of milliseconds from {MIN} to {MAX}, or a duration like \"2s\""))]
pub(super) struct Millis<const MIN: u32, const MAX: u32>(
    #[serde(deserialize_with = "millis::<_, MIN, MAX>")] u64,
);

pub(super) type Timeout =
    Millis<{ *TokenSettings::TIMEOUT_MS.start() }, { *TokenSettings::TIMEOUT_MS.end() }>;
pub(super) type HealthInterval =
    Millis<{ *TokenSettings::HEALTH_INTERVAL_MS.start() }, { *TokenSettings::HEALTH_INTERVAL_MS.end() }>;

pub(super) fn duration_or<const MIN: u32, const MAX: u32>(
    given: Option<Millis<MIN, MAX>>,
    default: Duration,
) -> Duration {
    given.map_or(default, |millis| Duration::from_millis(millis.0))
}

#[derive(Default, Deserialize, JsonSchema)]
#[schemars(title = format!("a list of at most {INTERFACES_MAX} network interfaces, as 'ip link' names them"))]
pub(super) struct Interfaces(#[serde(deserialize_with = "interfaces")] pub Vec<String>);

#[derive(Default, Deserialize, JsonSchema)]
#[schemars(title = format!("a list of at most {PORT_NAMES_MAX} host names or IP addresses, without ports"))]
pub(super) struct HostNames(#[serde(deserialize_with = "host_names")] pub Vec<String>);

#[derive(Default, Deserialize, JsonSchema)]
#[schemars(title = format!("a list with any of {}", quoted_list(Adaptation::all())))]
pub(super) struct Adaptations(
    #[serde(deserialize_with = "adaptations")]
    #[schemars(with = "Vec<String>")]
    pub BTreeSet<Adaptation>,
);

#[derive(Clone, Copy, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Login {
    Pin,
    Protected,
}

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ResidencyName {
    Token,
    Session,
    OnDemand,
}

#[derive(Clone, Copy, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Fips {
    Auto,
    On,
    Off,
}

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum HashName {
    Sha1,
    Sha256,
}

#[derive(Clone, Copy, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "kebab-case")]
pub(super) enum LogFormat {
    Text,
    Json,
}

pub(super) fn quoted_list(words: impl Iterator<Item = impl std::fmt::Display>) -> String {
    Vec::from_iter(words.map(|word| format!("\"{word}\""))).join(", ")
}

fn valid<T, E: Error>(value: Option<T>) -> Result<T, E> {
    value.ok_or_else(|| E::custom(""))
}

fn text<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    valid(Some(String::deserialize(from)?).filter(|text| !text.trim().is_empty()))
}

fn count<'de, D: Deserializer<'de>, const MIN: u16, const MAX: u16>(from: D) -> Result<u16, D::Error> {
    valid(Some(u16::deserialize(from)?).filter(|count| (MIN..=MAX).contains(count)))
}

fn millis<'de, D: Deserializer<'de>, const MIN: u32, const MAX: u32>(from: D) -> Result<u64, D::Error> {
    valid(
        keyraft_core::duration::millis(from)?
            .filter(|millis| (u64::from(MIN)..=u64::from(MAX)).contains(millis)),
    )
}

/// Linux accepts names of up to 15 bytes without slash, colon or space, except `.` and `..`.
fn interfaces<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    list(from, INTERFACES_MAX, |name| {
        let plain = !name.contains(|c: char| c == '/' || c == ':' || c.is_whitespace() || c.is_control());
        plain && (1..=15).contains(&name.len()) && name != "." && name != ".."
    })
}

fn host_names<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    list(from, PORT_NAMES_MAX, is_host_name)
}

fn list<'de, D: Deserializer<'de>>(
    from: D,
    max: usize,
    is_valid: fn(&str) -> bool,
) -> Result<Vec<String>, D::Error> {
    let all = Vec::<String>::deserialize(from)?;
    valid((all.len() <= max && all.iter().all(|text| is_valid(text))).then_some(all))
}

fn adaptations<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeSet<Adaptation>, D::Error> {
    valid(Vec::<String>::deserialize(from)?.iter().map(|name| name.parse().ok()).collect())
}
