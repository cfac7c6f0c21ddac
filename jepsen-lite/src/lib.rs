//! Fault tests for keyraft. jepsen-lite/README.md says how to run them, and lists every fault and checker.
//!
//! # Three kinds of test
//!
//! Each kind finds defects that the others cannot.
//!
//! - A *run* looks for races. Many clients call at the same time ([`workload`]) while the
//!   [`nemesis`] injects faults. Every call and its end go into a [`history`], which pure functions judge afterwards
//!   ([`checker`]). Calls overlap, so no single state is expected: [`wgl`] searches for an order of the calls that a
//!   sequential [`model`] permits.
//! - A [`life`] looks for features that break each other. It runs the real commands one after the other, such as backups,
//!   ceremonies, removals and rollbacks, and compares all members with a model after every step.
//! - A *scenario*, in `jepsen-lite/tests/scenarios`, is a short script that pins down one rule with its exact timing.
//!
//! The members run in the simulation ([`sim`]), where a seed repeats a failure exactly, or as real processes ([`netns`]),
//! which adds what the simulation leaves out: TLS, the kernel, real disks, real tokens and the module's C interface.
//!
//! # Rules that all of them follow
//!
//! - A change without an answer may have happened, may happen later, or never. It is never counted as failed, because a
//!   checker would then accuse a correct group, or excuse a lost key.
//! - A test that had nothing to check does not pass. Otherwise a workload that only gets errors would satisfy every
//!   guarantee.
//! - At the end all faults are healed, and the group must become whole again.
//! - The checkers are tested too. Builds with test hooks contain deliberate defects, and each must be found.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]

pub mod checker; // the guarantees that a run must keep
pub mod environment; // what differs between simulated and real members
pub mod history; // the events of a run
pub mod leaks; // the search for keys in clear
pub mod life; // a group's whole life, compared with a model
pub mod limits; // limits
pub mod model; // what one client after the other would see
pub mod nemesis; // the schedule and the effect of faults
pub mod netns; // real members, clients and faults
pub mod observations; // the observation of members
pub mod op; // the operations of clients
pub mod report; // results, timeline and plots
pub mod rng; // random numbers from a seed
pub mod sim; // simulated members, one process per seed
pub mod texts; // histories that test and measure the search
pub mod wgl; // the search for a linearization
pub mod workload; // the clients of a run
