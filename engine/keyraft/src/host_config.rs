//! The async interface to host configurations.

use crate::runtime::call;
use crate::{Error, Group, HostSettings, HostSettingsUpdate, Ports, Server, blocking};
use std::time::Duration;

impl Group {
    /// See [`blocking::Group::create_host_config`].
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

    /// See [`blocking::Group::host_config`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn host_config(&self, name: impl Into<String>) -> Result<HostConfig, Error> {
        let name = name.into();
        call(self.blocking(), move |group| group.host_config(&name)).await.map(HostConfig)
    }

    /// See [`blocking::Group::host_configs`].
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

    /// See [`blocking::Group::unbind_client`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn unbind_client(&self, client: impl Into<String>) -> Result<(), Error> {
        let client = client.into();
        call(self.blocking(), move |group| group.unbind_client(&client)).await
    }
}

/// A host configuration: which servers its applications use, and in which order.
///
/// ```no_run
/// # async fn example(group: &keyraft::Group) -> Result<(), keyraft::Error> {
/// let web = group.create_host_config("web", keyraft::HostSettings::default()).await?;
/// web.add_cluster("paris").await?.add_member("m1").await?;
/// web.add_cluster("berlin").await?.add_member("m2").await?;
/// web.bind_client("shop").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct HostConfig(blocking::HostConfig);

impl HostConfig {
    /// Its name.
    pub fn name(&self) -> String {
        self.0.name()
    }

    /// See [`blocking::HostConfig::settings`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn settings(&self) -> Result<HostSettings, Error> {
        call(&self.0, move |config| config.settings()).await
    }

    /// See [`blocking::HostConfig::warnings`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn warnings(&self) -> Result<Vec<String>, Error> {
        call(&self.0, move |config| config.warnings()).await
    }

    /// See [`blocking::HostConfig::set`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set(&self, update: HostSettingsUpdate) -> Result<(), Error> {
        call(&self.0, move |config| config.set(update)).await
    }

    /// See [`blocking::HostConfig::set_enable_failover`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_enable_failover(&self, enable: bool) -> Result<(), Error> {
        call(&self.0, move |config| config.set_enable_failover(enable)).await
    }

    /// See [`blocking::HostConfig::set_failover_threshold`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_failover_threshold(&self, percent: u8) -> Result<(), Error> {
        call(&self.0, move |config| config.set_failover_threshold(percent)).await
    }

    /// See [`blocking::HostConfig::set_request_timeout`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_request_timeout(&self, timeout: Duration) -> Result<(), Error> {
        call(&self.0, move |config| config.set_request_timeout(timeout)).await
    }

    /// See [`blocking::HostConfig::servers`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn servers(&self) -> Result<Vec<Server>, Error> {
        call(&self.0, move |config| config.servers()).await
    }

    /// See [`blocking::HostConfig::add_server`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn add_server(&self, host: impl Into<String>, ports: Ports) -> Result<(), Error> {
        let host = host.into();
        call(&self.0, move |config| config.add_server(&host, ports)).await
    }

    /// See [`blocking::HostConfig::add_member`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn add_member(&self, member: impl Into<String>) -> Result<(), Error> {
        let member = member.into();
        call(&self.0, move |config| config.add_member(&member)).await
    }

    /// See [`blocking::HostConfig::remove_server`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn remove_server(&self, server: Server) -> Result<(), Error> {
        call(&self.0, move |config| config.remove_server(server)).await
    }

    /// See [`blocking::HostConfig::remove_all_servers`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn remove_all_servers(&self) -> Result<(), Error> {
        call(&self.0, move |config| config.remove_all_servers()).await
    }

    /// See [`blocking::HostConfig::clusters`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn clusters(&self) -> Result<Vec<Cluster>, Error> {
        Ok(call(&self.0, move |config| config.clusters()).await?.into_iter().map(Cluster).collect())
    }

    /// See [`blocking::HostConfig::add_cluster`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn add_cluster(&self, name: impl Into<String>) -> Result<Cluster, Error> {
        let name = name.into();
        call(&self.0, move |config| config.add_cluster(&name)).await.map(Cluster)
    }

    /// See [`blocking::HostConfig::remove_all_clusters`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn remove_all_clusters(&self) -> Result<(), Error> {
        call(&self.0, move |config| config.remove_all_clusters()).await
    }

    /// See [`blocking::HostConfig::bind_client`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn bind_client(&self, client: impl Into<String>) -> Result<(), Error> {
        let client = client.into();
        call(&self.0, move |config| config.bind_client(&client)).await
    }

    /// See [`blocking::HostConfig::delete`].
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
    pub fn name(&self) -> String {
        self.0.name()
    }

    /// See [`blocking::Cluster::servers`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn servers(&self) -> Result<Vec<Server>, Error> {
        call(&self.0, move |cluster| cluster.servers()).await
    }

    /// See [`blocking::Cluster::add_server`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn add_server(&self, host: impl Into<String>, ports: Ports) -> Result<(), Error> {
        let host = host.into();
        call(&self.0, move |cluster| cluster.add_server(&host, ports)).await
    }

    /// See [`blocking::Cluster::add_member`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn add_member(&self, member: impl Into<String>) -> Result<(), Error> {
        let member = member.into();
        call(&self.0, move |cluster| cluster.add_member(&member)).await
    }

    /// See [`blocking::Cluster::remove_server`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn remove_server(&self, server: Server) -> Result<(), Error> {
        call(&self.0, move |cluster| cluster.remove_server(server)).await
    }

    /// See [`blocking::Cluster::move_to`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn move_to(&self, position: usize) -> Result<(), Error> {
        call(&self.0, move |cluster| cluster.move_to(position)).await
    }

    /// See [`blocking::Cluster::remove`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn remove(self) -> Result<(), Error> {
        call(&self.0, blocking::Cluster::remove).await
    }
}
