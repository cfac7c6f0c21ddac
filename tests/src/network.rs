//! A network namespace for every member. All are in one Ethernet segment with IPv4 and IPv6, which may span several
//! sites. Members and sites can be cut off without closing connections.

use crate::group::Group;
use crate::{POLL_INTERVAL, STEP_LIMIT};
use keyraft_core::clock::Clock;
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The port of every member. A virtual address needs the same one at all of them.
pub const PORT: u16 = 7400;
/// The bridge that connects the sites, and the members that belong to no site.
const CORE: &str = "core";
/// The last part of the address of the first site's application host. Tests use 100 to 199 as virtual addresses.
const FIRST_APPLICATION_HOST: usize = 200;

/// The namespaces, and the processes that delay packets. They are removed when this is dropped.
pub struct Network {
    /// Makes the names of the namespaces unique.
    prefix: String,
    namespaces: Vec<String>,
    /// The bridge of each member.
    bridges: Vec<String>,
    processes: Vec<Child>,
}

/// Runs a command whose arguments are separated by spaces, and returns its output.
fn run(line: &str) -> String {
    let mut words = line.split_whitespace();
    let output = Command::new(words.next().expect("has a program")).args(words).output();
    let output = output.unwrap_or_else(|e| panic!("{line}: {e}"));
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The address at which a member listens.
pub fn member_address(index: usize) -> String {
    format!("10.77.0.{}:{PORT}", index + 1)
}

impl Network {
    /// Creates a namespace with its own addresses for every member of a group that was not started yet.
    /// Requires root.
    pub fn for_group(group: &mut Group) -> Self {
        Self::with_sites(group, &[], Duration::ZERO)
    }

    /// The same with sites, which are lists of members. Each site has a host for applications, and an uplink that
    /// delays packets in both directions. The other members are at the place where the uplinks meet.
    pub fn with_sites(group: &mut Group, sites: &[&[usize]], delay: Duration) -> Self {
        // Two groups in the same process may have networks at the same time.
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let prefix = format!("kr{}n{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let mut network = Self { prefix, namespaces: Vec::new(), bridges: Vec::new(), processes: Vec::new() };
        network.add_namespace("hub");
        network.add_bridge(CORE);
        // Otherwise the bridge takes the lowest address of its ports, and changes it when that port is cut.
        network.ip("hub", &format!("link set {CORE} address 02:77:00:00:00:fe"));
        network.add_addresses("hub", CORE, 254);
        for site in 0..sites.len() {
            let bridge = format!("site{site}");
            network.add_bridge(&bridge);
            network.add_uplink(site, delay, &group.path(&format!("uplink{site}")));
            network.add_host(&format!("app{site}"), &bridge, FIRST_APPLICATION_HOST + site);
        }
        for (index, member) in group.members.iter_mut().enumerate() {
            let site = sites.iter().position(|members| members.contains(&index));
            let bridge = site.map_or(CORE.into(), |site| format!("site{site}"));
            member.namespace = Some(network.add_host(&format!("m{index}"), &bridge, index + 1));
            network.bridges.push(bridge);
            let path = member.dir.join("keyraft.toml");
            let text = fs::read_to_string(&path).expect("is there");
            let listen = text.lines().find(|line| line.starts_with("listen = ")).expect("has an address");
            let text = text.replace(listen, &format!("listen = {:?}", member_address(index)));
            fs::write(&path, text).expect("writes");
        }
        network
    }

    /// Adds an application host to a network without sites, and returns the name of its namespace.
    pub fn add_application_host(&mut self, index: usize) -> String {
        self.add_host(&format!("app{index}"), CORE, FIRST_APPLICATION_HOST + index)
    }

    /// The number of members.
    pub fn members(&self) -> usize {
        self.bridges.len()
    }

    /// A command in the namespace of the bridges, which can reach every member.
    pub fn command(&self, program: &Path) -> Command {
        self.command_in("hub", program)
    }

    /// A command on the application host of a site.
    pub fn command_at_site(&self, site: usize, program: &Path) -> Command {
        self.command_in(&format!("app{site}"), program)
    }

    /// Runs a command in a member's namespace, and returns its output. Spaces separate its arguments.
    pub fn in_member(&self, index: usize, line: &str) -> String {
        run(&format!("ip netns exec {}m{index} {line}", self.prefix))
    }

    /// Drops all IP packets from and to a member in its own firewall.
    pub fn isolate(&self, index: usize) {
        let rules = "add table inet cut; add chain inet cut in { type filter hook input priority 0; policy \
                     drop; }; add chain inet cut out { type filter hook output priority 0; policy drop; }";
        self.in_member(index, &format!("nft {rules}"));
    }

    /// Ends the isolation of a member.
    pub fn heal(&self, index: usize) {
        self.in_member(index, "nft delete table inet cut");
    }

    /// Drops all frames from and to a member at its bridge. Its interface stays up.
    pub fn cut(&self, index: usize) {
        self.ip("hub", &format!("link set m{index} nomaster"));
    }

    /// Reverses [`Network::cut`].
    pub fn reconnect(&self, index: usize) {
        self.ip("hub", &format!("link set m{index} master {}", self.bridges[index]));
    }

    /// Gives a member's interface a carrier, or takes it away.
    pub fn set_link(&self, index: usize, is_up: bool) {
        self.ip("hub", &format!("link set m{index} {}", if is_up { "up" } else { "down" }));
    }

    /// Drops all frames between a site and everything else.
    pub fn cut_site(&self, site: usize) {
        self.ip("hub", &format!("link set far{site} nomaster"));
    }

    /// Drops all frames between two sites. Both still reach the members that belong to no site.
    pub fn cut_between(&self, sites: [usize; 2]) {
        for site in sites {
            self.ip("hub", &format!("link set far{site} type bridge_slave isolated on"));
        }
    }

    /// Reverses [`Network::cut_site`] and [`Network::cut_between`].
    pub fn reconnect_site(&self, site: usize) {
        self.ip("hub", &format!("link set far{site} master {CORE}"));
        self.ip("hub", &format!("link set far{site} type bridge_slave isolated off"));
    }

    fn command_in(&self, host: &str, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &format!("{}{host}", self.prefix)]).arg(program);
        command
    }

    fn ip(&self, host: &str, arguments: &str) -> String {
        run(&format!("ip -n {}{host} {arguments}", self.prefix))
    }

    fn add_namespace(&mut self, host: &str) -> String {
        let name = format!("{}{host}", self.prefix);
        run(&format!("ip netns add {name}"));
        self.namespaces.push(name.clone());
        self.ip(host, "link set lo up");
        name
    }

    fn add_bridge(&self, name: &str) {
        self.ip("hub", &format!("link add {name} up type bridge mcast_snooping 0"));
    }

    fn add_addresses(&self, host: &str, interface: &str, number: usize) {
        self.ip(host, &format!("addr add 10.77.0.{number}/24 dev {interface}"));
        self.ip(host, &format!("addr add fd77::{number}/64 dev {interface} nodad"));
    }

    /// Returns the host's namespace. Its port at the bridge is named like the host.
    fn add_host(&mut self, host: &str, bridge: &str, number: usize) -> String {
        let namespace = self.add_namespace(host);
        self.ip("hub", &format!("link add {host} type veth peer name eth0 netns {namespace}"));
        self.ip("hub", &format!("link set {host} master {bridge} up"));
        self.add_addresses(host, "eth0", number);
        self.ip(host, "link set eth0 up");
        namespace
    }

    /// Connects a site through wirefilter, because not every kernel has netem.
    fn add_uplink(&mut self, site: usize, delay: Duration, socket: &Path) {
        let (near, far) = (format!("near{site}"), format!("far{site}"));
        for (tap, bridge) in [(&near, format!("site{site}")), (&far, CORE.into())] {
            self.ip("hub", &format!("tuntap add {tap} mode tap"));
            self.ip("hub", &format!("link set {tap} master {bridge} up"));
        }
        let dir = socket.display().to_string();
        self.start("vde_switch", &["--hub", "--tap", &near, "--sock", &dir], |_| socket.join("ctl").exists());
        let (ends, delay) = (format!("{dir}:tap://{far}"), delay.as_millis().to_string());
        self.start("wirefilter", &["-v", &ends, "-d", &delay], |network| {
            let forwards =
                |tap| network.ip("hub", &format!("-d link show {tap}")).contains("state forwarding");
            forwards(&near) && forwards(&far)
        });
    }

    /// Starts a program that runs until its standard input is closed.
    fn start(&mut self, program: &str, arguments: &[&str], is_ready: impl Fn(&Self) -> bool) {
        let mut command = self.command(Path::new(program));
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::null());
        self.processes.push(command.spawn().expect("starts"));
        let end = Clock.now() + STEP_LIMIT;
        while !is_ready(self) {
            assert!(Clock.now() < end, "{program} does not start: run 'make deps-rest'");
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for process in self.processes.iter_mut().rev() {
            // It may have ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
        for name in &self.namespaces {
            // A remaining namespace is harmless.
            let _ = Command::new("ip").args(["netns", "del", name]).status();
        }
    }
}
