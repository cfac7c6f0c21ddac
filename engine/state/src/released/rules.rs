//! What `apply` does only from some level on. A log is replayed with the rules of the level that each entry had, so
//! none of these ever changes or goes. A group that serves follows all of them.

use crate::State;
use keyraft_core::domain::FeatureLevel;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Rule {
    /// Two members may have one address for a moment, so that they can exchange their addresses.
    SharedAddresses,
    /// The places of a removed member wait for its replacement.
    VacantPlaces,
    /// A removed client has no role. Without this rule, only its connections are refused.
    RemovedClients,
    /// Each object has a placement in a partition, with its size.
    Placements,
    /// The keys that the last backup lacks are counted.
    BackupCounts,
    /// One entry creates more than two objects.
    Batches,
    /// Each client has settings, and a record of its certificates.
    ClientRecords,
    /// The KMIP port has a CA of its own.
    KmipAuthority,
    /// The applied entries have a digest.
    History,
    /// A new key ends the group's invitations only if its operator may invite.
    LimitedOperators,
    /// A deleted key is restored although another object has its origin, because the primary compares the keys.
    EqualOrigins,
    /// A protected key is not moved to another partition.
    ProtectedMoves,
    /// The uses of a protected key are recorded.
    RecordedUses,
    /// Changes of data objects have revisions.
    Revisions,
}

impl State {
    pub(crate) fn follows(&self, rule: Rule) -> bool {
        use Rule::*;
        let since = match rule {
            SharedAddresses | VacantPlaces => 3,
            RemovedClients | Placements | BackupCounts => 4,
            Batches => 5,
            ClientRecords | KmipAuthority => 6,
            History | LimitedOperators | EqualOrigins | ProtectedMoves | RecordedUses | Revisions => 8,
        };
        self.feature_level() >= FeatureLevel(since)
    }
}
