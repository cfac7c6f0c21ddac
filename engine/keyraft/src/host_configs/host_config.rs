//! Creates host configurations, and changes their settings and servers.

use std::sync::Arc;
use std::time::Duration;

use keyraft_client::domain::{
    self, HostConfigEdit, HostSettings, HostSettingsUpdate, ManagementChange, Name, Ports,
};
use keyraft_client::protocol::GroupSettings;
use keyraft_macros::interface;

use crate::calls::{Call, Handle, PartitionClient};
use crate::error::{Error, parse_name};
use crate::group::Group;

/// # Host configurations
#[interface]
impl Group {
    /// Creates a host configuration without servers. Only operators may manage host configurations.
    pub async fn create_host_config(
        &self,
        call: &Call,
        name: &str,
        settings: HostSettings,
    ) -> Result<HostConfig, Error> {
        let name = parse_name(name)?;
        let config = domain::HostConfig { settings, ..domain::HostConfig::default() };
        manage(call, ManagementChange::CreateHostConfig { name: name.clone(), config }).await?;
        Ok(HostConfig { group: self.clone(), name })
    }

    /// The host configuration with this name.
    pub async fn host_config(&self, call: &Call, name: &str) -> Result<HostConfig, Error> {
        let name = parse_name(name)?;
        settings(call).await?.host_config(&name)?;
        Ok(HostConfig { group: self.clone(), name })
    }

    /// All host configurations, by name.
    pub async fn host_configs(&self, call: &Call) -> Result<Vec<HostConfig>, Error> {
        Ok(settings(call)
            .await?
            .host_configs
            .into_keys()
            .map(|name| HostConfig { group: self.clone(), name })
            .collect())
    }

    /// Binds an application to no host configuration.
    pub async fn unbind_client(&self, call: &Call, client: &str) -> Result<(), Error> {
        manage(call, ManagementChange::BindClient { client: parse_name(client)?, host_config: None }).await
    }
}

/// A host configuration: which servers its applications use, and in which order. This is a handle: each function asks the
/// group, and each change is one log entry.
///
/// ```
/// # doc_group::run(async |group| {
/// # group.admin().add_client("shop", "default", keyraft::ClientRole::User).await?;
/// use keyraft::{HostSettings, HostSettingsUpdate, Ports};
///
/// let web = group.create_host_config("web", HostSettings::default()).await?;
/// assert!(web.warnings().await?[0].contains("no server"));
/// web.add_member("a").await?;
/// web.add_server("192.0.2.1", Ports::single(7400)).await?;
/// let [member, other] = <[_; 2]>::try_from(web.servers().await?).map_err(|_| "not two")?;
/// assert_eq!((member.member(), other.address(), other.ports().auth), (Some("a"), "192.0.2.1", 7400));
/// web.remove_server(other).await?;
/// assert_eq!(web.servers().await?, [member]);
///
/// web.set(HostSettingsUpdate { description: Some("the shop".into()), ..Default::default() }).await?;
/// web.set_enable_failover(false).await?;
/// web.set_failover_threshold(50).await?;
/// web.set_request_timeout(std::time::Duration::from_secs(3)).await?;
/// let set = group.host_config("web").await?.settings().await?;
/// assert!(set.description == "the shop" && !set.enable_failover);
/// assert_eq!((set.failover_threshold, set.request_timeout.as_secs()), (50, 3));
///
/// web.bind_client("shop").await?;
/// assert!(web.clone().delete().await.is_err(), "it is in use");
/// group.unbind_client("shop").await?;
/// web.remove_all_servers().await?;
/// assert!(web.servers().await?.is_empty());
/// web.delete().await?;
/// assert!(group.host_configs().await?.is_empty());
/// # Ok(()) });
/// ```
#[interface]
#[derive(Clone, Debug)]
pub(crate) struct HostConfig {
    group: Group,
    pub(super) name: Name,
}

impl Handle for HostConfig {
    fn client(&self) -> &Arc<PartitionClient> {
        self.group.client()
    }
}

#[interface]
impl HostConfig {
    /// Its name.
    pub fn name(&self) -> String {
        self.name.to_string()
    }

    /// Its threshold, timeouts and limits.
    pub async fn settings(&self, call: &Call) -> Result<HostSettings, Error> {
        Ok(self.read(call).await?.settings)
    }

    /// Its parts that have no effect, such as empty clusters.
    pub async fn warnings(&self, call: &Call) -> Result<Vec<String>, Error> {
        Ok(self.read(call).await?.warnings().iter().map(ToString::to_string).collect())
    }

    /// Changes several settings at once.
    pub async fn set(&self, call: &Call, update: HostSettingsUpdate) -> Result<(), Error> {
        self.edit(call, HostConfigEdit::Set(update)).await
    }

