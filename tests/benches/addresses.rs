//! Benchmarks of virtual addresses. They are here, and not in `keyraft-bench`, because they use the network
//! namespaces of the tests. The result is Markdown on standard output. Requires root. The argument `rates` or
//! `takeovers` selects one part.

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
        let is_named = |part| std::env::args().any(|argument| argument == part);
        if !is_named("takeovers") {
            measure_rates().await;
        }
        if !is_named("rates") {
            measure_takeovers().await;
        }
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
        "| members and addresses | signatures /s | share of N times the rate of one (goal: 0.95) | slowest address /s | \
         processors busy | of which stolen by the host |\n| --- | --- | --- | --- | --- | --- |"
    );
    let mut single = None;
    for count in [1, 2, 4, 8] {
        let (rates, [busy, stolen]) = measure_rate(count).await;
        let (rate, slowest) = (rates.iter().sum::<f64>(), rates.into_iter().fold(f64::MAX, f64::min));
        let share = rate / (*single.get_or_insert(rate) * count as f64);
        println!("| {count} | {rate:.0} | {share:.3} | {slowest:.0} | {busy:.0} % | {stolen:.0} % |");
    }
}

/// The clock ticks of all processors: in total, not idle, and stolen. See proc_stat(5).
fn processor_ticks() -> [f64; 3] {
    let text = std::fs::read_to_string("/proc/stat").expect("Linux has it");
    let ticks: Vec<f64> = text.split_whitespace().skip(1).take(8).flat_map(str::parse).collect();
    let total = ticks.iter().sum();
    [total, total - ticks[3] - ticks[4], ticks[7]]
}

/// The rate at each address, and the percentages of busy and stolen processor time. All members and callers share this
/// machine, so these show whether the tokens were the limit.
async fn measure_rate(count: usize) -> (Vec<f64>, [f64; 2]) {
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
    let count = |application: &mut Signers| (application.signatures().iter().sum::<u64>(), Clock.now());
    let mut read = || (Vec::from_iter(applications.iter_mut().map(count)), processor_ticks());
    let (before, ticks_before) = read();
    sleep(MEASURED).await;
    let (after, ticks_after) = read();
    for application in applications {
        application.finish();
    }
    let rates = before.into_iter().zip(after);
    let rates =
        rates.map(|((before, start), (after, end))| (after - before) as f64 / (end - start).as_secs_f64());
    let [total, busy, stolen] = [0, 1, 2].map(|at| ticks_after[at] - ticks_before[at]);
    (rates.collect(), [busy, stolen].map(|ticks| 100.0 * ticks / total))
}
