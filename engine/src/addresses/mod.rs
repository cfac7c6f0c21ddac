//! Virtual addresses: which member holds one, and for how long. Only `task` awaits or reads a clock.
//!
//! Invariant: unless an address is configured to be taken without a quorum, two machines never answer for it. A member
//! starts a timer in its kernel, then requests a lease, and then lets the kernel answer until that timer ends. The
//! primary counts the lease from the arrival of the request, which is later. So the process may be stopped or killed
//! between any two of these steps.

mod choice; // which member should hold an address (pure)
mod holder; // the addresses of one member
mod host; // what a member needs of its machine
mod lease_table; // the leases that a primary has granted (pure)
mod task; // requests and grants leases
#[cfg(test)]
mod tests;

pub use holder::{Holder, PeerStates};
pub use host::{AddressHost, NoAddressHost};
pub use lease_table::LeaseTable;
pub(crate) use task::Addresses;
