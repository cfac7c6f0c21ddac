//! How members with the same configuration form one group.
//!
//! Only the peer with the lowest address creates a group, and only if every other peer has just said that it is empty.
//! A silent peer may have a group, so it is waited for without a limit. The new group accepts no key, client or
//! operator until all peers are its members. So a group that anybody has used is on all disks, and each of them prevents
//! a second one. Everything else is an ordinary join, whose invitation the primary gives to a holder of the join secret.
//!
//! A backup can take the place of a new group: the first peer restores it once all others have said that they are empty,
//! and they then join. From the first join on, a restore that is repeated after the loss of a disk finds the group, and
//! stops. Unlike a new group, a restored one accepts changes before that, and until then they are on one disk only.

mod decision; // what follows from the answers of the peers (pure)
mod exchange; // one request and its answer
mod second_group; // which of two groups behind one list has to stop

pub(crate) use decision::{Decision, Intent, decide, differing_setting};
pub use exchange::ask;
pub(crate) use exchange::{EmptyPeer, Responder};
pub use second_group::{find_prevailing_peer, running_peers};

use keyraft_core::domain::{HostPort, Name};
use keyraft_core::limits;
use keyraft_custody::admission::JoinSecret;
use std::collections::BTreeSet;

/// The settings that all peers share. Until the secret is read, `S` is its source.
#[derive(Clone, Debug)]
pub struct Formation<S = JoinSecret> {
    /// The advertised addresses of all members, as [`check_peers`] returns them.
    pub peers: BTreeSet<String>,
    /// The secret that admits them.
    pub secret: S,
    /// True if an empty member replaces its dead namesake, and a removed one joins again.
    pub rejoin: bool,
    /// True if the group is known to exist, so that empty peers wait for it instead of creating one.
    pub only_join: bool,
    /// True if the label, recovery key and locking only describe a new group, and an existing one may have others.
    pub joins_any_group: bool,
    /// A file without which the first peer creates no group. It can appear while the peers wait.
    pub creation_request: Option<std::path::PathBuf>,
    /// The operators whose certificates a holder of the secret may get.
    pub operators: Vec<Name>,
}

impl<S> Formation<S> {
    pub fn with_secret(self, secret: JoinSecret) -> Formation {
        let Self { peers, rejoin, only_join, joins_any_group, creation_request, operators, .. } = self;
        Formation { peers, secret, rejoin, only_join, joins_any_group, creation_request, operators }
    }
}

/// Why a list of peers cannot be used. In a message it follows the name of the list.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum InvalidPeers {
    /// The list is empty or too long.
    #[error("needs 1 to {} addresses", limits::MEMBERS_MAX)]
    Count,
    /// An entry is no address.
    #[error("has '{0}', which is not host:port")]
    Address(String),
    /// An entry is repeated, probably in the place of another peer.
    #[error("has '{0}' twice")]
    Repeated(String),
    /// The founder would not ask this member.
    #[error("lacks '{0}', which this member advertises")]
    LacksOwn(String),
}

/// Checks the list of a member that advertises `own`. The order of the list does not count.
pub fn check_peers(list: &[String], own: &str) -> Result<BTreeSet<String>, InvalidPeers> {
    if !(1..=limits::MEMBERS_MAX).contains(&list.len()) {
        return Err(InvalidPeers::Count);
    }
    let mut peers = BTreeSet::new();
    for peer in list {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._:[]%".contains(c);
        if !HostPort::parse_advertised(peer).is_some_and(|address| address.host.chars().all(is_allowed)) {
            return Err(InvalidPeers::Address(peer.clone()));
        }
        if !peers.insert(peer.clone()) {
            return Err(InvalidPeers::Repeated(peer.clone()));
        }
    }
    if peers.contains(own) { Ok(peers) } else { Err(InvalidPeers::LacksOwn(own.into())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faulty_list_is_refused() {
        let check = |list: &str| check_peers(&list.split(',').map(String::from).collect::<Vec<_>>(), "a:1");
        assert_eq!(check("a:1,[fd00::1]:2").map(|peers| peers.len()), Ok(2));
        assert_eq!(check("a:1").map(|peers| peers.len()), Ok(1));
        assert_eq!(check_peers(&[], "a:1"), Err(InvalidPeers::Count));
        assert_eq!(check("a:1,b:1,b:1"), Err(InvalidPeers::Repeated("b:1".into())));
        assert_eq!(check("b:1,c:1"), Err(InvalidPeers::LacksOwn("a:1".into())));
        for faulty in ["b", ":1", "b:0", "b c:1", "https://b:1"] {
            assert_eq!(check(&format!("a:1,{faulty}")), Err(InvalidPeers::Address(faulty.into())));
        }
    }
}
