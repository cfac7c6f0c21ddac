//! What the commands need to know about key rings beyond their interface.

use crate::calls::{offload, run};
use crate::{Error, Group, KeyRing, KeyVersion};
use keyraft_client::domain::ClusterEpoch;
use keyraft_client::protocol::ApiError;

/// The group's epoch. A restore increases it, and can make an earlier version of a ring the newest again.
pub async fn epoch(group: &Group) -> Result<ClusterEpoch, Error> {
    offload(&group.blocking().0, |_, call| Ok(run(call.requests().status())?.epoch)).await
}

/// [`KeyRing::retire_below`]. The inner error is that of a deletion, which can name a request for approval.
pub async fn retire(ring: &KeyRing, below: u32) -> Result<Result<Vec<KeyVersion>, ApiError>, Error> {
    offload(&ring.blocking().0, move |ring, call| run(ring.try_to_retire(call, below))).await
}
