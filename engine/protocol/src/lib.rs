//! What members, clients and joining members say to each other, as plain data. Nothing here opens a connection or
//! decides a request.
//!
//! A connection carries [`frames`]. Both sides begin with a [`Hello`], which names their release, and members then
//! prove that they have the envelope key. After that, the connecting side sends a [`Request`] with an id, and gets a
//! [`Response`] with the same id. A client may send any [`ClientRequest`] to any member, which forwards it if
//! necessary. A [`MemberRequest`] is accepted only from members, and a [`JoinRequest`] from anybody.
//!
//! Each request is declared once, in the file of its feature: its fields, who may send it, where it is executed,
//! whether it needs approval, what the audit log records, and its answer. The transport, the policy, the router, the
//! audit log and the clients' failover all read that from [`ClientRequest::info`], so they cannot disagree.
//! `declaration.rs` explains the notation.
//!
//! An answer can be lost after its request was executed. So a change has an id, with which it is executed once
//! however often it is sent, and its declaration says what is [`InDoubt`] without an answer. An [`ApiError`] says
//! whether another attempt or another member can help. Callers decide by its fields, and never by its text.
//!
//! Messages are encoded with bincode, which writes the position of a variant or a field and not its name. A released
//! message therefore never changes, and a new variant comes last. [`compat`] has what keeps the previous release
//! working during an upgrade.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod access; // clients, operators and their certificates
mod approvals; // what needs approval, and the requests that give it
mod audit; // the heads and the files of audit logs
mod backups; // backups and restores
mod client; // joins the requests of all features, and has their answers
pub mod compat; // works with the previous release
mod declaration; // how a request is declared
mod diagnostics; // what shows the state of a group
mod failure; // errors, and whether a retry can help
pub mod frames; // framing of requests on a connection
mod members; // membership, and requests between members
mod objects; // calls to the virtual slot, and other ways in which objects arrive
mod partitions; // how calls name their partition
mod secret_bytes; // secrets in requests
mod smk; // rotations and ceremonies
pub mod typed; // requests with the type of their answer
mod values; // values by name

pub use access::management::{
    CertificateSource, ClientRow, Enrollment, EnrollmentPurpose, GroupSettings, ManagementRequest,
    NamedMember, QuotaRow,
};
pub use access::tokens::{Issuing, TokenRequest};
pub use access::{
    CertificateReport, Expiry, ExpiryKind, KmipAuthorityRequest, ListedState, SignedTopology, Topology,
    TopologyHint, TopologyMember, TopologyVersion,
};
pub use approvals::{ApprovalAnswer, ApprovalCall, ApprovalRow, Guarded, GuardedCall};
pub use audit::{
    AuditAnswer, AuditDetails, AuditFileName, AuditHead, AuditHeadRequest, AuditHeadUpdate, AuditListing,
    AuditRequest, AuditSearch, FormerAuditLogs, HeldAuditHeads, RecordedUses,
};
pub use backups::restore::{KeyRestoreRequest, RestoreSource, RestoreTarget};
pub use backups::{
    BackupAnswer, BackupId, BackupKeys, BackupPage, BackupRequest, BackupStatus, BackupSummary,
    LeftOutObject, OpenedBackup,
};
pub use client::{Answer, ClientRequest};
pub use declaration::{RequestInfo, Route, Senders};
pub use diagnostics::coverage::{
    CoverageCell, CoverageGaps, CoverageRow, CoverageState, CoverageSummary, FoundObject, FoundObjects,
    ObjectQuery, Protection,
};
pub use diagnostics::status::{
    ConflictAnswer, ConflictRequest, ExpiringObject, GroupStatus, MemberStatus, OpenItems, OtherEpoch,
    Standing,
};
pub use diagnostics::telemetry::{
    CallerKind, CallerReport, ClientActivity, Compared, ComparisonRow, ComparisonTotals, Deployment,
    EventLevel, Launcher, LoggedEvent, MemberActivity, MemberHealth, MemberHealthReport, Operation,
    Percentiles, RemovedMember, TokenHealth,
};
pub use diagnostics::{
    Damage, DamagedPart, Dependencies, Dependency, DependencyKind, FailedLookup, OwnList, OwnListRequest,
    ScrubAnswer, ScrubProgress, ScrubReport, ScrubRequest, ScrubStatus,
};
pub use failure::{ApiError, ApiResult, Caveat, FailureKind, InDoubt, RetryAdvice};
pub use members::join::{
    Applicant, Delivery, DomainChange, ExpectedGroup, JoinAnswer, JoinKind, JoinRequest, PeerAnswer,
    PeerGroup, PeerRequest, ProvenJoin, Roster, RosterRow,
};
pub use members::requests::{
    Comparison, Fitness, MemberAnswer, MemberRequest, MemberRequestInfo, ObjectReport, ObjectStatus,
    RaftCall, Report,
};
pub use members::{
    AddressLeaseRequest, AddressLeases, AddressOffer, AddressState, Callers, ClientProcesses, Dependence,
    DependentApplication, ElectionRank, LastLease, LeaseId, MemberProcess, ProcessReport, ProcessRequest,
    ProcessVerdict, SeenProcesses, ServiceState, SourceBatch, SourceEntry,
};
pub use objects::call::{
    CallInfo, CallRoute, Change, OperatorCall, PinMark, PinProof, Principal, Role, SlotCall, StreamAction,
    StreamId, StreamStep, Ticket,
};
pub use objects::create::{Batch, BatchPart, Condition, CreateMethod, Persistence};
pub use objects::key_adoption::{AdoptionOutcome, AdoptionRow, KeyAdoptionAnswer, KeyAdoptionRequest};
pub use objects::key_copy::{
    CopiedObject, CopyAnswer, CopyCeremony, CopyRecipient, CopyRequest, CopySummary, CopyTarget,
    KeyCopyAnswer, KeyCopyRequest,
};
pub use objects::key_management::{
    DeletedObject, KeyLocks, KeyManagement, may_change_protected, unextractable,
};
pub use objects::slot::{
    CreatedObject, GrantedPartition, KeyRef, PinState, Sealed, SlotAnswer, SlotInfo, SlotReply, SlotRequest,
};
pub use objects::{Adoption, CompareAndSet, ObjectRow};
pub use partitions::{CallTarget, PartitionRow, SlotName};
pub use secret_bytes::{SecretBytes, wipe};
pub use smk::{
    BeginCeremony, CeremonyAnswer, CeremonyKeys, CeremonyReply, CeremonyRequest, CeremonyStatus,
    CeremonyStep, GenerationStatus, KeyCounts, LockAnswer, LockRequest, LockStatus, MemberLock,
    RotationAnswer, RotationRequest, SetRecoveryKeys, SmkStatus,
};
pub use values::{
    ChangePage, Consistency, DisclosedContent, InvalidValue, LOCK_NAME_MAX_BYTES, ListedValue, LockTurn,
    MetadataChange, NamePage, NameRange, PRESENT_VERSION, Position, Transaction, Value, ValueAnswer,
    ValueCall, ValueChange, ValueCondition, ValueDetails, ValueEdit, ValueHistory, ValuePage, ValuePut,
    ValueVersion, check_life, check_value, check_value_name, contended_lock, lock_entry, lock_entry_prefix,
    lock_of,
};

