//! The file of `apply` and `export`. Pure. Most values stay texts, which the plan reads with the parsers of the commands.

use crate::exit::{CommandError, Exit, Result};
use crate::output::printable;
use keyraft_core::domain::Name;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;
use toml::de::{DeTable, DeValue};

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
        key_rings: BTreeMap<Name, RingTable>,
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
        generate: Option<bool>,
        replaces: Option<u64>,
        protected: Option<bool>,
    }
    /// `[clients.NAME]`
    ClientTable {
        csr: Option<String>,
        certificate: Option<String>,
        replaces: Option<String>,
        kmip: bool,
        login: Option<String>,
        keys: Option<String>,
        host_config: Option<Name>,
        grants: Option<Vec<GrantTable>>,
        quotas: Scalars,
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

/// Why a file is not applied.
#[derive(Debug)]
pub struct Fault {
    pub(super) at: KeyPath,
    pub(super) error: CommandError,
}

/// The text of a file.
pub struct Source {
    name: String,
    text: String,
}

impl Source {
    /// Accepts the encodings and the line ends that editors write.
    pub fn new(name: impl Display, bytes: &[u8]) -> Self {
        let text = keyraft_core::text::decode(bytes);
        let lines = text.split('\n').flat_map(|line| line.trim_end_matches('\r').split('\r'));
        Self { name: name.to_string(), text: Vec::from_iter(lines).join("\n") }
    }

    /// An error does not quote its line, into which someone may have pasted a PIN or a private key.
    pub fn parse(&self) -> Result<Declared> {
        toml::from_str(&self.text).map_err(|error| {
            let span = error.span().unwrap_or_default();
            let rest = self.text.get(span.start..).and_then(|rest| rest.lines().next()).unwrap_or_default();
            let help = match rest.chars().find(|c| !c.is_ascii() && !c.is_alphanumeric()) {
                Some(c) => {
                    format!("the line has the character U+{:04X}: use plain quotes and spaces", u32::from(c))
                }
                None => "'keyraft export' prints a valid file".into(),
            };
            self.at_line(span.start, CommandError::new(Exit::Usage, error.message(), help))
        })
    }

    /// The error with the line of its value, or else of the table that lacks the value.
    pub fn locate(&self, Fault { at, error }: Fault) -> CommandError {
        let root = DeValue::Table(DeTable::parse_recoverable(&self.text).0.into_inner());
        let (mut value, mut offset) = (&root, 0);
        for key in &at.0 {
            let element = || value.get(key.parse::<usize>().ok()?);
            let Some(next) = value.get(key.as_str()).or_else(element) else { break };
            (value, offset) = (next.get_ref(), next.span().start);
        }
        self.at_line(offset, error.about(at.0.join(".")))
    }

    fn at_line(&self, offset: usize, error: CommandError) -> CommandError {
        let line = 1 + self.text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        CommandError {
            message: printable(&format!("{}, line {line}: {}", self.name, error.message)),
            ..error
        }
    }
}

/// Refuses a text with bytes that could not be decoded. As a label, it would name another key.
pub(super) fn decoded(text: &str) -> Result<String, &'static str> {
    match text.contains(char::REPLACEMENT_CHARACTER) {
        true => Err("this text is neither UTF-8 nor UTF-16: save the file as UTF-8"),
        false => Ok(text.into()),
    }
}
