//! Virtual addresses, with members in network namespaces and a listener on the wire.

use keyraft_core::domain::{VirtualAddress, WithoutQuorum};
use keyraft_engine::addresses::AddressHost;
use keyraft_node::addresses::LinuxHost;
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::address_listener::AddressListener;
use keyraft_tests::clients::{add_client, check_success, finish};
use keyraft_tests::commands::{make_primary, remove_member, run, wait_until_selected};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::network::{Network, PORT};
use keyraft_tests::signers::{Signers, set_members};
use keyraft_tests::test_application::program;
use keyraft_tests::{Group, eventually, root};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::time::Duration;

const V4: &str = "10.77.0.100";
const V6: &str = "fd77::100";

/// A group, and applications that each know one virtual address.
struct Site {
    applications: Vec<Signers>,
    listener: AddressListener,
    group: Group,
    network: Network,
}

impl Site {
    /// The first member listens on all IPv4 addresses, the second on its own, and the third on all addresses.
    /// So do their HTTP ports, except that the third is confined to loopback.
    /// None if the test is skipped, because it lacks root.
    async fn form() -> Option<Self> {
        root("virtual addresses").then_some(())?;
        let mut group = Group::prepare_as_shipped(&[Embedded; 3]);
        let network = Network::for_group(&mut group);
        for (index, wildcard) in [(0, "0.0.0.0"), (2, "[::]")] {
            group.members[index]
                .edit_config("listen = ", &format!("listen = \"{wildcard}:{PORT}\"\nadvertise = "));
        }
        for (member, ip) in group.members.iter().zip(["0.0.0.0", "10.77.0.2", "127.0.0.1"]) {
            member.edit_config("[token]", &format!("http = '{ip}:8200'\n[token]"));
        }
        group.create_group().await;
        let listener = AddressListener::start(&network, &[V4, V6]);
        Some(Self { applications: Vec::new(), listener, group, network })
    }

    async fn add(&self, ip: &str, options: &str) -> Value {
        let line = format!("address add {ip}/{} --interface eth0 {options}", if ip == V4 { 24 } else { 64 });
        self.group.json(0, &line.split_whitespace().collect::<Vec<_>>()).await["addresses"][0].take()
    }

    async fn start_applications(&mut self, ips: &[&str]) {
        let config = add_client(&self.group).await.join("client.toml");
        for ip in ips {
            set_members(&config, &[&SocketAddr::new(ip.parse().expect("an address"), PORT).to_string()]);
            self.applications.push(Signers::start(self.network.command(&program()), &config, 2));
        }
    }

    /// Waits until these members alone answer for the two addresses, and all applications sign.
    async fn expect(&mut self, after: &str, v4: impl Into<Option<usize>>, v6: impl Into<Option<usize>>) {
        println!("after {after}");
        self.listener.wait_for(V4, v4.into()).await;
        self.listener.wait_for(V6, v6.into()).await;
        for application in &mut self.applications {
            application.wait_for_signatures().await;
            println!("  the longest pause: {:?}", application.longest_pause());
        }
    }

    /// Asks the HTTP port at a virtual address, which its certificate has to name.
    fn http_health(&self, ip: &str) -> Result<String, String> {
        let url = format!("https://{}/v1/sys/health", SocketAddr::new(ip.parse().expect("an address"), 8200));
        let mut curl = self.network.command("curl".as_ref());
        curl.args(["-sSf", "--noproxy", "*", &url, "--cacert"]).arg(self.group.path("port-ca.pem"));
        finish(curl).and_then(check_success).map(|output| output.text())
    }

    async fn wait_for_log(&self, index: usize, text: &str) {
        wait_logged([&self.group.members[index]], &[text]).await;
    }

    async fn wait_until_absent(&self, index: usize, command: &str) {
        eventually(async || {
            let output = self.network.in_member(index, command);
            if output.contains(V4) || output.contains(V6) { Err(output) } else { Ok(()) }
        })
        .await;
    }

