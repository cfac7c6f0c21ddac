//! How often keys have encrypted with AES-GCM and random nonces.

use crate::domain::{Generation, ObjectId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Estimated numbers of encryptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseCounts {
    /// By the envelope keys of these generations.
    pub generations: BTreeMap<Generation, u64>,
    /// By these versions of key rings.
    pub versions: BTreeMap<ObjectId, u64>,
}

impl UseCounts {
    pub fn add(&mut self, more: Self) {
        fn add<K: Ord>(counts: &mut BTreeMap<K, u64>, more: BTreeMap<K, u64>) {
            for (key, uses) in more {
                let count = counts.entry(key).or_default();
                *count = count.saturating_add(uses);
            }
        }
        add(&mut self.generations, more.generations);
        add(&mut self.versions, more.versions);
    }
}
