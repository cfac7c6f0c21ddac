//! What each feature level adds to that of release 0.3.0. Other code names a feature, and only this table knows its
//! number. The lower levels are private to `engine/state/src/released`.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// Numbers the sets of messages and log entries. A release that adds any gets the next level. A group's level
/// says which of them its members may use, and never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
pub struct FeatureLevel(pub u16);

/// Something that earlier releases lack. It is never stored or sent: only its level is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// What release 0.3.0 has. No group serves without it, and no peer is accepted without it.
    Base,
    /// The group records which revocations all members have applied, and keeps deleted keys by default.
    Finality,
    /// Members reject an operator's put or delete of a value that lacks its approval.
    GuardedValues,
    /// Answers to Raft requests name their sender's lease.
    Leases,
    /// The group remembers revoked TLS keys, and the labels of keys that have left a partition.
    Retirements,
    /// Members report the group's secrets that are on their machines.
    SecretReports,
    /// A restored group suspends its clients, and remembers the addresses of its former members.
    SuspendedClients,
    /// Each group has a range of revisions of its own, and knows since when a caller has access.
    OwnRevisions,
    /// The group counts the encryptions of key rings and envelope keys.
    KeyUses,
    /// Operators can be suspended, and each needs a TLS key that nobody else has or had.
    SuspendedOperators,
    /// An operator can make a protected key unextractable.
    ProtectedRestrictions,
    /// Members answer KMIP's Locate from their index.
    KmipSearches,
    /// The group records where its clients come from, takes more of them, and lists their records in pages.
    ClientOrigins,
}

impl Feature {
    /// The level that adds it.
    pub const fn level(self) -> FeatureLevel {
        FeatureLevel(match self {
            Self::Base => 8,
            Self::Finality | Self::GuardedValues | Self::Leases => 9,
            Self::Retirements | Self::SecretReports => 9,
            Self::SuspendedClients | Self::OwnRevisions => 9,
            Self::KeyUses => 9,
            Self::SuspendedOperators | Self::ProtectedRestrictions | Self::KmipSearches => 9,
            Self::ClientOrigins => 9,
        })
    }
}

/// A group lacks a feature. In a message it follows "needs".
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
#[display("feature level {needed}, and the group is at level {level}")]
pub struct MissingFeature {
    needed: FeatureLevel,
    level: FeatureLevel,
}

impl FeatureLevel {
    /// True if a group or a connection at this level may use the feature.
    pub const fn supports(self, feature: Feature) -> bool {
        self.0 >= feature.level().0
    }

    /// Refuses a feature that a group at this level lacks.
    pub fn require(self, feature: Feature) -> Result<(), MissingFeature> {
        if self.supports(feature) {
            Ok(())
        } else {
            Err(MissingFeature { needed: feature.level(), level: self })
        }
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Feature::Base.level()
    }
}
