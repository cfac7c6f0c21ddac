//! Scenarios: short scripts for a simulated group, with exact results and times. Each time is derived from the
//! product's limits, so that a scenario passes with every seed. `KEYRAFT_SCENARIO_SEEDS=20` tries twenty.

mod harness; // what scenarios are written with

mod access_tokens; // logins that expire
mod audit; // records that travel in the entries of their changes
mod changes; // creations and deletions while the primary fails
mod elections; // who is the primary, and when
mod failover; // the calls of applications while members fail
mod finality; // when a revocation is final
mod formation; // peers that form their group
mod grants; // grants, moves and protection in partitions
mod isolation; // members without a quorum, and leases
mod keys; // kept keys, and key pairs
mod leases; // transactions, pages, lifetimes and locks of values
mod login; // PINs and tickets
mod members; // joins and removals
mod preparation; // creations that take one entry
mod regressions; // defects that were found once
mod rollback; // a majority that comes back from snapshots
mod rotation; // the rotation of the SMK and of key rings
mod scripts; // commands with their recorded output
mod scrub; // the scrub in the background
mod service_modes; // active-passive and distributed
mod sites; // clusters of members
mod standby; // standby members and recovery
mod values; // values by name, and their watches
