//! The schedule of faults for all types of runs: faults and the members that they affect, rounds of faults,
//! and the remaining quorum. Pure. Each type of run implements the faults in its own way.

pub mod ceremonies; // the operator of a locked group
mod plan; // the schedule
mod targets; // the affected members and links

pub use plan::{Fault, FaultTarget, ScheduledFault, duration_range, next_round, parse_faults};
pub use targets::{AppliedFault, QuorumState, choose_targets, quorum_state};
