//! Network interfaces and their addresses.

use keyraft_core::domain::VirtualAddress;
use netlink_bindings::rt_addr::{IfaCacheinfo, IfaFlags, Ifaddrmsg, Request};
use netlink_socket2::NetlinkSocket;
use pnet_datalink::NetworkInterface;
use rustix::io::Errno;
use rustix::net::AddressFamily;
use std::io;
use std::net::IpAddr;

/// How long an address stays on its interface after the last renewal, seconds.
const ADDRESS_LIFETIME_SECONDS: u32 = 2;

/// An address on an interface of this machine.
struct Assigned {
    ip: IpAddr,
    header: Ifaddrmsg,
    /// True if it has the lifetimes that [`renew`] sets.
    is_virtual: bool,
}

/// The interface with this name, if it works.
pub(super) fn find(name: &str) -> io::Result<NetworkInterface> {
    let problem = match pnet_datalink::interfaces().into_iter().find(|link| link.name == name) {
        None => "does not exist",
        Some(link) if !link.is_broadcast() => "is not an Ethernet interface",
        Some(link) if !link.is_lower_up() => "is down",
        Some(link) => return Ok(link),
    };
    Err(io::Error::other(format!("the interface {name} {problem}: see 'ip link'")))
}

/// Refuses an address that the machine has for another purpose, because the filter would drop its packets.
pub(super) fn check_unused(netlink: &mut NetlinkSocket, ip: IpAddr) -> io::Result<()> {
    if list(netlink)?.iter().any(|assigned| assigned.ip == ip && !assigned.is_virtual) {
        return Err(io::Error::other(format!("{ip} is already configured on its machine: see 'ip address'")));
    }
    Ok(())
}

/// The virtual addresses on this machine.
pub(super) fn virtual_addresses(netlink: &mut NetlinkSocket) -> io::Result<Vec<IpAddr>> {
    Ok(list(netlink)?.iter().filter(|assigned| assigned.is_virtual).map(|assigned| assigned.ip).collect())
}

/// Adds an address to its interface, or restarts its lifetime.
pub(super) fn renew(netlink: &mut NetlinkSocket, address: &VirtualAddress) -> io::Result<()> {
    let link = find(&address.interface)?;
    let family = if address.ip.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let header = Ifaddrmsg {
        ifa_family: family.as_raw() as u8,
        ifa_prefixlen: address.prefix,
        ifa_index: link.index,
        ..Ifaddrmsg::default()
    };
    // The machine's own connections must not get this source address, or they would break when it moves. So it
    // is never preferred, and adds no route to a network that the machine is already in.
    let lifetime =
        IfaCacheinfo { ifa_prefered: 0, ifa_valid: ADDRESS_LIFETIME_SECONDS, ..IfaCacheinfo::default() };
    let moving = virtual_addresses(netlink)?;
    let has_route = link.ips.iter().any(|own| own.contains(address.ip) && !moving.contains(&own.ip()));
    let flags = IfaFlags::Nodad as u32 | if has_route { IfaFlags::Noprefixroute as u32 } else { 0 };
    let mut request = Request::new().set_change().op_newaddr_do(&header);
    request.encode().push_local(address.ip).push_cacheinfo(lifetime).push_flags(flags);
    Ok(netlink.request(&request)?.recv_ack()?)
}

/// Removes a virtual address from every interface that has it.
pub(super) fn remove(netlink: &mut NetlinkSocket, ip: IpAddr) -> io::Result<()> {
    for assigned in list(netlink)?.iter().filter(|assigned| assigned.ip == ip && assigned.is_virtual) {
        let mut request = Request::new().op_deladdr_do(&assigned.header);
        request.encode().push_local(ip);
        match netlink.request(&request)?.recv_ack() {
            // Its lifetime has just ended.
            Err(error) if Errno::from_io_error(error.as_io_error()) == Some(Errno::ADDRNOTAVAIL) => {}
            result => result?,
        }
    }
    Ok(())
}

fn list(netlink: &mut NetlinkSocket) -> io::Result<Vec<Assigned>> {
    let request = Request::new().op_getaddr_dump(&Ifaddrmsg::default());
    let mut replies = netlink.request(&request)?;
    let mut all = Vec::new();
    while let Some((header, attributes)) = replies.recv().transpose()? {
        // Other protocols than IP have addresses too.
        let Ok(ip) = attributes.get_local().or_else(|_| attributes.get_address()) else { continue };
        let is_short =
            |life: IfaCacheinfo| life.ifa_prefered == 0 && life.ifa_valid <= ADDRESS_LIFETIME_SECONDS;
        all.push(Assigned { ip, header, is_virtual: attributes.get_cacheinfo().is_ok_and(is_short) });
    }
    Ok(all)
}
