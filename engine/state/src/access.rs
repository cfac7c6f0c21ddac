//! How applications and operators reach the group.

use super::shared;
use imbl::OrdMap;
use keyraft_core::domain::{ApplicationName, HostConfig, LogIndex, Name};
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
}

impl Access {
    /// The last entry that changed something that applications fetch.
    pub fn changed(&self) -> LogIndex {
        self.changed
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
