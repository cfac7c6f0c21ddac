//! What this process knows about itself: whether the others accept it, and where they reach it. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use keyraft_core::domain::MemberId;
use keyraft_protocol::{MemberProcess, ProcessVerdict};

#[derive(Debug, derive_new::new)]
pub struct OwnProcess {
    id: u64,
    advertised: String,
    #[new(default)]
    machine_address: Option<String>,
    /// Set if this process, or an earlier one in its data directory, was a copy.
    original_at: Option<String>,
    #[new(default)]
    verdicts: BTreeMap<MemberId, ProcessVerdict>,
    #[new(default)]
    has_asked_all: bool,
}

impl OwnProcess {
    /// What it tells the others.
    pub fn describe(&self) -> MemberProcess {
        MemberProcess {
            id: self.id,
            address: self.advertised.clone(),
            machine_address: self.machine_address.clone(),
            is_copy: self.original_at.is_some(),
        }
    }

    /// If it is a copy: where the original has answered.
    pub fn original_at(&self) -> Option<&str> {
        self.original_at.as_deref()
    }

    /// Makes it a copy for good. False if it was one.
    pub fn become_copy(&mut self, original_at: &str) -> bool {
        let is_new = self.original_at.is_none();
        self.original_at.get_or_insert_with(|| original_at.into());
        is_new
    }

    /// If the address has changed, all members have to reach this process again.
    pub fn set_machine_address(&mut self, address: Option<String>) {
        if self.machine_address != address {
            self.machine_address = address;
            self.verdicts.clear();
        }
    }

    /// Stores the verdict of a member. With None, the member is asked again.
    pub fn set_verdict(&mut self, by: MemberId, verdict: Option<ProcessVerdict>) {
        match verdict {
            Some(verdict) => self.verdicts.insert(by, verdict),
            None => self.verdicts.remove(&by),
        };
    }

    /// Every member has answered, or had the time to.
    pub fn note_round_ended(&mut self) {
        self.has_asked_all = true;
    }

    /// True if this member accepts the process, and can call it.
    pub fn is_reached_by(&self, member: MemberId) -> bool {
        matches!(self.verdicts.get(&member), Some(ProcessVerdict::Accepted { reached_at: Some(_) }))
    }

    /// True while it may still turn out to be a copy. A process that reaches nobody is isolated instead.
    pub fn awaits_verdict(&self) -> bool {
        let is_accepted = |verdict| matches!(verdict, &ProcessVerdict::Accepted { .. });
        let is_pending = self.verdicts.values().any(|verdict| *verdict == ProcessVerdict::Pending);
        !self.verdicts.values().any(is_accepted) && (is_pending || !self.has_asked_all)
    }

    /// The address for the member list, which has `listed` now: the advertised one, unless members reach this
    /// process only at another.
    pub fn address_to_announce<'a>(&'a self, listed: &'a str) -> &'a str {
        let reached = || {
            self.verdicts.values().filter_map(|verdict| match verdict {
                ProcessVerdict::Accepted { reached_at } => reached_at.as_deref(),
                ProcessVerdict::Pending | ProcessVerdict::Copy { .. } => None,
            })
        };
        let advertised = self.advertised.as_str();
        let keeps_listed = !self.has_asked_all || self.machine_address.as_deref() == Some(listed);
        let unverified = if keeps_listed { listed } else { advertised };
        reached().find(|address| *address == advertised).or_else(|| reached().next()).unwrap_or(unverified)
    }
}

// The address of this machine, if DHCP or a container runtime has replaced the one in the configuration.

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

#[cfg(test)]
mod tests {
    use super::*;

    fn reached_at(address: &str) -> Option<ProcessVerdict> {
        Some(ProcessVerdict::Accepted { reached_at: Some(address.into()) })
    }

    #[test]
    fn process_waits_for_a_verdict_unless_it_is_isolated() {
        let mut own = OwnProcess::new(1, "a:1".into(), None);
        assert!(own.awaits_verdict());
        own.note_round_ended();
        assert!(!own.awaits_verdict());
        own.set_verdict(MemberId(2), Some(ProcessVerdict::Pending));
        assert!(own.awaits_verdict());
        own.set_verdict(MemberId(3), reached_at("a:1"));
        assert!(!own.awaits_verdict() && own.is_reached_by(MemberId(3)) && !own.is_reached_by(MemberId(2)));
    }

    #[test]
    fn advertised_address_is_announced_unless_only_another_works() {
        let mut own = OwnProcess::new(1, "new:1".into(), None);
        assert_eq!(own.address_to_announce("old:1"), "old:1");
        own.note_round_ended();
        assert_eq!(own.address_to_announce("old:1"), "new:1");
        own.set_machine_address(Some("dhcp:1".into()));
        assert_eq!(own.address_to_announce("dhcp:1"), "dhcp:1");
        own.set_verdict(MemberId(2), reached_at("dhcp:1"));
        assert_eq!(own.address_to_announce("old:1"), "dhcp:1");
        own.set_verdict(MemberId(3), reached_at("new:1"));
        assert_eq!(own.address_to_announce("dhcp:1"), "new:1");
    }
}
