//! Manages host configurations. `examples/host_config.rs` shows the use of these functions.

use super::Group;
use crate::partition::PartitionClient;
use crate::requests::Call;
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
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// let web = group.create_host_config("web", HostSettings::default())?;
    /// assert!(web.servers()?.is_empty());
    /// # Ok(()) });
    /// ```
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
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # group.create_host_config("web", HostSettings::default())?;
    /// assert_eq!(group.host_config("web")?.name(), "web");
    /// # Ok(()) });
    /// ```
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
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # group.create_host_config("web", HostSettings::default())?;
    /// assert_eq!(group.host_configs()?[0].name(), "web");
    /// # Ok(()) });
    /// ```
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
    /// ```
    /// # use keyraft::{ClientRole, HostSettings};
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// # group.admin().add_client("shop", "default", ClientRole::User)?;
    /// web.bind_client("shop")?;
    /// group.unbind_client("shop")?;
    /// web.delete()?; // no application is bound to it
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn unbind_client(&self, client: &str) -> Result<(), Error> {
        self.manage(ManagementChange::BindClient { client: parse_name(client)?, host_config: None })
    }

    fn settings(&self) -> Result<GroupSettings, Error> {
        let _call = Call::begin();
        Ok(run_blocking(self.0.objects()?.settings())?)
    }

    fn manage(&self, change: ManagementChange) -> Result<(), Error> {
        let _call = Call::begin();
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
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// let web = group.create_host_config("web", HostSettings::default())?;
    /// assert_eq!(web.name(), "web");
    /// # Ok(()) });
    /// ```
    pub fn name(&self) -> String {
        self.name.to_string()
    }

    /// Its threshold, timeouts and limits.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// assert_eq!(web.settings()?.failover_threshold, 60);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn settings(&self) -> Result<HostSettings, Error> {
        Ok(self.read()?.settings)
    }

    /// Its parts that have no effect, such as empty clusters.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// assert!(web.warnings()?[0].contains("no server"));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn warnings(&self) -> Result<Vec<String>, Error> {
        Ok(self.read()?.warnings().iter().map(ToString::to_string).collect())
    }

    /// Changes several settings at once.
    ///
    /// ```
    /// # use keyraft::{HostSettings, HostSettingsUpdate};
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.set(HostSettingsUpdate { description: Some("the shop".into()), ..Default::default() })?;
    /// assert_eq!(web.settings()?.description, "the shop");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn set(&self, update: HostSettingsUpdate) -> Result<(), Error> {
        self.edit(HostConfigEdit::Set(update))
    }

    /// Sets whether the first available server without a cluster serves, or all of them share the calls.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.set_enable_failover(false)?;
    /// assert!(!web.settings()?.enable_failover);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn set_enable_failover(&self, enable: bool) -> Result<(), Error> {
        self.set(HostSettingsUpdate { enable_failover: Some(enable), ..HostSettingsUpdate::default() })
    }

    /// Sets the share of a cluster's servers that must be available.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.set_failover_threshold(50)?;
    /// assert_eq!(web.settings()?.failover_threshold, 50);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn set_failover_threshold(&self, percent: u8) -> Result<(), Error> {
        self.set(HostSettingsUpdate { failover_threshold: Some(percent), ..HostSettingsUpdate::default() })
    }

    /// Sets how long a server may be silent. It must be below the deadline.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # use std::time::Duration;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.set_request_timeout(Duration::from_secs(3))?;
    /// assert_eq!(web.settings()?.request_timeout.as_secs(), 3);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn set_request_timeout(&self, timeout: Duration) -> Result<(), Error> {
        self.set(HostSettingsUpdate { request_timeout: Some(timeout), ..HostSettingsUpdate::default() })
    }

    /// Its servers without a cluster, in order of preference.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.add_member("a")?;
    /// assert_eq!(web.servers()?.len(), 1);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn servers(&self) -> Result<Vec<Server>, Error> {
        let group = self.group.settings()?;
        group.host_config(&self.name)?.servers.iter().map(|server| Server::new(server, &group)).collect()
    }

    /// Adds an address to the servers without a cluster: a load balancer, a translated or a virtual address.
    ///
    /// ```
    /// # use keyraft::{HostSettings, Ports};
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.add_server("192.0.2.1", Ports::single(7400))?;
    /// assert_eq!(web.servers()?[0].address(), "192.0.2.1");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn add_server(&self, host: &str, ports: Ports) -> Result<(), Error> {
        let server = domain::Server::Address { host: host.into(), ports };
        self.edit(HostConfigEdit::AddServer { cluster: None, server })
    }

    /// Adds the member with this name or id to the servers without a cluster.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.add_member("a")?;
    /// assert_eq!(web.servers()?[0].member(), Some("a"));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn add_member(&self, member: &str) -> Result<(), Error> {
        let _call = Call::begin();
        let server = domain::Server::Member(self.group.settings()?.find_member(member)?);
        self.edit(HostConfigEdit::AddServer { cluster: None, server })
    }

    /// Removes one of [`Self::servers`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// # web.add_member("a")?;
    /// web.remove_server(web.servers()?.remove(0))?;
    /// assert!(web.servers()?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn remove_server(&self, server: Server) -> Result<(), Error> {
        self.edit(HostConfigEdit::RemoveServer { cluster: None, server: server.stored })
    }

    /// Removes all servers without a cluster.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// # web.add_member("a")?;
    /// web.remove_all_servers()?;
    /// assert!(web.servers()?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn remove_all_servers(&self) -> Result<(), Error> {
        self.edit(HostConfigEdit::RemoveServers)
    }

    /// Its clusters, in the order of failover.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.add_cluster("paris")?;
    /// web.add_cluster("berlin")?;
    /// assert_eq!(web.clusters()?[0].name(), "paris");
    /// # Ok(()) });
    /// ```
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
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.add_cluster("paris")?.add_member("a")?;
    /// assert_eq!(web.clusters()?.len(), 1);
    /// # Ok(()) });
    /// ```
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
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// # web.add_cluster("paris")?;
    /// web.remove_all_clusters()?;
    /// assert!(web.clusters()?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn remove_all_clusters(&self) -> Result<(), Error> {
        self.edit(HostConfigEdit::RemoveClusters)
    }

    /// Binds an application with a certificate to it.
    ///
    /// ```
    /// # use keyraft::{ClientRole, HostSettings};
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// # group.admin().add_client("shop", "default", ClientRole::User)?;
    /// web.bind_client("shop")?;
    /// assert!(web.delete().is_err()); // it is in use
    /// # Ok(()) });
    /// ```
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
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.delete()?;
    /// assert!(group.host_configs()?.is_empty());
    /// # Ok(()) });
    /// ```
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
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// assert_eq!(web.add_cluster("paris")?.name(), "paris");
    /// # Ok(()) });
    /// ```
    pub fn name(&self) -> String {
        self.name.to_string()
    }

    /// Its servers.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// let paris = web.add_cluster("paris")?;
    /// assert!(paris.servers()?.is_empty());
    /// # Ok(()) });
    /// ```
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
    /// ```
    /// # use keyraft::{HostSettings, Ports};
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// # let paris = web.add_cluster("paris")?;
    /// paris.add_server("192.0.2.1", Ports::single(7400))?;
    /// assert_eq!(paris.servers()?[0].address(), "192.0.2.1");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn add_server(&self, host: &str, ports: Ports) -> Result<(), Error> {
        let server = domain::Server::Address { host: host.into(), ports };
        self.config.edit(HostConfigEdit::AddServer { cluster: Some(self.name.clone()), server })
    }

    /// Adds the member with this name or id to this cluster.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// # let paris = web.add_cluster("paris")?;
    /// paris.add_member("a")?;
    /// assert_eq!(paris.servers()?[0].member(), Some("a"));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn add_member(&self, member: &str) -> Result<(), Error> {
        let _call = Call::begin();
        let server = domain::Server::Member(self.config.group.settings()?.find_member(member)?);
        self.config.edit(HostConfigEdit::AddServer { cluster: Some(self.name.clone()), server })
    }

    /// Removes one of [`Self::servers`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// # let paris = web.add_cluster("paris")?;
    /// # paris.add_member("a")?;
    /// paris.remove_server(paris.servers()?.remove(0))?;
    /// assert!(paris.servers()?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn remove_server(&self, server: Server) -> Result<(), Error> {
        self.config
            .edit(HostConfigEdit::RemoveServer { cluster: Some(self.name.clone()), server: server.stored })
    }

    /// Moves it within the order of failover. The first position is 1.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.add_cluster("paris")?;
    /// web.add_cluster("berlin")?.move_to(1)?;
    /// assert_eq!(web.clusters()?[0].name(), "berlin");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn move_to(&self, position: usize) -> Result<(), Error> {
        self.config.edit(HostConfigEdit::MoveCluster { cluster: self.name.clone(), position })
    }

    /// Removes it with its servers.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// # let paris = web.add_cluster("paris")?;
    /// paris.remove()?;
    /// assert!(web.clusters()?.is_empty());
    /// # Ok(()) });
    /// ```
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
