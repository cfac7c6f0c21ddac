//! What the members report about a virtual address.

use super::{list, printable};
use keyraft_client::domain::{MemberId, VirtualAddress};
use keyraft_client::protocol::{AddressState, MemberHealth};

/// A virtual address, and what the members of its order report about it.
pub struct AddressRow<'a> {
    pub address: &'a VirtualAddress,
    /// The members that hold it.
    pub holders: Vec<MemberId>,
    /// The other members that answer and report no problem.
    pub backups: Vec<MemberId>,
    pub problems: Vec<(MemberId, String)>,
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

    /// True if a backup comes before the holder in the order.
    pub fn has_earlier_backup(&self) -> bool {
        let first = self.backups.first().zip(self.holders.first());
        first.is_some_and(|(backup, holder)| self.address.rank(*backup) < self.address.rank(*holder))
    }

    /// The problems, each after a line break.
    pub fn problem_lines(&self) -> String {
        self.problems.iter().map(|(member, why)| format!("\n{} at {member}: {why}", self.address)).collect()
    }

    /// Who holds it and why, for `status`.
    pub fn sentence(&self) -> String {
        let address = self.address;
        let Some(holder) = self.holders.first() else {
            return format!("no member holds {address}: see 'keyraft address list'");
        };
        let is_later = |member: &MemberId| address.rank(*member) > address.rank(*holder);
        let why = match (self.has_earlier_backup(), address.preempt) {
            _ if self.holders.len() > 1 => "they do not hear each other",
            (false, _) => "it is the first available in its order",
            (true, true) => "an earlier member has not taken it over yet",
            (true, false) => "earlier members do not preempt",
        };
        let problems = self.problems.iter().filter(|(member, _)| !is_later(member));
        let problems: String = problems.map(|(member, why)| format!(" ({member}: {why})")).collect();
        format!("{address} is at {}, because {why}{problems}", list(&self.holders))
    }
}
