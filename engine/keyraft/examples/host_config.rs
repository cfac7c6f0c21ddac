//! Creates a host configuration: the example program of CA Single Sign-On's management interface, line by line.
//! The argument is a folder that `keyraft operator add` wrote, or the socket of a member.

use keyraft::{ConnectOptions, Error, HostSettings, PoolSize, Ports, blocking::Group};
use std::path::PathBuf;
use std::time::Duration;

fn main() -> Result<(), Error> {
    let path = PathBuf::from(std::env::args_os().nth(1).unwrap_or("operator".into()));

    // Connect to the group, and create a host configuration.
    let options = ConnectOptions::new();
    let session =
        Group::connect_with(if path.is_dir() { options.operator(path)? } else { options.member(path) })?;
    let settings = HostSettings {
        description: "description".into(),
        enable_failover: false,
        connections: PoolSize { max: 2, min: 2, step: 1 },
        request_timeout: Duration::from_secs(30),
        // The original has no deadline. It must be above the request timeout.
        deadline: Duration::from_secs(90),
        ..HostSettings::default()
    };
    let host_config = session.create_host_config("host", settings)?;

    // Add two servers without a cluster, each with three ports.
    host_config.add_server("1.1.1.1", Ports { az: 44443, auth: 44442, acct: 44441 })?;
    host_config.add_server("2.2.2.2", Ports { az: 44443, auth: 44442, acct: 44441 })?;

    // Add two clusters with two servers, each with one port.
    let cluster1 = host_config.add_cluster("c1")?;
    cluster1.add_server("1.1.1.1", Ports::single(44443))?;
    cluster1.add_server("2.2.2.2", Ports::single(44443))?;
    let cluster2 = host_config.add_cluster("c2")?;
    cluster2.add_server("3.3.3.3", Ports::single(44443))?;
    cluster2.add_server("4.4.4.4", Ports::single(44443))?;

    // Print the servers without a cluster.
    for server in host_config.servers()? {
        let address = server.address();
        let Ports { az, auth, acct } = server.ports();
        println!("Server: {address},{az},{auth},{acct}");
    }

    // Print the servers of all clusters.
    for (number, cluster) in (1..).zip(host_config.clusters()?) {
        for server in cluster.servers()? {
            let address = server.address();
            let port = server.ports().az;
            println!("Cluster {number} Server: {address},{port}");
        }
    }

    // Remove all clusters and all servers without a cluster.
    host_config.remove_all_clusters()?;
    host_config.remove_all_servers()?;
    Ok(())
}
