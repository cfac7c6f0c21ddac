//! Host configurations: which servers an application uses, in which order, and with which timeouts. The group
//! stores them, and applications fetch them. The order of fields and variants is the log format.

use std::fmt;
use std::net::Ipv6Addr;
use std::time::Duration;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::domain::ids::MemberId;
use crate::domain::name::Name;
use crate::limits::{
    self, CONNECTIONS_EACH_APPLICATION_MAX, HOST_CLUSTERS_MAX, HOST_DEADLINE_MAX, HOST_FAILBACK_DELAY_MAX,
    HOST_REQUEST_TIMEOUT_MIN, HOST_SERVERS_MAX, TEXT_MAX_BYTES,
};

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

// Changes to a host configuration. The order of fields and variants is the log format.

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

// Which host configurations are refused, and which are accepted with a warning.

/// Why a host configuration, or a change to it, is refused. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum HostConfigError {
    /// The description is too long, or could manipulate a terminal.
    #[error("the description must have at most {TEXT_MAX_BYTES} bytes, and no control characters")]
    Description,
    /// The failover threshold is not a percentage.
    #[error("the failover threshold must be 0 to 100 percent")]
    Threshold,
    /// A duration is outside its limits.
    #[error(
        "the request timeout must be at least {HOST_REQUEST_TIMEOUT_MIN:?}, the deadline at most \
         {HOST_DEADLINE_MAX:?}, and the failback delay at most {HOST_FAILBACK_DELAY_MAX:?}"
    )]
    Duration,
    /// A call could never move to another server.
    #[error(
        "the request timeout ({request_timeout:?}) must be below the deadline ({deadline:?}), or no time is \
         left for another server"
    )]
    TimeoutNotBelowDeadline {
        /// The request timeout.
        request_timeout: Duration,
        /// The deadline.
        deadline: Duration,
    },
    /// The numbers of connections contradict each other, or exceed what a member accepts.
    #[error(
        "the maximum of connections must be 1 to {CONNECTIONS_EACH_APPLICATION_MAX}, the minimum 0 to the \
         maximum, and the step 1 to the maximum"
    )]
    Connections,
    /// There are too many clusters or servers.
    #[error(
        "it can have at most {HOST_CLUSTERS_MAX} clusters with {HOST_SERVERS_MAX} servers together, and \
         {HOST_SERVERS_MAX} servers without a cluster"
    )]
    TooLarge,
    /// A host or a port is invalid.
    #[error(
        "an address needs a host name, an IPv4 address or an IPv6 address in brackets, and ports above 0"
    )]
    Address,
    /// Two clusters have the same name.
    #[error("it has two clusters named '{0}'")]
    DuplicateCluster(Name),
    /// A server is in two clusters, or twice in one list.
    #[error("{0} is listed already, and a server can be in one cluster only: remove it first")]
    DuplicateServer(Server),
    /// There is no such cluster.
    #[error("it has no cluster '{0}': 'keyraft host-config add-cluster' adds one")]
    NoSuchCluster(Name),
    /// The server to remove is not in this cluster, or not among the servers without a cluster.
    #[error("the server is not listed there (a server of a cluster needs the name of its cluster)")]
    NoSuchServer,
    /// There is no such position. Contains the number of clusters.
    #[error("the position of a cluster must be 1 to {0}")]
    Position(usize),
}

/// Something in a host configuration that is allowed, but has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum HostConfigWarning {
    /// This cluster has no server.
    #[display("the cluster '{_0}' has no server, so it is never chosen")]
    EmptyCluster(Name),
    /// There are servers without a cluster beside servers in clusters.
    #[display("the servers without a cluster are unused until 'keyraft host-config clear-clusters'")]
    UnusedServers,
    /// There is no server at all.
    #[display("no server is named, so the whole group serves")]
    NoServers,
}

impl HostConfig {
    /// Checks everything that does not depend on the members of the group.
    ///
    /// # Errors
    /// The first rule that it breaks.
    pub fn check(&self) -> Result<(), HostConfigError> {
        self.settings.check()?;
        if self.clusters.len() > HOST_CLUSTERS_MAX
            || self.servers.len().max(self.cluster_servers().count()) > HOST_SERVERS_MAX
        {
            return Err(HostConfigError::TooLarge);
        }
        if !self.all_servers().all(is_valid_server) {
            return Err(HostConfigError::Address);
        }
        if let Some(name) = find_duplicate(self.clusters.iter().map(|cluster| &cluster.name)) {
            return Err(HostConfigError::DuplicateCluster(name.clone()));
        }
        // A server may be in a cluster and in the plain list, because only one of the two is in use.
        match find_duplicate(self.servers.iter()).or_else(|| find_duplicate(self.cluster_servers())) {
            Some(server) => Err(HostConfigError::DuplicateServer(server.clone())),
            None => Ok(()),
        }
    }

    /// What an operator should know about it.
    pub fn warnings(&self) -> Vec<HostConfigWarning> {
        let empty = self.clusters.iter().filter(|cluster| cluster.servers.is_empty());
        let about_servers = match (self.servers.first(), self.cluster_servers().next()) {
            (Some(_), Some(_)) => Some(HostConfigWarning::UnusedServers),
            (None, None) => Some(HostConfigWarning::NoServers),
            _ => None,
        };
        empty
            .map(|cluster| HostConfigWarning::EmptyCluster(cluster.name.clone()))
            .chain(about_servers)
            .collect()
    }
}

