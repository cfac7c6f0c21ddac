//! The released formats of the log and of checkpoints, and the feature level that selects among them. The rest of the
//! crate sees only the current types. Decision 30 explains the design.

mod checkpoint; // the state in checkpoints, snapshots and backups
mod clients; // the limits and the machines of an older group's clients
mod level; // the group's feature level
mod log; // commands in the log