use keyraft_core::domain::{ClusterEpoch, GroupId, MemberId, Release};
use serde::{Deserialize, Serialize};

/// The first frame in both directions on every connection. Its encoding must never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender's release. It is refused if the receiver has no feature level in common with it.
    pub release: Release,
    /// The group. Other groups are refused. None for joining members and local clients.
    pub group: Option<GroupId>,
    /// The group's cluster epoch. An older one is refused.
    pub epoch: ClusterEpoch,
    /// The sender, which must be the member in its certificate. None for joining members and local clients.
    pub member: Option<MemberId>,
    /// The purpose of the connection.
    pub channel: Channel,
}

impl Hello {
    /// The hello of a joining member or a client.
    pub fn anonymous() -> Self {
        Self {
            release: Release::current(),
            group: None,
            epoch: ClusterEpoch(0),
            member: None,
            channel: Channel::Calls,
        }
    }

    /// The hello of an application that uses the virtual slot.
    pub fn application() -> Self {
        Self { channel: Channel::Slot, ..Self::anonymous() }
    }
}

/// The purpose of a connection. Members use separate connections, so that large transfers never delay a
/// heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Channel {
    /// Raft's heartbeats, votes and leadership transfers.
    Heartbeat,
    /// Raft's log entries and snapshots.
    Bulk,
    /// Everything else: reports, forwarded requests, clients, joins.
    Calls,
    /// An application's calls to the virtual slot, one at a time, each answered on the connection's own
    /// thread. Between members: the calls that they relay, which must not delay reports and leases.
    Slot,
    /// A member with a new token that requests the group's keys. It cannot prove that it has the envelope key
    /// yet, so no other request is accepted.
    Recovery,
    /// A member that another one refuses. It may only compare their histories.
    Comparison,
}

/// The body of a request.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Between members.
    Member(MemberRequest),
    /// From a local client, or forwarded by a member.
    Client(ClientRequest),
    /// From a joining member.
    Join(JoinRequest),
    /// Between members. The answer is [`Response::Member`].
    Process(ProcessRequest),
}

/// The body of a response.
#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    /// The answer to [`Request::Member`].
    Member(MemberAnswer),
    /// The answer to [`Request::Client`].
    Client(Answer),
    /// The answer to [`Request::Join`].
    Join(JoinAnswer),
    /// The request failed. The error says whether it may have been executed.
    Failed(ApiError),
}
