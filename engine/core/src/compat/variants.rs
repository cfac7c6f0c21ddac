//! The feature that each variant within a log entry needs. Earlier members could not decode a newer one, so every match
//! here names all variants: a new one does not compile until it has a feature.

use super::features::Feature;
use crate::domain::*;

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
    ClientChange: Add | Renew | SetKeys | Connected;
    ClientRole: User | Officer;
    Curve: P256 | P384 | P521 | Secp256k1 | BrainpoolP256r1 | BrainpoolP384r1 | BrainpoolP512r1;
    DirectChanges: Undo | Adopt;
    Distribution: Source | FewestConnections | RoundRobin;
    FipsMixed: Exclude | Refuse;
    HmacHash: Md5 | Sha1 | Sha224 | Sha256 | Sha384 | Sha512 | Sha512_224 | Sha512_256 | Sha3_224 | Sha3_256
        | Sha3_384 | Sha3_512;
    HostConfigEdit: Set | AddCluster | MoveCluster | RemoveCluster | AddServer | RemoveServer | RemoveClusters
        | RemoveServers;
    IsolatedService: Serve | Fence;
    KeyDefaults: Protected | Readable;
    LoginForChanges: Required | Optional;
    LoginMethod: Pin | Certificate;
    MachineState: Off | Wiped;
    MlDsa: MlDsa44 | MlDsa65 | MlDsa87;
    MlKem: MlKem512 | MlKem768 | MlKem1024;
    OaepFeature: Sha1 | Sha224 | Sha256 | Sha384 | Sha512 | OtherMgf | Label;
    ObjectClass: Data | Certificate | PublicKey | PrivateKey | SecretKey;
    OperatorRole: Full | ReadOnly | BackupOnly;
    OperatorScope: Group | Partitions;
    Residency: Token | Session | OnDemand;
    Resource: Objects | Bytes | Connections | Calls;
    Role: User | SecurityOfficer;
    RotationReason: Requested | Scheduled | MemberRemoved | NewToken;
    RuleScope: Group | Partition;
    Server: Member | Address;
    ServiceMode: Balanced | ActivePassive | Distributed;
    ServingRole: Active | Standby;
    SlhDsa: Sha2_128s | Shake128s | Sha2_128f | Shake128f | Sha2_192s | Shake192s | Sha2_192f | Shake192f
        | Sha2_256s | Shake256s | Sha2_256f | Shake256f;
    WayOut: HostMemory | OtherAttributes | OtherType | OtherLength | OtherMechanism | Copy | ChangedAttributes
        | Derivation | Wrapping | Reading;
    WeakKeys: Refuse | Allow;
    WithoutQuorum: Release | Take;
    WrapAlgorithm: Rfc5649 | InEnvelope | InToken | Cloned | Locked;
}

impl KeyAlgorithm {
    /// What members and clients need to read the record of such a key. That is enough for a public key.
    pub const fn record_feature(self) -> Feature {
        match self {
            Self::Ec(curve) if !curve.is_nist() => Feature::MoreKeyTypes,
            Self::Rsa { bits } if bits % 8 != 0 => Feature::MoreKeyTypes,
            Self::Ed448 | Self::X25519 | Self::X448 | Self::Hmac { .. } => Feature::MoreKeyTypes,
            Self::MlDsa(_) | Self::MlKem(_) | Self::SlhDsa(_) => Feature::PostQuantum,
            Self::Aes { .. }
            | Self::GenericSecret { .. }
            | Self::Rsa { .. }
            | Self::Ec(_)
            | Self::Ed25519 => Feature::Base,
        }
    }

    /// What members need to hold a secret or private key of this type and size.
    pub const fn feature(self) -> Feature {
        match self {
            Self::Rsa { bits: 1024 | 2048 | 3072 | 4096 } => Feature::Base,
            Self::Rsa { .. } | Self::GenericSecret { bytes: 1025.. } => Feature::MoreKeyTypes,
            _ => self.record_feature(),
        }
    }
}

impl LeaveReason {
    /// What a reader needs for it.
    pub fn feature(&self) -> Feature {
        match self {
            Self::Unreachable | Self::TokenFailed(_) | Self::Stopped => Feature::Base,
            Self::HistoryDiffers => Feature::Histories,
        }
    }
}

impl Certification {
    /// What a group needs for it.
    pub fn feature(&self) -> Feature {
        match self {
            Self::AddClient { .. } | Self::ReplaceClient { .. } | Self::ReplaceOperator => {
                Feature::Certification
            }
            Self::AddOperator(_) => Feature::OperatorRoles,
        }
    }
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
            | Self::ResetQuotas(_) => Feature::Base,
            Self::ForgetMember(_) => Feature::Places,
            Self::DeclareMachine(..) => Feature::Finality,
            Self::Partition(_, change) => change.feature(),
            Self::Certify(.., purpose) => purpose.feature(),
            Self::RevokeOldKeys(_) => Feature::Certification,
            Self::SetOperatorScope(..) => Feature::OperatorRoles,
            Self::SetApprovalRule(..) => Feature::Approvals,
            Self::Client(..) => Feature::ClientRecords,
            Self::SetMachine(..) => Feature::ClientOrigins,
            Self::ResumeClients(_) => Feature::SuspendedClients,
            Self::SuspendOperator(_) | Self::ResumeOperator(_) => Feature::SuspendedOperators,
        }
    }
}

impl PartitionChange {
    /// What a group needs for it.
    pub fn feature(&self) -> Feature {
        match self {
            Self::Create(_)
            | Self::Set(_)
            | Self::Delete
            | Self::Grant(..)
            | Self::Revoke(_)
            | Self::Move(..)
            | Self::Protect(_)
            | Self::Unprotect(_)
            | Self::Purge(_) => Feature::Partitions,
            Self::RefuseUnlocked(_) => Feature::LockedGroups,
            Self::RecordUses(RecordedScope::Partition | RecordedScope::Keys(_), _) => Feature::Auditing,
        }
    }
}

impl GuardedAction {
    /// What a reader needs for it.
    pub fn feature(&self) -> Feature {
        use GuardedAction::*;
        match self {
            Delete(..) | ForceDelete(..) | Modify(..) | Use(..) | Copy(..) | SetPin(..) | Partition(..) => {
                Feature::Approvals
            }
            AddClient(..) | ReplaceClient(..) | LoginByCertificate(_) | ReadableKeys(_) => Feature::Approvals,
            AddOperator(..) | ReplaceOperator(..) | SetOperatorScope(..) | RemoveOperator(_) => {
                Feature::Approvals
            }
            Invite(..) | RemoveMember(_) | AcceptTokens(_) | SetOption(_) | SetRule(..) => Feature::Approvals,
            SetRecoveryKeys(_) => Feature::Approvals,
            ResumeClients(_) => Feature::SuspendedClients,
            ResumeOperator(_) => Feature::SuspendedOperators,
        }
    }
}

impl ApprovalChange {
    /// What a group needs for it.
    pub fn feature(&self) -> Feature {
        match self {
            Self::Begin { step, .. } | Self::Finish(_, step) => step.action.feature(),
            Self::Approve(..) | Self::Cancel(..) | Self::Expire => Feature::Approvals,
        }
    }
}

impl ApprovalRequest {
    /// What a reader needs for it.
    pub fn feature(&self) -> Feature {
        let features = self.steps.iter().map(|step| step.action.feature());
        features.max_by_key(|feature| feature.level()).unwrap_or(Feature::Approvals)
    }
}
