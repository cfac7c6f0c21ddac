//! The places of members in host configurations and address orders. A place stays vacant when its member is removed,
//! and goes to the next member with that name. The order of the fields is the format of checkpoints and answers.

use super::host_config::{HostConfig, Server};
use super::ids::MemberId;
use super::name::Name;
use crate::limits::{FORMER_MEMBERS_MAX, WEIGHT_DEFAULT};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

/// Places of one member that a sentence names.
const PLACES_NAMED_MAX: usize = 8;

/// Everything that names members, with former members still at their positions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Places {
    /// The ids and names of the members whose places are vacant, in the order of their removal.
    pub former: Vec<(MemberId, String)>,
    pub host_configs: BTreeMap<Name, HostConfig>,
    /// The order of each virtual address.
    pub orders: BTreeMap<IpAddr, Vec<MemberId>>,
    /// The weights that operators have set.
    pub weights: BTreeMap<MemberId, u32>,
}

/// One place of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A server of a host configuration.
    Server {
        host_config: Name,
        /// Its cluster, if it has one.
        cluster: Option<Name>,
        /// The first one is 1.
        position: usize,
    },
    /// A position in the order of a virtual address.
    Order {
        ip: IpAddr,
        /// The first one is 1.
        position: usize,
    },
    /// A weight other than the default.
    Weight(u32),
}

impl Place {
    /// The first places as a part of a sentence.
    pub fn list(places: &[Self]) -> String {
        let mut named: Vec<String> = places.iter().take(PLACES_NAMED_MAX).map(Self::to_string).collect();
        if places.len() > named.len() {
            named.push(format!("{} more", places.len() - named.len()));
        }
        named.join(", ")
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server { host_config, cluster: Some(cluster), position } => {
                write!(f, "server {position} in cluster '{cluster}' of host configuration '{host_config}'")
            }
            Self::Server { host_config, cluster: None, position } => {
                write!(f, "plain server {position} of host configuration '{host_config}'")
            }
            Self::Order { ip, position } => write!(f, "position {position} in the order of {ip}"),
            Self::Weight(weight) => write!(f, "weight {weight}"),
        }
    }
}

impl Places {
    /// The places of a current or former member.
    pub fn of(&self, member: MemberId) -> Vec<Place> {
        let mut places = Vec::new();
        for (name, config) in &self.host_configs {
            let clusters = config.clusters.iter().map(|cluster| (Some(&cluster.name), &cluster.servers));
            for (cluster, servers) in clusters.chain([(None, &config.servers)]) {
                if let Some(position) = position(servers, &Server::Member(member)) {
                    places.push(Place::Server {
                        host_config: name.clone(),
                        cluster: cluster.cloned(),
                        position,
                    });
                }
            }
        }
        for (ip, order) in &self.orders {
            places.extend(position(order, &member).map(|position| Place::Order { ip: *ip, position }));
        }
        let weight = self.weights.get(&member).copied().filter(|weight| *weight != WEIGHT_DEFAULT);
        places.extend(weight.map(Place::Weight));
        places
    }

    /// The former member with this name.
    pub fn former_named(&self, name: &str) -> Option<MemberId> {
        self.former.iter().find(|(_, former)| former == name).map(|(member, _)| *member)
    }

    /// True if this member's places are vacant.
    pub fn is_former(&self, member: MemberId) -> bool {
        self.former.iter().any(|(former, _)| *former == member)
    }

    /// A host configuration as applications get it.
    pub fn without_former(&self, config: &HostConfig) -> HostConfig {
        config.map_members(|member| (!self.is_former(member)).then_some(member))
    }

    /// Keeps a member's places for its name.
    pub fn vacate(&mut self, member: MemberId, name: &str) {
        // It may be removed before it could take the places of its predecessor.
        if let Some(predecessor) = self.former_named(name) {
            self.transfer(predecessor, member);
        }
        self.former.push((member, name.into()));
    }

