//! The installation that docs/how-to/sites.md describes, and its faults.

use super::table::{Links, SITES};
use keyraft_core::clock::Clock;
use keyraft_node::member_client::request;
use keyraft_protocol::{Answer, ClientRequest};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::address_listener::AddressListener;
use keyraft_tests::clients::set_user_pin;
use keyraft_tests::group::write_private;
use keyraft_tests::haproxy::{HAPROXY, HaProxy};
use keyraft_tests::network::{Network, PORT, member_address};
use keyraft_tests::signers::{Signers, set_members};
use keyraft_tests::test_application::program;
use keyraft_tests::{Group, STEP_LIMIT, eventually};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The application in the first site, which follows a host configuration.
pub const WEB: &str = "web";
/// The application that knows the addresses of all members.
pub const LIST: &str = "list";
/// The application that knows only the load balancer. All remaining ones know only virtual addresses.
pub const BEHIND_LOAD_BALANCER: &str = "load-balancer";
/// The virtual addresses whose order begins with the members of each site.
pub const SITE_ADDRESSES: [[&str; 2]; 2] = [["10.77.0.101", "fd77::101"], ["10.77.0.102", "fd77::102"]];
/// A virtual address that stays with its holder.
pub const ADDRESS_WITHOUT_PREEMPTION: &str = "10.77.0.103";

/// The load balancer at the third place.
const LOAD_BALANCER: &str = "10.77.0.254:7400";
const MONITORING_PORT: u16 = 9464;
const STANDBY: usize = 6;
const WEB_THREADS: usize = 8;
/// From a site to the third place. A round trip between the sites takes four times as long.
const DELAY: Duration = Duration::from_millis(5);
/// Raft waits one interval for the answer to a heartbeat, which must be well above the round trip.
const TIMINGS: &str = "[timings]\nheartbeat_ms = 150\nelection_min_ms = 300\nelection_max_ms = 600\n";
/// How long the test observes who serves.
const SAMPLE: Duration = Duration::from_millis(700);
/// The deadline of calls. On a busy machine, the states in which nobody serves last longer than the default.
const DEADLINE_MS: u64 = 60_000;

/// The fields are dropped in their order.
pub struct Installation {
    pub web: Signers,
    /// Applications at the third place, one for each other way to reach the group.
    pub others: Vec<(&'static str, Signers)>,
    pub listener: AddressListener,
    _load_balancer: HaProxy,
    pub group: Group,
    network: Network,
    links: Links,
}

async fn run(group: &Group, line: &str) {
    group.json(0, &line.split_whitespace().collect::<Vec<_>>()).await;
}

impl Installation {
    pub async fn start(service_mode: &str, isolated_service: &str) -> Self {
        let mut group = Group::prepare_as_shipped(&[Embedded; STANDBY + 1]);
        let network = Network::with_sites(&mut group, &[&SITES[0].1, &SITES[1].1], DELAY);
        for member in &group.members {
            member.edit_config(
                "[token]",
                &format!("metrics = \"0.0.0.0:{MONITORING_PORT}\"\n{TIMINGS}[token]"),
            );
        }
        group.create_group().await;
        let haproxy = network.command(HAPROXY.as_ref());
        let _load_balancer =
            HaProxy::start(haproxy, &group, LOAD_BALANCER, &[MONITORING_PORT; STANDBY + 1]).await;
        set_user_pin(&group).await;
        run(&group, "member standby m7").await;
        run(&group, &format!("option set service_mode {service_mode}")).await;
        run(&group, &format!("option set isolated_service {isolated_service}")).await;
        let addresses = [SITE_ADDRESSES.as_flattened(), &[ADDRESS_WITHOUT_PREEMPTION]].concat();
        let listener = AddressListener::start(&network, &addresses);
        add_addresses(&group).await;
        add_host_config(&group).await;
        let others = start_other_applications(&group, &network).await;
        let config = add_client(&group, WEB, "--host-config sites").await;
        let web = Signers::start(network.command_at_site(0, &program()), &config, WEB_THREADS);
        let sites = Self { web, others, listener, _load_balancer, group, network, links: Links::Intact };
        sites.move_primary(0).await;
        sites
    }

    /// Changes to a state. What returns does so before anything else is lost.
    pub async fn enter(&mut self, lost: &[usize], links: Links) {
        (0..SITES.len()).for_each(|site| self.network.reconnect_site(site));
        for member in 0..STANDBY {
            if !lost.contains(&member) && !self.group.members[member].is_running() {
                self.network.reconnect(member);
                self.group.start(member).await;
            }
        }
        if lost.is_empty() {
            // Members that were cut off report the old in-sync set until they have caught up.
            self.wait_caught_up().await;
            self.group.wait_in_sync().await;
        }
        for member in lost {
            // Every second member is lost without closing its connections, as in a power failure.
            if member % 2 == 1 {
                self.network.cut(*member);
            }
            self.group.kill(*member);
        }
        match links {
            Links::Intact => {}
            Links::CutBetweenSites { site_of_primary } => {
                self.move_primary(site_of_primary).await;
                self.network.cut_between([0, 1]);
            }
            Links::SiteCutOff(site) => {
                self.move_primary(site).await;
                self.network.cut_site(site);
            }
        }
        self.links = links;
    }

