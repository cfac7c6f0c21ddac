//! Clients and operators: what a group records about them, how they log in, and how much they may use.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::clock::UnixMillis;
use crate::compat::new_client::EncodedNewClient;
use crate::domain::name::ApplicationName;
use crate::domain::{ClientRole, Fingerprint, GrantScope, KeyAlgorithm, LogIndex, MemberId, Name};
use crate::limits;

// What a group records about a client. The order of all variants is the log format.

/// The protection of a key that a client creates by KMIP, unless its request names one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum KeyDefaults {
    /// Sensitive and not extractable.
    Protected,
    /// KMIP's own defaults: the client can fetch the key.
    Readable,
}

/// What presents a client's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CertificateUse {
    /// The module, which renews it by itself.
    Module,
    /// The module, or a program that needs a person to renew it.
    Both,
    /// Only such a program. Its folder has no files for the module.
    Kmip,
}

/// What warnings and renewals need of a client's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// Its key.
    pub tls: Fingerprint,
    pub key_type: KeyAlgorithm,
    /// Its subject (DER).
    pub subject: Vec<u8>,
    /// The end of its validity.
    pub expires: UnixMillis,
    /// What presents it.
    pub used_by: CertificateUse,
}

/// A client's record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientDetails {
    /// None if an early release has added it, and this was never set.
    pub keys: Option<KeyDefaults>,
    /// Its newest known certificate.
    pub certificate: Option<ClientCertificate>,
    /// When each of the TLS keys ends that a renewal has replaced.
    pub overlaps: BTreeMap<Fingerprint, UnixMillis>,
    /// The newest TLS key with which it has connected to a KMIP port.
    pub connected_with: Option<Fingerprint>,
    /// The last [`ClientChange`] that has given it another TLS key, or else 0.
    pub key_changed: LogIndex,
}

impl ClientDetails {
    /// When its certificate expires, unless the module renews it.
    pub fn expires(&self) -> Option<UnixMillis> {
        self.certificate.as_ref().filter(|it| it.used_by != CertificateUse::Module).map(|it| it.expires)
    }

    /// When the key ends with which it connects, if a renewal has replaced that. The time can be in the past.
    pub fn end_of_key_in_use(&self) -> Option<UnixMillis> {
        self.overlaps.get(&self.connected_with?).copied()
    }

    /// When the next of its old certificates stops working.
    pub fn overlap_end(&self, now: UnixMillis) -> Option<UnixMillis> {
        self.overlaps.values().copied().filter(|end| *end > now).min()
    }
}

/// The settings of a new client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedNewClient", into = "EncodedNewClient")]
pub struct NewClient {
    /// An existing partition. With None, one with the client's name is created.
    pub partition: Option<Name>,
    /// Its role there.
    pub role: ClientRole,
    /// The host configuration that it is bound to.
    pub host_config: Option<Name>,
    /// How it logs in.
    pub login: LoginMethod,
    /// The protection of its keys.
    pub keys: KeyDefaults,
    /// What it may use of that partition. With None, all of it.
    pub scope: Option<GrantScope>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientChange {
    Add(ClientCertificate, NewClient),
    /// Replaces its certificate. Its earlier TLS keys end at this time at the latest, or with None at once.
    Renew(ClientCertificate, Option<UnixMillis>),
    /// Sets the protection of the keys that it creates from now on.
    SetKeys(KeyDefaults),
    /// Records that it has presented this certificate at a KMIP port.
    Connected(ClientCertificate),
}

impl ClientChange {
    /// The name of its kind, for logs and audit records.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Add(..) => "client add",
            Self::Renew(..) => "client renew",
            Self::SetKeys(_) => "client set --keys",
            Self::Connected(_) => "client certificate in use",
        }
    }
}

// Where a client comes from. Whoever adds a client chooses its name, so the name proves nothing.

/// Who has listed a TLS key for a client, and may therefore have the private key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyIssuer {
    /// Its name in the audit log.
    pub who: Principal,
    /// True if it was an operator of only some partitions.
    pub was_limited: bool,
}

/// The origin of a client. Earlier releases have recorded neither who added a client nor who listed its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientOrigin {
    /// Who has added it.
    pub added_by: Option<Principal>,
    /// The member to whose machine it belongs. It ends with that member.
    pub machine: Option<MemberId>,
    /// The issuers of its listed TLS keys.
    pub issuers: BTreeMap<Fingerprint, KeyIssuer>,
}

/// What a group knows about a client beside its newest TLS key, its grants and its quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRecord {
    /// Its settings and its certificate.
    pub details: ClientDetails,
    /// Where it comes from.
    pub origin: ClientOrigin,
    /// The TLS keys that are listed beside its newest one. Their overlaps may have ended.
    pub old_keys: Vec<Fingerprint>,
    /// A limited operator that has issued one of its access tokens, or has made one of its JWT bindings.
    pub limited_login_issuer: Option<Principal>,
}

impl From<ClientDetails> for ClientRecord {
    fn from(details: ClientDetails) -> Self {
        Self {
            old_keys: details.overlaps.keys().copied().collect(),
            details,
            origin: ClientOrigin::default(),
            limited_login_issuer: None,
        }
    }
}

// Quotas: how much of a group one client may use.

/// The initial quota of objects. One client cannot fill the group.
const QUOTA_OBJECTS_DEFAULT: u64 = 200_000;
/// The initial quota of bytes.
const QUOTA_DEFAULT_BYTES: u64 = 800 * 1024 * 1024;

