//! Simulated runs of complete members, in virtual time. The same seed gives exactly the same history, byte for byte.
//!
//! # What is needed
//!
//! The members are the shipped code. The simulation has to kill one at any point with all of its tasks, and to pause one so
//! that it notices only afterwards. Each machine needs its own clock, and a single seed must determine everything.
//!
//! # How it works
//!
//! - **Each member process has its own tokio runtime** with a paused clock, which advances by one millisecond at a time
//!   (`host.rs`). Dropping the runtime is equivalent to `kill -9`. Within a tick, the timers of a process fire in their exact
//!   order. Messages between machines take at least one tick.
//! - **The program defines the C functions `getrandom` and `clock_gettime`,** which replace those of libc ([`entropy`]). So the
//!   hash maps of std, the generators of tokio and openraft, and all nonces depend on the seed, and all clocks have the same
//!   start. The engine needs nothing more than a flag that says that it is simulated. Until a simulation starts, the two
//!   functions pass their calls to the kernel.
//! - **One process simulates one seed,** on a thread that has not used random numbers before. So no static variable contains
//!   data of an earlier simulation.
//!
//! # Why not an existing simulator
//!
//! - turmoil 0.7.2 runs unchanged members, and the main loop here is modelled on it. But it advances every running host, so
//!   pausing a host would need a fork of turmoil. It would also replace only `host.rs`: its TCP, UDP and DNS are below the
//!   level that is simulated here.
//! - openraft-rt-sim needs the engine's tasks and timers ported from tokio, and is slower. A paused host later runs through
//!   the missed time, instead of seeing its clock jump. openraft's types name the runtime, so the simulated program would be
//!   a different build from the shipped one.
//!
//! With either of them, hash maps and nonces would still not depend on the seed.
//!
//! # What it costs
//!
//! - Disks and tokens are models, and TLS, frames and reconnecting are left out.
//! - C libraries that ask the kernel directly are not affected by the two functions. aws-lc creates TLS keys and the
//!   signatures of certificates in this way, but no history depends on them.
//! - Nothing between members takes less than a millisecond. If two members act in the same millisecond, the seed determines
//!   their order.

mod access; // how applications reach the group, and a host configuration that changes
mod addresses; // virtual addresses
mod application; // an application that uses the virtual slot
mod ceremonies; // the requests of ceremonies
mod clients; // the clients of the workload
mod copies; // copies of running members
pub mod entropy; // replaces random numbers and the time
mod faults; // schedules, starts and ends faults
mod host; // the clock, the tasks and the log of a machine
mod http_port; // the HTTP port of a member
mod leaks; // searches for plaintext keys
mod life_site; // the machines of lives, scripts and scenarios
mod machine; // the machine of a member
mod network; // delivers requests between machines
mod network_io; // the failover over the simulated network
mod peers; // replaces TLS connections, and their handshake
mod probes; // observes the members
mod run; // one seed
mod seeds; // many seeds, each in a process with a timeout
mod shared; // what all parts use
mod simulation; // all machines and their time
mod year; // the availability during a year

pub use access::Access;
pub use life_site::SimulatedSite;
pub use run::{Options, simulate};
pub use seeds::{Plan, SeedRange, SeedResult, SeedTotals, Watchdog, simulate_and_check, simulate_seeds};
pub use year::{Availability, Incident, YearOptions, simulate_year};

/// What the scenarios in `tests/scenarios` are built from.
pub mod parts {
    pub use super::access::ClientConfig;
    pub use super::application::PIN;
    pub use super::faults::{faults_of_peers, run_fault_round};
    pub use super::host::TICK;
    pub use super::host::start_logging;
    pub use super::machine::{Machine, SYNC};
    pub use super::network::{LATENCY_MS, LinkFault, Network, Route};
    pub use super::network_io::NetworkIo;
    pub use super::probes::record_final_state;
    pub use super::run::{form_with, in_simulation, wait_healthy};
    pub use super::shared::{OUTSIDE, lock};
}

use crate::nemesis::Fault;

/// The available faults: all.
pub const FAULTS: &[Fault] = Fault::ALL;
