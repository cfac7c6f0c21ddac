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
    Certification: AddClient | ReplaceClient | ReplaceOperator | AddOperator;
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
    PartitionChange: Create | Set | Delete | Grant | Revoke | Move | Protect | Unprotect | Purge | RefuseUnlocked
        | RecordUses;
    RecordedScope: Partition | Keys;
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
            | Self::Partition(..)
            | Self::Certify(..)
            | Self::RevokeOldKeys(_)
            | Self::SetOperatorScope(..)
            | Self::SetApprovalRule(..)
            | Self::Client(..) => Feature::Base,
            Self::DeclareMachine(..) => Feature::Finality,
            Self::SetMachine(..) => Feature::ClientOrigins,
            Self::ResumeClients(_) => Feature::SuspendedClients,
            Self::SuspendOperator(_) | Self::ResumeOperator(_) => Feature::SuspendedOperators,
        }
    }
}

impl GuardedAction {
    /// What a reader needs for it.
    pub fn feature(&self) -> Feature {
        use GuardedAction::*;
        match self {
            Delete(..) | ForceDelete(..) | Modify(..) | Use(..) | Copy(..) | SetPin(..) | Partition(..) => {
                Feature::Base
            }
            AddClient(..) | ReplaceClient(..) | LoginByCertificate(_) | ReadableKeys(_) => Feature::Base,
            AddOperator(..) | ReplaceOperator(..) | SetOperatorScope(..) | RemoveOperator(_) => Feature::Base,
            Invite(..) | RemoveMember(_) | AcceptTokens(_) | SetOption(_) | SetRule(..) => Feature::Base,
            SetRecoveryKeys(_) => Feature::Base,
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
