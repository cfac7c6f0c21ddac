//! Tests of the program and its checkers, and the runs that it makes. Each simulation has a process of its own.

mod brute; // the search for a linearization
mod command; // `jepsen-lite check`
mod life; // a group's whole life
mod mutants; // deliberate defects
mod netns; // real processes and faults
mod sim; // simulated runs
