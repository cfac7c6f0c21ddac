//! What the commands need to know about key rings beyond their interface.

use crate::runtime::{self, Handle};
use crate::{Error, Group, KeyVersion};
use keyraft_client::domain::{AttributeType, AttributeValue, Attributes, ClusterEpoch, KeyAlgorithm, Name};
use keyraft_client::protocol::typed;
use keyraft_client::run_blocking;

/// The CKA_ID of a ring's keys is this and its name, and their labels begin with that (docs/reference/ciphertexts.md).
pub const ID_PREFIX: &str = "key-ring/";

/// The ring of a key, and its version there. None for any other object.
pub fn version_of(algorithm: Option<KeyAlgorithm>, attributes: &Attributes) -> Option<(Name, KeyVersion)> {
    let text = |attribute| match attributes.get(&attribute)? {
        AttributeValue::Bytes(bytes) => str::from_utf8(bytes).ok(),
        _ => None,
    };
    let id = text(AttributeType::ID).filter(|_| matches!(algorithm, Some(KeyAlgorithm::Aes { .. })))?;
    Some((id.strip_prefix(ID_PREFIX)?.parse().ok()?, KeyVersion::of_label(id, text(AttributeType::LABEL)?)?))
}

/// The group's epoch. A restore increases it, and can make an earlier version of a ring the newest again.
pub async fn epoch(group: &Group) -> Result<ClusterEpoch, Error> {
    runtime::call(group.blocking(), |group| {
        Ok(run_blocking(super::request(group.client().requests(), typed::status()))?.epoch)
    })
    .await
}
