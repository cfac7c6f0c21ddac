//! What a member needs of its machine to hold virtual addresses.

use keyraft_core::domain::VirtualAddress;
use std::io;
use std::time::Duration;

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
