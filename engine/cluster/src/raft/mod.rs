//! Raft, implemented with openraft.
//!
//! [`Consensus`] is the Raft node of a member. It applies committed entries to the state that
//! [`AppliedState`] publishes, stores envelopes and checkpoints in a [`keyraft_state::store::Store`], and
//! reaches other members through [`RaftTransport`]. A proposed command is applied on every member in the same
//! order, or on none. The error of a failed call says which of these is certain, or that neither is.

mod applied_state; // the applied state
mod conflicts; // what the comparison of histories has found
mod data_journal; // the changes of data objects, for the index of values
mod disk_budget; // when space is freed, and when data is refused
mod disk_keeper; // keeps the use of the disk within its bound
mod error; // errors, and whether a retry helps
mod fast_election; // faster elections after a crash
mod force_new_cluster; // a new cluster epoch after a lost majority
mod history_check; // compares the histories of members
mod leader_transfers; // announced leadership transfers
mod leadership; // who leads
mod membership; // voters and leadership
mod message; // Raft messages
#[cfg(feature = "test-hooks")]
pub mod model_disk; // a simulated disk
mod node; // the Raft node of a member
mod proposals; // group commit
mod rollback_detector; // detects members with outdated data
mod rpc_client; // sends Raft requests
mod rpc_server; // handles Raft requests
#[cfg(any(test, feature = "test-hooks"))]
pub mod samples; // commands and states for tests
mod settings; // openraft's configuration
mod snapshot_store; // checkpoints and envelopes on disk
mod state_machine; // openraft's state machine
#[cfg(test)]
mod tests;
mod uncommitted; // objects whose entries are being committed
mod voter_leases; // how long the leader may rely on its voters

pub use applied_state::{AppliedState, ChangeSet};
pub use data_journal::{DataEntry, DataJournal};
pub use error::ConsensusError;
pub use force_new_cluster::{SurvivingLog, read_surviving_log};
pub use leader_transfers::LeaderTransfer;
pub use leadership::Leadership;
#[cfg(feature = "test-hooks")]
pub use message::accepts;
pub use node::Consensus;
pub use rpc_client::{LinkFailure, RaftTransport};
pub use settings::{Timings, TimingsError, check_timings};
pub use uncommitted::UncommittedObject;
pub use voter_leases::promised_lease;