impl HostSettings {
    fn check(&self) -> Result<(), HostConfigError> {
        let Self { request_timeout, deadline, connections: PoolSize { max, min, step }, .. } = *self;
        if self.description.len() > TEXT_MAX_BYTES || self.description.chars().any(char::is_control) {
            return Err(HostConfigError::Description);
        }
        if self.failover_threshold > 100 {
            return Err(HostConfigError::Threshold);
        }
        if request_timeout < HOST_REQUEST_TIMEOUT_MIN
            || deadline > HOST_DEADLINE_MAX
            || self.failback_delay > HOST_FAILBACK_DELAY_MAX
        {
            return Err(HostConfigError::Duration);
        }
        if request_timeout >= deadline {
            return Err(HostConfigError::TimeoutNotBelowDeadline { request_timeout, deadline });
        }
        if usize::from(max) > CONNECTIONS_EACH_APPLICATION_MAX || min > max || !(1..=max).contains(&step) {
            return Err(HostConfigError::Connections);
        }
        Ok(())
    }
}

fn is_valid_server(server: &Server) -> bool {
    let Server::Address { host, ports } = server else { return true };
    let is_valid_host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)),
    };
    is_valid_host
        && (1..=TEXT_MAX_BYTES).contains(&host.len())
        && ![ports.az, ports.auth, ports.acct].contains(&0)
}

fn find_duplicate<'a, T: PartialEq>(items: impl Iterator<Item = &'a T>) -> Option<&'a T> {
    let items: Vec<&T> = items.collect();
    items.iter().enumerate().find(|(index, item)| items[..*index].contains(item)).map(|(_, item)| *item)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::domain::MemberId;

    fn members(ids: Range<u64>) -> Vec<Server> {
        ids.map(|id| Server::Member(MemberId(id))).collect()
    }

    fn config(plain: Range<u64>, first: Range<u64>, second: Range<u64>) -> HostConfig {
        let cluster =
            |name: &str, ids| Cluster { name: name.parse().expect("a name"), servers: members(ids) };
        let clusters = vec![cluster("paris", first), cluster("berlin", second)];
        HostConfig { servers: members(plain), clusters, ..HostConfig::default() }
    }

    #[test]
    fn settings_are_accepted_up_to_their_limits() {
        type Set = fn(&mut HostSettings, u16);
        let cases: [(Set, u16, u16); 11] = [
            (|s, n| s.description = "x".repeat(n.into()), 256, 257),
            (|s, n| s.description = "\x1b".repeat(n.into()), 0, 1),
            (|s, n| s.failover_threshold = n as u8, 100, 101),
            (|s, n| s.request_timeout = Duration::from_millis(n.into()), 500, 499),
            (|s, n| s.request_timeout = Duration::from_millis(n.into()), 19_999, 20_000),
            (|s, n| s.deadline = Duration::from_secs(n.into()), 300, 301),
            (|s, n| s.failback_delay = Duration::from_secs(n.into()) * 3600, 24, 25),
            (|s, n| s.connections.max = n, 1, 0),
            (|s, n| s.connections.max = n, 256, 257),
            (|s, n| s.connections.min = n, 20, 21),
            (|s, n| s.connections.step = n, 1, 0),
        ];
        for (set, valid, invalid) in cases {
            let mut config = HostConfig::default();
            set(&mut config.settings, valid);
            assert_eq!(config.check(), Ok(()), "{config:?}");
            set(&mut config.settings, invalid);
            assert!(config.check().is_err(), "{config:?}");
        }
    }

    #[test]
    fn servers_are_limited_and_in_one_cluster_only() {
        assert_eq!(config(1..33, 1..17, 17..33).check(), Ok(()));
        assert_eq!(config(1..34, 0..0, 0..0).check(), Err(HostConfigError::TooLarge));
        assert_eq!(config(0..0, 1..17, 17..34).check(), Err(HostConfigError::TooLarge));
        let twice = HostConfigError::DuplicateServer(Server::Member(MemberId(2)));
        assert_eq!(config(0..0, 1..3, 2..4).check(), Err(twice));
    }

    #[test]
    fn addresses_have_one_port_or_three() {
        let read =
            |text| Server::parse_address(text).filter(is_valid_server).map(|server| server.to_string());
        for valid in ["lb.example.net:7400", "192.0.2.1:1,2,3", "[2001:db8::1]:7400"] {
            assert_eq!(read(valid).as_deref(), Some(valid));
        }
        for invalid in ["a", ":1", "a:0", "a:1,2", "a:1,2,0", "a:65536", "a b:1", "2001:db8::1:7", "[x]:1"] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn parts_without_an_effect_cause_warnings() {
        assert_eq!(HostConfig::default().warnings(), [HostConfigWarning::NoServers]);
        assert_eq!(config(0..0, 1..2, 2..3).warnings(), []);
        let empty = HostConfigWarning::EmptyCluster("berlin".parse().expect("a name"));
        assert_eq!(config(1..2, 1..2, 0..0).warnings(), [empty, HostConfigWarning::UnusedServers]);
    }
}
