//! Changes to a host configuration. The order of fields and variants is the log format.

use crate::domain::host_config::{Cluster, HostConfig, HostSettings, PoolSize, Server};
use crate::domain::host_config_check::HostConfigError;
use crate::domain::name::Name;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// One change. It names only what differs, so that two operators do not overwrite each other's changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostConfigEdit {
    /// Changes some settings.
    Set(HostSettingsUpdate),
    /// Adds an empty cluster at the end, unless it exists.
    AddCluster(Name),
    /// Changes the order of the clusters.
    MoveCluster {
        /// The cluster.
        cluster: Name,
        /// Its new position. The first one is 1.
        position: usize,
    },
    /// Removes a cluster with its servers.
    RemoveCluster(Name),
    /// Adds a server at the end of a list, unless it is in that list.
    AddServer {
        /// Its cluster, if it has one.
        cluster: Option<Name>,
        /// The server.
        server: Server,
    },
    /// Removes a server.
    RemoveServer {
        /// Its cluster, if it has one.
        cluster: Option<Name>,
        /// The server.
        server: Server,
    },
    /// Removes all clusters with their servers.
    RemoveClusters,
    /// Removes all servers without a cluster.
    RemoveServers,
}

/// New values for some of the [`HostSettings`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSettingsUpdate {
    /// See [`HostSettings::description`].
    pub description: Option<String>,
    /// See [`HostSettings::failover_threshold`].
    pub failover_threshold: Option<u8>,
    /// See [`HostSettings::enable_failover`].
    pub enable_failover: Option<bool>,
    /// See [`HostSettings::request_timeout`].
    pub request_timeout: Option<Duration>,
    /// See [`HostSettings::deadline`].
    pub deadline: Option<Duration>,
    /// See [`HostSettings::failback_delay`].
    pub failback_delay: Option<Duration>,
    /// See [`PoolSize::max`].
    pub connections_max: Option<u16>,
    /// See [`PoolSize::min`].
    pub connections_min: Option<u16>,
    /// See [`PoolSize::step`].
    pub connections_step: Option<u16>,
}

impl HostSettingsUpdate {
    /// The settings with these values.
    pub fn applied_to(self, old: HostSettings) -> HostSettings {
        HostSettings {
            description: self.description.unwrap_or(old.description),
            failover_threshold: self.failover_threshold.unwrap_or(old.failover_threshold),
            enable_failover: self.enable_failover.unwrap_or(old.enable_failover),
            request_timeout: self.request_timeout.unwrap_or(old.request_timeout),
            deadline: self.deadline.unwrap_or(old.deadline),
            failback_delay: self.failback_delay.unwrap_or(old.failback_delay),
            connections: PoolSize {
                max: self.connections_max.unwrap_or(old.connections.max),
                min: self.connections_min.unwrap_or(old.connections.min),
                step: self.connections_step.unwrap_or(old.connections.step),
            },
        }
    }
}

impl HostConfig {
    /// The configuration after a change. It still has to pass [`HostConfig::check`].
    ///
    /// # Errors
    /// The change names a cluster, a server or a position that does not exist.
    pub fn edited(mut self, edit: HostConfigEdit) -> Result<Self, HostConfigError> {
        match edit {
            HostConfigEdit::Set(update) => self.settings = update.applied_to(self.settings),
            HostConfigEdit::AddCluster(name) if self.cluster(&name).is_some() => {}
            HostConfigEdit::AddCluster(name) => self.clusters.push(Cluster { name, servers: Vec::new() }),
            HostConfigEdit::MoveCluster { cluster, position } => {
                let index = self.cluster_index(cluster)?;
                if !(1..=self.clusters.len()).contains(&position) {
                    return Err(HostConfigError::Position(self.clusters.len()));
                }
                let moved = self.clusters.remove(index);
                self.clusters.insert(position - 1, moved);
            }
            HostConfigEdit::RemoveCluster(cluster) => {
                self.clusters.remove(self.cluster_index(cluster)?);
            }
            HostConfigEdit::AddServer { cluster, server } => {
                let servers = self.servers_mut(cluster)?;
                if !servers.contains(&server) {
                    servers.push(server);
                }
            }
            HostConfigEdit::RemoveServer { cluster, server } => {
                let servers = self.servers_mut(cluster)?;
                let index = servers.iter().position(|listed| *listed == server);
                servers.remove(index.ok_or(HostConfigError::NoSuchServer)?);
            }
            HostConfigEdit::RemoveClusters => self.clusters.clear(),
            HostConfigEdit::RemoveServers => self.servers.clear(),
        }
        Ok(self)
    }

    fn cluster_index(&self, name: Name) -> Result<usize, HostConfigError> {
        self.clusters
            .iter()
            .position(|cluster| cluster.name == name)
            .ok_or(HostConfigError::NoSuchCluster(name))
    }

    fn servers_mut(&mut self, cluster: Option<Name>) -> Result<&mut Vec<Server>, HostConfigError> {
        let Some(cluster) = cluster else { return Ok(&mut self.servers) };
        let index = self.cluster_index(cluster)?;
        Ok(&mut self.clusters[index].servers)
    }
}
