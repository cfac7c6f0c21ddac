//! Requests and answers between members and clients, as plain data. The order of the variants is the wire
//! format: add new ones at the end. [`compat`] has the forms in which earlier releases differ.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod access; // clients, operators and their certificates
mod approval_table; // which requests need approval
mod approvals; // approvals
mod audit; // the heads and the files of audit logs
mod audit_details; // the parameters of requests in audit records
mod backups; // backups and restores
mod client; // requests of clients
pub mod compat; // the forms of earlier releases
mod diagnostics; // what shows the state of a group
mod failure; // errors, and whether a retry can help
pub mod frames; // framing of requests on a connection
mod member_request_table; // describes each request between members
mod members; // membership, and requests between members
mod objects; // calls to the virtual slot, and other ways in which objects arrive
mod operator_change; // the ids and the finality of operators' changes
mod partitions; // how calls name their partition
mod request_table; // who may send each request, and how it is routed, retried and recorded
mod secret_bytes; // secrets in requests
mod smk; // rotations and ceremonies
pub mod typed; // requests with the type of their answer
mod values; // values by name

pub use access::certificates::{CertificateReport, Expiry, ExpiryKind, KmipAuthorityRequest};
pub use access::management::{
    CertificateSource, ClientRow, Enrollment, EnrollmentPurpose, GroupSettings, ManagementRequest,
    NamedMember, QuotaRow,
};
pub use access::topology::{
    ListedState, SignedTopology, Topology, TopologyHint, TopologyMember, TopologyVersion,
};
pub use approval_table::{Guarded, GuardedCall};
pub use approvals::{ApprovalAnswer, ApprovalCall, ApprovalRow};
pub use audit::{
    AuditAnswer, AuditFileName, AuditHead, AuditHeadRequest, AuditHeadUpdate, AuditListing, AuditRequest,
    HeldAuditHeads, RecordedUses, RestoreSource,
};
pub use audit_details::AuditDetails;
pub use backups::backup::{
    BackupAnswer, BackupId, BackupKeys, BackupPage, BackupRequest, BackupStatus, BackupSummary,
    KeyRestoreRequest, LeftOutObject, OpenedBackup, RestoreTarget,
};
pub use client::{Adoption, Answer, ClientRequest, CompareAndSet, ComparisonRow, ObjectRow};
pub use diagnostics::activity::{ClientActivity, EventLevel, LoggedEvent, MemberActivity, Percentiles};
pub use diagnostics::coverage::{CoverageCell, CoverageGaps, CoverageRow, CoverageState};
pub use diagnostics::dependencies::{Dependencies, Dependency, DependencyKind};
pub use diagnostics::own_state::{FailedLookup, OwnList, OwnListRequest};
pub use diagnostics::scrub::{
    Damage, DamagedPart, ScrubAnswer, ScrubProgress, ScrubReport, ScrubRequest, ScrubStatus,
};
pub use diagnostics::standing::{ConflictAnswer, ConflictRequest, Standing};
pub use diagnostics::status::{GroupStatus, MemberStatus, OtherEpoch};
pub use diagnostics::telemetry::{
    Compared, ComparisonTotals, MemberHealth, MemberHealthReport, Operation, RemovedMember, TokenHealth,
};
pub use failure::{ApiError, ApiResult, Caveat, FailureKind, InDoubt, RetryAdvice};
pub use member_request_table::MemberRequestInfo;
pub use members::addresses::{
    AddressLeaseRequest, AddressLeases, AddressOffer, AddressState, LastLease, LeaseId,
};
pub use members::formation::{Applicant, ExpectedGroup, PeerAnswer, PeerRequest};
pub use members::join::{
    Delivery, DomainChange, JoinAnswer, JoinKind, JoinRequest, ProvenJoin, Roster, RosterRow,
};
pub use members::member::{
    Comparison, Fitness, MemberAnswer, MemberRequest, ObjectReport, ObjectStatus, RaftCall, Report,
};
pub use members::process::{MemberProcess, ProcessReport, ProcessRequest, ProcessVerdict};
pub use members::service::{
    Callers, ClientProcesses, Dependence, DependentApplication, ElectionRank, SeenProcesses, ServiceState,
    SourceBatch, SourceEntry,
};
pub use objects::create::{Batch, BatchPart, Condition, CreateMethod, Persistence};
pub use objects::key_adoption::{AdoptionOutcome, AdoptionRow, KeyAdoptionAnswer, KeyAdoptionRequest};
pub use objects::key_copy::{
    CopiedObject, CopyAnswer, CopyCeremony, CopyRecipient, CopyRequest, CopySummary, CopyTarget,
    KeyCopyAnswer, KeyCopyRequest,
};
pub use objects::key_management::{DeletedObject, KeyLocks, KeyManagement, unextractable};
pub use objects::key_ref::{KeyRef, Sealed};
pub use objects::slot::{
    Change, CreatedObject, GrantedPartition, OperatorCall, PinMark, PinProof, PinState, Principal, Role,
    SlotAnswer, SlotCall, SlotInfo, SlotReply, SlotRequest, Ticket,
};
pub use objects::stream::{StreamAction, StreamId, StreamStep};
pub use partitions::{CallTarget, PartitionRow, SlotName};
pub use request_table::{RequestInfo, Route, Senders};
pub use secret_bytes::{SecretBytes, wipe};
pub use smk::ceremony::{
    BeginCeremony, CeremonyAnswer, CeremonyKeys, CeremonyReply, CeremonyRequest, CeremonyStatus,
    CeremonyStep, KeyCounts, LockAnswer, LockRequest, LockStatus, MemberLock, SetRecoveryKeys,
};
pub use smk::rotation::{GenerationStatus, RotationAnswer, RotationRequest, SmkStatus};
pub use values::{
    ChangePage, Consistency, InvalidValue, ListedValue, Position, Value, ValueAnswer, ValueCall, ValueChange,
    ValueCondition, ValuePage, check_value_name,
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
