//! Virtual addresses: which member holds one, and for how long. Only `task` awaits or reads a clock. The kernel's part
//! is behind [`AddressHost`], which node/src/addresses/mod.rs implements.
//!
//! Two machines must never answer for one virtual address. A process cannot ensure that: after `kill -9` or SIGSTOP,
//! its kernel still answers ARP. VRRP cannot ensure it either, because each side of a network partition elects its own
//! holder of the address. So the holder needs a lease that its kernel ends by itself.
//!
//! Invariant: unless an address is configured to be taken without a quorum, two machines never answer for it. A member
//! starts a timer in its kernel, then requests a lease, and then lets the kernel answer until that timer ends. The
//! primary counts the lease from the arrival of the request, which is later. So the process may be stopped or killed
//! between any two of these steps.
//!
//! # Leases
//!
//! Leases are not recorded in the log. Every 0.2 s, each member that is a candidate for an address tells the primary
//! which addresses it can hold. A new primary does not know which leases its predecessor has granted. So it waits for
//! the length of a lease before it grants an address. It need not wait if a member reports a lease that was still valid
//! after the election, because no other member can then have one.
//!
//! The time that the election took cannot be counted as part of the wait, for these reasons:
//!
//! - The new primary's last contact with the old primary proves nothing. The old primary may have renewed the leases of
//!   other members after that contact.
//! - Voters refuse votes for `election_max_ms` after they have heard a primary, but not during a leadership transfer,
//!   and the new primary may not know that a transfer took place. Each member also has its own `election_max_ms`.
//! - A refused connection does not prove that the address is gone, because the holder's kernel answers for it.
//!
//! To shorten the wait safely, each vote would have to say when the voter last heard from a primary. Raft's messages do
//! not carry that time. A shorter lease would leave too little time for a renewal on a busy machine.
//!
//! # Limits
//!
//! - The kernel's timers stand still while the whole machine is suspended or paused. Afterwards the machine may answer
//!   for the address during the rest of its lease, at most 0.8 s. The real holder's next announcement corrects the ARP
//!   and neighbour caches of the other machines.
//! - `nft flush ruleset` removes the rules. A running member restores them. If the member hangs at that moment, its
//!   machine keeps the address until the address's lifetime ends, about a second after another member has taken over.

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
