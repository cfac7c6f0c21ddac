//! Fault tests for keyraft.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]

pub mod checker; // properties of a run
pub mod edn; // values in histories
pub mod generator; // histories for measuring the linearizability checker
pub mod history; // events of a run, and history files
pub mod isolation; // periods with weaker guarantees for reads
pub mod leaks; // search for plaintext keys
pub mod life; // a group's whole life, compared with a model
pub mod limits; // limits
pub mod linearizability; // linearizability of a history
pub mod model; // sequential models
pub mod nemesis; // schedule and effect of faults
pub mod netns; // real members, clients and faults
pub mod observations; // observation of members
pub mod report; // results, timeline and plots
mod retired_smks; // when a locked group may lose a session key
pub mod rng; // random numbers from a seed
pub mod sim; // simulated members, one process per seed
pub mod tenants; // the workload for keyraft's partitions
pub mod values; // the workload for values
pub mod wgl; // search for a linearization
pub mod workload; // operations of clients