    /// Sets whether the first available server without a cluster serves, or all of them share the calls.
    pub async fn set_enable_failover(&self, call: &Call, enable: bool) -> Result<(), Error> {
        self.set(call, HostSettingsUpdate { enable_failover: Some(enable), ..HostSettingsUpdate::default() })
            .await
    }

    /// Sets the share of a cluster's servers that must be available.
    pub async fn set_failover_threshold(&self, call: &Call, percent: u8) -> Result<(), Error> {
        self.set(
            call,
            HostSettingsUpdate { failover_threshold: Some(percent), ..HostSettingsUpdate::default() },
        )
        .await
    }

    /// Sets how long a server may be silent. It must be below the deadline.
    pub async fn set_request_timeout(&self, call: &Call, timeout: Duration) -> Result<(), Error> {
        self.set(call, HostSettingsUpdate { request_timeout: Some(timeout), ..HostSettingsUpdate::default() })
            .await
    }

    /// Its servers without a cluster, in order of preference.
    pub async fn servers(&self, call: &Call) -> Result<Vec<Server>, Error> {
        let group = settings(call).await?;
        group.host_config(&self.name)?.servers.iter().map(|server| Server::new(server, &group)).collect()
    }

    /// Adds an address to the servers without a cluster: a load balancer, a translated or a virtual address.
    pub async fn add_server(&self, call: &Call, host: &str, ports: Ports) -> Result<(), Error> {
        let server = domain::Server::Address { host: host.into(), ports };
        self.edit(call, HostConfigEdit::AddServer { cluster: None, server }).await
    }

    /// Adds the member with this name or id to the servers without a cluster.
    pub async fn add_member(&self, call: &Call, member: &str) -> Result<(), Error> {
        let server = domain::Server::Member(settings(call).await?.find_member(member)?);
        self.edit(call, HostConfigEdit::AddServer { cluster: None, server }).await
    }

    /// Removes one of [`Self::servers`].
    pub async fn remove_server(&self, call: &Call, server: Server) -> Result<(), Error> {
        self.edit(call, HostConfigEdit::RemoveServer { cluster: None, server: server.stored }).await
    }

    /// Removes all servers without a cluster.
    pub async fn remove_all_servers(&self, call: &Call) -> Result<(), Error> {
        self.edit(call, HostConfigEdit::RemoveServers).await
    }

    /// Binds an application with a certificate to it.
    pub async fn bind_client(&self, call: &Call, client: &str) -> Result<(), Error> {
        manage(
            call,
            ManagementChange::BindClient {
                client: parse_name(client)?,
                host_config: Some(self.name.clone()),
            },
        )
        .await
    }

    /// Deletes it. Refused while an application is bound to it.
    pub async fn delete(self, call: &Call) -> Result<(), Error> {
        manage(call, ManagementChange::DeleteHostConfig(self.name)).await
    }

    pub(super) async fn read(&self, call: &Call) -> Result<domain::HostConfig, Error> {
        Ok(settings(call).await?.host_config(&self.name)?.clone())
    }

    pub(super) async fn edit(&self, call: &Call, edit: HostConfigEdit) -> Result<(), Error> {
        manage(call, ManagementChange::EditHostConfig { name: self.name.clone(), edit }).await
    }
}

pub(super) async fn settings(call: &Call) -> Result<GroupSettings, Error> {
    Ok(call.objects().await?.settings().await?)
}

async fn manage(call: &Call, change: ManagementChange) -> Result<(), Error> {
    Ok(call.objects().await?.manage(change).await?)
}

// The servers of host configurations.

/// A server of a host configuration: a member, or an address behind which any member may answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub(crate) stored: domain::Server,
    member: Option<String>,
    host: String,
    ports: Ports,
}

impl Server {
    /// Its host name or IP address. For a member, the one that it advertises.
    pub fn address(&self) -> &str {
        &self.host
    }

    /// Its ports. All three are equal if it has one.
    pub fn ports(&self) -> Ports {
        self.ports
    }

    /// Its name, if it is a member.
    pub fn member(&self) -> Option<&str> {
        self.member.as_deref()
    }

    pub(crate) fn new(stored: &domain::Server, group: &GroupSettings) -> Result<Self, Error> {
        let member = match stored {
            domain::Server::Member(member) => group.members.get(member),
            domain::Server::Address { .. } => None,
        };
        match member.map_or(Some(stored.clone()), |member| domain::Server::parse_address(&member.address)) {
            Some(domain::Server::Address { host, ports }) => Ok(Self {
                stored: stored.clone(),
                member: member.map(|member| member.name.clone()),
                host,
                ports,
            }),
            _ => Err(Error::Refused(format!("{stored} advertises no HOST:PORT: see 'keyraft member list'"))),
        }
    }
}
