//! What each feature level adds to that of release 0.3.0. Other code names a feature, and only this table knows its
//! number. The lower levels are private to `engine/state/src/released`.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::domain::*;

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
    /// Key rings have settings, and keys of other types than AES.
    RingSettings,
    /// Members answer KMIP's Locate from their index.
    KmipSearches,
    /// The group records where its clients come from, takes more of them, and lists their records in pages.
    ClientOrigins,
    /// Members keep the audit logs of former members, and search logs for limited operators.
    FormerAuditLogs,
    /// Members find objects by a part of their name.
    ObjectSearches,
    /// Members list their open requests for approval and their expiring certificates without a quorum.
    OpenItems,
    /// Values have transactions, ranges, leases and locks, and keep their earlier contents.
    Transactions,
    /// The entry of a change can carry its audit record.
    AuditInEntries,
    /// A grant can name keys, rings, values and operations.
    Scopes,
    /// Clients log in with access tokens and JWTs, and need no TLS key.
    AccessTokens,
    /// Members report the certificates and the clients of their HTTP ports.
    HttpPorts,
    /// Members import a new key before its entry, which then also finalizes it.
    PreparedCreations,
}

impl Feature {
    /// The level that adds it.
    pub const fn level(self) -> FeatureLevel {
        FeatureLevel(match self {
            Self::Base => 8,
            Self::Finality | Self::GuardedValues | Self::Leases => 9,
            Self::Retirements | Self::SecretReports => 9,
            Self::SuspendedClients | Self::OwnRevisions => 9,
            Self::KeyUses | Self::RingSettings => 9,
            Self::SuspendedOperators | Self::ProtectedRestrictions | Self::KmipSearches => 9,
            Self::FormerAuditLogs | Self::AuditInEntries => 9,
            Self::AccessTokens => 9,
            Self::ClientOrigins => 9,
            Self::ObjectSearches | Self::Scopes => 9,
            Self::HttpPorts | Self::PreparedCreations => 9,
            Self::OpenItems | Self::Transactions => 9,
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

// The feature that each variant within a log entry needs. Earlier members could not decode a newer one, so every match
// here names all variants: a new one does not compile until it has a feature.

/// Lists the variants of enums that need nothing beyond the feature of what contains them. An enum that gains a variant
/// leaves the list, and gets a method `feature`, which its container asks.
#[macro_export]
macro_rules! released_variants {
    ($($name:ident: $($variant:ident)|+;)+) => {
        $(const _: fn(&$name) = |($($name::$variant { .. })|+)| ();)+
    };
}

released_variants! {
    AddressChange: Add | Remove;
    AuditFull: Continue | Stop;
    CeremonyPurpose: Deliver | Lock | Rotate | Copy;
    CertificateUse: Module | Both | Kmip;
    Certification: AddClient | ReplaceClient | ReplaceOperator | AddOperator;
    ClientRole: User | Officer;
    Curve: P256 | P384 | P521 | Secp256k1 | BrainpoolP256r1 | BrainpoolP384r1 | BrainpoolP512r1;
    DirectChanges: Undo | Adopt;
    Distribution: Source | FewestConnections | RoundRobin;
    Expiry: Never | After | With;
    FipsMixed: Exclude | Refuse;
    HmacHash: Md5 | Sha1 | Sha224 | Sha256 | Sha384 | Sha512 | Sha512_224 | Sha512_256 | Sha3_224 | Sha3_256
        | Sha3_384 | Sha3_512;
    HostConfigEdit: Set | AddCluster | MoveCluster | RemoveCluster | AddServer | RemoveServer | RemoveClusters
        | RemoveServers;
    HttpLoginChange: AddClient | RevokeTokens | Bind | Unbind;
    IsolatedService: Serve | Fence;
    IssuerKeys: Given | Fetched;
    KeyAlgorithm: Aes | GenericSecret | Rsa | Ec | Ed25519 | MlDsa | MlKem | SlhDsa | Ed448 | X25519 | X448 | Hmac;
    KeyDefaults: Protected | Readable;
    LeaveReason: Unreachable | TokenFailed | Stopped | HistoryDiffers;
    LoginForChanges: Required | Optional;
    LoginMethod: Pin | Certificate;
    MachineState: Off | Wiped;
    MlDsa: MlDsa44 | MlDsa65 | MlDsa87;
    MlKem: MlKem512 | MlKem768 | MlKem1024;
    OaepFeature: Sha1 | Sha224 | Sha256 | Sha384 | Sha512 | OtherMgf | Label;
    ObjectClass: Data | Certificate | PublicKey | PrivateKey | SecretKey;
    OperatorRole: Full | ReadOnly | BackupOnly;
    OperatorScope: Group | Partitions;
    RecordedScope: Partition | Keys;
    Residency: Token | Session | OnDemand;
    Resource: Objects | Bytes | Connections | Calls;
    Role: User | SecurityOfficer;
    RotationReason: Requested | Scheduled | MemberRemoved | NewToken;
    RuleScope: Group | Partition;
    ScopeKind: Key | Ring | Values;
    ScopeOperation: Encrypt | Decrypt | Sign | Verify | Wrap | Unwrap | Derive | Extract | Manage | Read | Write;
    Server: Member | Address;
    ServiceMode: Balanced | ActivePassive | Distributed;
    ServingRole: Active | Standby;
    SlhDsa: Sha2_128s | Shake128s | Sha2_128f | Shake128f | Sha2_192s | Shake192s | Sha2_192f | Shake192f
        | Sha2_256s | Shake256s | Sha2_256f | Shake256f;
    TokenChange: Add | Renew | Revoke | Drop;
    TokenOrigin: Operator | Certificate | Jwt;
    WayOut: HostMemory | OtherAttributes | OtherType | OtherLength | OtherMechanism | Copy | ChangedAttributes
        | Derivation | Wrapping | Reading;
    WeakKeys: Refuse | Allow;
    WithoutQuorum: Release | Take;
    WrapAlgorithm: Rfc5649 | InEnvelope | InToken | Cloned | Locked;
}

impl ManagementChange {
    /// What a group needs for it.
    pub fn feature(&self) -> Feature {
        match self {
            Self::CreateHostConfig { .. }
            | Self::PutHostConfig { .. }
            | Self::EditHostConfig { .. }
            | Self::DeleteHostConfig(_)
            | Self::BindClient { .. }
            | Self::RemoveOperator(_)
            | Self::SetLogin { .. }
            | Self::SetQuotas { .. }
            | Self::ResetQuotas(_)
            | Self::ForgetMember(_)
            | Self::Certify(..)
            | Self::RevokeOldKeys(_)
            | Self::SetOperatorScope(..)
            | Self::SetApprovalRule(..) => Feature::Base,
            Self::Partition(_, change) => change.feature(),
            Self::Client(_, ClientChange::Add(_, new)) => new.feature(),
            Self::Client(
                _,
                ClientChange::Renew(..) | ClientChange::SetKeys(_) | ClientChange::Connected(_),
            ) => Feature::Base,
            Self::DeclareMachine(..) => Feature::Finality,
            Self::HttpLogin(..) => Feature::AccessTokens,
            Self::SetMachine(..) => Feature::ClientOrigins,
            Self::ResumeClients(_) => Feature::SuspendedClients,
            Self::SuspendOperator(_) | Self::ResumeOperator(_) => Feature::SuspendedOperators,
        }
    }
}

impl PartitionChange {
    /// What a group needs for it.
    pub fn feature(&self) -> Feature {
        use PartitionChange as P;
        match self {
            P::Create(_) | P::Set(_) | P::Delete | P::Grant(..) | P::Revoke(_) | P::Move(..) => Feature::Base,
            P::Protect(_) | P::Unprotect(_) | P::Purge(_) | P::RefuseUnlocked(_) | P::RecordUses(..) => {
                Feature::Base
            }
            P::GrantScope(..) => Feature::Scopes,
        }
    }
}

impl GuardedAction {
    /// What a reader needs for it.
    pub fn feature(&self) -> Feature {
        use GuardedAction::*;
        match self {
            Delete(..) | ForceDelete(..) | Modify(..) | Use(..) | Copy(..) | SetPin(..) => Feature::Base,
            Partition(_, change) => change.feature(),
            AddClient(_, _, new) => new.feature(),
            ReplaceClient(..) | LoginByCertificate(_) | ReadableKeys(_) => Feature::Base,
            AddOperator(..) | ReplaceOperator(..) | SetOperatorScope(..) | RemoveOperator(_) => Feature::Base,
            Invite(..) | RemoveMember(_) | AcceptTokens(_) | SetOption(_) | SetRule(..) => Feature::Base,
            SetRecoveryKeys(_) => Feature::Base,
            ResumeClients(_) => Feature::SuspendedClients,
            IssueToken(..) | BindJwt(..) => Feature::AccessTokens,
            ResumeOperator(_) => Feature::SuspendedOperators,
            ChangeValues(..) => Feature::Transactions,
        }
    }
}

impl ApprovalChange {
    /// What a group needs for it.
    pub fn feature(&self) -> Feature {
        match self {
            Self::Begin { step, .. } | Self::Finish(_, step) => step.action.feature(),
            Self::Approve(..) | Self::Cancel(..) | Self::Expire => Feature::Base,
        }
    }
}

impl ApprovalRequest {
    /// What a reader needs for it.
    pub fn feature(&self) -> Feature {
        let features = self.steps.iter().map(|step| step.action.feature());
        features.max_by_key(|feature| feature.level()).unwrap_or(Feature::Base)
    }
}
