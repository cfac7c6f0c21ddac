//! The data that the log, the messages and the tokens have in common: identifiers, keys, attributes, objects, members
//! and clients.
//!
//! A type belongs here if the state machine and the protocol both need it, because neither crate uses the other. Its
//! methods validate it and say what follows from its own fields, and need neither the state nor a token. So a client,
//! a member and the state machine come to the same result about it.
//!
//! Most of these types are stored in the log or sent between releases, and their encoding is the order of their
//! fields and variants. A released type therefore never changes. CONTRIBUTING.md explains how to extend one.

mod approval; // rules that demand several operators
mod clients; // clients, partitions and host configurations
pub mod cloning; // replication without a shared SMK
pub mod conflict; // what a member with another history knows
mod finality; // revocations, and the machines that may lack them
pub mod group; // a group and its members
mod host_port; // addresses as text
pub mod ids; // identifiers and counters
mod keys; // keys, objects and attributes
pub mod name; // names that operators choose
pub mod option_table; // options as commands know them
pub mod options; // the options of a group
pub mod places; // where members are named, and what former ones have left
pub mod smk; // rotations, locks and ceremonies
mod tokens; // mechanisms and capabilities
mod value; // the revisions and leases of values

pub use self::{clients::*, host_port::HostPort, keys::*, tokens::*};

pub use crate::compat::{features::*, release::*};
pub use ability::{Ability, members_by_ability};
pub use access_token::{
    AccessToken, Accessor, HttpLoginChange, LoginProof, TokenChange, TokenLife, TokenOrigin, TokenText,
    ValidToken,
};
pub use approval::*;
pub use attribute::{AttributeRecord, AttributeType, AttributeValue, Attributes, ObjectClass};
pub use client::{
    CertificateUse, ClientCertificate, ClientChange, ClientDetails, ClientOrigin, ClientRecord, KeyDefaults,
    KeyIssuer, LoginForChanges, LoginMethod, NewClient, OperatorRole, OperatorScope, Principal, QuotaUsage,
    Resource, Role, UNLIMITED, listed,
};
pub use cloning::{CloneRecipients, ClonedKey, CloningKey, DomainId, DomainTable, Replication};
pub use conflict::{
    ConflictReport, ConflictingObject, HistoryDigest, ObjectDifference, Permission, Position,
    conflict_advice, unlisted_differences,
};
pub use finality::{AbsentMachine, JoinSecretCheck, MachineSecrets, MachineState, Revocation};
pub use group::{
    AutoRecovery, BackupPoint, CeremonyRecovery, InviteId, LabelDigest, LeaveReason, RecoveryCopies,
    RecoveryCopy, RejoinAttempts, Retired, Revoked, ServingRole, list_recovery_keys,
};
pub use host_config::{
    Cluster, HostConfig, HostConfigEdit, HostConfigError, HostConfigWarning, HostSettings,
    HostSettingsUpdate, PoolSize, Ports, Server,
};
pub use ids::{
    ClientId, ClusterEpoch, Fingerprint, Generation, GroupId, LogIndex, MemberId, ObjectId, RequestId,
    Version,
};
pub use jwt_binding::{BoundRole, IssuerKeys, JwtBinding, KeyAddress};
pub use key_types::{
    Curve, HmacHash, KeyAlgorithm, MlDsa, MlKem, ParameterSet, RSA_BITS, RSA_EXPONENT, RSA_MAX_BITS,
    RSA_NUMBERS, SlhDsa, WEAK_RSA_BITS,
};
pub use management::{Certification, ManagementChange};
pub use mechanism::{
    CKM_KEYRAFT_AES_GCM, GENERATED_IV_BYTES, Mechanism, MechanismInfo, OaepFeature, Parameters,
};
pub use mechanism_table::{
    FUNCTIONS, MechanismError, ParameterShape, SupportedMechanism, can_have_usage, has_usage,
    is_slow_signature, oaep_overhead_bytes, usages_of,
};
pub use member::{MemberInfo, Residency, TokenCapabilities, TokenIdentity, UnsupportedReason};
pub use name::{ApplicationName, BadName, Name};
pub use object::{
    ContentKey, Envelope, EnvelopeContent, ForeignObject, KeyFingerprint, KeyLock, KeyState, NoFingerprint,
    Tombstone, Unlocked, WrapAlgorithm, WrappedKey,
};
pub use operation::{SessionObjectId, UseCounts, UseKind, digest_info, is_indeterminate};
pub use option_table::{OPTIONS, OptionInfo, OptionValue};
pub use options::{
    AuditFull, AuditKeep, DirectChanges, Distribution, FipsMixed, GroupOption, IsolatedService, Options,
    PartialKeys, RecordedScope, ServiceMode, WeakKeys,
};
pub use partition::{ClientRole, PartitionChange, PartitionId, PartitionSettings};
pub use places::{Place, Places};
pub use ring::{
    BadRingName, RING_ID_PREFIX, RingChange, RingName, RingPart, RingRecord, RingSettings, RingVersion,
    TRANSIT_TYPES, format_rotation, ring_usage, transit_type,
};
pub use scope::{GrantScope, ScopeKind, ScopeOperation};
pub use smk::{
    CeremonyId, CeremonyPurpose, LockedSmk, LockedSmkId, Receiver, Recipient, RotationInterval,
    RotationReason, TokenReport, WayOut, accept_command, list_ways_out,
};
pub use value::{Expiry, Revision, ValueLeaseId, ValueMetadata, ValueOutcome, VersionMetadata, VersionState};
pub use virtual_address::{AddressChange, VirtualAddress, WithoutQuorum};
