//! Tests several members in one process, whose stores and connections can be made to fail.

mod changes; // proposals, reads, and changes of the voters and of the leader
mod fakes; // log, store and network in memory
mod faults; // isolated members, lost leaders, restarts, refused messages
mod format; // the encoding of messages
mod group; // the group that the tests use
#[cfg(feature = "test-hooks")]
mod model_disk; // the simulated disk
mod snapshots; // checkpoints, and members that need a snapshot

use super::samples;
