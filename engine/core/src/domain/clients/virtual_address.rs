//! Virtual addresses: IP addresses that move between members. The order of fields and variants is the log format.

use crate::domain::ids::MemberId;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Length of the name of a network interface in Linux, bytes.
const INTERFACE_NAME_MAX_BYTES: usize = 15;

/// An IP address that one member holds at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{ip}/{prefix}")]
pub struct VirtualAddress {
    /// The address, unique in the group.
    pub ip: IpAddr,
    /// The length of its network's prefix, bits.
    pub prefix: u8,
    /// The network interface, which has the same name at all members that may hold the address.
    pub interface: String,
    /// The members that may hold it, in order of preference. If it is empty, all members may, by id.
    pub order: Vec<MemberId>,
    /// True if the address returns to an earlier member of the order when that member recovers.
    pub preempt: bool,
    /// What members do that get no answer from a primary.
    pub without_quorum: WithoutQuorum,
}

/// What happens to a virtual address without a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WithoutQuorum {
    /// It is given up. Two members never hold it.
    Release,
    /// A surviving member holds it. In a partition, one member on each side may.
    Take,
}

/// A change of the group's virtual addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressChange {
    /// Adds an address, or replaces its settings.
    Add(VirtualAddress),
    Remove(IpAddr),
}

impl VirtualAddress {
    /// The position of a member in the order: the lowest is preferred. None if it may not hold the address.
    pub fn rank(&self, member: MemberId) -> Option<u64> {
        if self.order.is_empty() {
            return Some(member.0);
        }
        (0..).zip(&self.order).find(|(_, listed)| **listed == member).map(|(rank, _)| rank)
    }

    /// Checks everything that does not depend on the group. The error says what is wrong.
    pub fn check(&self) -> Result<(), &'static str> {
        let (bits, is_reserved) = match self.ip {
            IpAddr::V4(ip) => (32, ip.is_broadcast()),
            IpAddr::V6(ip) => (128, ip.is_unicast_link_local() || ip.to_ipv4_mapped().is_some()),
        };
        if is_reserved || self.ip.is_unspecified() || self.ip.is_loopback() || self.ip.is_multicast() {
            return Err(
                "a virtual address must be a unicast address, and not a loopback or IPv6 link-local one",
            );
        }
        if !(1..=bits).contains(&self.prefix) {
            return Err("the prefix length must be 1 to 32 for IPv4, and 1 to 128 for IPv6");
        }
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if !self.interface.starts_with(|c: char| c.is_ascii_alphanumeric())
            || !self.interface.chars().all(is_allowed)
            || self.interface.len() > INTERFACE_NAME_MAX_BYTES
        {
            return Err("the interface must be a name that 'ip link' shows, such as eth0");
        }
        if self.order.iter().collect::<BTreeSet<_>>().len() != self.order.len() {
            return Err("the order must not name a member twice");
        }
        Ok(())
    }
}