    /// No call has failed, and two members have never answered for one address.
    fn finish(self) {
        for application in self.applications {
            application.finish();
        }
        self.listener.finish();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_takes_the_address_over_under_every_fault() {
    let Some(mut site) = Site::form().await else { return };
    tokio::join!(site.add(V4, "--order m2,m3,m1"), site.add(V6, "--order m2,m1,m3"));
    site.start_applications(&[V4, V6]).await;
    site.expect("the start", 1, 1).await;

    site.group.signal(1, Signal::KILL);
    site.wait_for_log(1, "released a virtual address: the member's process has ended").await;
    site.expect("a crash", 1, 1).await;

    site.group.kill(1);
    site.expect("kill -9 of the supervisor", 2, 0).await;
    eventually(async || {
        let status = site.group.run(0, &["status"]).await.stdout;
        status.contains("10.77.0.100/24 is at m3, because").then_some(()).ok_or(status)
    })
    .await;
    site.wait_until_absent(1, "ip address").await;
    site.group.start(1).await;
    site.expect("the restart", 1, 1).await;

    site.group.wait_in_sync().await;
    make_primary(&site.group, 1).await;
    site.group.pause(1);
    site.expect("SIGSTOP of the primary", 2, 0).await;
    site.group.resume(1);
    site.expect("SIGCONT", 1, 1).await;

    site.network.cut(1);
    site.expect("a partition", 2, 0).await;
    site.network.reconnect(1);
    site.expect("its end", 1, 1).await;

    site.network.set_link(1, false);
    site.wait_for_log(1, "the interface eth0 is down").await;
    site.expect("the loss of the link", 2, 0).await;
    site.network.set_link(1, true);
    site.expect("its return", 1, 1).await;

    site.network.in_member(1, "nft flush ruleset");
    site.wait_for_log(1, "released a virtual address: cannot update").await;
    site.expect("a reload of the firewall", 1, 1).await;

    site.group.stop(1).await;
    assert_eq!(site.network.in_member(1, "nft list ruleset"), "");
    site.expect("a planned stop", 2, 0).await;
    site.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_member_serves_its_own_address_by_order_role_and_preemption() {
    let Some(mut site) = Site::form().await else { return };
    tokio::join!(site.add(V4, "--order m2,m1"), site.add(V6, "--order m3 --no-preempt"));
    // m2 has just taken the address, and keeps it for a moment.
    assert_eq!(site.add(V4, "--order m1,m2").await["holders"], json!(["m1"]));
    site.start_applications(&[V4, V6]).await;
    site.expect("the start", 0, 2).await;
    eventually(async || {
        let report = site.group.json(0, &["explain", "--last", "100"]).await;
        let operations = report["operations"].as_array().expect("is a list");
        let signs = |member| operations.iter().any(|row| row["what"] == "sign" && row["by"] == member);
        (signs("m1") && !signs("m2") && signs("m3")).then_some(()).ok_or(report.to_string())
    })
    .await;

    // At least one of the holders is passive.
    site.group.json(0, &["option", "set", "service_mode", "active-passive"]).await;
    site.group.json(0, &["member", "standby", "m1"]).await;
    site.expect("m1 became a standby", 1, 2).await;

    site.add(V6, "--order m1,m3 --no-preempt").await;
    site.group.json(0, &["member", "activate", "m1"]).await;
    site.expect("m1 became active", 0, 2).await;

    remove_member(&site.group, "m3").await;
    site.expect("the removal of m3", 0, 0).await;
    site.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn address_is_given_up_without_a_quorum_unless_it_may_be_taken() {
    let Some(mut site) = Site::form().await else { return };
    site.group.json(0, &["member", "standby", "m3"]).await;
    tokio::join!(site.add(V4, "--order m3,m1,m2 --without-quorum take"), site.add(V6, "--order m2,m3"));
    site.start_applications(&[V4]).await;
    site.expect("the start", 0, 1).await;
    let authority = run(&site.group, 0, "client authority --http", Exit::Done).await;
    std::fs::write(site.group.path("port-ca.pem"), authority).expect("writes");
    eventually(async || site.http_health(V4).and_then(|_| site.http_health(V6))).await;
    site.group.kill(0);
    site.group.kill(2);
    site.expect("the loss of the quorum", 1, None).await;
    eventually(async || site.http_health(V4)).await;
    let list = site.group.run(1, &["address", "list"]).await.text();
    assert!(list.contains("10.77.0.100/24 at m2: it has no quorum"), "{list}");

    site.group.start(2).await;
    site.group.wait_count_in_sync(2).await;
    site.expect("the return of the quorum", 1, 1).await;
    site.group.kill(1);
    site.expect("the loss of the last active member", 2, None).await;
    assert!(site.http_health(V4).is_err_and(|why| why.contains("ended with 7")), "the port is not confined");
    site.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_member_that_still_runs_takes_no_address() {
    let Some(mut site) = Site::form().await else { return };
    make_primary(&site.group, 0).await;
    site.add(V4, "--order m3 --without-quorum take").await;
    site.expect("the start", 2, None).await;
    // So it cannot learn of its removal from the log.
    site.network.cut(2);
    site.group.wait_members_report(&[0, 1], 2).await;
    assert_eq!(site.group.run(0, &["member", "remove", "m3"]).await.code, 17);
    site.wait_for_log(0, "this member holds a virtual address").await;
    site.network.reconnect(2);
    site.expect("its return", 0, None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_capabilities_suffice_and_members_without_them_are_passed_over() {
    let Some(mut site) = Site::form().await else { return };
    (0..3).for_each(|index| site.group.kill(index));
    let chown = Command::new("chown").args(["-R", "65534"]).arg(site.group.path("")).status();
    assert!(chown.expect("runs").success());
    for (index, capabilities) in ["+net_raw", "+net_admin", "+net_admin,+net_raw"].into_iter().enumerate() {
        site.group.members[index].capabilities = Some(capabilities);
        site.group.start(index).await;
    }
    site.group.wait_in_sync().await;

    let refused = ["address", "add", "10.77.0.100/24", "--interface", "eth0", "--order", "m1,m2"];
    let refused = site.group.run(0, &refused).await;
    assert!(refused.code != 0 && refused.stderr.contains("CAP_NET_ADMIN and CAP_NET_RAW"), "{refused:?}");
    let (_, added) = tokio::join!(site.add(V4, ""), site.add(V6, ""));
    assert_eq!(added["holders"], json!(["m3"]));
    site.expect("the start", 2, 2).await;
    let rules = site.network.in_member(2, "nft list ruleset");
    assert!(rules.contains("ip saddr 10.77.0.100 ip saddr != @"), "operators can read the rules: {rules}");
    for index in [0, 1] {
        let check = site.group.run(index, &["check"]).await.text();
        assert_eq!(check.matches("CAP_NET_ADMIN and CAP_NET_RAW").count(), 2, "{check}");
    }

    for ip in [V4, V6] {
        site.group.json(0, &["address", "remove", ip]).await;
    }
    site.expect("the removal", None, None).await;
    site.wait_until_absent(2, "nft list ruleset").await;
    assert_eq!(site.group.json(2, &["address", "list"]).await, json!({"addresses": []}));
    site.finish();
}

/// Runs itself again in a network namespace.
#[test]
fn kernel_ends_the_lease_of_a_process_that_was_stopped_before_its_system_call() {
    const INSIDE: &str = "KEYRAFT_TEST_IN_NAMESPACE";
    if std::env::var_os(INSIDE).is_some() {
        check_kernel_timers(V4, "10.77.0.1", "10.77.0.2");
        check_kernel_timers(V6, "fd77::1", "fd77::2");
    } else if root("virtual addresses") {
        let script = "ip link add eth0 up type veth peer name other; ip link set other up
            ip address add 10.77.0.1/24 dev eth0; ip address add fd77::1/24 dev eth0 nodad
            until ip -6 route show table local dev eth0 | grep -q ff00; do sleep 0.05; done
            exec \"$0\" addresses::kernel_ends_the_lease";
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-ec", script]).arg(std::env::current_exe().expect("has a path"));
        let output = command.env(INSIDE, "1").output().expect("runs");
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    }
}

fn check_kernel_timers(ip: &str, own: &str, neighbour: &str) {
    let host = LinuxHost::default();
    let address = VirtualAddress {
        ip: ip.parse().expect("an address"),
        prefix: 24,
        interface: "eth0".into(),
        order: Vec::new(),
        preempt: true,
        without_quorum: WithoutQuorum::Release,
    };
    let configured = host.check(&VirtualAddress { ip: own.parse().expect("an address"), ..address.clone() });
    assert!(configured.expect_err("is the machine's own").to_string().contains("already configured"));
    host.check(&address).expect("is unused");
    let (short, long) = (Duration::from_millis(50), Duration::from_secs(60));
    let sends = || UdpSocket::bind((ip, 0)).expect("is assigned").send_to(b"x", (neighbour, 9)).is_ok();

    host.start_timer(&address, long).and_then(|()| host.hold(&address)).expect("holds");
    host.start_timer(&address, short).expect("starts");
    std::thread::sleep(short * 4);
    assert!(sends() && host.announce(&address).is_ok(), "the previous lease is still valid");
    host.hold(&address).expect("holds");
    assert!(!sends() && host.announce(&address).is_err(), "this lease ended before it was used");
    host.start_timer(&address, long).expect("starts");
    assert!(!sends(), "a timer alone has no effect");
    host.release(&address).expect("releases");
    assert!(UdpSocket::bind((ip, 0)).is_err(), "the address is gone");
}

#[tokio::test(flavor = "multi_thread")]
async fn interface_of_an_address_counts_when_the_primary_is_selected() {
    if !root("virtual addresses") {
        return;
    }
    let mut group = Group::prepare(&[Embedded; 2]);
    let network = Network::for_group(&mut group);
    group.create_group().await;
    // Both members have a second interface, which no configuration file names. The primary's has no link.
    let follower = 1 - group.primary(0).await;
    for index in 0..2 {
        network.in_member(index, "ip link add eth1 up type veth peer name cable");
    }
    network.in_member(follower, "ip link set cable up");
    group.json(0, &["address", "add", "10.78.0.100/24", "--interface", "eth1"]).await;
    wait_until_selected(&group, follower).await;
}
