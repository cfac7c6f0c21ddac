//! The async interface to host configurations.

use crate::runtime::call;
use crate::{Error, Group, HostSettings, HostSettingsUpdate, Ports, Server, blocking};
use std::time::Duration;

impl Group {
    /// Creates a host configuration without servers. See [`blocking::Group::create_host_config`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// let web = group.create_host_config("web", HostSettings::default()).await?;
    /// assert!(web.servers().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn create_host_config(
        &self,
        name: impl Into<String>,
        settings: HostSettings,
    ) -> Result<HostConfig, Error> {
        let name = name.into();
        call(self.blocking(), move |group| group.create_host_config(&name, settings)).await.map(HostConfig)
    }

    /// The host configuration with this name. See [`blocking::Group::host_config`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # group.create_host_config("web", HostSettings::default()).await?;
    /// assert_eq!(group.host_config("web").await?.name(), "web");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn host_config(&self, name: impl Into<String>) -> Result<HostConfig, Error> {
        let name = name.into();
        call(self.blocking(), move |group| group.host_config(&name)).await.map(HostConfig)
    }

    /// All host configurations, by name. See [`blocking::Group::host_configs`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # group.create_host_config("web", HostSettings::default()).await?;
    /// assert_eq!(group.host_configs().await?[0].name(), "web");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn host_configs(&self) -> Result<Vec<HostConfig>, Error> {
        Ok(call(self.blocking(), move |group| group.host_configs())
            .await?
            .into_iter()
            .map(HostConfig)
            .collect())
    }

    /// Binds an application to no host configuration. See [`blocking::Group::unbind_client`].
    ///
    /// ```
    /// # use keyraft::{ClientRole, HostSettings};
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// # group.blocking().admin().add_client("shop", "default", ClientRole::User)?;
    /// web.bind_client("shop").await?;
    /// group.unbind_client("shop").await?;
    /// web.delete().await?; // no application is bound to it
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn unbind_client(&self, client: impl Into<String>) -> Result<(), Error> {
        let client = client.into();
        call(self.blocking(), move |group| group.unbind_client(&client)).await
    }
}

/// A host configuration: which servers its applications use, and in which order.
#[derive(Clone, Debug)]
pub struct HostConfig(blocking::HostConfig);

impl HostConfig {
    /// Its name.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// let web = group.create_host_config("web", HostSettings::default()).await?;
    /// assert_eq!(web.name(), "web");
    /// # Ok(()) });
    /// ```
    pub fn name(&self) -> String {
        self.0.name()
    }

