//! The virtual addresses of the group. Their holders are not in the log: they follow from the primary's leases.

use crate::{Access, Applied, Effects, Rejection, State, malformed};
use keyraft_core::domain::{AddressChange, VirtualAddress};
use keyraft_core::limits::ADDRESSES_MAX;
use std::net::SocketAddr;

impl Access {
    /// The virtual addresses, in the order in which they were added.
    pub fn addresses(&self) -> &[VirtualAddress] {
        &self.addresses
    }
}

impl State {
    pub(crate) fn change_address(&mut self, change: AddressChange) -> Applied {
        let position = |ip| self.access.addresses.iter().position(|address| address.ip == ip);
        match change {
            AddressChange::Add(address) => {
                self.check_address(&address)?;
                let (ip, order) = (address.ip, address.order.clone());
                match position(ip) {
                    Some(at) => self.access.addresses[at] = address,
                    None if self.access.addresses.len() < ADDRESSES_MAX => {
                        self.access.addresses.push(address)
                    }
                    None => return Err(Rejection::TooManyAddresses),
                }
                self.change_places(|places| places.put_order(ip, order));
            }
            AddressChange::Remove(ip) => {
                let at = position(ip).ok_or(Rejection::NoSuchAddress(ip))?;
                self.access.addresses.remove(at);
                self.change_places(|places| _ = places.orders.remove(&ip));
            }
        }
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }

    fn check_address(&self, address: &VirtualAddress) -> Result<(), Rejection> {
        address.check().map_err(malformed)?;
        if let Some(unknown) = address.order.iter().find(|member| self.member(**member).is_none()) {
            return Err(Rejection::NoSuchMember(*unknown));
        }
        let is_same = |own: &str| own.parse::<SocketAddr>().is_ok_and(|own| own.ip() == address.ip);
        match self.members().find(|(_, row)| is_same(&row.info.address)) {
            Some((member, _)) => {
                Err(malformed(&format!("{} is the address of {member}: use an unused one", address.ip)))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::tests::fixtures::{apply, group_of_three, info};
    use crate::{Command, CommandResult};
    use keyraft_core::domain::{LogIndex, MemberId, MemberInfo, WithoutQuorum};

    pub(crate) fn address(ip: &str, order: &[u64]) -> VirtualAddress {
        VirtualAddress {
            ip: ip.parse().expect("an address"),
            prefix: 24,
            interface: "eth0".into(),
            order: order.iter().copied().map(MemberId).collect(),
            preempt: true,
            without_quorum: WithoutQuorum::Release,
        }
    }

    fn add(state: &mut State, address: VirtualAddress) -> CommandResult {
        apply(state, Command::ChangeAddress(AddressChange::Add(address)))
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        let mut state = group_of_three();
        let info = Box::new(MemberInfo { address: "192.0.2.2:7400".into(), ..info("n0") });
        assert_eq!(
            apply(&mut state, Command::Announce { member: MemberId(2), info }),
            CommandResult::Applied
        );
        let valid = address("192.0.2.10", &[2, 1]);
        let ips =
            ["0.0.0.0", "::1", "224.0.0.1", "255.255.255.255", "fe80::1", "::ffff:1.2.3.4", "192.0.2.2"];
        let mut invalid = ips.map(|ip| address(ip, &[])).to_vec();
        invalid.extend([[1, 1], [1, 9]].map(|order| address("192.0.2.10", &order)));
        invalid.extend([0, 33].map(|prefix| VirtualAddress { prefix, ..valid.clone() }));
        let names = ["", "..", "a/b", "a\0", "sixteen-letters0"];
        invalid.extend(names.map(|name| VirtualAddress { interface: name.into(), ..valid.clone() }));
        for address in invalid {
            assert!(matches!(add(&mut state, address.clone()), CommandResult::Rejected(_)), "{address:?}");
        }
        assert_eq!(add(&mut state, valid.clone()), CommandResult::Applied);
        assert_eq!(state.access().addresses(), [valid]);
    }

    #[test]
    fn addresses_are_limited_replaced_and_removed() {
        let mut state = group_of_three();
        for n in 0..ADDRESSES_MAX {
            assert_eq!(add(&mut state, address(&format!("fd00::{n}"), &[1])), CommandResult::Applied);
        }
        let too_many = add(&mut state, address("192.0.2.10", &[]));
        assert_eq!(too_many, CommandResult::Rejected(Rejection::TooManyAddresses));
        let changed = address("fd00::1", &[2]);
        assert_eq!(add(&mut state, changed.clone()), CommandResult::Applied);
        assert_eq!(state.access().addresses()[1], changed);
        let remove = Command::ChangeAddress(AddressChange::Remove(changed.ip));
        assert_eq!(apply(&mut state, remove.clone()), CommandResult::Applied);
        assert_eq!(apply(&mut state, remove), CommandResult::Rejected(Rejection::NoSuchAddress(changed.ip)));
    }

    #[test]
    fn orders_name_only_members_after_a_removal_and_a_forced_quorum() {
        let mut state = group_of_three();
        add(&mut state, address("192.0.2.10", &[3, 2]));
        apply(&mut state, Command::RemoveMember { member: MemberId(3) });
        assert_eq!(state.access().addresses(), [address("192.0.2.10", &[2])]);
        assert_eq!(state.access().addresses()[0].rank(MemberId(1)), None);
        let next = state.survived_by(MemberId(1), info("new"), LogIndex(99)).expect("is a member");
        assert_eq!(next.access().addresses(), [address("192.0.2.10", &[])]);
        assert!(next.access().addresses()[0].rank(MemberId(1)).is_some());
    }
}
