//! What has left a group, so that `apply` does not take it for something that has never existed.

use crate::domain::{Fingerprint, Name, ObjectId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Stands for a label in a partition. The name of the partition counts, so it also holds for a successor of that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LabelDigest(pub Fingerprint);

impl LabelDigest {
    /// A key ring has its CKA_ID in the place of a label.
    pub fn of(partition: &Name, label: &[u8]) -> Self {
        Self(Fingerprint::of(&[format!("{partition}/").as_bytes(), label].concat()))
    }
}

/// How often a TLS key was revoked. The order of the variants is the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Revoked {
    /// For the first time.
    Once,
    /// Also after it was admitted again.
    Again,
}

/// All that a group remembers. A label or a TLS key may be in use again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retired {
    /// The TLS keys of clients and operators that were revoked.
    pub tls_keys: BTreeMap<Fingerprint, Revoked>,
    /// The last secret or private key that has left each label.
    pub labels: BTreeMap<LabelDigest, ObjectId>,
}
