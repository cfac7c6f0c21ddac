//! Manages host configurations. `examples/host_config.rs` shows the use of these functions.

use super::Group;
use crate::partition::PartitionClient;
use crate::runtime::Handle;
use crate::{Error, Server};
use keyraft_client::domain::{
    self, HostConfigEdit, HostSettings, HostSettingsUpdate, ManagementChange, Name, Ports,
};
use keyraft_client::protocol::GroupSettings;
use keyraft_client::run_blocking;
use std::time::Duration;

impl Group {
    /// Creates a host configuration without servers. Only operators may manage host configurations.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn create_host_config(&self, name: &str, settings: HostSettings) -> Result<HostConfig, Error> {
        let name = parse_name(name)?;
        let config = domain::HostConfig { settings, ..domain::HostConfig::default() };
        self.manage(ManagementChange::CreateHostConfig { name: name.clone(), config })?;
        Ok(HostConfig { group: self.clone(), name })
    }

    /// The host configuration with this name.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn host_config(&self, name: &str) -> Result<HostConfig, Error> {
        let name = parse_name(name)?;
        self.settings()?.host_config(&name)?;
        Ok(HostConfig { group: self.clone(), name })
    }

    /// All host configurations, by name.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn host_configs(&self) -> Result<Vec<HostConfig>, Error> {
        Ok(self
            .settings()?
            .host_configs
            .into_keys()
            .map(|name| HostConfig { group: self.clone(), name })
            .collect())
    }

    /// Binds an application to no host configuration.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn unbind_client(&self, client: &str) -> Result<(), Error> {
        self.manage(ManagementChange::BindClient { client: parse_name(client)?, host_config: None })
    }

    fn settings(&self) -> Result<GroupSettings, Error> {
        Ok(run_blocking(self.0.objects()?.settings())?)
    }

    fn manage(&self, change: ManagementChange) -> Result<(), Error> {
        Ok(run_blocking(self.0.objects()?.manage(change))?)
    }
}

/// A host configuration: which servers its applications use, and in which order. This is a handle: each function asks the
/// group, and each change is one log entry.
#[derive(Clone, Debug)]
pub struct HostConfig {
    group: Group,
    name: Name,
}

impl Handle for HostConfig {
    fn client(&self) -> &PartitionClient {
        self.group.client()
    }
}

impl HostConfig {
    /// Its name.
    pub fn name(&self) -> String {
        self.name.to_string()
    }

