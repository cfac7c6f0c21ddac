//! The servers of host configurations.

use crate::Error;
use keyraft_client::domain::{self, Ports};
use keyraft_client::protocol::GroupSettings;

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
    ///
    /// ```
    /// # use keyraft::{HostSettings, Ports};
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.add_server("192.0.2.1", Ports::single(7400))?;
    /// assert_eq!(web.servers()?[0].address(), "192.0.2.1");
    /// # Ok(()) });
    /// ```
    pub fn address(&self) -> &str {
        &self.host
    }

    /// Its ports. All three are equal if it has one.
    ///
    /// ```
    /// # use keyraft::{HostSettings, Ports};
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.add_server("192.0.2.1", Ports::single(7400))?;
    /// assert_eq!(web.servers()?[0].ports().auth, 7400);
    /// # Ok(()) });
    /// ```
    pub fn ports(&self) -> Ports {
        self.ports
    }

    /// Its name, if it is a member.
    ///
    /// ```
    /// # use keyraft::HostSettings;
    /// # doc_group::blocking(|group| {
    /// # let web = group.create_host_config("web", HostSettings::default())?;
    /// web.add_member("a")?;
    /// assert_eq!(web.servers()?[0].member(), Some("a"));
    /// # Ok(()) });
    /// ```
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