    /// Its threshold, timeouts and limits. See [`blocking::HostConfig::settings`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// assert_eq!(web.settings().await?.failover_threshold, 60);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn settings(&self) -> Result<HostSettings, Error> {
        call(&self.0, move |config| config.settings()).await
    }

    /// Its parts that have no effect, such as empty clusters. See [`blocking::HostConfig::warnings`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// assert!(web.warnings().await?[0].contains("no server"));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn warnings(&self) -> Result<Vec<String>, Error> {
        call(&self.0, move |config| config.warnings()).await
    }

    /// Changes several settings at once. See [`blocking::HostConfig::set`].
    ///
    /// ```
    /// # use keyraft::{HostSettings, HostSettingsUpdate};
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// web.set(HostSettingsUpdate { description: Some("the shop".into()), ..Default::default() }).await?;
    /// assert_eq!(web.settings().await?.description, "the shop");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set(&self, update: HostSettingsUpdate) -> Result<(), Error> {
        call(&self.0, move |config| config.set(update)).await
    }

    /// Sets whether the first available server without a cluster serves, or all of them share the calls.
    /// See [`blocking::HostConfig::set_enable_failover`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// web.set_enable_failover(false).await?;
    /// assert!(!web.settings().await?.enable_failover);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_enable_failover(&self, enable: bool) -> Result<(), Error> {
        call(&self.0, move |config| config.set_enable_failover(enable)).await
    }

    /// Sets the share of a cluster's servers that must be available.
    /// See [`blocking::HostConfig::set_failover_threshold`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// web.set_failover_threshold(50).await?;
    /// assert_eq!(web.settings().await?.failover_threshold, 50);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_failover_threshold(&self, percent: u8) -> Result<(), Error> {
        call(&self.0, move |config| config.set_failover_threshold(percent)).await
    }

    /// Sets how long a server may be silent. See [`blocking::HostConfig::set_request_timeout`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # use std::time::Duration;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// web.set_request_timeout(Duration::from_secs(3)).await?;
    /// assert_eq!(web.settings().await?.request_timeout.as_secs(), 3);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_request_timeout(&self, timeout: Duration) -> Result<(), Error> {
        call(&self.0, move |config| config.set_request_timeout(timeout)).await
    }

    /// Its servers without a cluster, in order of preference. See [`blocking::HostConfig::servers`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// web.add_member("a").await?;
    /// assert_eq!(web.servers().await?.len(), 1);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn servers(&self) -> Result<Vec<Server>, Error> {
        call(&self.0, move |config| config.servers()).await
    }

    /// Adds an address to the servers without a cluster: a load balancer, a translated or a virtual address.
    /// See [`blocking::HostConfig::add_server`].
    ///
    /// ```
    /// # use keyraft::{HostSettings, Ports};
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// web.add_server("192.0.2.1", Ports::single(7400)).await?;
    /// assert_eq!(web.servers().await?[0].address(), "192.0.2.1");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn add_server(&self, host: impl Into<String>, ports: Ports) -> Result<(), Error> {
        let host = host.into();
        call(&self.0, move |config| config.add_server(&host, ports)).await
    }

    /// Adds the member with this name or id to the servers without a cluster.
    /// See [`blocking::HostConfig::add_member`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// web.add_member("a").await?;
    /// assert_eq!(web.servers().await?[0].member(), Some("a"));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn add_member(&self, member: impl Into<String>) -> Result<(), Error> {
        let member = member.into();
        call(&self.0, move |config| config.add_member(&member)).await
    }

    /// Removes one of [`Self::servers`]. See [`blocking::HostConfig::remove_server`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// # web.add_member("a").await?;
    /// web.remove_server(web.servers().await?.remove(0)).await?;
    /// assert!(web.servers().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn remove_server(&self, server: Server) -> Result<(), Error> {
        call(&self.0, move |config| config.remove_server(server)).await
    }

    /// Removes all servers without a cluster. See [`blocking::HostConfig::remove_all_servers`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// # web.add_member("a").await?;
    /// web.remove_all_servers().await?;
    /// assert!(web.servers().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn remove_all_servers(&self) -> Result<(), Error> {
        call(&self.0, move |config| config.remove_all_servers()).await
    }

    /// Its clusters, in the order of failover. See [`blocking::HostConfig::clusters`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// web.add_cluster("paris").await?;
    /// web.add_cluster("berlin").await?;
    /// assert_eq!(web.clusters().await?[0].name(), "paris");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn clusters(&self) -> Result<Vec<Cluster>, Error> {
        Ok(call(&self.0, move |config| config.clusters()).await?.into_iter().map(Cluster).collect())
    }

    /// Adds an empty cluster at the end, or returns the one that has this name.
    /// See [`blocking::HostConfig::add_cluster`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// web.add_cluster("paris").await?.add_member("a").await?;
    /// assert_eq!(web.clusters().await?.len(), 1);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn add_cluster(&self, name: impl Into<String>) -> Result<Cluster, Error> {
        let name = name.into();
        call(&self.0, move |config| config.add_cluster(&name)).await.map(Cluster)
    }

    /// Removes all clusters with their servers. See [`blocking::HostConfig::remove_all_clusters`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// # web.add_cluster("paris").await?;
    /// web.remove_all_clusters().await?;
    /// assert!(web.clusters().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn remove_all_clusters(&self) -> Result<(), Error> {
        call(&self.0, move |config| config.remove_all_clusters()).await
    }

    /// Binds an application with a certificate to it. See [`blocking::HostConfig::bind_client`].
    ///
    /// ```
    /// # use keyraft::{ClientRole, HostSettings};
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// # group.blocking().admin().add_client("shop", "default", ClientRole::User)?;
    /// web.bind_client("shop").await?;
    /// assert!(web.delete().await.is_err()); // it is in use
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn bind_client(&self, client: impl Into<String>) -> Result<(), Error> {
        let client = client.into();
        call(&self.0, move |config| config.bind_client(&client)).await
    }

    /// Deletes it. See [`blocking::HostConfig::delete`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// web.delete().await?;
    /// assert!(group.host_configs().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete(self) -> Result<(), Error> {
        call(&self.0, blocking::HostConfig::delete).await
    }
}

