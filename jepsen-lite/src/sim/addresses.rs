//! Virtual addresses in the simulation: the kernels of the members' machines, and the neighbour cache of the clients.
//! As on a real machine, an address outlives a killed or stopped process until its timer ends.

use super::shared::{MachineIndex, lock};
use crate::history::{Event, Recorder};
use keyraft_core::clock::{BootTime, MemberClock};
use keyraft_core::domain::VirtualAddress;
use keyraft_engine::addresses::AddressHost;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The network segment of all machines. Clones refer to the same one.
#[derive(Clone, Default)]
pub struct Segment(Arc<Mutex<BTreeMap<IpAddr, Address>>>);

#[derive(Default)]
struct Address {
    /// Until when each machine answers, by its own clock.
    held: BTreeMap<MachineIndex, (MemberClock, BootTime)>,
    /// The end of the timer that each machine has started last.
    timers: BTreeMap<MachineIndex, BootTime>,
    announced_by: Option<MachineIndex>,
    recorded_holders: Vec<MachineIndex>,
}

impl Address {
    fn is_held_by(&self, machine: MachineIndex) -> bool {
        self.held.get(&machine).is_some_and(|(clock, until)| clock.boot() < *until)
    }
}

impl Segment {
    /// The kernel of a machine with this clock.
    pub fn kernel(&self, machine: MachineIndex, clock: MemberClock) -> Arc<dyn AddressHost> {
        Arc::new(Kernel { segment: self.clone(), machine, clock })
    }

    /// The machine that clients reach at an address: the one that has announced it last, while it holds it.
    pub fn machine_at(&self, ip: IpAddr) -> Option<MachineIndex> {
        let addresses = lock(&self.0);
        let address = addresses.get(&ip)?;
        address.announced_by.filter(|machine| address.is_held_by(*machine))
    }

    /// Records the machines that answer for each address, if they have changed.
    pub fn record_holders(&self, recorder: &Recorder) {
        for (ip, address) in lock(&self.0).iter_mut() {
            let holders: Vec<_> = address.held.keys().copied().filter(|at| address.is_held_by(*at)).collect();
            if holders != address.recorded_holders {
                recorder.record(Event::AddressHolders { address: ip.to_string(), members: holders.clone() });
                address.recorded_holders = holders;
            }
        }
    }
}

struct Kernel {
    segment: Segment,
    machine: MachineIndex,
    clock: MemberClock,
}

impl Kernel {
    fn update(&self, address: &VirtualAddress, change: impl FnOnce(&mut Address)) -> io::Result<()> {
        change(lock(&self.segment.0).entry(address.ip).or_default());
        Ok(())
    }
}

impl AddressHost for Kernel {
    fn check(&self, _: &VirtualAddress) -> io::Result<()> {
        Ok(())
    }

    fn start_timer(&self, address: &VirtualAddress, duration: Duration) -> io::Result<()> {
        self.update(address, |address| {
            address.timers.insert(self.machine, BootTime(self.clock.boot().0 + duration));
        })
    }

    fn hold(&self, address: &VirtualAddress) -> io::Result<()> {
        self.update(address, |address| {
            if let Some(until) = address.timers.get(&self.machine) {
                address.held.insert(self.machine, (self.clock, *until));
            }
        })
    }

    fn announce(&self, address: &VirtualAddress) -> io::Result<()> {
        self.update(address, |address| {
            if address.is_held_by(self.machine) {
                address.announced_by = Some(self.machine);
            }
        })
    }

    fn release(&self, address: &VirtualAddress) -> io::Result<()> {
        self.update(address, |address| {
            address.held.remove(&self.machine);
        })
    }
}
