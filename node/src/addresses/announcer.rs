//! Tells the neighbours where an address is. The announcements pass the address's filter like all other packets.

use pnet_datalink::{Channel, ChannelType, Config, DataLinkSender, NetworkInterface};
use rustix::net::{self, AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sockopt};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::{IntoRawFd, OwnedFd};
use std::time::Duration;

/// Announces one address on one interface.
pub(super) enum Announcer {
    /// The socket stays open, because the kernel takes milliseconds to close a packet socket.
    Arp { sender: Box<dyn DataLinkSender>, frame: Vec<u8> },
    /// Each announcement has its own socket, because an open one would queue all ICMPv6 messages to the address.
    NeighbourDiscovery { ip: Ipv6Addr, mac: [u8; 6], interface: u32 },
}

impl Announcer {
    /// Fails without CAP_NET_RAW.
    pub(super) fn open(ip: IpAddr, link: &NetworkInterface) -> io::Result<Self> {
        let mac = link.mac.ok_or_else(|| io::Error::other("the interface has no MAC address"))?.octets();
        match ip {
            IpAddr::V4(ip) => {
                Ok(Self::Arp { sender: open_packet_socket(link)?, frame: gratuitous_arp(ip, mac) })
            }
            IpAddr::V6(ip) => {
                open_icmp_socket()?;
                Ok(Self::NeighbourDiscovery { ip, mac, interface: link.index })
            }
        }
    }

    /// Sends one announcement.
    pub(super) fn send(&mut self) -> io::Result<()> {
        match self {
            Self::Arp { sender, frame } => {
                sender.send_to(frame, None).unwrap_or_else(|| Err(io::ErrorKind::WriteZero.into()))
            }
            Self::NeighbourDiscovery { ip, mac, interface } => {
                let socket = open_icmp_socket()?;
                net::bind(&socket, &SocketAddrV6::new(*ip, 0, 0, 0))?;
                let all_nodes =
                    SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), 0, 0, *interface);
                net::sendto(&socket, &advertisement(*ip, *mac), SendFlags::DONTWAIT, &all_nodes)?;
                Ok(())
            }
        }
    }
}

/// A socket that sends complete frames, and receives nothing because its protocol is 0.
fn open_packet_socket(link: &NetworkInterface) -> io::Result<Box<dyn DataLinkSender>> {
    let socket = net::socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    let config = Config {
        socket_fd: Some(socket.into_raw_fd()),
        channel_type: ChannelType::Layer3(0),
        promiscuous: false,
        write_timeout: Some(Duration::ZERO),
        ..Config::default()
    };
    match pnet_datalink::channel(link, config)? {
        Channel::Ethernet(sender, _) => Ok(sender),
        _ => Err(io::ErrorKind::Unsupported.into()),
    }
}

fn open_icmp_socket() -> io::Result<OwnedFd> {
    let socket =
        net::socket_with(AddressFamily::INET6, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::ICMPV6))?;
    // Even without duplicate address detection, a new address is tentative for a moment.
    sockopt::set_ipv6_freebind(&socket, true)?;
    // Receivers ignore neighbour discovery with any other hop limit.
    sockopt::set_ipv6_multicast_hops(&socket, 255)?;
    sockopt::set_ipv6_multicast_loop(&socket, false)?;
    Ok(socket)
}

/// An ARP announcement (RFC 5227, section 2.3) in an Ethernet frame.
fn gratuitous_arp(ip: Ipv4Addr, mac: [u8; 6]) -> Vec<u8> {
    const BROADCAST: &[u8] = &[0xff; 6];
    const ETHERTYPE_ARP: &[u8] = &[0x08, 0x06];
    const REQUEST_FOR_IPV4_ON_ETHERNET: &[u8] = &[0, 1, 0x08, 0, 6, 4, 0, 1];
    let ip = ip.octets();
    [BROADCAST, &mac, ETHERTYPE_ARP, REQUEST_FOR_IPV4_ON_ETHERNET, &mac, &ip, &[0; 6], &ip].concat()
}

/// An unsolicited neighbour advertisement (RFC 4861, section 7.2.6). The kernel adds the checksum.
fn advertisement(ip: Ipv6Addr, mac: [u8; 6]) -> Vec<u8> {
    const HEADER: &[u8] = &[136, 0, 0, 0];
    const OVERRIDE: &[u8] = &[0x20, 0, 0, 0];
    const TARGET_LINK_LAYER_ADDRESS: &[u8] = &[2, 1];
    [HEADER, OVERRIDE, &ip.octets(), TARGET_LINK_LAYER_ADDRESS, &mac].concat()
}
