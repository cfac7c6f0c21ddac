//! All keys of the configuration file with their types, descriptions and examples. This table is used to
//! check a file, to print the example, and to generate docs/reference/configuration.md.

use super::value_kind::ValueKind;
use super::{Checked, config_error};
use keyraft_core::limits::{ON_DEMAND_KEYS_MAX, ON_DEMAND_KEYS_MIN};
use keyraft_token::TokenSettings;
use std::ops::RangeInclusive;
use toml::{Table, Value};

/// A key of the configuration file.
pub(super) struct ConfigKey {
    pub section: &'static str,
    pub name: &'static str,
    pub kind: ValueKind,
    /// True if the key is required.
    pub required: bool,
    /// An example value in TOML.
    pub example: &'static str,
    /// True if the key is not commented out in the example.
    pub shown: bool,
    pub description: &'static str,
}

const fn key(
    section: &'static str,
    name: &'static str,
    kind: ValueKind,
    (required, shown): (bool, bool),
    example: &'static str,
    description: &'static str,
) -> ConfigKey {
    ConfigKey { section, name, kind, required, example, shown, description }
}

const fn millis(range: RangeInclusive<u32>) -> ValueKind {
    ValueKind::Millis(*range.start() as i64, *range.end() as i64)
}

const TIMEOUT: ValueKind = millis(TokenSettings::TIMEOUT_MS);
const REQUIRED: (bool, bool) = (true, true);
const RECOMMENDED: (bool, bool) = (false, true);
const OPTIONAL: (bool, bool) = (false, false);

/// The sections in the order of the example.
pub(super) const SECTIONS: &[(&str, &str)] = &[
    ("member", "The member's name, files and ports."),
    (
        "token",
        "The member's token. Use exactly one of pin_file, pin_env, pin_credential and pin_key, or none if login is \
         \"protected\".",
    ),
    (
        "token.dialect",
        "Overrides the token's dialect: the form of the PKCS#11 calls that the token accepts. The member \
         detects the dialect itself, and 'keyraft token check' shows it.",
    ),
    (
        "domain",
        "The cloning domain: a secret shared with other members of the group. Use exactly one of \
         secret_file, secret_env and secret_credential, or none if token.pin_key is set.",
    ),
    (
        "formation",
        "Only for a group that forms itself. Give all members the same section, with peers and exactly one of \
         secret_file, secret_env and secret_credential.",
    ),
    ("log", "Logging, on standard error."),
    (
        "timings",
        "Raft timeouts in milliseconds, with their defaults. Change them only if the network or a token is slow.",
    ),
];

