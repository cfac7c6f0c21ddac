//! How applications and operators reach the group.

use super::shared;
use imbl::{OrdMap, OrdSet};
use keyraft_core::domain::{
    ApplicationName, Fingerprint, HostConfig, LogIndex, LoginMethod, MemberId, Name, Principal,
    VirtualAddress,
};
use serde::{Deserialize, Serialize};

/// The part of the replicated state that says how the group is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// The last entry that changed the members, the options or this part.
    pub(super) changed: LogIndex,
    #[serde(deserialize_with = "shared::map")]
    pub(super) host_configs: OrdMap<Name, HostConfig>,
    /// The host configuration of each application that has one.
    #[serde(deserialize_with = "shared::map")]
    pub(super) bindings: OrdMap<ApplicationName, Name>,
    /// The applications that log in without a PIN.
    #[serde(deserialize_with = "shared::set")]
    pub(super) certificate_logins: OrdSet<Principal>,
    /// The operators on other machines, each with the key of its certificate.
    #[serde(deserialize_with = "shared::map")]
    pub(super) operators: OrdMap<Name, Fingerprint>,
    /// The weights that operators have set.
    #[serde(deserialize_with = "shared::map")]
    pub(super) weights: OrdMap<MemberId, u32>,
    pub(super) addresses: Vec<VirtualAddress>,
}

impl Access {
    /// The last entry that changed something that applications fetch.
    pub fn changed(&self) -> LogIndex {
        self.changed
    }

    /// All host configurations, by name.
    pub fn host_configs(&self) -> impl Iterator<Item = (&Name, &HostConfig)> {
        self.host_configs.iter()
    }

    /// The applications that are bound, each with its host configuration.
    pub fn bindings(&self) -> impl Iterator<Item = (&ApplicationName, &Name)> {
        self.bindings.iter()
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

    /// A host configuration.
    pub fn host_config(&self, name: &Name) -> Option<&HostConfig> {
        self.host_configs.get(name)
    }

    /// The name of an application's host configuration, if it is bound to one.
    pub fn binding(&self, application: &ApplicationName) -> Option<&Name> {
        self.bindings.get(application)
    }
}
