//! Who may reach the group, and how: clients, operators, PINs, certificate authorities and host configurations.
//!
//! A certificate of the group's CA is not enough. Its name and its TLS key must also be listed here, so one entry revokes it
//! at every member, and nobody needs a revocation list. For the same reason the counters of wrong PINs are in the state: a
//! client gains no attempts by asking another member.
//!
//! [`Access`] has what applications fetch as their topology, with the entry that has last changed it. The roles of clients
//! are in `partitions`, and the decisions about single calls in the crate `keyraft-policy`.

pub(crate) mod authority; // rotation of the CA
pub(crate) mod certification; // new TLS keys of clients and operators
pub(crate) mod clients; // the keys, settings and certificates of clients
pub(crate) mod http_logins; // access tokens and JWT bindings
pub(crate) mod kmip_authority; // the CA of the KMIP ports
pub(crate) mod management; // host configurations and bindings
pub(crate) mod operators; // operators and their roles
pub(crate) mod origins; // who has added a client, and whose machine it belongs to
pub(crate) mod partition_pins; // the PINs of all partitions, and old PINs
pub(crate) mod pins; // PINs, and counters of wrong ones
pub(crate) mod suspension; // the clients and operators that are refused for the time being
pub(crate) mod token_table; // a bounded table of access tokens

use imbl::{OrdMap, OrdSet};
use keyraft_core::domain::{
    ApplicationName, Feature, Fingerprint, HostConfig, HostConfigError, LogIndex, LoginMethod, MemberId,
    Name, PartitionId, Principal, VirtualAddress,
};
use keyraft_core::limits::{HOST_CONFIGS_MAX, REMOTE_OPERATORS_MAX};
use serde::{Deserialize, Serialize};

use crate::{State, shared};

/// The part of the replicated state that says how the group is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// The last entry that changed the members, the options or this part.
    pub(crate) changed: LogIndex,
    pub(crate) host_configs: OrdMap<Name, HostConfig>,
    /// The host configuration of each application that has one.
    pub(crate) bindings: OrdMap<ApplicationName, Name>,
    /// The applications that log in without a PIN.
    pub(crate) certificate_logins: OrdSet<Principal>,
    /// The operators on other machines, each with the key of its certificate.
    pub(crate) operators: OrdMap<Name, Fingerprint>,
    /// Those of them that only list what the partitions hold. All others are officers of each.
    pub(crate) read_only_operators: OrdSet<Name>,
    pub(crate) weights: OrdMap<MemberId, u32>,
    pub(crate) addresses: Vec<VirtualAddress>,
}

impl Access {
    /// The last entry that changed something that applications fetch.
    pub fn changed(&self) -> LogIndex {
        self.changed
    }

    /// How a client logs in as the user.
    pub fn login_method(&self, client: &Principal) -> LoginMethod {
        if self.certificate_logins.contains(client) { LoginMethod::Certificate } else { LoginMethod::Pin }
    }

    /// All operators with their TLS keys, by name.
    pub fn operators(&self) -> impl Iterator<Item = (&Name, Fingerprint)> {
        self.operators.iter().map(|(name, tls)| (name, *tls))
    }

    /// True if the operator is listed with this TLS key.
    pub fn has_operator(&self, name: &Name, tls: Fingerprint) -> bool {
        self.operators.get(name) == Some(&tls)
    }
}

/// The entry that has added each client, and that has added each operator or last given it a further partition. A
/// watch shows a caller no content of a value from before that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Admissions(#[serde(deserialize_with = "shared::map")] OrdMap<Principal, LogIndex>);

impl State {
    /// The entry since which a caller has had access to a partition, and to all values that it reads there, without a break.
    /// 0 if it has always had it.
    pub fn access_since(&self, who: &Principal, partition: PartitionId) -> LogIndex {
        self.admissions
            .0
            .get(who)
            .copied()
            .unwrap_or_default()
            .max(self.partitions.grants().since(who, partition))
            .max(self.scoped_grant(who, partition).map_or(LogIndex(0), |grant| grant.reads_since))
    }

    pub(crate) fn record_admission(&mut self, who: Principal) {
        if self.supports(Feature::OwnRevisions) {
            self.admissions.0.insert(who, self.applied);
        }
    }

    pub(crate) fn forget_admission(&mut self, who: &Principal) {
        self.admissions.0.remove(who);
    }
}

// Why a change to a host configuration, a binding or the list of operators is rejected.

/// The reason. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ManagementRejection {
    #[error("there is no host configuration '{0}': see 'keyraft host-config list'")]
    NoSuchHostConfig(Name),
    /// The name is in use.
    #[error("a host configuration '{0}' already exists: change it with 'keyraft host-config set {0}'")]
    HostConfigExists(Name),
    #[error(
        "the group has {HOST_CONFIGS_MAX} host configurations, which is the maximum: delete one with \
         'keyraft host-config delete'"
    )]
    TooManyHostConfigs,
    /// The change or its result is invalid.
    #[error("the change to the host configuration '{0}' is refused: {1}")]
    InvalidHostConfig(Name, Box<HostConfigError>),
    /// This application is bound to the host configuration.
    #[error(
        "the host configuration '{0}' cannot be deleted while the client '{1}' uses it: run 'keyraft client \
         set {1}' with --host-config or --no-host-config first"
    )]
    HostConfigInUse(Name, ApplicationName),
    #[error("there is no operator '{0}': see 'keyraft operator list'")]
    NoSuchOperator(Name),
    /// The name is in use with another key.
    #[error(
        "an operator '{0}' already exists: use another name, or give it a new folder with 'keyraft operator add {0} \
         --replace --out FOLDER'"
    )]
    OperatorExists(Name),
    #[error(
        "{REMOTE_OPERATORS_MAX} operators have certificates, which is the maximum: remove one with 'keyraft \
         operator remove'"
    )]
    TooManyOperators,
    /// The new TLS key of a client or operator belongs to this holder.
    #[error(
        "this TLS key is or was that of {0}: create a new key, because each client and operator needs its own"
    )]
    KeyInUse(String),
    /// A new client was to get a partition of its own.
    #[error(
        "a partition '{0}' already exists, and may have the keys of others: give the client another name, or let it \
         join with --partition {0}"
    )]
    PartitionInUse(Name),
    #[error(
        "the client '{0}' logs in with a PIN, and access tokens have none: to let it do without, run 'keyraft client \
         set {0} --login certificate'"
    )]
    NeedsPin(ApplicationName),
    #[error(
        "the client '{0}' has no access token with the accessor {1}: see 'keyraft client list-tokens {0}'"
    )]
    NoSuchToken(ApplicationName, keyraft_core::domain::Accessor),
    #[error(
        "this access token of the client '{0}' was revoked, or its certificate or binding has ended or is suspended"
    )]
    TokenEnded(ApplicationName),
    #[error("the client '{0}' has no JWT binding with the role '{1}': see 'keyraft client list-bindings'")]
    NoSuchRole(ApplicationName, Name),
    #[error("the role '{0}' belongs to the client '{1}': use another role")]
    RoleInUse(Name, ApplicationName),
    #[error(
        "a client has at most {each} JWT bindings, and a group {all}: remove one with 'keyraft client unbind-jwt'",
        each = keyraft_core::limits::JWT_BINDINGS_EACH_MAX, all = keyraft_core::limits::JWT_BINDINGS_MAX
    )]
    TooManyRoles,
}