/// What a quota limits. The order of the variants is the log format, and their names appear in commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum Resource {
    /// Token objects in the group.
    Objects,
    /// The size of their envelopes.
    Bytes,
    /// Open connections to each member.
    Connections,
    /// Calls per second to each member.
    Calls,
}

/// The value of a quota that limits nothing.
pub const UNLIMITED: u64 = u64::MAX;

impl Resource {
    /// All resources, in the order in which commands show them.
    pub const ALL: [Self; 4] = [Self::Objects, Self::Bytes, Self::Connections, Self::Calls];

    /// The quota if no operator has set one.
    pub fn initial_quota(self) -> u64 {
        match self {
            Self::Objects => QUOTA_OBJECTS_DEFAULT,
            Self::Bytes => QUOTA_DEFAULT_BYTES,
            Self::Connections => limits::CONNECTIONS_EACH_APPLICATION_MAX as u64,
            Self::Calls => UNLIMITED,
        }
    }

    /// The quotas that can be set.
    pub fn valid_quotas(self) -> RangeInclusive<u64> {
        match self {
            Self::Objects | Self::Bytes => 0..=UNLIMITED,
            Self::Connections => 1..=limits::CONNECTIONS_EACH_APPLICATION_MAX as u64,
            Self::Calls => 1..=UNLIMITED,
        }
    }
}

/// The token objects that count against a client's quotas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaUsage {
    /// Their number.
    pub objects: u64,
    /// The size of their envelopes.
    pub bytes: u64,
}

// What an operator with a certificate may do.

/// The partitions of an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum OperatorScope {
    /// All of them, and the group itself.
    #[display("the whole group")]
    Group,
    /// Only these.
    #[display("the partitions {}", listed(_0))]
    Partitions(BTreeSet<Name>),
}

/// An operator's role. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum OperatorRole {
    /// It makes changes, and uses keys.
    #[display("full access to {_0}")]
    Full(OperatorScope),
    /// It reads the status and lists.
    #[display("read-only access to {_0}")]
    ReadOnly(OperatorScope),
    /// It creates backups, which it cannot read.
    #[display("access to backups only")]
    BackupOnly,
}

impl OperatorRole {
    /// The role of an operator of the whole group.
    pub fn of_group(is_read_only: bool) -> Self {
        if is_read_only { Self::ReadOnly(OperatorScope::Group) } else { Self::Full(OperatorScope::Group) }
    }

    /// The partitions that it is limited to.
    pub fn partitions(&self) -> Option<&BTreeSet<Name>> {
        match self {
            Self::Full(OperatorScope::Partitions(names))
            | Self::ReadOnly(OperatorScope::Partitions(names)) => Some(names),
            _ => None,
        }
    }
}

/// Items with commas between them.
pub fn listed(items: impl IntoIterator<Item: ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}

// Roles and users of a login.

/// The name under which a client's wrong PINs and quotas are counted: `uid:N` for the Unix socket,
/// `client:NAME` for a certificate. An operator's calls have a name that only members set
/// ([`Principal::operator`]).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
pub struct Principal(pub String);

impl Principal {
    const OPERATOR: &str = "operator";

    /// The name of all operators. They may do what the user of the virtual token may, without its PIN.
    pub fn operator() -> Self {
        Self(Self::OPERATOR.into())
    }

    /// The name of all holders of the join secret.
    pub fn join_secret() -> Self {
        Self("join-secret".into())
    }

    /// The name of an application with a certificate.
    pub fn of_application(name: &ApplicationName) -> Self {
        Self(format!("client:{name}"))
    }

    /// The application, if this is the name of one with a certificate.
    pub fn application(&self) -> Option<ApplicationName> {
        self.application_name()?.parse().ok()
    }

    /// The same as a text.
    pub fn application_name(&self) -> Option<&str> {
        self.0.strip_prefix("client:")
    }

    /// The name of a user of the member's socket.
    pub fn of_user(uid: u32) -> Self {
        Self(format!("uid:{uid}"))
    }

    /// The name under which the requests of an operator with a certificate are recorded.
    pub fn of_operator(name: &impl fmt::Display) -> Self {
        Self(format!("operator:{name}"))
    }

    /// The operator, if this is the name of one with a certificate.
    pub fn operator_name(&self) -> Option<&str> {
        self.0.strip_prefix("operator:")
    }

    /// True for a user of the member's socket.
    pub fn is_user(&self) -> bool {
        self.0.starts_with("uid:")
    }

    /// Reads a client's name as an operator writes it: `uid:N`, `client:NAME` or `NAME`.
    pub fn parse_client(text: &str) -> Option<Self> {
        match text.strip_prefix("uid:") {
            Some(uid) => uid.parse().ok().map(Self::of_user),
            None => Some(Self::of_application(&text.strip_prefix("client:").unwrap_or(text).parse().ok()?)),
        }
    }

    /// True for an operator.
    pub fn is_operator(&self) -> bool {
        self.0 == Self::OPERATOR
    }
}

/// The role of a login (CKU_). The order of the variants is the wire and log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
pub enum Role {
    /// CKU_USER
    #[display("user")]
    User,
    /// CKU_SO
    #[display("so")]
    SecurityOfficer,
}

/// How an application with a certificate logs in as the user. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum LoginMethod {
    /// With the user's PIN.
    Pin,
    /// Its certificate is sufficient.
    Certificate,
}

/// Whether public token objects need a login to be created, changed or destroyed. Private ones always do. The
/// order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginForChanges {
    /// They do.
    #[default]
    Required,
    /// A read/write session is sufficient, as in PKCS#11.
    Optional,
}
