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
pub mod audit; // options for the audit log
pub mod backup; // the moment of a backup
pub mod ceremony; // the ceremonies of a locked group
mod clients; // clients, partitions and host configurations
mod cloning; // replication without a shared SMK
pub mod cloning_domain; // cloning domains, and the members that share them
pub mod conflict; // what a member with another history knows
mod finality; // revocations, and the machines that may lack them
pub mod group; // a group and its members
mod host_port; // addresses as text
pub mod ids; // identifiers and counters
mod keys; // keys, objects and attributes
pub mod lock; // the SMK of a locked group
pub mod name; // names that operators choose
pub mod option_table; // options as commands know them
pub mod options; // the options of a group
pub mod places; // where members are named, and what former ones have left
mod retirement; // revoked TLS keys, and labels that keys have left
pub mod roles; // the roles of members
pub mod rotation; // the rotation of the SMK
mod tokens; // mechanisms and capabilities
mod value; // the revisions of values

pub use self::{clients::*, host_port::HostPort, keys::*, tokens::*};

pub use crate::compat::{features::*, release::*};
pub use ability::{Ability, members_by_ability};
pub use approval::*;
pub use attribute::{AttributeType, AttributeValue, Attributes, ObjectClass};
pub use attribute_record::AttributeRecord;
pub use audit::{AuditFull, AuditKeep, RecordedScope};
pub use backup::BackupPoint;
pub use ceremony::{CeremonyId, CeremonyPurpose, Receiver, TokenReport, list_ways_out};
pub use client::{CertificateUse, ClientCertificate, ClientChange, ClientDetails, KeyDefaults, NewClient};
pub use cloning::{CloneRecipients, ClonedKey, CloningKey, Replication};
pub use cloning_domain::{DomainId, DomainTable};
pub use conflict::{
    ConflictReport, ConflictingObject, HistoryDigest, ObjectDifference, Permission, Position,
    conflict_advice, unlisted_differences,
};
pub use digest_info::digest_info;
pub use finality::{AbsentMachine, JoinSecretCheck, MachineSecrets, MachineState, Revocation};
pub use group::{CeremonyRecovery, InviteId, LeaveReason, RecoveryCopies, RecoveryCopy, list_recovery_keys};
pub use host_config::{Cluster, HostConfig, HostSettings, PoolSize, Ports, Server};
pub use host_config_check::{HostConfigError, HostConfigWarning};
pub use host_config_edit::{HostConfigEdit, HostSettingsUpdate};
pub use ids::{
    ClientId, ClusterEpoch, Fingerprint, Generation, GroupId, LogIndex, MemberId, ObjectId, RequestId,
    Version,
};
pub use key_fingerprint::{KeyFingerprint, NoFingerprint};
pub use key_ring::{RING_ID_PREFIX, RingVersion};
pub use key_state::{KeyState, Tombstone};
pub use key_types::{
    Curve, HmacHash, KeyAlgorithm, MlDsa, MlKem, ParameterSet, RSA_BITS, RSA_EXPONENT, RSA_MAX_BITS,
    RSA_NUMBERS, SlhDsa, WEAK_RSA_BITS,
};
pub use lock::{LockedSmk, LockedSmkId, WayOut, accept_command};
pub use login::{LoginForChanges, LoginMethod, Principal, Role};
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
    ContentKey, Envelope, EnvelopeContent, ForeignObject, KeyLock, Unlocked, WrapAlgorithm, WrappedKey,
};
pub use operation::{SessionObjectId, UseKind, is_indeterminate};
pub use operator::{OperatorRole, OperatorScope, listed};
pub use option_table::{OPTIONS, OptionInfo, OptionValue};
pub use options::{
    DirectChanges, Distribution, FipsMixed, GroupOption, IsolatedService, Options, PartialKeys, ServiceMode,
    WeakKeys,
};
pub use origin::{ClientOrigin, ClientRecord, KeyIssuer};
pub use partition::{ClientRole, PartitionChange, PartitionId, PartitionSettings};
pub use places::{Place, Places};
pub use quota::{QuotaUsage, Resource, UNLIMITED};
pub use retirement::{LabelDigest, Retired, Revoked};
pub use roles::{AutoRecovery, RejoinAttempts, ServingRole};
pub use rotation::{Recipient, RotationInterval, RotationReason};
pub use use_counts::UseCounts;
pub use value::{Revision, ValueOutcome};
pub use virtual_address::{AddressChange, VirtualAddress, WithoutQuorum};