/// The keys, in the order of the example.
pub(super) const KEYS: &[ConfigKey] = &[
    key("member", "name", ValueKind::Text, REQUIRED, r#""a""#, "The member's name, unique in the group."),
    key(
        "member",
        "data",
        ValueKind::Path,
        REQUIRED,
        r#""data""#,
        "The data directory; created if missing, mode 700.",
    ),
    key(
        "member",
        "listen",
        ValueKind::Text,
        REQUIRED,
        r#""0.0.0.0:7400""#,
        "IP address and port to listen on.",
    ),
    key(
        "member",
        "advertise",
        ValueKind::Text,
        RECOMMENDED,
        r#""a.example.net:7400""#,
        "The host:port at which other members and applications reach this member. By default the listen \
         address.",
    ),
    key(
        "member",
        "socket",
        ValueKind::Path,
        OPTIONAL,
        r#""data/keyraft.sock""#,
        "Unix socket for commands and applications on this machine. By default keyraft.sock in the data \
         directory.",
    ),
    key(
        "member",
        "socket_users",
        ValueKind::UserIds,
        OPTIONAL,
        "[1000]",
        "User ids that may use the socket, besides root and the member's own.",
    ),
    key(
        "member",
        "client_folder",
        ValueKind::Path,
        OPTIONAL,
        r#""client""#,
        "A folder from 'keyraft client add' for this machine's applications. The member keeps two things in \
         the folder up to date: authority.pem, and the list of members in client.toml.",
    ),
    key(
        "member",
        "monitored_interfaces",
        ValueKind::Interfaces,
        OPTIONAL,
        r#"["eth0"]"#,
        "Network interfaces that count when the group chooses its primary: members with more of them up are \
         preferred.",
    ),
    key(
        "member",
        "metrics",
        ValueKind::Text,
        OPTIONAL,
        r#""127.0.0.1:9464""#,
        "IP address and port for monitoring: /metrics (Prometheus), /healthz, /ready and /in-sync, without TLS. Disabled by \
         default.",
    ),
    key(
        "member",
        "kmip",
        ValueKind::Text,
        OPTIONAL,
        r#""0.0.0.0:5696""#,
        "IP address and port for KMIP clients. Disabled by default.",
    ),
    key(
        "member",
        "kmip_names",
        ValueKind::HostNames,
        OPTIONAL,
        r#"["kms.example.com"]"#,
        "Further host names and IP addresses under which clients reach the KMIP port. They are added to the \
         port's certificate.",
    ),
    key(
        "member",
        "kmip_tls12",
        ValueKind::Flag,
        OPTIONAL,
        "true",
        "Whether the KMIP port also accepts TLS 1.2, with ECDHE and AEAD ciphers only. Off by default.",
    ),
    key(
        "member",
        "kmip_certificate",
        ValueKind::Path,
        OPTIONAL,
        r#""kmip.pem""#,
        "PEM file with the certificate chain of the KMIP port, reloaded when it changes. By default the KMIP CA issues one.",
    ),
    key(
        "member",
        "kmip_key",
        ValueKind::Path,
        OPTIONAL,
        r#""kmip-key.pem""#,
        "PEM file with the private key of kmip_certificate.",
    ),
    key(
        "token",
        "module",
        ValueKind::Text,
        REQUIRED,
        r#""embedded""#,
        "\"embedded\", or the path of a PKCS#11 library such as /usr/lib/softhsm/libsofthsm2.so.",
    ),
    key(
        "token",
        "label",
        ValueKind::Text,
        RECOMMENDED,
        r#""keyraft-a""#,
        "The token's label, if the library has more than one slot; also the label of a token that \
         --create-token creates.",
    ),
    key(
        "token",
        "serial",
        ValueKind::Text,
        OPTIONAL,
        r#""1234abcd""#,
        "The token's serial number, instead of its label.",
    ),
    key(
        "token",
        "slot",
        ValueKind::Number,
        OPTIONAL,
        "2",
        "The number of the token's slot, instead of its label. Some libraries, such as SoftHSM, renumber slots.",
    ),
    key("token", "pin_file", ValueKind::Path, RECOMMENDED, r#""pin""#, "File (mode 600) with the user PIN."),
    key(
        "token",
        "pin_env",
        ValueKind::Text,
        OPTIONAL,
        r#""KEYRAFT_PIN""#,
        "Environment variable with the user PIN, instead of a file.",
    ),
    key(
        "token",
        "pin_credential",
        ValueKind::Text,
        OPTIONAL,
        r#""pin""#,
        "systemd credential with the user PIN, instead of a file.",
    ),
    key(
        "token",
        "pin_key",
        ValueKind::Text,
        OPTIONAL,
        r#""pkcs11:token=tpm;object=keyraft?module-path=/usr/lib/device.so&pin-source=file:tpm-pin""#,
        "PKCS#11 URI of a device's RSA key that seals the embedded token's PIN and the domain's secret. It \
         replaces all other settings that begin with pin_ or secret_. See 'keyraft token seal-pin'.",
    ),
    key(
        "token",
        "login",
        ValueKind::OneOf(&["pin", "protected"]),
        OPTIONAL,
        r#""pin""#,
        "How the member logs in: with the PIN (the default), or \"protected\" for the token's protected authentication \
         path (a PIN pad, or a quorum of cards). With \"protected\", configure no PIN.",
    ),
    key(
        "token",
        "residency",
        ValueKind::OneOf(&["token", "session", "on-demand"]),
        OPTIONAL,
        r#""session""#,
        "Where the token keeps keys: as token objects (the default for a library), as session objects (the \
         default for the embedded token), or \"on-demand\", which keeps only the keys that were used last.",
    ),
    key(
        "token",
        "on_demand_keys",
        ValueKind::Count(ON_DEMAND_KEYS_MIN as i64, ON_DEMAND_KEYS_MAX as i64),
        OPTIONAL,
        "64",
        "With residency \"on-demand\": the maximum number of keys in the token, by default 64. The token \
         needs space for 30 more objects.",
    ),
    key(
        "token",
        "fips",
        ValueKind::OneOf(&["auto", "on", "off"]),
        OPTIONAL,
        r#""auto""#,
        "FIPS mode, in which the member gives its token only approved keys and mechanisms. With \"auto\" \
         (the default), the member asks the token whether it is in FIPS mode.",
    ),
    key(
        "token",
        "environment",
        ValueKind::TextTable,
        OPTIONAL,
        r#"{ SOFTHSM2_CONF = "/etc/softhsm2-a.conf" }"#,
        "Environment variables that the library needs.",
    ),
    key(
        "token",
        "initialize_args",
        ValueKind::Text,
        OPTIONAL,
        r#""configdir='sql:/var/lib/nss'""#,
        "A string for C_Initialize (pReserved), as NSS needs it. It is never logged.",
    ),
    key(
        "token",
        "sessions",
        ValueKind::Count(*TokenSettings::SESSIONS.start() as i64, *TokenSettings::SESSIONS.end() as i64),
        OPTIONAL,
        "9",
        "The maximum number of sessions that the member keeps open, by default 9. Each call that fails \
         opens one more session for a moment. Each MAC or AES-GCM operation on more than 1 MiB opens one \
         more while it lasts.",
    ),
    key(
        "token",
        "session_copies",
        ValueKind::Flag,
        OPTIONAL,
        "true",
        "Whether the member copies a stored key to a session object at the key's first use, and then uses \
         the copy. By default true. A key that was used then takes twice the space in the token.",
    ),
    key(
        "token",
        "concurrent_writes",
        ValueKind::Flag,
        OPTIONAL,
        "false",
        "Whether several sessions generate and store keys at once, by default false. \
         Ignored for SoftHSM and the embedded token.",
    ),
    key(
        "token",
        "use_timeout_ms",
        TIMEOUT,
        OPTIONAL,
        "2000",
        "The token's time limit for an operation with a key, by default 2000.",
    ),
    key(
        "token",
        "write_timeout_ms",
        TIMEOUT,
        OPTIONAL,
        "5000",
        "The token's time limit for creating, importing or deleting a key, by default 5000.",
    ),
    key(
        "token",
        "generate_timeout_ms",
        TIMEOUT,
        OPTIONAL,
        "15000",
        "The token's time limit for generating an RSA or SLH-DSA key, by default 15000.",
    ),
    key(
        "token",
        "open_timeout_ms",
        TIMEOUT,
        OPTIONAL,
        "120000",
        "The time limit for opening the token when the member starts, by default 120000.",
    ),
    key(
        "token",
        "health_interval_ms",
        millis(TokenSettings::HEALTH_INTERVAL_MS),
        OPTIONAL,
        "1000",
        "The time between health checks, by default 1000. Each takes 5 calls to the token.",
    ),
    key(
        "token.dialect",
        "wrap_mechanism",
        ValueKind::Number,
        OPTIONAL,
        "0x210B",
        "The token's mechanism number for AES key wrap with padding (RFC 5649). The member still tests the \
         mechanism.",
    ),
    key(
        "token.dialect",
        "oaep_hash",
        ValueKind::OneOf(&["sha1", "sha256"]),
        OPTIONAL,
        r#""sha1""#,
        "The hash of RSA-OAEP for keyraft's own keys.",
    ),
    key(
        "token.dialect",
        "always",
        ValueKind::Adaptations,
        OPTIONAL,
        r#"["value-len"]"#,
        "Adaptations (departures from the usual form of a PKCS#11 call) that the member always applies.",
    ),
    key(
        "token.dialect",
        "never",
        ValueKind::Adaptations,
        OPTIONAL,
        r#"["raw-points"]"#,
        "Adaptations that the member never tries.",
    ),
    key("domain", "name", ValueKind::Text, REQUIRED, r#""production""#, "The cloning domain's name."),
    key(
        "domain",
        "secret_file",
        ValueKind::Path,
        RECOMMENDED,
        r#""domain-secret""#,
        "File (mode 600) with the secret, at least 16 characters.",
    ),
    key(
        "domain",
        "secret_env",
        ValueKind::Text,
        OPTIONAL,
        r#""KEYRAFT_DOMAIN""#,
        "Environment variable with the secret, instead of a file.",
    ),
    key(
        "domain",
        "secret_credential",
        ValueKind::Text,
        OPTIONAL,
        r#""domain""#,
        "systemd credential with the secret, instead of a file.",
    ),
    key(
        "formation",
        "peers",
        ValueKind::Texts,
        OPTIONAL,
        r#"["a.internal:7400", "b.internal:7400", "c.internal:7400"]"#,
        "The advertised addresses of all members, including this one.",
    ),
    key(
        "formation",
        "secret_file",
        ValueKind::Path,
        OPTIONAL,
        r#""join-secret""#,
        "File (mode 600) with the join secret, at least 32 characters.",
    ),
    key(
        "formation",
        "secret_env",
        ValueKind::Text,
        OPTIONAL,
        r#""KEYRAFT_JOIN_SECRET""#,
        "Environment variable with the join secret, instead of a file.",
    ),
    key(
        "formation",
        "secret_credential",
        ValueKind::Text,
        OPTIONAL,
        r#""join""#,
        "systemd credential with the join secret, instead of a file.",
    ),
    key(
        "formation",
        "rejoin",
        ValueKind::Flag,
        OPTIONAL,
        "true",
        "Lets an empty member replace the dead member with its name, and a removed member join again.",
    ),
    key(
        "formation",
        "only_join",
        ValueKind::Flag,
        OPTIONAL,
        "true",
        "Never creates a group, even if all peers are empty. Set it once the group exists.",
    ),
    key(
        "formation",
        "operators",
        ValueKind::Texts,
        OPTIONAL,
        r#"["backup"]"#,
        "The operators that a holder of the join secret may create with 'keyraft operator enroll'.",
    ),
    key(
        "log",
        "format",
        ValueKind::OneOf(&["text", "json"]),
        OPTIONAL,
        r#""text""#,
        "\"text\" (the default), or \"json\" for one object per line.",
    ),
    key(
        "log",
        "filter",
        ValueKind::Text,
        OPTIONAL,
        r#""info,openraft=error""#,
        "What is logged: a level, or directives like keyraft_engine=debug. The example is the default.",
    ),
    key(
        "timings",
        "heartbeat_ms",
        ValueKind::Millis(10, 10_000),
        OPTIONAL,
        "50",
        "Raft's heartbeat interval. If the interval is at most a third of `election_min_ms` and a sixth of \
         `election_max_ms`, a member that answers gets only every second heartbeat.",
    ),
    key(
        "timings",
        "election_min_ms",
        ValueKind::Millis(30, 60_000),
        OPTIONAL,
        "150",
        "Raft's minimum election timeout: at least twice the heartbeat.",
    ),
    key(
        "timings",
        "election_max_ms",
        ValueKind::Millis(40, 120_000),
        OPTIONAL,
        "300",
        "Raft's maximum election timeout: greater than election_min_ms.",
    ),
];

fn key_names(section: &str) -> String {
    let names: Vec<&str> = KEYS.iter().filter(|k| k.section == section).map(|k| k.name).collect();
    names.join(", ")
}

/// Checks that all keys of a file are known and have the right type, and that none is missing.
pub(super) fn check(file: &Table) -> Checked<()> {
    let dialect =
        file.get("token").and_then(|token| token.get("dialect")).map(|value| ("token.dialect", value));
    for (section, value) in file.iter().map(|(section, value)| (section.as_str(), value)).chain(dialect) {
        if !SECTIONS.iter().any(|(name, _)| *name == section) {
            let names: Vec<&str> = SECTIONS.iter().map(|(name, _)| *name).collect();
            return Err(config_error(
                section,
                "is unknown",
                format!("remove it. The sections are {}", names.join(", ")),
            ));
        }
        let Value::Table(table) = value else {
            return Err(config_error(
                section,
                "is not a section",
                format!("use [{section}], followed by its keys"),
            ));
        };
        for (name, value) in table.iter().filter(|(name, _)| (section, name.as_str()) != ("token", "dialect"))
        {
            let full = format!("{section}.{name}");
            let Some(key) = KEYS.iter().find(|k| k.section == section && k.name == name) else {
                let remedy = format!("remove it. The keys of [{section}] are {}", key_names(section));
                return Err(config_error(&full, "is unknown", remedy));
            };
            if !key.kind.accepts(value) {
                let remedy = format!("use {}, for example {name} = {}", key.kind.description(), key.example);
                return Err(config_error(&full, format!("cannot be {}", describe_value(value)), remedy));
            }
        }
    }
    for key in KEYS.iter().filter(|k| k.required) {
        if file.get(key.section).and_then(|s| s.get(key.name)).is_none() {
            let remedy = format!("add {} = {} to [{}]", key.name, key.example, key.section);
            return Err(config_error(&format!("{}.{}", key.section, key.name), "is missing", remedy));
        }
    }
    Ok(())
}

/// A wrong value for an error message. Long texts are omitted, because they could be misplaced secrets.
fn describe_value(value: &Value) -> String {
    match value {
        Value::String(text) if text.len() <= 32 => format!("\"{text}\""),
        Value::String(_) => "this text".into(),
        Value::Integer(number) => number.to_string(),
        Value::Boolean(flag) => flag.to_string(),
        Value::Array(_) => "this list".into(),
        other => format!("a value of type {}", other.type_str()),
    }
}
