//! The servers, clusters and timeouts that follow from a topology and from the client's own configuration. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyraft_core::domain::{HostConfig, Name, PoolSize, Server};
use keyraft_core::limits;
use keyraft_protocol::{ClientRequest, ListedState, SlotRequest, TopologyMember};

use super::cache::TopologyCache;
use crate::balance::{Clusters, Ranking};
use crate::health::DEAD_AFTER;
use crate::tls::OwnCertificate;
use crate::trust::{KnownMembers, Trust};

/// What a client's own configuration sets explicitly. It takes precedence over the host configuration.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    /// The total timeout of a call.
    pub timeout: Option<Duration>,
    /// How the servers of a cluster are ranked.
    pub ranking: Option<Ranking>,
    /// The failover threshold, percent.
    pub failover_threshold: Option<u8>,
    /// The weights of servers by `host:port`.
    pub weights: BTreeMap<String, u32>,
    /// The cluster of each seed, if the client has clusters of its own. They replace all servers. A fixed list is
    /// a single cluster.
    pub clusters: Option<Vec<usize>>,
}

/// The `host:port` of a server for each kind of call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// For work with objects.
    pub az: String,
    /// For logins and PINs.
    pub auth: String,
    /// For the status and the topology.
    pub acct: String,
}

impl Endpoint {
    /// One address for all calls.
    pub fn single(address: &str) -> Self {
        Self { az: address.into(), auth: address.into(), acct: address.into() }
    }

    /// The address for a request.
    pub fn address_for(&self, request: &ClientRequest) -> &str {
        let ClientRequest::Slot(call) = request else { return &self.acct };
        match call.request {
            SlotRequest::Info | SlotRequest::Partitions => &self.acct,
            SlotRequest::Login { .. }
            | SlotRequest::Renew
            | SlotRequest::SetPin { .. }
            | SlotRequest::InitPin { .. }
            | SlotRequest::InitToken { .. } => &self.auth,
            _ => &self.az,
        }
    }
}

/// The servers that a transport connects to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerList {
    /// The servers, by the index that the failover uses.
    pub endpoints: Vec<Endpoint>,
    /// The connections to each address.
    pub connections: PoolSize,
}

/// How a client uses the servers of a host configuration.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    pub servers: ServerList,
    /// The state of each server. An address that is not a member's counts as in sync.
    pub states: Vec<ListedState>,
    pub weights: Vec<u32>,
    pub clusters: Clusters,
    pub ranking: Ranking,
    pub request_timeout: Duration,
    pub timeout: Duration,
}

impl Routes {
    /// The routes of calls.
    pub fn new(
        config: &HostConfig,
        members: &[TopologyMember],
        seeds: &[String],
        overrides: &Overrides,
    ) -> Self {
        let (servers, ranking) = match &overrides.clusters {
            Some(clusters) => {
                let seeds = seeds.iter().map(|seed| Endpoint::single(seed));
                (clusters.iter().copied().zip(seeds).collect(), Ranking::default())
            }
            None => select_servers(config, members),
        };
        let (of_members, endpoints): (Vec<usize>, Vec<Endpoint>) = servers.into_iter().unzip();
        let settings = &config.settings;
        let has_clusters =
            overrides.clusters.is_some() || config.clusters.iter().any(|cluster| !cluster.servers.is_empty());
        let threshold = overrides.failover_threshold.unwrap_or(settings.failover_threshold);
        let clusters = Clusters::new(of_members, if has_clusters { threshold } else { 0 });
        let state = |endpoint: &Endpoint| {
            let member = members.iter().find(|member| member.address == endpoint.az);
            member.map_or(ListedState::InSync, |member| member.state)
        };
        let weight = |endpoint: &Endpoint| overrides.weights.get(&endpoint.az).copied().unwrap_or(1);
        let timeout = overrides.timeout.unwrap_or(settings.deadline);
        Self {
            states: endpoints.iter().map(state).collect(),
            weights: endpoints.iter().map(weight).collect(),
            servers: ServerList { endpoints, connections: settings.connections },
            clusters: clusters.with_failback_delay(settings.failback_delay),
            ranking: overrides.ranking.unwrap_or(ranking),
            // The client's own timeout may leave no time for a second server otherwise.
            request_timeout: if settings.request_timeout < timeout {
                settings.request_timeout
            } else {
                DEAD_AFTER
            },
            timeout,
        }
    }

