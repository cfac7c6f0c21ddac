//! The options of a client.

use crate::balance::{Clusters, Ranking};
use crate::topology::Subscription;
use std::time::Duration;

/// How a client uses the members of its group.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The total timeout of a call.
    pub timeout: Duration,
    /// How members are ranked.
    pub ranking: Ranking,
    /// The weight of each member. A member with weight 0 is used only while no other one is healthy.
    pub weights: Vec<u32>,
    /// The clusters of the members.
    pub clusters: Clusters,
    /// The maximum data in a call that is sent again after a member was lost, bytes.
    pub replay_bytes_max: usize,
    /// Lets a host configuration of the group replace the members and the options above.
    pub subscription: Option<Subscription>,
}

impl ClientOptions {
    /// The defaults for a group with this number of equal members.
    pub fn new(members: usize, timeout: Duration) -> Self {
        Self {
            timeout,
            ranking: Ranking::default(),
            weights: vec![1; members],
            clusters: Clusters::single(members),
            replay_bytes_max: usize::MAX,
            subscription: None,
        }
    }
}
