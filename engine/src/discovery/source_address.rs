//! The address of this machine, if DHCP or a container runtime has replaced the one in the configuration.

use std::net::{IpAddr, SocketAddr, UdpSocket};

/// Where a member that listens on all addresses may be reached, if it advertises an IP address that its machine does
/// not have. That is also normal behind NAT, so other members use it only if the advertised one does not answer.
pub fn machine_address(advertised: &str, listen: SocketAddr, peers: &[String]) -> Option<String> {
    let advertised: SocketAddr = advertised.parse().ok()?;
    if !listen.ip().is_unspecified() || advertised.ip().is_loopback() {
        return None;
    }
    let toward_old_address = source_for(advertised);
    if toward_old_address == Some(advertised.ip()) {
        return None;
    }
    let toward_peers = peers.iter().find_map(|peer| source_for(peer.parse().ok()?));
    Some(SocketAddr::new(toward_peers.or(toward_old_address)?, listen.port()).to_string())
}

/// The address from which this machine would connect to a peer. Connecting a UDP socket sends nothing.
fn source_for(peer: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(peer).and_then(|()| socket.local_addr()).ok().map(|address| address.ip())
}