    /// The routes to all other known addresses. They are asked for a newer topology while no server answers.
    pub fn to_others(used: &[Endpoint], members: &[TopologyMember], seeds: &[String]) -> Self {
        let known: BTreeSet<&String> = members.iter().map(|member| &member.address).chain(seeds).collect();
        let mut endpoints: Vec<Endpoint> =
            known.into_iter().map(|address| Endpoint::single(address)).collect();
        endpoints.retain(|endpoint| !used.contains(endpoint));
        let count = endpoints.len();
        Self {
            servers: ServerList { endpoints, connections: PoolSize { max: 1, min: 0, step: 1 } },
            states: vec![ListedState::InSync; count],
            weights: vec![1; count],
            clusters: Clusters::single(count),
            ranking: Ranking::RoundRobin,
            request_timeout: DEAD_AFTER,
            timeout: limits::TOPOLOGY_FETCH,
        }
    }
}

/// The members that a client without a host configuration uses in addition to its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListedMembers {
    /// The address and the state of each.
    pub members: Vec<(String, ListedState)>,
    /// True if they serve only while the client's own addresses do not.
    pub are_reserves: bool,
}

impl ListedMembers {
    /// A client that names no member by its address is meant to use a load balancer, a virtual address or NAT.
    pub fn new(members: &[TopologyMember], seeds: &[String]) -> Self {
        let others = members.iter().filter(|member| !seeds.contains(&member.address));
        let others: Vec<_> = others.map(|member| (member.address.clone(), member.state)).collect();
        Self { are_reserves: others.len() == members.len(), members: others }
    }
}

/// The servers with the numbers of their clusters: those in clusters, or else the others, or else all members.
fn select_servers(config: &HostConfig, members: &[TopologyMember]) -> (Vec<(usize, Endpoint)>, Ranking) {
    let locate = |(cluster, server): (usize, &Server)| Some((cluster, endpoint(server, members)?));
    let clusters = config.clusters.iter().enumerate();
    let clustered =
        clusters.flat_map(|(number, cluster)| cluster.servers.iter().map(move |server| (number, server)));
    let mut servers: Vec<_> = clustered.filter_map(locate).collect();
    if servers.is_empty() {
        // Failover in the order of the list is the same as a cluster for each server.
        let cluster = |position| if config.settings.enable_failover { position } else { 0 };
        let plain = config.servers.iter().enumerate().map(|(position, server)| (cluster(position), server));
        servers = plain.filter_map(locate).collect();
    }
    if servers.is_empty() {
        let all = members.iter().map(|member| (0, Endpoint::single(&member.address)));
        return (all.collect(), Ranking::default());
    }
    (servers, Ranking::ResponseTime)
}

fn endpoint(server: &Server, members: &[TopologyMember]) -> Option<Endpoint> {
    match server {
        Server::Member(id) => {
            members.iter().find(|member| member.member == *id).map(|member| Endpoint::single(&member.address))
        }
        Server::Address { host, ports } => {
            let [az, auth, acct] = [ports.az, ports.auth, ports.acct].map(|port| format!("{host}:{port}"));
            Some(Endpoint { az, auth, acct })
        }
    }
}

// What a client needs to follow its host configuration.

/// Makes a client follow the group's members and CA, and its host configuration if there is one.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// The members that may sign a topology. Each topology updates them.
    pub trust: Arc<Trust>,
    /// The certificate that is renewed with each topology.
    pub certificate: Option<Arc<OwnCertificate>>,
    /// The `host:port` of each member in the client's own configuration, in its order.
    pub seeds: Vec<String>,
    /// The host configuration to use instead of the one that the application is bound to.
    pub host_config: Option<Name>,
    /// What the client's own configuration sets explicitly.
    pub overrides: Overrides,
    /// Keeps the topology beyond the life of the client.
    pub cache: Option<TopologyCache>,
    /// The client's own files, which may learn of new members while it is idle.
    pub files: Option<Arc<dyn ClientFiles>>,
}

/// The files of a client. They are read again while no member answers.
pub trait ClientFiles: std::fmt::Debug + Send + Sync {
    /// The addresses and keys of the members that they name now. None if they cannot be read.
    fn read_members(&self) -> Option<(Vec<String>, Arc<KnownMembers>)>;
}

impl Subscription {
    /// Follows the host configuration that the application is bound to, and stores nothing.
    pub fn new(trust: Arc<Trust>, seeds: Vec<String>) -> Self {
        let overrides = Overrides::default();
        Self { trust, certificate: None, seeds, host_config: None, overrides, cache: None, files: None }
    }

    /// True if the client's own configuration names its servers, so that it uses no others.
    pub(crate) fn has_fixed_list(&self) -> bool {
        self.overrides.clusters.is_some()
    }
}