    /// Gives the places of one member to another. Where that one has a place already, it keeps its own.
    pub fn transfer(&mut self, from: MemberId, to: MemberId) {
        let (old, new) = (Server::Member(from), Server::Member(to));
        for config in self.host_configs.values_mut() {
            replace_unless_listed(config.servers.iter_mut(), &old, &new);
            replace_unless_listed(config.clusters.iter_mut().flat_map(|c| &mut c.servers), &old, &new);
        }
        for order in self.orders.values_mut() {
            replace_unless_listed(order.iter_mut(), &from, &to);
        }
        if let Some(weight) = self.weights.remove(&from) {
            self.weights.entry(to).or_insert(weight);
        }
        self.forget(from);
    }

    /// Drops all places of a member.
    pub fn forget(&mut self, member: MemberId) {
        for config in self.host_configs.values_mut() {
            *config = without(config, member);
        }
        for order in self.orders.values_mut() {
            order.retain(|listed| *listed != member);
        }
        self.weights.remove(&member);
        self.former.retain(|(former, _)| *former != member);
    }

    /// Creates or overwrites a host configuration. Its vacant places remain if only its settings change.
    pub fn put_host_config(&mut self, name: Name, config: HostConfig) {
        let old = self.host_configs.get(&name);
        let kept = old.map(|old| HostConfig { settings: config.settings.clone(), ..old.clone() });
        let kept = kept.filter(|kept| self.without_former(kept) == config);
        self.host_configs.insert(name, kept.unwrap_or(config));
    }

    /// Sets the order of an address. Its vacant places remain if it names the same members as before.
    pub fn put_order(&mut self, ip: IpAddr, order: Vec<MemberId>) {
        let old = self.orders.get(&ip).into_iter().flatten();
        // An empty order asks for all members.
        if order.is_empty() || !old.filter(|member| !self.is_former(**member)).eq(&order) {
            self.orders.insert(ip, order);
        }
    }

    /// Drops the oldest vacant places that exceed a limit, and former members without a place.
    pub fn enforce_limits(&mut self) {
        // A host configuration must still be valid when all of its places are taken.
        for config in self.host_configs.values_mut() {
            for (member, _) in &self.former {
                if config.check().is_ok() {
                    break;
                }
                *config = without(config, *member);
            }
        }
        let former = self.former.iter().map(|(member, _)| *member);
        let (kept, unused): (Vec<_>, Vec<_>) = former.partition(|member| !self.of(*member).is_empty());
        let oldest = &kept[..kept.len().saturating_sub(FORMER_MEMBERS_MAX)];
        for member in unused.iter().chain(oldest) {
            self.forget(*member);
        }
    }

    /// Only the host configurations, orders and weights with a vacant place.
    #[must_use]
    pub fn only_vacant(mut self) -> Self {
        let former: Vec<MemberId> = self.former.iter().map(|(member, _)| *member).collect();
        let is_vacant = |server: &Server| matches!(server, Server::Member(member) if former.contains(member));
        self.host_configs.retain(|_, config| config.all_servers().any(is_vacant));
        self.orders.retain(|_, order| order.iter().any(|member| former.contains(member)));
        self.weights.retain(|member, _| former.contains(member));
        self
    }

    /// What a member that joins with this name is told. None if no place is vacant.
    pub fn join_notice(&self, name: &str) -> Option<String> {
        if let Some(former) = self.former_named(name) {
            let places = Place::list(&self.of(former));
            return Some(format!(
                "once it is in sync, this member takes the places of the former '{name}': {places}"
            ));
        }
        let (_, last) = self.former.last()?;
        Some(format!(
            "this member does not take the vacant places of the former '{last}', because it has another name: see \
             'keyraft status'"
        ))
    }
}

fn position<T: PartialEq>(list: &[T], item: &T) -> Option<usize> {
    list.iter().position(|listed| listed == item).map(|index| index + 1)
}

fn without(config: &HostConfig, member: MemberId) -> HostConfig {
    config.map_members(|listed| (listed != member).then_some(listed))
}

fn replace_unless_listed<'a, T: Clone + PartialEq + 'a>(
    list: impl Iterator<Item = &'a mut T>,
    old: &T,
    new: &T,
) {
    let list: Vec<&mut T> = list.collect();
    if list.iter().all(|listed| **listed != *new) {
        list.into_iter().filter(|listed| **listed == *old).for_each(|listed| *listed = new.clone());
    }
}
