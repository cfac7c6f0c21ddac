//! The configuration file as it is written. The comments and examples of the fields are also the manual's reference, the
//! example file, and the advice in errors. Keys that are `shown` are not commented out in the example file.

use super::values::{
    Adaptations, Fips, HashName, HealthInterval, HostNames, Interfaces, LogFormat, Login, Millis,
    OnDemandKeys, ResidencyName, Sessions, Text, Timeout,
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    /// The member's name, files and ports.
    pub member: MemberFile,
    /// The member's token. Use exactly one of pin_file, pin_env, pin_credential and pin_key, or none if login is
    /// "protected".
    pub token: TokenFile,
    /// The cloning domain: a secret shared with other members of the group. Use exactly one of secret_file, secret_env
    /// and secret_credential, or none if token.pin_key is set.
    pub domain: DomainFile,
    /// Only for a group that forms itself. Give all members the same section, with peers and exactly one of
    /// secret_file, secret_env and secret_credential.
    #[serde(default)]
    pub formation: FormationFile,
    /// Logging, on standard error.
    #[serde(default)]
    pub log: LogFile,
    /// Raft timeouts in milliseconds, with their defaults. Change them only if the network or a token is slow.
    #[serde(default)]
    pub timings: TimingsFile,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct MemberFile {
    /// The member's name, unique in the group.
    #[schemars(example = &"a")]
    pub name: Text,
    /// The data directory; created if missing, mode 700.
    #[schemars(example = &"data")]
    pub data: Text,
    /// IP address and port to listen on.
    #[schemars(example = &"0.0.0.0:7400", title = "an IP address with a port")]
    pub listen: SocketAddr,
    /// The host:port at which other members and applications reach this member. By default the listen address.
    #[schemars(example = &"a.example.net:7400", extend("shown" = true))]
    pub advertise: Option<Text>,
    /// Unix socket for commands and applications on this machine. By default keyraft.sock in the data directory.
    #[schemars(example = &"data/keyraft.sock")]
    pub socket: Option<Text>,
    /// User ids that may use the socket, besides root and the member's own.
    #[serde(default)]
    #[schemars(example = [1000], title = "a list of user ids")]
    pub socket_users: Vec<u32>,
    /// A folder from 'keyraft client add' for this machine's applications. The member keeps two things in the folder up
    /// to date: authority.pem, and the list of members in client.toml.
    #[schemars(example = &"client")]
    pub client_folder: Option<Text>,
    /// Network interfaces that count when the group chooses its primary: members with more of them up are preferred.
    #[serde(default)]
    #[schemars(example = ["eth0"])]
    pub monitored_interfaces: Interfaces,
    /// IP address and port for monitoring: /metrics (Prometheus), /healthz, /ready and /in-sync, without TLS. Disabled
    /// by default.
    #[schemars(example = &"127.0.0.1:9464", title = "an IP address with a port")]
    pub metrics: Option<SocketAddr>,
    /// IP address and port for KMIP clients. Disabled by default.
    #[schemars(example = &"0.0.0.0:5696", title = "an IP address with a port")]
    pub kmip: Option<SocketAddr>,
    /// Further host names and IP addresses under which clients reach the KMIP port. They are added to the port's
    /// certificate.
    #[serde(default)]
    #[schemars(example = ["kms.example.com"])]
    pub kmip_names: HostNames,
    /// Whether the KMIP port also accepts TLS 1.2, with ECDHE and AEAD ciphers only. Off by default.
    #[serde(default)]
    #[schemars(example = true)]
    pub kmip_tls12: bool,
    /// PEM file with the certificate chain of the KMIP port, reloaded when it changes. By default the KMIP CA issues
    /// one.
    #[schemars(example = &"kmip.pem")]
    pub kmip_certificate: Option<Text>,
    /// PEM file with the private key of kmip_certificate.
    #[schemars(example = &"kmip-key.pem")]
    pub kmip_key: Option<Text>,
    /// IP address and port for clients of OpenBao's API, always with TLS. Disabled by default.
    #[schemars(example = &"0.0.0.0:8200", title = "an IP address with a port")]
    pub http: Option<SocketAddr>,
    /// Further host names and IP addresses under which clients reach the HTTP port. They are added to the port's
    /// certificate.
    #[serde(default)]
    #[schemars(example = ["keys.example.com"])]
    pub http_names: HostNames,
    /// Whether the HTTP port also accepts TLS 1.2, with ECDHE and AEAD ciphers only. Off by default.
    #[serde(default)]
    #[schemars(example = true)]
    pub http_tls12: bool,
    /// PEM file with the certificate chain of the HTTP port, reloaded when it changes. By default the KMIP CA issues
    /// one.
    #[schemars(example = &"http.pem")]
    pub http_certificate: Option<Text>,
    /// PEM file with the private key of http_certificate.
    #[schemars(example = &"http-key.pem")]
    pub http_key: Option<Text>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TokenFile {
    /// "embedded", or the path of a PKCS#11 library such as /usr/lib/softhsm/libsofthsm2.so.
    #[schemars(example = &"embedded")]
    pub module: Text,
    /// The token's label, if the library has more than one slot; also the label of a token that --create-token creates.
    #[schemars(example = &"keyraft-a", extend("shown" = true))]
    pub label: Option<Text>,
    /// The token's serial number, instead of its label.
    #[schemars(example = &"1234abcd")]
    pub serial: Option<Text>,
    /// The number of the token's slot, instead of its label. Some libraries, such as SoftHSM, renumber slots.
    #[schemars(example = 2)]
    pub slot: Option<u64>,
    /// File (mode 600) with the user PIN.
    #[schemars(example = &"pin", extend("shown" = true))]
    pub pin_file: Option<Text>,
    /// Environment variable with the user PIN, instead of a file.
    #[schemars(example = &"KEYRAFT_PIN")]
    pub pin_env: Option<Text>,
    /// systemd credential with the user PIN, instead of a file.
    #[schemars(example = &"pin")]
    pub pin_credential: Option<Text>,
    /// PKCS#11 URI of a device's RSA key that seals the embedded token's PIN and the domain's secret. It replaces all
    /// other settings that begin with pin_ or secret_. See 'keyraft token seal-pin'.
    #[schemars(example = &"pkcs11:token=tpm;object=keyraft?module-path=/usr/lib/device.so&pin-source=file:tpm-pin")]
    pub pin_key: Option<Text>,
    /// How the member logs in: with the PIN (the default), or "protected" for the token's protected authentication path
    /// (a PIN pad, or a quorum of cards). With "protected", configure no PIN.
    #[schemars(example = &"pin")]
    pub login: Option<Login>,
    /// Where the token keeps keys: as token objects (the default for a library), as session objects (the default for
    /// the embedded token), or "on-demand", which keeps only the keys that were used last.
    #[schemars(example = &"session")]
    pub residency: Option<ResidencyName>,
    /// With residency "on-demand": the maximum number of keys in the token, by default 64. The token needs space for 30
    /// more objects.
    #[schemars(example = 64)]
    pub on_demand_keys: Option<OnDemandKeys>,
    /// FIPS mode, in which the member gives its token only approved keys and mechanisms. With "auto" (the default), the
    /// member asks the token whether it is in FIPS mode.
    #[schemars(example = &"auto")]
    pub fips: Option<Fips>,
    /// Environment variables that the library needs.
    #[serde(default)]
    #[schemars(example = BTreeMap::from([("SOFTHSM2_CONF", "/etc/softhsm2-a.conf")]))]
    pub environment: BTreeMap<String, String>,
    /// A string for C_Initialize (pReserved), as NSS needs it. It is never logged.
    #[schemars(example = &"configdir='sql:/var/lib/nss'")]
    pub initialize_args: Option<Text>,
    /// The maximum number of sessions that the member keeps open, by default 9. Each call that fails opens one more
    /// session for a moment. Each MAC or AES-GCM operation on more than 1 MiB opens one more while it lasts.
    /// With `session_copies`, the embedded token has at least three for each of up to 32 processors.
    #[schemars(example = 9)]
    pub sessions: Option<Sessions>,
    /// Whether the member copies a stored key to a session object at the key's first use, and then uses the copy. By
    /// default true. A key that was used then takes twice the space in the token.
    #[schemars(example = true)]
    pub session_copies: Option<bool>,
    /// Whether several sessions generate and store keys at once, by default false. Ignored for SoftHSM and the embedded
    /// token.
    #[schemars(example = false)]
    pub concurrent_writes: Option<bool>,
    /// The token's time limit for an operation with a key, by default 2000.
    #[schemars(example = 2000)]
    pub use_timeout_ms: Option<Timeout>,
    /// The token's time limit for creating, importing or deleting a key, by default 5000.
    #[schemars(example = 5000)]
    pub write_timeout_ms: Option<Timeout>,
    /// The token's time limit for generating an RSA or SLH-DSA key, by default 15000.
    #[schemars(example = 15000)]
    pub generate_timeout_ms: Option<Timeout>,
    /// The time limit for opening the token when the member starts, by default 120000.
    #[schemars(example = 120000)]
    pub open_timeout_ms: Option<Timeout>,
    /// The time between health checks, by default 1000. Each takes 5 calls to the token.
    #[schemars(example = 1000)]
    pub health_interval_ms: Option<HealthInterval>,
    /// Overrides the token's dialect: the form of the PKCS#11 calls that the token accepts. The member detects the
    /// dialect itself, and 'keyraft token check' shows it.
    #[serde(default)]
    pub dialect: DialectFile,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct DialectFile {
    /// The token's mechanism number for AES key wrap with padding (RFC 5649), which can also be written like 0x210B.
    /// The member still tests the mechanism.
    #[schemars(example = 0x210B)]
    pub wrap_mechanism: Option<u64>,
    /// The hash of RSA-OAEP for keyraft's own keys.
    #[schemars(example = &"sha1")]
    pub oaep_hash: Option<HashName>,
    /// Adaptations (departures from the usual form of a PKCS#11 call) that the member always applies.
    #[schemars(example = ["value-len"])]
    pub always: Adaptations,
    /// Adaptations that the member never tries.
    #[schemars(example = ["raw-points"])]
    pub never: Adaptations,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DomainFile {
    /// The cloning domain's name.
    #[schemars(example = &"production")]
    pub name: Text,
    /// File (mode 600) with the secret, at least 16 characters.
    #[schemars(example = &"domain-secret", extend("shown" = true))]
    pub secret_file: Option<Text>,
    /// Environment variable with the secret, instead of a file.
    #[schemars(example = &"KEYRAFT_DOMAIN")]
    pub secret_env: Option<Text>,
    /// systemd credential with the secret, instead of a file.
    #[schemars(example = &"domain")]
    pub secret_credential: Option<Text>,
}

#[derive(Default, Deserialize, JsonSchema, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub(super) struct FormationFile {
    /// The advertised addresses of all members, including this one.
    #[schemars(example = ["a.internal:7400", "b.internal:7400", "c.internal:7400"])]
    pub peers: Vec<String>,
    /// File (mode 600) with the join secret, at least 32 characters.
    #[schemars(example = &"join-secret")]
    pub secret_file: Option<Text>,
    /// Environment variable with the join secret, instead of a file.
    #[schemars(example = &"KEYRAFT_JOIN_SECRET")]
    pub secret_env: Option<Text>,
    /// systemd credential with the join secret, instead of a file.
    #[schemars(example = &"join")]
    pub secret_credential: Option<Text>,
    /// Lets an empty member replace the dead member with its name, and a removed member join again.
    #[schemars(example = true)]
    pub rejoin: bool,
    /// Never creates a group, even if all peers are empty. Set it once the group exists.
    #[schemars(example = true)]
    pub only_join: bool,
    /// The operators that a holder of the join secret may create with 'keyraft operator enroll'.
    #[schemars(example = ["backup"])]
    pub operators: Vec<String>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct LogFile {
    /// "text" (the default), or "json" for one object per line.
    #[schemars(example = &"text")]
    pub format: Option<LogFormat>,
    /// What is logged: a level, or directives like keyraft_engine=debug. The example is the default.
    #[schemars(example = &"info,openraft=error")]
    pub filter: Option<Text>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct TimingsFile {
    /// Raft's heartbeat interval. If the interval is at most a third of `election_min_ms` and a sixth of
    /// `election_max_ms`, a member that answers gets only every second heartbeat.
    #[schemars(example = 50)]
    pub heartbeat_ms: Option<Millis<10, 10_000>>,
    /// Raft's minimum election timeout: at least twice the heartbeat.
    #[schemars(example = 150)]
    pub election_min_ms: Option<Millis<30, 60_000>>,
    /// Raft's maximum election timeout: greater than election_min_ms.
    #[schemars(example = 300)]
    pub election_max_ms: Option<Millis<40, 120_000>>,
}
