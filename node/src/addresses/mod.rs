//! Virtual addresses on Linux. The kernel ends an address by itself: a packet filter drops everything that is sent from
//! it when its lease ends, and its lifetime removes it from the interface a little later. An address is only on an
//! interface while its filter exists. engine/src/addresses/mod.rs explains the leases.
//!
//! The lifetime that Linux can give an address is too coarse for a lease: it counts whole seconds, and ends late. The
//! timeout of an element in an nftables set ends on time. The output hooks of `ip`, `ip6` and `arp` cover TCP, ARP and
//! neighbour discovery. Gratuitous ARP from a packet socket bypasses these hooks, so filtering it needs the egress hook
//! of `netdev`.
//!
//! An nftables rule in each of these hooks drops what is sent from the address, unless the address is in a set whose
//! element times out. The address also has a lifetime of 2 s, after which the kernel removes it from the interface.
//!
//! The timeout of an element counts from the system call that adds the element. If a process were stopped just before
//! that call, its lease would be extended by the time for which it was stopped. To prevent this, there are two sets.
//! The member adds the address to the unused set *before* it requests a lease. When the lease is granted, the member
//! switches the rule to that set. If the switch comes late, the element has already expired. A rule that compares the
//! time of day would be simpler, but the wall clock can be set back.
//!
//! The netlink crates are young, and are pinned exactly. They send a timeout in the wrong byte order, and misname one
//! attribute. `filter` corrects both, and `tests/tests/group/network/addresses.rs` tests the rules in the kernel.

mod announcer; // gratuitous ARP and unsolicited neighbour advertisements
mod filter; // the nftables rules
mod interface; // interfaces and their addresses

use announcer::Announcer;
use filter::{Filter, Timer};
use keyraft_core::domain::VirtualAddress;
use keyraft_engine::addresses::AddressHost;
use netlink_socket2::NetlinkSocket;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

/// The kernel of this machine. It opens no socket until it is asked about an address.
#[derive(Default)]
pub struct LinuxHost(Mutex<Kernel>);

#[derive(Default)]
struct Kernel {
    netlink: NetlinkSocket,
    /// The addresses for which this process has tested its permissions and the kernel's features.
    probed: BTreeSet<IpAddr>,
    installed: BTreeMap<IpAddr, Installed>,
}

/// An address that has a filter.
struct Installed {
    /// The timer that the filter's rules use.
    in_use: Timer,
    announcer: Announcer,
}

impl AddressHost for LinuxHost {
    fn check(&self, address: &VirtualAddress) -> io::Result<()> {
        let Kernel { netlink, probed, .. } = &mut *self.0.lock();
        let link = interface::find(&address.interface)?;
        interface::check_unused(netlink, address.ip)?;
        if !probed.contains(&address.ip) {
            Announcer::open(address.ip, &link).map_err(failed("open a raw socket"))?;
            let installed = Filter::of(address.ip).install(netlink, &address.interface);
            installed.map_err(failed("create nftables rules"))?;
            // This also removes what a killed process has left.
            remove(netlink, address.ip)?;
            probed.insert(address.ip);
        }
        Ok(())
    }

    fn start_timer(&self, address: &VirtualAddress, duration: Duration) -> io::Result<()> {
        let Kernel { netlink, installed, .. } = &mut *self.0.lock();
        let filter = Filter::of(address.ip);
        let in_use = match installed.get(&address.ip) {
            Some(installed) => installed.in_use,
            None => {
                let link = interface::find(&address.interface)?;
                let announcer = Announcer::open(address.ip, &link).map_err(failed("open a raw socket"))?;
                let in_use =
                    filter.install(netlink, &address.interface).map_err(failed("create nftables rules"))?;
                installed.insert(address.ip, Installed { in_use, announcer });
                in_use
            }
        };
        filter.start_timer(netlink, in_use.other(), duration).map_err(failed("update an nftables set"))
    }

    fn hold(&self, address: &VirtualAddress) -> io::Result<()> {
        let Kernel { netlink, installed, .. } = &mut *self.0.lock();
        let in_use = &mut installed.get_mut(&address.ip).ok_or_else(no_timer)?.in_use;
        Filter::of(address.ip).use_timer(netlink, in_use.other()).map_err(failed("update nftables rules"))?;
        *in_use = in_use.other();
        interface::renew(netlink, address).map_err(failed("add the address to its interface"))
    }

    fn announce(&self, address: &VirtualAddress) -> io::Result<()> {
        let mut kernel = self.0.lock();
        let announcer = &mut kernel.installed.get_mut(&address.ip).ok_or_else(no_timer)?.announcer;
        announcer.send().map_err(|error| io::Error::other(format!("cannot announce the address: {error}")))
    }

    fn release(&self, address: &VirtualAddress) -> io::Result<()> {
        let mut kernel = self.0.lock();
        kernel.installed.remove(&address.ip);
        remove(&mut kernel.netlink, address.ip)
    }
}

/// Removes the addresses of a member's process that has ended, and returns them.
pub fn release_addresses_of(process: u32) -> io::Result<Vec<IpAddr>> {
    let netlink = &mut NetlinkSocket::new();
    let mut released = Vec::new();
    for ip in interface::virtual_addresses(netlink)? {
        // A member of another group may run on this machine.
        if Filter::of(ip).belongs_to(netlink, process)? {
            remove(netlink, ip)?;
            released.push(ip);
        }
    }
    Ok(released)
}

fn remove(netlink: &mut NetlinkSocket, ip: IpAddr) -> io::Result<()> {
    interface::remove(netlink, ip).map_err(failed("remove the address from its interface"))?;
    Filter::of(ip).remove(netlink).map_err(failed("remove nftables rules"))
}

fn no_timer() -> io::Error {
    io::Error::other("no timer was started for the address")
}

/// Adds the action and the remedy to an error of the kernel.
fn failed(action: &'static str) -> impl Fn(io::Error) -> io::Error {
    use rustix::io::Errno;
    move |error| {
        let remedy = match Errno::from_io_error(&error) {
            Some(Errno::PERM) => {
                ". Restart the member with the capabilities CAP_NET_ADMIN and CAP_NET_RAW (in its systemd unit: \
                 AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW)"
            }
            Some(Errno::OPNOTSUPP | Errno::AFNOSUPPORT | Errno::PROTONOSUPPORT) => {
                ". Virtual addresses need Linux 5.16 with nftables, and netlink and packet sockets"
            }
            _ => "",
        };
        io::Error::new(error.kind(), format!("cannot {action}: {error}{remedy}"))
    }
}
