//! Benchmarks of virtual addresses. They are here, and not in `keyraft-bench`, because they use the network
//! namespaces of the tests. The result is Markdown on standard output. Requires root.

use keyraft_core::clock::Clock;
use keyraft_tests::address_listener::AddressListener;
use keyraft_tests::clients::set_user_pin;
use keyraft_tests::network::{Network, PORT};
use keyraft_tests::signers::{Signers, set_members};
use keyraft_tests::test_application::program;
use keyraft_tests::{Group, Rng, TokenKind, eventually, root};
use std::time::Duration;
use tokio::time::sleep;

const ROUNDS: usize = 7;
const CALLERS: usize = 8;
const MEASURED: Duration = Duration::from_secs(6);

#[derive(Clone, Copy)]
enum Fault {
    Kill,
    Cut,
    Stop,
}

#[tokio::main]
async fn main() {
    if root("the benchmark of virtual addresses") {
        measure_rates().await;
        measure_takeovers().await;
    }
}

async fn form(kinds: &[TokenKind]) -> (Network, Group) {
    let mut group = Group::prepare_as_shipped(kinds);
    let network = Network::for_group(&mut group);
    group.create_group().await;
    (network, group)
}

async fn add_address(group: &Group, ip: &str, order: &str) {
    group.json(0, &["address", "add", &format!("{ip}/24"), "--interface", "eth0", "--order", order]).await;
}

async fn measure_takeovers() {
    const IP: &str = "10.77.0.100";
    let (network, mut group) = form(&[TokenKind::Embedded; 3]).await;
    add_address(&group, IP, "m1,m2").await;
    let listener = AddressListener::start(&network, &[IP]);
    let mut rng = Rng::new(1);
    println!(
        "\n### Takeover of a virtual address: until the backup answers ARP, median (worst) of {ROUNDS}\n"
    );
    println!("| fault of the holder | it is a follower | it is the primary |\n| --- | --- | --- |");
    for (name, fault) in
        [("kill -9", Fault::Kill), ("silent loss", Fault::Cut), ("planned stop", Fault::Stop)]
    {
        let mut cells = Vec::new();
        for primary in [2, 0] {
            let mut times = Vec::new();
            for _ in 0..ROUNDS {
                listener.wait_for(IP, Some(0)).await;
                make_primary(&group, primary).await;
                // The fault comes at any time between two renewals.
                sleep(Duration::from_millis(300 + rng.below(200))).await;
                let start = Clock.now();
                let takeover = eventually(async || {
                    (listener.holders(IP) == [1])
                        .then(|| Clock.now() - start)
                        .ok_or("no takeover".to_string())
                });
                let cause = async {
                    match fault {
                        Fault::Kill => group.kill(0),
                        Fault::Cut => network.cut(0),
                        Fault::Stop => group.stop(0).await,
                    }
                };
                times.push(tokio::join!(cause, takeover).1.as_secs_f64());
                match fault {
                    Fault::Kill | Fault::Stop => group.start(0).await,
                    Fault::Cut => network.reconnect(0),
                }
            }
            times.sort_by(f64::total_cmp);
            cells.push(format!("{:.2} s ({:.2} s)", times[ROUNDS / 2], times[ROUNDS - 1]));
        }
        println!("| {name} | {} |", cells.join(" | "));
    }
    listener.finish();
}

async fn make_primary(group: &Group, index: usize) {
    group.wait_in_sync().await;
    if group.primary(index).await != index {
        group.json(index, &["step-down", "--to", &group.members[index].id.to_string()]).await;
    }
}

async fn measure_rates() {
    println!(
        "\n### Addresses and rate: tokens that take 5 ms per operation, {CALLERS} callers at each address\n"
    );
    println!(
        "| members and addresses | signatures /s | share of N times the rate of one |\n| --- | --- | --- |"
    );
    let mut single = None;
    for count in [1, 2, 4, 8] {
        let rate = measure_rate(count).await;
        println!("| {count} | {rate:.0} | {:.3} |", rate / (*single.get_or_insert(rate) * count as f64));
    }
}

async fn measure_rate(count: usize) -> f64 {
    let (network, group) = form(&vec![TokenKind::Shim; count]).await;
    set_user_pin(&group).await;
    group.json(0, &["client", "add", "web", "--out", "web"]).await;
    let config = group.path("web/client.toml");
    let mut applications = Vec::new();
    for (index, member) in group.members.iter().enumerate() {
        let ip = format!("10.77.0.{}", 100 + index);
        member.set_token_faults("C_Sign serve 5\n");
        add_address(&group, &ip, &member.id.to_string()).await;
        set_members(&config, &[&format!("{ip}:{PORT}")]);
        let mut application = Signers::start_unpaced(network.command(&program()), &config, CALLERS);
        application.wait_for_signatures().await;
        applications.push(application);
    }
    let mut total = || (applications.iter_mut().flat_map(Signers::signatures).sum::<u64>(), Clock.now());
    let (before, start) = total();
    sleep(MEASURED).await;
    let (after, end) = total();
    for application in applications {
        application.finish();
    }
    (after - before) as f64 / (end - start).as_secs_f64()
}
