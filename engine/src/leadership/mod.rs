//! Selects the leader and the voters. Pure: it receives the reports of the members and returns the next step.

pub mod candidates; // the latest reports of the members
pub mod election; // compares candidates
pub mod leader_history; // prevents transfers to a member that has just lost the leadership
pub mod own_pause; // tells a pause of this process from the silence of others
pub mod takeover; // decides which passive member serves without a primary
pub mod transfer_policy; // decides when the primary transfers the leadership
pub mod voters; // decides which members vote

pub use candidates::CandidateTable;
pub use election::{Candidate, Rule, ranking, winner};
pub use leader_history::{LeaderHistory, LeaderTransfer};
pub use own_pause::OwnPause;
pub use takeover::Takeover;
pub use transfer_policy::TransferPolicy;
pub use voters::{ClusterView, Step, next_step};
