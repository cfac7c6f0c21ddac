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
//! The holder marks the address as `deprecated`, so that its own connections do not use it. The address's interface
//! counts for the choice of the primary, like one in `member.monitored_interfaces`.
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

mod holder; // the addresses of one member
mod lease_table; // the leases that a primary has granted (pure)
mod task; // requests and grants leases
#[cfg(test)]
mod tests;

pub use holder::{Holder, PeerStates};
pub use lease_table::LeaseTable;
pub(crate) use task::Addresses;

use std::io;
use std::time::Duration;

use keyraft_core::domain::VirtualAddress;

// What a member needs of its machine to hold virtual addresses.

/// The kernel of a member's machine, or the network of a simulation. Calls may block. Errors are shown to operators.
pub trait AddressHost: Send + Sync {
    /// Checks that the machine can hold the address now: its interface is up, and the process has the permissions.
    fn check(&self, address: &VirtualAddress) -> io::Result<()>;

    /// Starts a timer that runs without this process. It has no effect until [`AddressHost::hold`] is called.
    fn start_timer(&self, address: &VirtualAddress, duration: Duration) -> io::Result<()>;

    /// Lets the machine answer for the address until the timer that was started last ends.
    fn hold(&self, address: &VirtualAddress) -> io::Result<()>;

    /// Tells the neighbours that the address is here. Sends nothing after the timer has ended.
    fn announce(&self, address: &VirtualAddress) -> io::Result<()>;

    /// Stops answering for the address, also if an earlier process held it. It is no error if it is not held.
    fn release(&self, address: &VirtualAddress) -> io::Result<()>;
}

/// The host of a member that must not change its machine's network.
pub struct NoAddressHost;

impl AddressHost for NoAddressHost {
    fn check(&self, _: &VirtualAddress) -> io::Result<()> {
        Err(io::Error::other("it runs inside another program: only 'keyraft serve' holds addresses"))
    }

    fn start_timer(&self, address: &VirtualAddress, _: Duration) -> io::Result<()> {
        self.check(address)
    }

    fn hold(&self, address: &VirtualAddress) -> io::Result<()> {
        self.check(address)
    }

    fn announce(&self, address: &VirtualAddress) -> io::Result<()> {
        self.check(address)
    }

    fn release(&self, _: &VirtualAddress) -> io::Result<()> {
        Ok(())
    }
}
