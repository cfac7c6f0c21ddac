//! Host configurations: which servers an application uses, in which order, and with which timeouts. The group
//! stores them, and applications fetch them. The order of fields and variants is the log format.

use crate::domain::ids::MemberId;
use crate::domain::name::Name;
use crate::limits;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The servers of an application, and how it uses them. If it names no server, the whole group serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostConfig {
    /// Its threshold, timeouts and limits.
    pub settings: HostSettings,
    /// Servers without a cluster, in order of preference. They are unused while a cluster has a server.
    pub servers: Vec<Server>,
    /// The clusters, in order of preference.
    pub clusters: Vec<Cluster>,
}

impl HostConfig {
    /// The cluster with this name.
    pub fn cluster(&self, name: &Name) -> Option<&Cluster> {
        self.clusters.iter().find(|cluster| cluster.name == *name)
    }

    /// The servers of all clusters.
    pub fn cluster_servers(&self) -> impl Iterator<Item = &Server> {
        self.clusters.iter().flat_map(|cluster| &cluster.servers)
    }

    /// The servers without a cluster, then those of the clusters.
    pub fn all_servers(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().chain(self.cluster_servers())
    }

    /// The same configuration with each member replaced by another one, or left out for None.
    #[must_use]
    pub fn map_members(&self, mut replace: impl FnMut(MemberId) -> Option<MemberId>) -> Self {
        let mut next = self.clone();
        let clusters = next.clusters.iter_mut().map(|cluster| &mut cluster.servers);
        for servers in clusters.chain([&mut next.servers]) {
            let replaced = servers.drain(..).filter_map(|server| match server {
                Server::Member(member) => replace(member).map(Server::Member),
                address @ Server::Address { .. } => Some(address),
            });
            *servers = replaced.collect();
        }
        next
    }
}

/// The settings of a host configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSettings {
    /// A text for people.
    pub description: String,
    /// The share of a cluster's servers that must be available, percent. One is always necessary.
    pub failover_threshold: u8,
    /// For servers without a cluster. If true, the first available one serves. If false, all share the calls.
    pub enable_failover: bool,
    /// How long a server may send nothing before the call moves to the next one.
    pub request_timeout: Duration,
    /// The total timeout of a call.
    pub deadline: Duration,
    /// How long an earlier cluster must have reached its threshold before it serves again.
    pub failback_delay: Duration,
    /// The connections of one process to one server.
    pub connections: PoolSize,
}

impl Default for HostSettings {
    fn default() -> Self {
        Self {
            description: String::new(),
            failover_threshold: 60,
            enable_failover: true,
            request_timeout: limits::ATTEMPT,
            deadline: limits::OVERALL,
            failback_delay: Duration::ZERO,
            connections: PoolSize { max: 20, min: 0, step: 1 },
        }
    }
}

/// The number of connections of one process to one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolSize {
    /// The maximum. Further calls wait for a connection.
    pub max: u16,
    /// The number that is opened at the first use of the server, and kept open while idle.
    pub min: u16,
    /// The number that is opened when all are in use.
    pub step: u16,
}

/// Servers that are used together, usually those of one site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Its name, unique in its host configuration.
    pub name: Name,
    /// Its servers.
    pub servers: Vec<Server>,
}

/// Where an application sends calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Server {
    /// A member, at the address that it advertises.
    Member(MemberId),
    /// A load balancer, a translated address or a virtual address, behind which any member may answer.
    Address {
        /// A host name, an IPv4 address, or an IPv6 address in brackets.
        host: String,
        /// Its ports.
        ports: Ports,
    },
}

impl Server {
    /// Reads `HOST:PORT` or `HOST:AZ,AUTH,ACCT`. [`HostConfig::check`] checks the values.
    pub fn parse_address(text: &str) -> Option<Self> {
        let (host, ports) = text.rsplit_once(':')?;
        let ports: Vec<u16> = ports.split(',').map(|port| port.parse().ok()).collect::<Option<_>>()?;
        let ports = match ports[..] {
            [port] => Ports::single(port),
            [az, auth, acct] => Ports { az, auth, acct },
            _ => return None,
        };
        Some(Self::Address { host: host.into(), ports })
    }
}

/// As on the command line.
impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(member) => member.fmt(f),
            Self::Address { host, ports } if *ports == Ports::single(ports.az) => {
                write!(f, "{host}:{}", ports.az)
            }
            Self::Address { host, ports: Ports { az, auth, acct } } => write!(f, "{host}:{az},{auth},{acct}"),
        }
    }
}

/// The ports of a server, by the kind of call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    /// Authorization: work with objects.
    pub az: u16,
    /// Authentication: logins and PINs.
    pub auth: u16,
    /// Accounting: status and records.
    pub acct: u16,
}

impl Ports {
    /// One port for all calls.
    pub fn single(port: u16) -> Self {
        Self { az: port, auth: port, acct: port }
    }
}
