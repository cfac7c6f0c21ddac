//! Command line for virtual addresses.

use super::MemberName;
use clap::{Args, Subcommand, ValueEnum};
use keyraft_core::domain::{MemberId, VirtualAddress, WithoutQuorum};
use std::net::IpAddr;

/// The commands of `address`.
#[derive(Debug, Subcommand)]
pub enum AddressCommand {
    /// Add a virtual address or replace its settings, and wait until a member holds it
    Add(AddressAdd),
    /// Remove a virtual address
    Remove {
        /// The address, with or without its prefix length
        #[arg(value_parser = address_without_prefix)]
        address: IpAddr,
    },
    /// List the virtual addresses, their holders, and the members that cannot hold them
    List,
}

/// Options of `address add`.
#[derive(Debug, Args)]
pub struct AddressAdd {
    /// An unused IPv4 or IPv6 address with its prefix length, such as 192.0.2.10/24
    #[arg(value_parser = address_with_prefix)]
    address: (IpAddr, u8),
    /// Network interface of the members
    #[arg(long, value_name = "NAME")]
    interface: String,
    /// Names or ids of the members that may hold it, in order of preference, such as m2,m3,m1. All members by default
    #[arg(long, value_name = "MEMBERS", value_delimiter = ',')]
    pub order: Vec<MemberName>,
    /// Leave it with its holder when an earlier member of the order returns
    #[arg(long)]
    no_preempt: bool,
    /// What members do that reach no quorum
    #[arg(long, value_enum, value_name = "ACTION", default_value = "release")]
    without_quorum: QuorumLoss,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum QuorumLoss {
    /// Give the address up. Two members never hold it
    Release,
    /// Hold it on a surviving member. In a network partition, two members may hold it
    Take,
}

impl AddressAdd {
    /// The address with these settings. `order` has the ids of the members in `--order`.
    pub fn to_address(&self, order: Vec<MemberId>) -> VirtualAddress {
        VirtualAddress {
            ip: self.address.0,
            prefix: self.address.1,
            interface: self.interface.clone(),
            order,
            preempt: !self.no_preempt,
            without_quorum: match self.without_quorum {
                QuorumLoss::Release => WithoutQuorum::Release,
                QuorumLoss::Take => WithoutQuorum::Take,
            },
        }
    }
}

fn address_with_prefix(text: &str) -> Result<(IpAddr, u8), &'static str> {
    let parts = text.split_once('/').and_then(|(ip, prefix)| ip.parse().ok().zip(prefix.parse().ok()));
    parts.ok_or("expected an IP address with its prefix length, such as 192.0.2.10/24")
}

fn address_without_prefix(text: &str) -> Result<IpAddr, &'static str> {
    text.parse().or_else(|_| address_with_prefix(text).map(|(ip, _)| ip))
}
