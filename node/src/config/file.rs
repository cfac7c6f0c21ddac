//! The configuration file as it is written.

use keyraft_core::duration::millis;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The content of the file, after `keys::check`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    pub member: MemberFile,
    pub token: TokenFile,
    pub domain: DomainFile,
    #[serde(default)]
    pub formation: FormationFile,
    #[serde(default)]
    pub log: LogFile,
    #[serde(default)]
    pub timings: TimingsFile,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MemberFile {
    pub name: String,
    pub data: PathBuf,
    pub listen: String,
    pub advertise: Option<String>,
    pub socket: Option<PathBuf>,
    pub metrics: Option<String>,
    pub kmip: Option<String>,
    #[serde(default)]
    pub kmip_names: Vec<String>,
    #[serde(default)]
    pub kmip_tls12: bool,
    pub kmip_certificate: Option<PathBuf>,
    pub kmip_key: Option<PathBuf>,
    pub client_folder: Option<PathBuf>,
    #[serde(default)]
    pub socket_users: Vec<u32>,
    #[serde(default)]
    pub monitored_interfaces: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TokenFile {
    pub module: String,
    pub label: Option<String>,
    pub serial: Option<String>,
    pub pin_file: Option<PathBuf>,
    pub pin_env: Option<String>,
    pub pin_credential: Option<String>,
    pub pin_key: Option<String>,
    pub login: Option<String>,
    pub residency: Option<String>,
    pub on_demand_keys: Option<u16>,
    pub fips: Option<String>,
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    pub slot: Option<u64>,
    pub initialize_args: Option<String>,
    pub sessions: Option<usize>,
    pub session_copies: Option<bool>,
    pub concurrent_writes: Option<bool>,
    #[serde(default, deserialize_with = "millis")]
    pub use_timeout_ms: Option<u64>,
    #[serde(default, deserialize_with = "millis")]
    pub write_timeout_ms: Option<u64>,
    #[serde(default, deserialize_with = "millis")]
    pub generate_timeout_ms: Option<u64>,
    #[serde(default, deserialize_with = "millis")]
    pub open_timeout_ms: Option<u64>,
    #[serde(default, deserialize_with = "millis")]
    pub health_interval_ms: Option<u64>,
    #[serde(default)]
    pub dialect: DialectFile,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct DialectFile {
    pub wrap_mechanism: Option<u64>,
    pub oaep_hash: Option<String>,
    pub always: Vec<String>,
    pub never: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DomainFile {
    pub name: String,
    pub secret_file: Option<PathBuf>,
    pub secret_env: Option<String>,
    pub secret_credential: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LogFile {
    pub format: Option<String>,
    pub filter: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TimingsFile {
    #[serde(default, deserialize_with = "millis")]
    pub heartbeat_ms: Option<u64>,
    #[serde(default, deserialize_with = "millis")]
    pub election_min_ms: Option<u64>,
    #[serde(default, deserialize_with = "millis")]
    pub election_max_ms: Option<u64>,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub(super) struct FormationFile {
    pub peers: Vec<String>,
    pub secret_file: Option<PathBuf>,
    pub secret_env: Option<String>,
    pub secret_credential: Option<String>,
    pub rejoin: bool,
    pub only_join: bool,
    pub operators: Vec<String>,
}
