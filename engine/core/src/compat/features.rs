//! What each feature level adds. Other code names a feature, and only this table knows its number.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// Numbers the sets of messages and log entries. A release that adds any gets the next level. A group's level
/// says which of them its members may use, and never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
pub struct FeatureLevel(pub u16);

/// Something that earlier releases lack. It is never stored or sent: only its level is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// What release 0.1.0 has.
    Base,
    /// Post-quantum key types, their parameters, and key encapsulation.
    PostQuantum,
    /// The KMIP port. Members enforce the states that it gives keys.
    KeyStates,
    /// Owners of the keys that KMIP clients register.
    KeyOwners,
    /// Members tell their processes apart, look for those that have moved, and refuse copies.
    MemberProcesses,
    /// The places of a removed member wait for its replacement.
    Places,
    /// Applications report the servers that they depend on.
    Dependencies,
    /// Partitions, with protected and kept keys. Every change of an object or a PIN names its author.
    Partitions,
    /// Operators that change nothing.
    ReadOnlyOperators,
    /// Clients and operators get new TLS keys.
    Certification,
    /// The record of the last backup, and restores of chosen keys.
    BackupRecords,
    /// Operations on more data than one request holds.
    Streams,
    /// Several objects in one creation, and creations that depend on a label being unused.
    Batches,
    /// Further curves, RSA sizes and exponents, HMAC keys, and wrapping on every token.
    MoreKeyTypes,
    /// KMIP's unique names, changed attributes, dates, usage limits and opaque objects.
    KmipAttributes,
    /// The KMIP port's own CA, and the expiries of certificates in the status.
    KmipAuthority,
    /// The settings and certificates of each client.
    ClientRecords,
    /// Locked groups, their ceremonies and their keys.
    LockedGroups,
    /// The digest of the history, and what members report about a conflict.
    Histories,
    /// Rules that demand the approval of several operators.
    Approvals,
    /// Operators that are limited to partitions or to backups.
    OperatorRoles,
    /// Fingerprints of keys, and their comparison in restores.
    Fingerprints,
    /// Scrubs, and repairs from other members.
    Scrubs,
    /// Changes of the recovery key, a second one, and signed backups.
    RecoveryKeys,
    /// Members erase the versions of a key that permitted more.
    Erasure,
    /// A member reports its standing, its own lists and its failed lookups.
    MemberReports,
    /// Members refuse to move a protected key to another partition.
    ProtectedMoves,
    /// Options, errors, capabilities, status and state have numbered fields.
    NumberedFields,
    /// KMIP's Register of wrapped keys.
    KmipUnwrapping,
    /// Partitions remember the destroyed objects of KMIP clients.
    Tombstones,
    /// Uses are recorded for partitions and keys, and members send their audit logs.
    Auditing,
    /// Values by name, with revisions and watches.
    Values,
    /// Requests with a join secret.
    Formation,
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
            Self::Base => 1,
            Self::PostQuantum | Self::KeyStates => 2,
            Self::KeyOwners | Self::MemberProcesses | Self::Places | Self::Dependencies => 3,
            Self::Partitions | Self::ReadOnlyOperators | Self::Certification | Self::BackupRecords => 4,
            Self::Streams | Self::Batches | Self::MoreKeyTypes => 5,
            Self::KmipAttributes | Self::KmipAuthority | Self::ClientRecords => 6,
            Self::LockedGroups => 7,
            Self::Histories
            | Self::Approvals
            | Self::OperatorRoles
            | Self::Fingerprints
            | Self::Scrubs
            | Self::Auditing
            | Self::RecoveryKeys
            | Self::Erasure
            | Self::MemberReports
            | Self::ProtectedMoves
            | Self::NumberedFields
            | Self::KmipUnwrapping
            | Self::Tombstones
            | Self::Values
            | Self::Formation => 8,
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
    /// The level of release 0.1.0.
    pub const FIRST: Self = Feature::Base.level();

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
        Self::FIRST
    }
}
