//! Selects the leader and the voters. Raft can elect any voter, but the primary generates the keys, syncs every change
//! and admits new members. So after an election the leadership is transferred to the member that is best suited. The
//! rules only order transfers, and never restrict an election: a group with a quorum always gets a leader.
//!
//! Everything here is pure. It receives the reports of the members and the time, and returns the next step, which the
//! tasks of `primary` and `serving` execute.
//!
//! - **Order of preference** ([`election`]): candidates are compared by one criterion after another. The criteria are,
//!   in this order: active before standby members, the choice that an operator made with `step-down`, a healthy disk, a
//!   cloning domain in common with every member in sync, the number of monitored network interfaces that are up,
//!   uptime, priority, and serial number. A member whose disk is unhealthy is a candidate only if all are.
//! - **Transfer** ([`transfer_policy`]): leadership is transferred without delay after an election, and when the
//!   primary's token has failed or its disk is full. At other times, it goes only to a member that has been the better
//!   candidate for 3 s, and at most once in 30 s. A primary whose disk hangs transfers leadership after 5 s. While a
//!   primary hangs, changes in progress can take more than 3 s, but no change is lost.
//! - **Unstable members** ([`leader_history`]): a member that lost leadership does not get leadership back by a
//!   transfer for one minute. This time doubles with each loss, up to 16 minutes.
//! - **Voters** ([`voters`]): the voters follow the member list one step at a time, and a step is taken only if a
//!   quorum of live voters remains.
//! - **Without a primary** ([`takeover`]): in the service mode `active-passive`, each member decides from the answers
//!   of the others whether it serves, because that has to work without a quorum.

pub mod election; // keeps the reports of candidates, and compares them
pub mod leader_history; // prevents transfers to a member that has just lost the leadership
pub mod takeover; // decides which passive member serves without a primary
pub mod transfer_policy; // decides when the primary transfers the leadership
pub mod voters; // decides which members vote

pub use election::{Candidate, CandidateTable, Rule, ranking, winner};
pub use leader_history::LeaderHistory;
pub use takeover::{OwnPause, Takeover};
pub use transfer_policy::TransferPolicy;
pub use voters::{ClusterView, Step, next_step};
