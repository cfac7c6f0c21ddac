//! Moves a shop from one gateway to two sites, and prints where its calls go before and afterwards. The argument is
//! a folder that `keyraft operator add` wrote, or the socket of a member.

use keyraft::blocking::{Group, HostConfig};
use keyraft::{ConnectOptions, Error, HostSettings, Ports, Server};
use std::path::PathBuf;
use std::time::Duration;

/// In the order of preference.
const SITES: [(&str, &[&str]); 2] =
    [("paris", &["192.0.2.11", "192.0.2.12", "192.0.2.13"]), ("berlin", &["198.51.100.21", "198.51.100.22"])];

fn main() -> Result<(), Error> {
    let path = PathBuf::from(std::env::args_os().nth(1).unwrap_or("operator".into()));
    let options = ConnectOptions::new();
    let group =
        Group::connect_with(if path.is_dir() { options.operator(path)? } else { options.member(path) })?;

    // Paris serves while two of its three servers answer. After an outage, it must be stable for a minute.
    let settings = HostSettings {
        description: "the web shop".into(),
        failover_threshold: 66,
        failback_delay: Duration::from_secs(60),
        ..HostSettings::default()
    };
    let shop = group.create_host_config("shop", settings)?;
    shop.add_server("203.0.113.5", Ports { az: 7400, auth: 7401, acct: 7402 })?;
    print_routes("before", &shop)?;

    for (name, hosts) in SITES {
        let site = shop.add_cluster(name)?;
        hosts.iter().try_for_each(|host| site.add_server(host, Ports::single(7400)))?;
    }
    shop.remove_all_servers()?;
    print_routes("after", &shop)
}

fn print_routes(when: &str, config: &HostConfig) -> Result<(), Error> {
    for server in config.servers()? {
        let Ports { az, auth, acct } = server.ports();
        println!("{when}: {} with ports {az}, {auth} and {acct}", server.address());
    }
    let address = |server: &Server| format!("{}:{}", server.address(), server.ports().az);
    for site in config.clusters()? {
        let servers: Vec<String> = site.servers()?.iter().map(address).collect();
        println!("{when}: {} at {}", site.name(), servers.join(" "));
    }
    Ok(())
}
