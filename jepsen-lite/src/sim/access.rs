//! How simulated applications reach the group, and what an operator sets up for that.

use std::net::IpAddr;
use std::time::Duration;

use keyraft_client::failover::{ClientOptions, GroupClient};
use keyraft_client::health::DEAD_AFTER;
use keyraft_client::objects::ObjectClient;
use keyraft_client::topology::Subscription;
use keyraft_client::trust::Trust;
use keyraft_core::domain::{
    AddressChange, Cluster, HostConfig, HostSettings, ManagementChange, Name, Ports, Server, VirtualAddress,
    WithoutQuorum,
};
use keyraft_engine::transport::pki;
use keyraft_protocol::{ClientRequest, typed};

use super::network::Network;
use super::network_io::{Certified, ClientNetwork, NetworkIo};
use super::peers::{PORT, address};
use super::simulation::Simulation;
use crate::history::{Event, Recorder};
use crate::limits;
use crate::rng::Rng;

/// The virtual addresses of [`Access::Addresses`].
const ADDRESSES: u8 = 3;

/// What applications know about the group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// All members.
    #[default]
    List,
    /// A host configuration.
    HostConfig,
    /// One virtual address.
    Address,
    /// Several virtual addresses, each of which prefers another member.
    Addresses,
}

impl Access {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::List, Self::HostConfig, Self::Address, Self::Addresses];

    /// Its name in `--access` and in histories.
    pub fn name(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::HostConfig => "host-config",
            Self::Address => "address",
            Self::Addresses => "addresses",
        }
    }

    /// The number of virtual addresses.
    pub(super) fn addresses(self) -> u8 {
        match self {
            Self::List | Self::HostConfig => 0,
            Self::Address => 1,
            Self::Addresses => ADDRESSES,
        }
    }
}

/// What a `client.toml` would contain.
#[derive(Clone)]
pub struct ClientConfig {
    network: ClientNetwork,
    access: Access,
    servers: Vec<String>,
    /// None for a local user.
    certificate: Option<Certified>,
}

impl ClientConfig {
    /// A local user who knows all members, and is an operator.
    pub fn local(simulation: &Simulation) -> Self {
        let network =
            ClientNetwork { network: simulation.network.clone(), segment: simulation.segment.clone() };
        Self {
            network,
            access: Access::List,
            servers: (0..simulation.machines.len()).map(address).collect(),
            certificate: None,
        }
    }

    /// Prepares a healthy group for applications with this access.
    ///
    /// # Errors
    /// The group refuses a step, or the simulation itself fails.
    pub fn set_up(simulation: &mut Simulation, access: Access) -> Result<Self, String> {
        let mut config = Self::local(simulation);
        let mut host_config = None;
        match access {
            Access::List => return Ok(config),
            Access::HostConfig => {
                let operator = ObjectClient::new(config.client(limits::COMMAND_TIMEOUT), 1);
                let change = first(&simulation.network, simulation.machines.len());
                simulation.complete("creating a host configuration", async move {
                    operator.manage(change).await
                })?;
                host_config = Some(name(NAME));
            }
            Access::Address | Access::Addresses => {
                let added = (0..access.addresses()).map(|number| add_address(simulation, number));
                config.servers = added.collect::<Result<_, _>>()?;
            }
        }
        Self { access, ..config }.certified(simulation, "web", host_config)
    }

    /// Adds an application with a certificate to the group.
    pub fn certified(
        self,
        simulation: &mut Simulation,
        client: &'static str,
        host_config: Option<Name>,
    ) -> Result<Self, String> {
        let name = name(client);
        let signing_request = pki::new_tls_key().and_then(|key| pki::signing_request(&key));
        let signing_request = signing_request.map_err(|error| error.to_string())?;
        let request = typed::add_client(name.clone(), signing_request, host_config);
        let (_, topology) = simulation.command("adding a client", request)?;
        Ok(Self { certificate: Some(Certified { name, trust: Trust::new((&*topology).into()) }), ..self })
    }

    /// A local user of one member.
    pub fn for_member(&self, member: usize) -> Self {
        Self { access: Access::List, servers: vec![address(member)], certificate: None, ..self.clone() }
    }

    /// The members that an application with a certificate knows.
    pub fn trust(&self) -> Option<&Trust> {
        Some(&self.certificate.as_ref()?.trust)
    }

    /// True if the application follows a host configuration.
    pub fn has_host_config(&self) -> bool {
        self.access == Access::HostConfig
    }

    /// The client of a new process.
    pub fn client(&self, timeout: Duration) -> GroupClient<NetworkIo> {
        self.client_with(ClientOptions::new(self.servers.len(), timeout))
    }

    /// The same with other options.
    pub fn client_with(&self, mut options: ClientOptions) -> GroupClient<NetworkIo> {
        options.subscription = self.certificate.clone().map(|Certified { trust, .. }| {
            let mut subscription = Subscription::new(trust, self.servers.clone());
            subscription.overrides.timeout = Some(options.timeout);
            subscription
        });
        GroupClient::new(
            NetworkIo::new(self.network.clone(), self.certificate.clone(), self.servers.clone()),
            options,
        )
    }
}

/// Adds a virtual address, and returns it with its port once a member holds it.
fn add_address(simulation: &mut Simulation, number: u8) -> Result<String, String> {
    let (ip, count) = (IpAddr::from([192, 0, 2, 10 + number]), simulation.machines.len());
    // The first address has no order, so that members that join later may hold it too.
    let order = (0..count).filter(|_| number > 0).map(|position| (position + usize::from(number)) % count);
    let address = VirtualAddress {
        ip,
        prefix: 24,
        interface: "eth0".into(),
        order: order.filter_map(|machine| simulation.network.member_at(machine)).collect(),
        preempt: number + 1 < ADDRESSES,
        without_quorum: WithoutQuorum::Release,
    };
    let add = ClientRequest::ChangeAddress(AddressChange::Add(address));
    simulation.command("adding an address", typed::change(add))?;
    simulation.advance_until("a member holds the new address", |now| now.segment.machine_at(ip).is_some())?;
    Ok(format!("{ip}:{PORT}"))
}

// A host configuration that an operator changes again and again. Each revision ends with a plain server whose port is
// the number of the revision, so the servers of an application show which one it follows.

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
