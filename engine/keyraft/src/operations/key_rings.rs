//! What the commands need to know about key rings beyond their interface.

use crate::runtime::{self, Handle};
use crate::{Error, Group, KeyRing, KeyVersion};
use keyraft_client::domain::{Attributes, ClusterEpoch, KeyAlgorithm, Name, RingVersion};
use keyraft_client::protocol::{ApiError, typed};
use keyraft_client::run_blocking;

pub use keyraft_client::domain::RING_ID_PREFIX as ID_PREFIX;

/// The ring of a key, and its version there. None for any other object.
pub fn version_of(algorithm: Option<KeyAlgorithm>, attributes: &Attributes) -> Option<(Name, KeyVersion)> {
    let RingVersion { ring, number, random } = RingVersion::of(algorithm, attributes)?;
    Some((ring, KeyVersion::new(number, random)))
}

/// The group's epoch. A restore increases it, and can make an earlier version of a ring the newest again.
pub async fn epoch(group: &Group) -> Result<ClusterEpoch, Error> {
    runtime::call(group.blocking(), |group| {
        Ok(run_blocking(super::request(group.client().requests(), typed::status()))?.epoch)
    })
    .await
}

/// [`KeyRing::retire_below`]. The inner error is that of a deletion, which can name a request for approval.
pub async fn retire(ring: &KeyRing, below: u32) -> Result<Result<Vec<KeyVersion>, ApiError>, Error> {
    runtime::call(ring.blocking(), move |ring| ring.try_to_retire(below)).await
}
