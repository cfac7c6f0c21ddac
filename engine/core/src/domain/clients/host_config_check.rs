//! Which host configurations are refused, and which are accepted with a warning.

use crate::domain::host_config::{HostConfig, HostSettings, PoolSize, Server};
use crate::domain::name::Name;
use crate::limits::{
    CONNECTIONS_EACH_APPLICATION_MAX, HOST_CLUSTERS_MAX, HOST_DEADLINE_MAX, HOST_FAILBACK_DELAY_MAX,
    HOST_REQUEST_TIMEOUT_MIN, HOST_SERVERS_MAX, TEXT_MAX_BYTES,
};
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::net::Ipv6Addr;
use std::time::Duration;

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
    use super::*;
    use crate::domain::{Cluster, MemberId};
    use std::ops::Range;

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