    /// The primary, as the standby member knows it.
    pub async fn primary(&self) -> Result<usize, String> {
        let primary = self.group.status(STANDBY).await.primary;
        self.group.members.iter().position(|member| Some(member.id) == primary).ok_or("no primary".into())
    }

    /// The members that sign for an application from now on.
    pub async fn members_serving(&self, application: &str) -> Result<Vec<usize>, String> {
        let since = Clock.unix();
        tokio::time::sleep(SAMPLE).await;
        let asked = if let Links::SiteCutOff(site) = self.links { SITES[site].1[0] } else { STANDBY };
        let explain = ClientRequest::Explain { client: Some(format!("client:{application}")), last: 500 };
        let answer = request(&self.group.members[asked].socket, STEP_LIMIT, explain).await;
        let Ok(Answer::Operations { rows, .. }) = answer else { return Err(format!("explain: {answer:?}")) };
        let signatures = rows.iter().filter(|row| row.at > since && row.kind == "sign" && row.code == 0);
        let ids: BTreeSet<_> = signatures.map(|row| row.by).collect();
        if ids.is_empty() {
            return Err(format!("nobody signs for {application}: {:?}", rows.last()));
        }
        Ok((0..=STANDBY).filter(|member| ids.contains(&self.group.members[*member].id)).collect())
    }

    /// The longest time without a signature of each application, since the last query.
    pub fn longest_pauses(&mut self) -> Vec<(&'static str, Duration)> {
        let others = self.others.iter_mut().map(|(name, signers)| (*name, signers));
        let all = [(WEB, &mut self.web)].into_iter().chain(others);
        all.map(|(name, signers)| (name, signers.longest_pause())).collect()
    }

    /// Panics if a call has failed, or if two members have answered for one address.
    pub fn finish(self) {
        for (name, signers) in [(WEB, self.web)].into_iter().chain(self.others) {
            print!("{name}: ");
            println!("{} signatures", signers.finish());
        }
        self.listener.finish();
    }

    async fn wait_caught_up(&self) {
        let applied = self.group.status(STANDBY).await.applied;
        for member in 0..STANDBY {
            eventually(async || {
                let own = self.group.status(member).await.applied;
                (own >= applied).then_some(()).ok_or(format!("member {member} is at {own}, not at {applied}"))
            })
            .await;
        }
    }

    async fn move_primary(&self, site: usize) {
        let member = SITES[site].1[0];
        let id = self.group.members[member].id.to_string();
        self.group.json(member, &["step-down", "--to", &id]).await;
        assert_eq!(self.group.primary(member).await, member);
    }
}

async fn add_addresses(group: &Group) {
    let mut lines =
        vec![format!("address add {ADDRESS_WITHOUT_PREEMPTION}/24 --interface eth0 --no-preempt")];
    for ([v4, v6], order) in SITE_ADDRESSES.iter().zip(["m1,m2,m3,m4,m5,m6", "m4,m5,m6,m1,m2,m3"]) {
        lines.push(format!("address add {v4}/24 --interface eth0 --order {order}"));
        lines.push(format!("address add {v6}/64 --interface eth0 --order {order}"));
    }
    futures::future::join_all(lines.iter().map(|line| run(group, line))).await;
}

async fn add_host_config(group: &Group) {
    run(group, &format!("host-config create sites --failover-threshold 60 --call-deadline {DEADLINE_MS}ms"))
        .await;
    let clusters = SITES.iter().map(|(name, members)| (*name, &members[..]));
    for (name, members) in clusters.chain([("third", &[STANDBY][..])]) {
        run(group, &format!("host-config add-cluster sites {name}")).await;
        for member in members {
            let id = group.members[*member].id;
            run(group, &format!("host-config add-server sites --cluster {name} {id}")).await;
        }
    }
}

/// Returns the client's configuration file.
async fn add_client(group: &Group, name: &str, options: &str) -> PathBuf {
    run(group, &format!("client add {name} --out {} {options}", group.path(name).display())).await;
    // An application may know a single address, whose member refuses it until it has applied the change.
    group.wait_applied().await;
    group.path(name).join("client.toml")
}

async fn start_other_applications(group: &Group, network: &Network) -> Vec<(&'static str, Signers)> {
    let at = |ip: &str| SocketAddr::new(ip.parse().expect("is an address"), PORT).to_string();
    let [[first_v4, first_v6], [_, second_v6]] = SITE_ADDRESSES;
    let mut applications = Vec::new();
    for (name, addresses) in [
        (LIST, (0..=STANDBY).map(member_address).collect()),
        (BEHIND_LOAD_BALANCER, vec![LOAD_BALANCER.into()]),
        ("ipv4", vec![at(first_v4)]),
        ("ipv6", vec![at(first_v6)]),
        ("no-preempt", vec![at(ADDRESS_WITHOUT_PREEMPTION)]),
        ("two-addresses", vec![at(first_v4), at(second_v6)]),
    ] {
        let config = add_client(group, name, "").await;
        set_members(&config, &addresses.iter().map(String::as_str).collect::<Vec<_>>());
        let text = std::fs::read_to_string(&config).expect("was written");
        write_private(&config, &format!("{text}timeout_ms = {DEADLINE_MS}\n"));
        applications.push((name, Signers::start(network.command(&program()), &config, 1)));
    }
    applications
}
