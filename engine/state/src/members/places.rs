//! Keeps the places of removed members, and gives them to the members that replace them.
//!
//! `State::access` names only current members. `State::vacancies` has a complete copy of each host configuration and
//! order with a vacant place. Only [`State::set_places`] writes them.

use crate::released::Rule;
use crate::{Access, Applied, Effects, Rejection, State, SyncState, malformed};
use keyraft_core::domain::{MemberId, MemberInfo, Places};
use keyraft_core::limits::{WEIGHT_DEFAULT, WEIGHT_MAX};
use std::sync::Arc;

impl Access {
    /// A member's share of the new sources.
    pub fn weight(&self, member: MemberId) -> u32 {
        self.weights.get(&member).copied().unwrap_or(WEIGHT_DEFAULT)
    }
}

impl State {
    /// The places of the current members, and the vacant ones.
    pub fn places(&self) -> Places {
        let mut places = Places::clone(&self.vacancies);
        for (name, config) in self.access.host_configs() {
            places.host_configs.entry(name.clone()).or_insert_with(|| config.clone());
        }
        for address in &self.access.addresses {
            places.orders.entry(address.ip).or_insert_with(|| address.order.clone());
        }
        places.weights.extend(self.access.weights.clone());
        places
    }

    /// Stores the places. A host configuration or an order without a current member stands for all members.
    pub(crate) fn set_places(&mut self, mut places: Places) {
        places.enforce_limits();
        let is_current = |member: &MemberId| self.members.contains_key(member);
        let configs = places.host_configs.iter();
        self.access.host_configs = configs
            .map(|(name, config)| {
                (name.clone(), config.map_members(|member| Some(member).filter(is_current)))
            })
            .collect();
        for address in &mut self.access.addresses {
            address.order =
                places.orders.get(&address.ip).into_iter().flatten().copied().filter(is_current).collect();
        }
        self.access.weights =
            places.weights.clone().into_iter().filter(|(member, _)| is_current(member)).collect();
        self.vacancies = Arc::new(places.only_vacant());
    }

    pub(crate) fn change_places(&mut self, change: impl FnOnce(&mut Places)) {
        let mut places = self.places();
        change(&mut places);
        self.set_places(places);
    }

    pub(crate) fn set_weight(&mut self, member: MemberId, weight: u32) -> Applied {
        self.member(member).ok_or(Rejection::NoSuchMember(member))?;
        if weight > WEIGHT_MAX {
            return Err(malformed(&format!("a weight is at most {WEIGHT_MAX}")));
        }
        self.access.weights.insert(member, weight);
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }

    /// Takes a member that has left the member list out of its places.
    pub(crate) fn vacate_places(&mut self, member: MemberId, name: &str) {
        let mut places = self.places();
        if self.follows(Rule::VacantPlaces) {
            places.vacate(member, name);
        }
        self.set_places(places);
    }

    /// Gives vacant places to the members with their names. Only to those in sync: a member that has joined may not
    /// run yet, and would end the service of a host configuration or an address that has no other member left.
    pub(crate) fn fill_vacant_places(&mut self) {
        let in_sync = self.members().filter(|(_, row)| row.sync_state == SyncState::InSync);
        let successors: Vec<(MemberId, MemberId)> = in_sync
            .filter_map(|(member, row)| Some((self.vacancies.former_named(&row.info.name)?, member)))
            .collect();
        for (former, member) in successors {
            self.change_places(|places| places.transfer(former, member));
        }
    }

    /// Sets the places of a new epoch, which continues `before` with one survivor.
    pub(crate) fn vacate_places_of_lost(&mut self, before: &Self, survivor: MemberId, info: &MemberInfo) {
        let mut places = before.places();
        for (member, row) in before.members().filter(|(member, _)| *member != survivor) {
            places.vacate(member, &row.info.name);
        }
        // A restored member has the id of the member that wrote the backup, but may replace another one.
        if let Some(row) = before.member(survivor).filter(|row| row.info.name != info.name)
            && places.former_named(&info.name).is_some()
        {
            // The new epoch skips this id.
            let unused = MemberId(before.next_member);
            places.transfer(survivor, unused);
            places.vacate(unused, &row.info.name);
        }
        self.set_places(places);
        self.fill_vacant_places();
    }
}

#[cfg(test)]
pub(crate) mod tests;
