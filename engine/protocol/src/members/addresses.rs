//! Leases for virtual addresses.

use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// A member asks the primary which addresses it may hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressLeaseRequest {
    /// The primary's term. It proves that the request was made after the election.
    pub term: u64,
    /// One for each address whose order has the member.
    pub offers: Vec<AddressOffer>,
}

/// What a member says about one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressOffer {
    pub ip: IpAddr,
    /// True if the member can hold it now.
    pub is_ready: bool,
    /// Its last lease.
    pub lease: LastLease,
}

/// A member's last lease for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LastLease {
    /// It has used none.
    Unused,
    /// It holds the address under this lease.
    Valid(LeaseId),
    /// It held the address until its lease expired.
    Expired,
    /// Its machine no longer answers for the address, so this lease can end early.
    Released(LeaseId),
    /// It holds the address without a lease.
    WithoutQuorum,
}

/// Identifies the leases of one answer, so that a delayed release cannot end a later lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseId {
    /// The primary's term.
    pub term: u64,
    /// The number of the answer in this term.
    pub sequence: u64,
}

/// The primary's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressLeases {
    /// The id of these leases.
    pub id: LeaseId,
    /// The addresses that the member may hold. It releases all others.
    pub granted: Vec<IpAddr>,
    /// True if the member gets another address as soon as an earlier lease has ended.
    pub is_successor: bool,
}

/// The state of a virtual address at a member of its order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressState {
    /// The member holds it under a lease.
    Held,
    /// The member holds it without a lease, because no primary answers.
    HeldWithoutQuorum,
    /// The member can take it over.
    Ready,
    /// The member cannot hold it, for this reason.
    Unable(String),
}

impl AddressState {
    /// True if the member answers at the address.
    pub fn is_held(&self) -> bool {
        matches!(self, Self::Held | Self::HeldWithoutQuorum)
    }
}
