//! The addresses of a new member, as far as the options do not name them.

use crate::exit::{CommandError, Result};
use keyraft_core::domain::HostPort;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

const DEFAULT_PORT: u16 = 7400;
/// Addresses for documentation (RFC 5737, RFC 3849), to which only a default route leads.
const BEHIND_DEFAULT_ROUTE: [&str; 2] = ["198.51.100.1:7400", "[2001:db8::1]:7400"];

/// The `host:port` for the other members. `peers` are the addresses of existing members.
pub(crate) fn advertised(given: Option<&str>, listen: Option<SocketAddr>, peers: &[&str]) -> Result<String> {
    let port = listen.map_or(DEFAULT_PORT, |address| address.port());
    if let Some(given) = given {
        return Ok(with_port(given, listen));
    }
    let ip = listen.map(|address| address.ip()).filter(|ip| !ip.is_unspecified());
    let ip = ip.or_else(|| peers.iter().chain(&BEHIND_DEFAULT_ROUTE).find_map(|peer| source_for(peer)));
    let ip = ip.or_else(only_address).ok_or_else(|| {
        let what = "it is not clear at which address other members reach this machine";
        CommandError::usage(what, "name it with --advertise HOST")
    })?;
    Ok(SocketAddr::new(ip, port).to_string())
}

/// Completes `HOST[:PORT]`.
pub(crate) fn with_port(given: &str, listen: Option<SocketAddr>) -> String {
    let port = listen.map_or(DEFAULT_PORT, |address| address.port());
    match given.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) if given.contains(':') => given.into(),
        Err(_) => format!("{given}:{port}"),
    }
}

/// Completes the entries of `--peers`. Templates often leave spaces, or a comma at the end.
pub(crate) fn of_peers(given: &[String], listen: Option<SocketAddr>) -> Vec<String> {
    given.iter().flat_map(|peer| peer.split_whitespace()).map(|peer| with_port(peer, listen)).collect()
}

/// The only peer with this member's name, or with an IP address of this machine. Names may not resolve yet.
pub(crate) fn own_peer(peers: &[String], name: &str) -> Result<String> {
    let own: Vec<_> =
        pnet_datalink::interfaces().into_iter().flat_map(|one| one.ips).map(|net| net.ip()).collect();
    let mut found = peers.iter().filter(|peer| match peer.parse::<SocketAddr>() {
        Ok(address) => own.contains(&address.ip()),
        Err(_) => peer.split(['.', ':']).next().is_some_and(|host| host.eq_ignore_ascii_case(name)),
    });
    found.next().filter(|_| found.next().is_none()).cloned().ok_or_else(|| {
        CommandError::usage(
            format!("it is not clear which of the peers '{name}' is"),
            "name it with --advertise",
        )
    })
}

/// Where a member with this advertised address listens. An invalid one is reported with the configuration.
pub(crate) fn listening(advertised: &str) -> SocketAddr {
    let port = HostPort::parse(advertised).map_or(DEFAULT_PORT, |address| address.port);
    match advertised.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_loopback() => address,
        // This includes IPv4, also on a machine without IPv6.
        _ => (Ipv6Addr::UNSPECIFIED, port).into(),
    }
}

/// The address from which this machine would connect to a peer. Connecting a UDP socket sends nothing.
fn source_for(peer: &str) -> Option<IpAddr> {
    peer.to_socket_addrs().ok()?.find_map(|peer| {
        let socket = UdpSocket::bind(if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        socket.connect(peer).and_then(|()| socket.local_addr()).ok().map(|address| address.ip())
    })
}

/// The IPv4 address of a machine without a default route, if it has exactly one.
fn only_address() -> Option<IpAddr> {
    let interfaces = pnet_datalink::interfaces().into_iter().filter(|one| one.is_up() && !one.is_loopback());
    let mut addresses =
        interfaces.flat_map(|one| one.ips).map(|network| network.ip()).filter(IpAddr::is_ipv4);
    addresses.next().filter(|_| addresses.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_finds_itself_among_the_peers() {
        let own = |peers: &str| own_peer(&of_peers(&[peers.into(), String::new()], None), "k-1").ok();
        assert_eq!(own("k-0.k k-1.k k-10.k").as_deref(), Some("k-1.k:7400"));
        assert_eq!(own("k-0.k 127.0.0.1:9").as_deref(), Some("127.0.0.1:9"));
        assert_eq!([own("k-0 k-2"), own("k-1.paris k-1.rome")], [None, None]);
    }

    #[test]
    fn missing_parts_of_addresses_are_completed() {
        for (given, listen, expected, listens) in [
            (Some("a.internal"), None, "a.internal:7400", "[::]:7400"),
            (Some("a.internal:9"), None, "a.internal:9", "[::]:9"),
            (Some("10.0.0.1"), Some("0.0.0.0:9"), "10.0.0.1:9", "[::]:9"),
            (Some("fd00::1"), None, "[fd00::1]:7400", "[::]:7400"),
            (Some("[fd00::1]:9"), None, "[fd00::1]:9", "[::]:9"),
            (None, Some("10.0.0.2:9"), "10.0.0.2:9", "[::]:9"),
            (None, None, "127.0.0.1:7400", "127.0.0.1:7400"),
        ] {
            let listen = listen.map(|text| text.parse().expect("is an address"));
            let address = advertised(given, listen, &["127.0.0.1:1"]).expect("is found");
            assert_eq!((address.as_str(), listening(&address).to_string().as_str()), (expected, listens));
        }
    }
}
