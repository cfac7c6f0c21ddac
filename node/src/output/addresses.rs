//! What the members report about a virtual address.

use super::names;
use super::printable;
use keyraft_core::domain::{MemberId, VirtualAddress, WithoutQuorum};
use keyraft_protocol::{AddressState, MemberHealth};
use std::collections::BTreeMap;

/// A virtual address, and what the members of its order report about it.
pub struct AddressRow<'a> {
    pub(crate) address: &'a VirtualAddress,
    /// The members that hold it.
    pub holders: Vec<MemberId>,
    /// The other members that answer and report no problem.
    pub backups: Vec<MemberId>,
    problems: Vec<(MemberId, String)>,
}

impl<'a> AddressRow<'a> {
    /// Collects the reports about an address.
    pub fn new(address: &'a VirtualAddress, members: &[MemberHealth]) -> Self {
        let mut row = Self { address, holders: Vec::new(), backups: Vec::new(), problems: Vec::new() };
        let mut members: Vec<_> =
            members.iter().filter(|health| address.rank(health.member).is_some()).collect();
        members.sort_by_key(|health| address.rank(health.member));
        for &MemberHealth { member, ref report, .. } in members {
            let Some(report) = report else {
                row.problems.push((member, "it does not answer".into()));
                continue;
            };
            match report.addresses.iter().find(|(ip, _)| *ip == address.ip).map(|(_, state)| state) {
                Some(AddressState::Held) => row.holders.push(member),
                Some(AddressState::HeldWithoutQuorum) => {
                    row.holders.push(member);
                    row.problems.push((member, "it has no quorum, so another member may hold it too".into()));
                }
                Some(AddressState::Ready) | None => row.backups.push(member),
                Some(AddressState::Unable(why)) => row.problems.push((member, printable(why))),
            }
        }
        row
    }

    /// The problems, each after a line break.
    pub fn problem_lines(&self) -> String {
        self.problems.iter().map(|(member, why)| format!("\n{} at {member}: {why}", self.address)).collect()
    }

    /// Who holds it and why, for `status`.
    pub(crate) fn sentence(&self) -> String {
        let address = self.address;
        let Some(holder) = self.holders.first() else {
            return format!("no member holds {address}: see 'keyraft address list'");
        };
        let is_later = |member: &MemberId| address.rank(*member) > address.rank(*holder);
        let why = match (self.backups.iter().all(is_later), address.preempt) {
            _ if self.holders.len() > 1 => "they do not hear each other",
            (true, _) => "it is the first available in its order",
            (false, true) => "an earlier member has not taken it over yet",
            (false, false) => "earlier members do not preempt",
        };
        let problems = self.problems.iter().filter(|(member, _)| !is_later(member));
        let problems: String = problems.map(|(member, why)| format!(" ({member}: {why})")).collect();
        format!("{address} is at {}, because {why}{problems}", names(&self.holders).join(", "))
    }

    fn without_quorum(&self) -> &'static str {
        match self.address.without_quorum {
            WithoutQuorum::Release => "release",
            WithoutQuorum::Take => "take",
        }
    }

    pub(crate) fn cells(&self) -> Vec<String> {
        let list = |members: &[MemberId], empty: &str| {
            if members.is_empty() { empty.into() } else { names(members).join(",") }
        };
        vec![
            self.address.to_string(),
            self.address.interface.clone(),
            list(&self.holders, "none"),
            list(&self.backups, "none"),
            list(&self.address.order, "all"),
            if self.address.preempt { "yes" } else { "no" }.into(),
            self.without_quorum().into(),
        ]
    }
}

fields! {
    pub(crate) struct AddressFields(row: &AddressRow<'_>) {
        address: String = row.address.to_string(),
        interface: String = row.address.interface.clone(),
        holders: Vec<String> = names(&row.holders),
        backups: Vec<String> = names(&row.backups),
        order: Vec<String> = names(&row.address.order),
        preempt: bool = row.address.preempt,
        without_quorum: &'static str = row.without_quorum(),
        problems: BTreeMap<String, String> =
            row.problems.iter().map(|(member, why)| (member.to_string(), why.clone())).collect(),
    }
}
