//! The file of `apply` and `export`. Pure. Most values stay texts, which the plan reads with the parsers of the commands.

use crate::exit::{CommandError, Exit, Result};
use crate::output::printable;
use keyraft_client::toml_file::{self, Lines, TomlError};
use keyraft_core::domain::{Name, RingName};
use keyraft_core::limits::DECLARED_FILE_MAX_BYTES;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Read;
use std::path::PathBuf;

/// Declares tables that refuse unknown keys, and in which each key may be missing.
macro_rules! tables {
    ($($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields, expecting = "a table")]
        pub struct $name { $(#[serde(skip_serializing_if = "is_default")] pub(super) $field: $type,)* }
    )*};
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

tables! {
    /// The whole file.
    Declared {
        options: Scalars,
        default_quotas: Scalars,
        host_configs: BTreeMap<Name, HostConfigTable>,
        partitions: BTreeMap<Name, PartitionTable>,
        clients: BTreeMap<String, ClientTable>,
    }
    /// `[host_configs.NAME]`
    HostConfigTable {
        description: Option<String>,
        failover_threshold: Option<u8>,
        enable_failover: Option<bool>,
        request_timeout: Option<String>,
        call_deadline: Option<String>,
        failback_delay: Option<String>,
        connections_max: Option<u16>,
        connections_min: Option<u16>,
        connections_step: Option<u16>,
        servers: Option<Vec<String>>,
        clusters: Option<Vec<ClusterTable>>,
    }
    /// `[partitions.NAME]`
    PartitionTable {
        keep_deleted: Option<String>,
        unlocked_keys: Option<String>,
        audit_uses: Option<bool>,
        initial_pin_file: Option<PathBuf>,
        initial_so_pin_file: Option<PathBuf>,
        quotas: Scalars,
        keys: BTreeMap<String, KeyTable>,
        key_rings: BTreeMap<RingName, RingTable>,
    }
    /// `[partitions.NAME.keys.LABEL]`
    KeyTable {
        r#type: Option<String>,
        id: Option<String>,
        extractable: Option<bool>,
        sensitive: Option<bool>,
        modifiable: Option<bool>,
        protected: Option<bool>,
        audit_uses: Option<bool>,
        only: Option<Vec<String>>,
        fingerprint: Option<String>,
        generate: Option<bool>,
        replaces: Option<u64>,
    }
    /// `[partitions.NAME.key_rings.NAME]`
    RingTable {
        r#type: Option<String>,
        rotate_every: Option<String>,
        min_decryption_version: Option<u32>,
        min_encryption_version: Option<u32>,
        deletion_allowed: Option<bool>,
        publish_jwks: Option<bool>,
        hmac_keys: Option<bool>,
        generate: Option<bool>,
        replaces: Option<u64>,
        protected: Option<bool>,
    }
    /// `[clients.NAME]`
    ClientTable {
        csr: Option<String>,
        certificate: Option<String>,
        tls_key: Option<String>,
        replaces: Option<String>,
        overlap: Option<String>,
        kmip: bool,
        http: bool,
        login: Option<String>,
        keys: Option<String>,
        host_config: Option<Name>,
        grants: Option<Vec<GrantTable>>,
        quotas: Scalars,
        jwt: BTreeMap<Name, JwtTable>,
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with a name and servers")]
pub(super) struct ClusterTable {
    pub name: Name,
    pub servers: Vec<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with a partition and a role")]
pub(super) struct GrantTable {
    pub partition: Name,
    pub role: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow: Option<Vec<String>>,
}

/// `[clients.NAME.jwt.ROLE]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with an issuer, an audience and a subject")]
pub(super) struct JwtTable {
    pub issuer: String,
    pub audience: String,
    pub subject: String,
    pub keys: Option<String>,
    pub jwks_url: Option<String>,
    pub discovery_url: Option<String>,
    pub ca: Option<String>,
    pub ttl: Option<String>,
    pub max_ttl: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub claims: BTreeMap<String, String>,
}

/// Options or quotas, by their names.
pub(super) type Scalars = BTreeMap<String, Scalar>;

/// It is displayed as on the command line.
#[derive(Debug, PartialEq, Serialize, Deserialize, derive_more::Display)]
#[serde(untagged, expecting = "expected a text, a whole number, true or false")]
pub(super) enum Scalar {
    Flag(bool),
    Number(i64),
    Text(String),
}

/// The keys and the positions in arrays that lead to a value.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct KeyPath(Vec<String>);

impl KeyPath {
    pub fn of(table: &str) -> Self {
        Self(vec![table.into()])
    }

    pub fn join(&self, key: impl Display) -> Self {
        Self([&self.0[..], &[key.to_string()]].concat())
    }

    /// The value is wrong for every group.
    pub fn invalid(&self, why: impl Display) -> Fault {
        Fault { at: self.clone(), error: CommandError::usage(why, "") }
    }

    /// The value does not suit this group.
    pub fn refused(&self, why: impl Display, help: impl Display) -> Fault {
        Fault { at: self.clone(), error: CommandError::refused(why, help) }
    }

    /// Reads an optional value of the table at this path.
    pub fn parse<T, E: Display>(
        &self,
        key: &str,
        text: &Option<String>,
        parser: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, Fault> {
        text.as_deref().map(parser).transpose().map_err(|why| self.join(key).invalid(why))
    }
}

/// Why a file, or a part of it, is not applied.
#[derive(Debug)]
pub struct Fault {
    pub(super) at: KeyPath,
    pub(super) error: CommandError,
}

impl From<Fault> for CommandError {
    fn from(Fault { at, error }: Fault) -> Self {
        error.about(at.0.join("."))
    }
}

pub struct Source {
    name: String,
    text: String,
}

impl Source {
    /// Reads a file, which `name` stands for in messages.
    pub fn read(name: impl Display, from: impl Read) -> Result<Self> {
        let unreadable = |error| CommandError::usage(format!("cannot read {name}: {error}"), "");
        let text = toml_file::read(from, DECLARED_FILE_MAX_BYTES).map_err(unreadable)?;
        Ok(Self { name: name.to_string(), text })
    }

    pub fn parse(&self) -> Result<Declared> {
        toml_file::parse(&self.text).map_err(|TomlError { line, why, hint }| {
            let help = hint.unwrap_or_else(|| "'keyraft export' prints a valid file".into());
            self.at_line(line, CommandError::new(Exit::Usage, why, help))
        })
    }

    /// Gives each fault the line of its value, or else of the table that lacks the value.
    pub fn locator(&self) -> impl Fn(Fault) -> CommandError {
        let lines = std::sync::LazyLock::new(|| Lines::of(&self.text));
        move |fault: Fault| self.at_line(lines.find(fault.at.0.iter().map(String::as_str)), fault.into())
    }

    fn at_line(&self, line: usize, error: CommandError) -> CommandError {
        CommandError {
            message: printable(&format!("{}, line {line}: {}", self.name, error.message)),
            ..error
        }
    }
}
