//! The clusters of a host configuration.

use super::host_config::{HostConfig, Server, settings};
use crate::calls::{Call, Handle, PartitionClient};
use crate::error::{Error, parse_name};
use keyraft_client::domain::{self, HostConfigEdit, Name, Ports};
use keyraft_macros::interface;
use std::sync::Arc;

/// # Clusters
#[interface]
impl HostConfig {
    /// Its clusters, in the order of failover.
    pub async fn clusters(&self, call: &Call) -> Result<Vec<Cluster>, Error> {
        Ok(self
            .read(call)
            .await?
            .clusters
            .into_iter()
            .map(|cluster| Cluster { config: self.clone(), name: cluster.name })
            .collect())
    }

    /// Adds an empty cluster at the end, or returns the one that has this name.
    pub async fn add_cluster(&self, call: &Call, name: &str) -> Result<Cluster, Error> {
        let name = parse_name(name)?;
        self.edit(call, HostConfigEdit::AddCluster(name.clone())).await?;
        Ok(Cluster { config: self.clone(), name })
    }

    /// Removes all clusters with their servers.
    pub async fn remove_all_clusters(&self, call: &Call) -> Result<(), Error> {
        self.edit(call, HostConfigEdit::RemoveClusters).await
    }
}

/// A cluster of a host configuration: servers that are used together, usually those of one site.
///
/// ```
/// # doc_group::run(async |group| {
/// # let web = group.create_host_config("web", keyraft::HostSettings::default()).await?;
/// let (paris, berlin) = (web.add_cluster("paris").await?, web.add_cluster("berlin").await?);
/// paris.add_member("a").await?;
/// berlin.add_server("192.0.2.1", keyraft::Ports::single(7400)).await?;
/// berlin.move_to(1).await?;
/// assert_eq!(web.clusters().await?[0].name(), "berlin");
/// assert_eq!(berlin.servers().await?[0].address(), "192.0.2.1");
///
/// paris.remove_server(paris.servers().await?.remove(0)).await?;
/// assert!(paris.servers().await?.is_empty());
/// paris.remove().await?;
/// assert_eq!(web.clusters().await?.len(), 1);
/// web.remove_all_clusters().await?;
/// assert!(web.clusters().await?.is_empty());
/// # Ok(()) });
/// ```
#[interface]
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    config: HostConfig,
    name: Name,
}

impl Handle for Cluster {
    fn client(&self) -> &Arc<PartitionClient> {
        self.config.client()
    }
}

#[interface]
impl Cluster {
    /// Its name.
    pub fn name(&self) -> String {
        self.name.to_string()
    }

    /// Its servers.
    pub async fn servers(&self, call: &Call) -> Result<Vec<Server>, Error> {
        let (group, config) = (settings(call).await?, &self.config.name);
        let cluster = group.host_config(config)?.cluster(&self.name).ok_or_else(|| {
            Error::NotFound(format!("the host configuration '{config}' has no cluster '{}'", self.name))
        })?;
        cluster.servers.iter().map(|server| Server::new(server, &group)).collect()
    }

    /// Adds an address to this cluster: a load balancer, a translated or a virtual address.
    pub async fn add_server(&self, call: &Call, host: &str, ports: Ports) -> Result<(), Error> {
        let server = domain::Server::Address { host: host.into(), ports };
        self.config.edit(call, HostConfigEdit::AddServer { cluster: Some(self.name.clone()), server }).await
    }

    /// Adds the member with this name or id to this cluster.
    pub async fn add_member(&self, call: &Call, member: &str) -> Result<(), Error> {
        let server = domain::Server::Member(settings(call).await?.find_member(member)?);
        self.config.edit(call, HostConfigEdit::AddServer { cluster: Some(self.name.clone()), server }).await
    }

    /// Removes one of [`Self::servers`].
    pub async fn remove_server(&self, call: &Call, server: Server) -> Result<(), Error> {
        self.config
            .edit(
                call,
                HostConfigEdit::RemoveServer { cluster: Some(self.name.clone()), server: server.stored },
            )
            .await
    }

    /// Moves it within the order of failover. The first position is 1.
    pub async fn move_to(&self, call: &Call, position: usize) -> Result<(), Error> {
        self.config.edit(call, HostConfigEdit::MoveCluster { cluster: self.name.clone(), position }).await
    }

    /// Removes it with its servers.
    pub async fn remove(self, call: &Call) -> Result<(), Error> {
        self.config.edit(call, HostConfigEdit::RemoveCluster(self.name)).await
    }
}
