//! A host configuration that an operator changes again and again. Each revision ends with a plain server whose port is
//! the number of the revision, so the servers of an application show which one it follows.

use super::network::Network;
use super::network_io::NetworkIo;
use crate::history::{Event, Recorder};
use crate::rng::Rng;
use keyraft_client::failover::GroupClient;
use keyraft_client::health::DEAD_AFTER;
use keyraft_client::objects::ObjectClient;
use keyraft_core::domain::{Cluster, HostConfig, HostSettings, ManagementChange, Name, Ports, Server};
use std::time::Duration;

/// The name of the host configuration.
pub const NAME: &str = "sites";
/// The port of revision 0.
const FIRST_PORT: u16 = 10_000;
/// The maximum pause between two changes, milliseconds.
const PAUSE_MAX_MS: u64 = 1_500;

/// One of the simulation's own names.
pub fn name(text: &'static str) -> Name {
    text.parse().expect("the simulation uses valid names")
}

/// The configuration at the start: the larger half of the members is preferred to the others.
pub fn first(network: &Network, members: usize) -> ManagementChange {
    let clusters = two_clusters(servers(network, 0..members), members.div_ceil(2));
    put(HostConfig { clusters, ..HostConfig::default() })
}

/// Replaces the configuration by random ones while `is_running`, and records each acknowledged revision.
pub async fn keep_changing(
    operator: GroupClient<NetworkIo>,
    (network, members): (&Network, usize),
    recorder: &Recorder,
    mut rng: Rng,
    is_running: impl Fn() -> bool,
) {
    let operator = ObjectClient::new(operator, rng.below(u64::MAX));
    for revision in (1..=u16::MAX - FIRST_PORT).take_while(|_| is_running()) {
        // A change fails without a quorum, or if it names a member that was just removed.
        if operator.manage(put(random_config(network, members, revision, &mut rng))).await.is_ok() {
            recorder.record(Event::HostConfigChanged(revision));
        }
        tokio::time::sleep(Duration::from_millis(rng.below(PAUSE_MAX_MS))).await;
    }
}

/// The revision that a client follows now.
pub fn revision_of(client: &GroupClient<NetworkIo>) -> u16 {
    let revision = |server: &str| server.rsplit_once(':')?.1.parse::<u16>().ok()?.checked_sub(FIRST_PORT);
    client.io().servers().find_map(revision).unwrap_or(0)
}

fn random_config(network: &Network, members: usize, revision: u16, rng: &mut Rng) -> HostConfig {
    let mut machines = rng.shuffled((0..members).collect());
    machines.truncate(1 + rng.below(members as u64) as usize);
    let host = format!("m{}", machines.pop().unwrap_or(0));
    let mut servers = servers(network, machines);
    servers.push(Server::Address { host, ports: Ports::single(FIRST_PORT + revision) });
    let settings = HostSettings {
        failover_threshold: rng.below(101) as u8,
        enable_failover: rng.below(2) == 0,
        failback_delay: Duration::from_secs(rng.below(2)),
        ..HostSettings::default()
    };
    if rng.below(3) == 0 {
        return HostConfig { settings, servers, clusters: Vec::new() };
    }
    let in_first = rng.below(servers.len() as u64 + 1) as usize;
    HostConfig { settings, servers: Vec::new(), clusters: two_clusters(servers, in_first) }
}

fn servers(network: &Network, machines: impl IntoIterator<Item = usize>) -> Vec<Server> {
    machines.into_iter().filter_map(|machine| network.member_at(machine)).map(Server::Member).collect()
}

fn two_clusters(mut servers: Vec<Server>, in_first: usize) -> Vec<Cluster> {
    let second = Cluster { name: name("berlin"), servers: servers.split_off(in_first) };
    vec![Cluster { name: name("paris"), servers }, second]
}

fn put(mut config: HostConfig) -> ManagementChange {
    // The simulated network ends a call to a stopped process after this time.
    config.settings.request_timeout = DEAD_AFTER;
    ManagementChange::PutHostConfig { name: name(NAME), config }
}
