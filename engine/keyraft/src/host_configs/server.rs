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
