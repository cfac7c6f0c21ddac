//! Since when a caller has had its access, so that a watch shows it no earlier content of a value.

use crate::{State, shared};
use imbl::OrdMap;
use keyraft_core::domain::{Feature, LogIndex, PartitionId, Principal};
use serde::{Deserialize, Serialize};

/// The entry that has added each client, and that has added each operator or last given it a further partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Admissions(#[serde(deserialize_with = "shared::map")] OrdMap<Principal, LogIndex>);

impl State {
    /// The entry since which a caller has had access to a partition without a break. 0 if it has always had it.
    pub fn access_since(&self, who: &Principal, partition: PartitionId) -> LogIndex {
        self.admissions.0.get(who).copied().unwrap_or_default().max(self.grants().since(who, partition))
    }

    pub(crate) fn record_admission(&mut self, who: Principal) {
        if self.supports(Feature::OwnRevisions) {
            self.admissions.0.insert(who, self.applied);
        }
    }

    pub(crate) fn forget_admission(&mut self, who: &Principal) {
        self.admissions.0.remove(who);
    }
}
