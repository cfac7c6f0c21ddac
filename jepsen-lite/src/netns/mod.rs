//! Real members in network namespaces, or as normal processes (`outside`), with real faults, and clients that
//! use the PKCS#11 module.
//!
//! `net`, `disk` and `cluster` own the resources that could be left behind, and remove them when they are
//! dropped.

mod ceremonies; // the commands of ceremonies
mod client_process; // the process of the clients
mod cluster; // the processes, directories and secrets of the members
mod disk; // a separate disk for a member's data
mod exit_reasons; // why a process has exited by itself
mod faults; // starts and ends each fault
mod member_client; // requests over the members' sockets
mod nemesis; // causes and records faults
mod net; // network namespaces
mod power; // cuts the power of a file system
mod probes; // observes the members
mod run; // combines everything
mod switch; // the switch between the members
mod tun; // creates network devices

use crate::leaks;

pub use client_process::{Job, run_clients};
pub use faults::{FAULTS, OUTSIDE_FAULTS, check_release_build};
pub use run::{Options, run};