/// A cluster of a host configuration: servers that are used together, usually those of one site.
#[derive(Clone, Debug)]
pub struct Cluster(blocking::Cluster);

impl Cluster {
    /// Its name.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// assert_eq!(web.add_cluster("paris").await?.name(), "paris");
    /// # Ok(()) });
    /// ```
    pub fn name(&self) -> String {
        self.0.name()
    }

    /// Its servers. See [`blocking::Cluster::servers`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// let paris = web.add_cluster("paris").await?;
    /// assert!(paris.servers().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn servers(&self) -> Result<Vec<Server>, Error> {
        call(&self.0, move |cluster| cluster.servers()).await
    }

    /// Adds an address to this cluster: a load balancer, a translated or a virtual address.
    /// See [`blocking::Cluster::add_server`].
    ///
    /// ```
    /// # use keyraft::{HostSettings, Ports};
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// # let paris = web.add_cluster("paris").await?;
    /// paris.add_server("192.0.2.1", Ports::single(7400)).await?;
    /// assert_eq!(paris.servers().await?[0].address(), "192.0.2.1");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn add_server(&self, host: impl Into<String>, ports: Ports) -> Result<(), Error> {
        let host = host.into();
        call(&self.0, move |cluster| cluster.add_server(&host, ports)).await
    }

    /// Adds the member with this name or id to this cluster. See [`blocking::Cluster::add_member`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// # let paris = web.add_cluster("paris").await?;
    /// paris.add_member("a").await?;
    /// assert_eq!(paris.servers().await?[0].member(), Some("a"));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn add_member(&self, member: impl Into<String>) -> Result<(), Error> {
        let member = member.into();
        call(&self.0, move |cluster| cluster.add_member(&member)).await
    }

    /// Removes one of [`Self::servers`]. See [`blocking::Cluster::remove_server`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// # let paris = web.add_cluster("paris").await?;
    /// # paris.add_member("a").await?;
    /// paris.remove_server(paris.servers().await?.remove(0)).await?;
    /// assert!(paris.servers().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn remove_server(&self, server: Server) -> Result<(), Error> {
        call(&self.0, move |cluster| cluster.remove_server(server)).await
    }

    /// Moves it within the order of failover. See [`blocking::Cluster::move_to`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// web.add_cluster("paris").await?;
    /// web.add_cluster("berlin").await?.move_to(1).await?;
    /// assert_eq!(web.clusters().await?[0].name(), "berlin");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn move_to(&self, position: usize) -> Result<(), Error> {
        call(&self.0, move |cluster| cluster.move_to(position)).await
    }

    /// Removes it with its servers. See [`blocking::Cluster::remove`].
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::run(async |group| {
    /// # let web = group.create_host_config("web", HostSettings::default()).await?;
    /// # let paris = web.add_cluster("paris").await?;
    /// paris.remove().await?;
    /// assert!(web.clusters().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn remove(self) -> Result<(), Error> {
        call(&self.0, blocking::Cluster::remove).await
    }
}