    /// Its threshold, timeouts and limits.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn settings(&self) -> Result<HostSettings, Error> {
        Ok(self.read()?.settings)
    }

    /// Its parts that have no effect, such as empty clusters.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn warnings(&self) -> Result<Vec<String>, Error> {
        Ok(self.read()?.warnings().iter().map(ToString::to_string).collect())
    }

    /// Changes several settings at once.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn set(&self, update: HostSettingsUpdate) -> Result<(), Error> {
        self.edit(HostConfigEdit::Set(update))
    }

    /// Sets whether the first available server without a cluster serves, or all of them share the calls.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn set_enable_failover(&self, enable: bool) -> Result<(), Error> {
        self.set(HostSettingsUpdate { enable_failover: Some(enable), ..HostSettingsUpdate::default() })
    }

    /// Sets the share of a cluster's servers that must be available.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn set_failover_threshold(&self, percent: u8) -> Result<(), Error> {
        self.set(HostSettingsUpdate { failover_threshold: Some(percent), ..HostSettingsUpdate::default() })
    }

    /// Sets how long a server may be silent. It must be below the deadline.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn set_request_timeout(&self, timeout: Duration) -> Result<(), Error> {
        self.set(HostSettingsUpdate { request_timeout: Some(timeout), ..HostSettingsUpdate::default() })
    }

    /// Its servers without a cluster, in order of preference.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn servers(&self) -> Result<Vec<Server>, Error> {
        let group = self.group.settings()?;
        group.host_config(&self.name)?.servers.iter().map(|server| Server::new(server, &group)).collect()
    }

    /// Adds an address to the servers without a cluster: a load balancer, a translated or a virtual address.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn add_server(&self, host: &str, ports: Ports) -> Result<(), Error> {
        let server = domain::Server::Address { host: host.into(), ports };
        self.edit(HostConfigEdit::AddServer { cluster: None, server })
    }

    /// Adds the member with this name or id to the servers without a cluster.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn add_member(&self, member: &str) -> Result<(), Error> {
        let server = domain::Server::Member(self.group.settings()?.find_member(member)?);
        self.edit(HostConfigEdit::AddServer { cluster: None, server })
    }

    /// Removes one of [`Self::servers`].
    ///
    /// # Errors
    /// See [`Error`].
    pub fn remove_server(&self, server: Server) -> Result<(), Error> {
        self.edit(HostConfigEdit::RemoveServer { cluster: None, server: server.stored })
    }

    /// Removes all servers without a cluster.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn remove_all_servers(&self) -> Result<(), Error> {
        self.edit(HostConfigEdit::RemoveServers)
    }

    /// Its clusters, in the order of failover.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn clusters(&self) -> Result<Vec<Cluster>, Error> {
        Ok(self
            .read()?
            .clusters
            .into_iter()
            .map(|cluster| Cluster { config: self.clone(), name: cluster.name })
            .collect())
    }

    /// Adds an empty cluster at the end, or returns the one that has this name.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn add_cluster(&self, name: &str) -> Result<Cluster, Error> {
        let name = parse_name(name)?;
        self.edit(HostConfigEdit::AddCluster(name.clone()))?;
        Ok(Cluster { config: self.clone(), name })
    }

    /// Removes all clusters with their servers.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn remove_all_clusters(&self) -> Result<(), Error> {
        self.edit(HostConfigEdit::RemoveClusters)
    }

    /// Binds an application with a certificate to it.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn bind_client(&self, client: &str) -> Result<(), Error> {
        self.group.manage(ManagementChange::BindClient {
            client: parse_name(client)?,
            host_config: Some(self.name.clone()),
        })
    }

    /// Deletes it. Refused while an application is bound to it.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn delete(self) -> Result<(), Error> {
        self.group.manage(ManagementChange::DeleteHostConfig(self.name))
    }

    fn read(&self) -> Result<domain::HostConfig, Error> {
        Ok(self.group.settings()?.host_config(&self.name)?.clone())
    }

    fn edit(&self, edit: HostConfigEdit) -> Result<(), Error> {
        self.group.manage(ManagementChange::EditHostConfig { name: self.name.clone(), edit })
    }
}

/// A cluster of a host configuration: servers that are used together, usually those of one site.
#[derive(Clone, Debug)]
pub struct Cluster {
    config: HostConfig,
    name: Name,
}

impl Handle for Cluster {
    fn client(&self) -> &PartitionClient {
        self.config.client()
    }
}

impl Cluster {
    /// Its name.
    pub fn name(&self) -> String {
        self.name.to_string()
    }

    /// Its servers.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn servers(&self) -> Result<Vec<Server>, Error> {
        let (group, config) = (self.config.group.settings()?, &self.config.name);
        let cluster = group.host_config(config)?.cluster(&self.name).ok_or_else(|| {
            Error::NotFound(format!("the host configuration '{config}' has no cluster '{}'", self.name))
        })?;
        cluster.servers.iter().map(|server| Server::new(server, &group)).collect()
    }

    /// Adds an address to this cluster: a load balancer, a translated or a virtual address.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn add_server(&self, host: &str, ports: Ports) -> Result<(), Error> {
        let server = domain::Server::Address { host: host.into(), ports };
        self.config.edit(HostConfigEdit::AddServer { cluster: Some(self.name.clone()), server })
    }

    /// Adds the member with this name or id to this cluster.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn add_member(&self, member: &str) -> Result<(), Error> {
        let server = domain::Server::Member(self.config.group.settings()?.find_member(member)?);
        self.config.edit(HostConfigEdit::AddServer { cluster: Some(self.name.clone()), server })
    }

    /// Removes one of [`Self::servers`].
    ///
    /// # Errors
    /// See [`Error`].
    pub fn remove_server(&self, server: Server) -> Result<(), Error> {
        self.config
            .edit(HostConfigEdit::RemoveServer { cluster: Some(self.name.clone()), server: server.stored })
    }

    /// Moves it within the order of failover. The first position is 1.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn move_to(&self, position: usize) -> Result<(), Error> {
        self.config.edit(HostConfigEdit::MoveCluster { cluster: self.name.clone(), position })
    }

    /// Removes it with its servers.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn remove(self) -> Result<(), Error> {
        self.config.edit(HostConfigEdit::RemoveCluster(self.name))
    }
}

pub(super) fn parse_name(text: &str) -> Result<Name, Error> {
    text.parse().map_err(|why| Error::Refused(format!("'{text}' is not valid: {why}")))
}
