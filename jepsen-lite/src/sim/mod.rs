//! Simulated runs of complete members: one process per seed, a single thread, virtual time, and random
//! numbers that depend on the seed, so that the same seed gives exactly the same history.

mod access; // how applications reach the group
mod addresses; // virtual addresses
mod application; // an application that uses the virtual slot
mod ceremonies; // the requests of ceremonies
mod clients; // the clients of the workload
mod copies; // copies of running members
mod counts; // numbers that are added for many seeds
pub mod entropy; // replaces random numbers and the time
mod fault_schedule; // the schedule of faults
mod faults; // starts and ends faults
mod formation; // faults while peers form their group
mod handshake; // what a listener checks
mod host; // the clock and the tasks of a machine
mod host_configs; // a host configuration that changes
mod leaks; // searches for plaintext keys
mod life_site; // the machines of a life
mod machine; // the machine of a member
mod member_logs; // the logs of the members
mod network; // delivers requests between machines
mod network_io; // the failover over the simulated network
mod peers; // replaces TLS connections
mod probes; // observes the members
mod recorder; // records the history
mod run; // one seed
mod seeds; // many seeds
mod shared; // what all parts use
mod simulation; // all machines and their time
mod tenant_sockets; // connects the workers in tenants
mod tokens; // inspects the members' tokens
mod watchdog; // the timeout of a simulating process
mod year; // the availability during a year

pub use access::Access;
pub use life_site::SimulatedSite;
pub use run::{BY_VALUE, Options, commits_by_fault, simulate, value_write_under};
pub use seeds::{Plan, SeedRange, SeedResult, SeedTotals, simulate_and_check, simulate_seeds};
pub use watchdog::Watchdog;
pub use year::{Availability, Incident, YearOptions, simulate_year};

/// What the scenarios in `tests/scenarios` are built from.
pub mod parts {
    pub use super::access::ClientConfig;
    pub use super::application::PIN;
    pub use super::formation::{faults_of_peers, run_fault_round};
    pub use super::host::TICK;
    pub use super::leaks::PlaintextSearch;
    pub use super::machine::{Machine, MemberCommand, SYNC, SavedMachine};
    pub use super::member_logs::start_logging;
    pub use super::network::{LATENCY_MS, LinkFault, Network, Route};
    pub use super::network_io::NetworkIo;
    pub use super::peers::SimJoinConnector;
    pub use super::probes::record_final_state;
    pub use super::recorder::Recorder;
    pub use super::run::{form_with, in_simulation, wait_healthy};
    pub use super::shared::{OUTSIDE, lock};
    pub use super::simulation::Simulation;
}

use crate::nemesis::Fault;

/// The available faults: all.
pub const FAULTS: &[Fault] = Fault::ALL;
