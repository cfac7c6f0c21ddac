//! Requests of clients. A client may send them to any member, which forwards them to the right one.

use crate::ApiError;
use crate::GroupStatus;
use crate::HeldAuditHeads;
use crate::MemberActivity;
use crate::SecretBytes;
use crate::objects::slot::{time_left, time_left_ms};
use crate::{BackupAnswer, BackupRequest};
use crate::{ClientRow, GroupSettings, ManagementRequest};
use crate::{Compared, ComparisonTotals, MemberHealth, Operation};
use crate::{CoverageGaps, CoverageRow};
use crate::{KeyAdoptionAnswer, KeyAdoptionRequest};
use crate::{KeyCopyAnswer, KeyCopyRequest};
use crate::{OperatorCall, SlotCall, SlotReply};
use crate::{SignedTopology, Topology};
use keyraft_core::domain::{
    AddressChange, ApplicationName, AttributeType, AttributeValue, Attributes, ContentKey, Envelope,
    Fingerprint, Generation, GroupOption, KeyAlgorithm, MemberId, Name, ObjectClass, ObjectId, PartitionId,
    RequestId, Role, ServingRole, VirtualAddress,
};
use keyraft_core::limits;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A request of a client. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum ClientRequest {
    /// The status of the group. Any member answers immediately.
    Status,
    /// Lists which member has which objects.
    Coverage {
        /// Continue after this object.
        after: Option<ObjectId>,
    },
    /// Compares the token of every member with the replicated state, and waits for the result.
    Synchronize,
    /// Creates an invitation. The answer is its text.
    Invite {
        /// Lifetime, seconds.
        life_seconds: u64,
        /// The role with which the member starts.
        serving_role: ServingRole,
    },
    /// Removes a member permanently.
    RemoveMember(MemberId),
    /// Transfers the leadership to another member.
    StepDown {
        /// The new primary. The best candidate if None.
        to: Option<MemberId>,
    },
    /// Asks a member to use its token again after it was replaced or repaired.
    Recover,
    /// Sets an option of the group.
    SetOption(GroupOption),
    /// The member checks itself: its token, its configuration and its state in the group.
    Check,
    /// A call to the virtual slot by an application.
    Slot(Box<SlotCall>),
    /// Sets a PIN of a partition, which also unlocks it for all clients.
    SetPin {
        /// The partition.
        partition: Name,
        /// The role.
        role: Role,
        /// The new PIN.
        pin: SecretBytes,
        /// How long the old PIN and its logins stay valid. With 0, they end at once.
        keep_old_seconds: u64,
    },
    /// Adds an application, and signs its certificate.
    AddClient {
        /// Its name.
        name: ApplicationName,
        /// A certificate request with the application's own TLS key (PKCS#10 DER), without a subject.
        signing_request: Vec<u8>,
        /// The host configuration that it is bound to.
        host_config: Option<Name>,
    },
    /// Removes an application.
    RemoveClient(ApplicationName),
    /// The applications that have a certificate.
    Clients,
    /// Makes a member active or a standby member.
    SetServingRole {
        /// The member.
        member: MemberId,
        /// The new role.
        serving_role: ServingRole,
    },
    /// Readmits a member to the in-sync set, regardless of the number of attempts.
    RecoverMember(MemberId),
    /// Sets a member's priority as primary.
    SetPriority {
        /// The member.
        member: MemberId,
        /// The lowest value is preferred.
        priority: u8,
    },
    /// Makes an object of a single member's own slot an object of a partition.
    Adopt(Box<Adoption>, PartitionId),
    /// The health of all members, as reported by themselves.
    HealthReports,
    /// The latest operations of clients at all members.
    Explain {
        /// Only operations of this client: `client:NAME` or `uid:N`.
        client: Option<String>,
        /// The maximum number.
        last: u32,
    },
    /// Sets an attribute of an object if it has an expected value.
    CompareAndSet(Box<CompareAndSet>),
    /// A call to the virtual slot by an operator.
    Operator(Box<OperatorCall>),
    /// The members and a host configuration, signed by the member. Any member answers immediately.
    Topology {
        /// The application that asks. Set by the member that accepted the connection.
        application: Option<ApplicationName>,
        /// The host configuration. None for the one that the application is bound to.
        host_config: Option<Name>,
        /// A certificate to renew, DER. It may have expired, or come from an earlier CA.
        renew: Option<Vec<u8>>,
    },
    /// Reads or changes host configurations and operators.
    Management(Box<ManagementRequest>),
    /// Sets a member's share of the sources in service mode `distributed`.
    SetWeight {
        /// The member.
        member: MemberId,
        /// Its weight. With 0, it gets calls only while no other member is healthy.
        weight: u32,
    },
    /// Asks which members serve the processes of each client.
    Callers,
    /// Adds, replaces or removes a virtual address.
    ChangeAddress(AddressChange),
    /// The virtual addresses as the member knows them, also without a quorum.
    Addresses,
    /// Installs the next generation of the SMK.
    RotateSmk {
        /// The generation to replace. If it was replaced already, nothing happens, so this can be repeated.
        after: Generation,
    },
    /// Like Status, but includes everything that was acknowledged before. Needs a quorum.
    StatusAtReadIndex,
    /// Reads a backup.
    Backup(BackupRequest),
    /// Takes the keys that the member's token already holds into the group.
    KeyAdoption(KeyAdoptionRequest),
    /// Changes the cloning domains of the member at this socket. The answer is Findings, with warnings.
    ChangeDomain(crate::DomainChange),
    /// Asks all members what they hold about this member's audit log.
    AuditHeads(MemberId),
    /// A step of a copy between two groups.
    KeyCopy(Box<KeyCopyRequest>),
    /// The recent activity of all members: latencies, clients and log events.
    Activity,
    /// The objects that are not on every member. Unlike Coverage, it needs no quorum.
    CoverageGaps,
    /// Tells the member where another one is. It needs no quorum. The answer is Findings, with warnings.
    SetMemberAddress {
        /// The member that has moved.
        member: MemberId,
        /// Its `host:port`.
        address: String,
    },
    /// The copies of members that are running. It needs no quorum.
    Copies,
    /// An application reports that its configuration allows this member only.
    FixedMember,
    /// Asks all members which connected applications could use no other one.
    DependentApplications,
    /// Records a backup whose file is complete and on disk.
    RecordBackup(keyraft_core::domain::BackupPoint),
    /// A step of the restore of chosen objects from a backup.
    KeyRestore(Box<crate::KeyRestoreRequest>),
    /// When the certificates of KMIP ports and clients expire.
    Certificates,
    /// Reads or replaces the CA of the KMIP ports.
    KmipAuthority(crate::KmipAuthorityRequest),
    /// The status or a ceremony of a locked group.
    Lock(crate::LockRequest),
    /// A list from the member's own state, if it has no quorum.
    OwnList(crate::OwnListRequest),
    /// The names of members that others cannot look up.
    FailedLookups,
    /// Asks whether a primary confirms the member now.
    Standing,
    /// Asks a member whose history conflicts with the group's what only it knows.
    ConflictReport,
    /// Begins or observes the verification of envelopes and tokens.
    Scrub(crate::ScrubRequest),
    /// Asks what depends on some of the members.
    Dependencies,
    /// Reads, approves or cancels the requests that need approval.
    Approval(Box<crate::ApprovalCall>),
    /// Reads audit logs, or what they record.
    Audit(crate::AuditRequest),
    /// A change with an id. However often it is repeated, it is executed once, and has the same result.
    Once(crate::Change, #[serde(deserialize_with = "keyraft_core::codec::not_nested")] Box<ClientRequest>),
    /// Succeeds when the revocations after this entry are final. An error names the members that lack one.
    AwaitFinality(keyraft_core::domain::LogIndex),
    /// A request that lists a TLS key for a client, with its sender and its id, as a member passes it to the primary.
    Issued(
        keyraft_core::domain::KeyIssuer,
        Option<crate::Change>,
        #[serde(deserialize_with = "keyraft_core::codec::not_nested")] Box<ClientRequest>,
    ),
}

impl ClientRequest {
    /// The stream that it continues or closes.
    pub fn stream(&self) -> Option<crate::StreamId> {
        match self {
            Self::Slot(call) => call.request.stream(),
            Self::Operator(call) => call.request.stream(),
            _ => None,
        }
    }

    /// Sets a PIN of the partition `default`, and ends the old one.
    pub fn set_default_pin(role: Role, pin: SecretBytes) -> Self {
        let partition = PartitionId::DEFAULT_NAME.parse().expect("is a valid name");
        Self::SetPin { partition, role, pin, keep_old_seconds: 0 }
    }

    /// How long the caller still waits: [`limits::OVERALL`] unless it is specified, at most
    /// [`limits::CALLER_WAITS_MAX`].
    pub fn time_left(&self) -> Duration {
        match self {
            Self::Slot(call) => call.time_left(),
            Self::Operator(call) => time_left(call.time_left_ms),
            Self::CompareAndSet(request) => time_left(request.time_left_ms),
            _ => limits::OVERALL,
        }
    }

    /// Sets how long the caller still waits, for requests about objects. Members do not start a change that
    /// nobody waits for any more.
    pub fn set_time_left(&mut self, left: Duration) {
        match self {
            Self::Slot(call) => call.set_time_left(left),
            Self::Operator(call) => call.time_left_ms = time_left_ms(left),
            Self::CompareAndSet(request) => request.time_left_ms = time_left_ms(left),
            _ => {}
        }
    }
}

/// Atomically sets an attribute if it has an expected value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CompareAndSet {
    /// Repeating it with the same id executes it once, with the same result.
    pub request: RequestId,
    /// Requests with a lower sequence will not be repeated.
    pub watermark: u64,
    /// The object.
    pub object: ObjectId,
    /// The attribute, which must be modifiable.
    pub attribute: AttributeType,
    /// The expected value. None if the attribute must be absent.
    pub expected: Option<AttributeValue>,
    /// The new value.
    pub value: AttributeValue,
    /// How long the caller still waits: see [`SlotCall::time_left_ms`].
    pub time_left_ms: u32,
}

/// An object of a single member that becomes an object of the group: the same key with a new id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Adoption {
    /// Repeating it with the same id executes it once.
    pub request: RequestId,
    /// Its name on the member.
    pub content: ContentKey,
    /// Its content, encrypted under that name.
    pub envelope: Envelope,
}

/// Answers to clients. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    /// Success without a result.
    Done,
    /// The answer to Status.
    Status(Box<GroupStatus>),
    /// The answer to Coverage.
    Coverage {
        /// The rows.
        rows: Vec<CoverageRow>,
        /// True if there are further rows.
        more: bool,
    },
    /// The answer to Invite.
    Invitation(String),
    /// The answer to Check: one line for each problem that the member found, empty if there is none.
    Findings(Vec<String>),
    /// The answer to Slot.
    Slot(Box<SlotReply>),
    /// The answer to AddClient and AddOperator.
    Certified {
        /// The new certificate, DER.
        certificate: Vec<u8>,
        /// The members and the CA that its holder trusts at first.
        topology: Box<Topology>,
    },
    /// The answer to Clients.
    Clients(Vec<ClientRow>),
    /// The answer to Synchronize.
    Synchronized {
        /// The failures first, then the changes.
        rows: Vec<ComparisonRow>,
        /// Totals for each member.
        totals: Vec<(MemberId, ComparisonTotals)>,
        /// True if some rows were left out.
        more: bool,
    },
    /// The answer to HealthReports: one entry per member of the group.
    HealthReports(Vec<MemberHealth>),
    /// The answer to Explain.
    Operations {
        /// Oldest first.
        rows: Vec<Operation>,
        /// Members that did not answer. Their operations are missing.
        silent: Vec<MemberId>,
    },
    /// The answer to CompareAndSet. False if the attribute had another value, so that nothing was changed.
    ComparedAndSet(bool),
    /// The answer to Operator.
    Operator {
        /// The member that executed the call.
        by: MemberId,
        /// Its answer.
        reply: Box<SlotReply>,
    },
    /// The answer to Topology.
    Topology(SignedTopology),
    /// The answer to [`ManagementRequest::Settings`].
    Settings(Box<GroupSettings>),
    /// The answer to [`ManagementRequest::Operators`]: each operator with the key of its certificate.
    Operators(Vec<(Name, Fingerprint)>),
    /// The answer to Callers.
    Callers(crate::Callers),
    /// The answer to Addresses.
    Addresses(Vec<VirtualAddress>),
    /// The answer to Backup.
    Backup(BackupAnswer),
    /// The answer to KeyAdoption.
    KeyAdoption(KeyAdoptionAnswer),
    /// The answer to [`ManagementRequest::Quotas`].
    Quotas(Vec<crate::QuotaRow>),
    /// The answer to AuditHeads: one entry per member of the group.
    AuditHeads(Vec<(MemberId, Result<HeldAuditHeads, ApiError>)>),
    /// The answer to KeyCopy.
    KeyCopy(Box<KeyCopyAnswer>),
    /// The answer to Activity: one entry per member of the group, with None if it did not answer.
    Activity(Vec<(MemberId, Option<MemberActivity>)>),
    /// The answer to CoverageGaps.
    CoverageGaps(CoverageGaps),
    /// The answer to [`ManagementRequest::Places`].
    Places(Box<keyraft_core::domain::Places>),
    /// The answer to Copies.
    Copies {
        /// True if the process that answers is a copy.
        is_copy: bool,
        /// One line for each copy.
        findings: Vec<String>,
    },
    /// The answer to DependentApplications.
    DependentApplications(Vec<crate::DependentApplication>),
    /// The answer to [`ManagementRequest::Partitions`].
    Partitions(Vec<crate::PartitionRow>),
    /// The answer to [`ManagementRequest::ClientDetails`].
    ClientDetails(std::collections::BTreeMap<ApplicationName, keyraft_core::domain::ClientDetails>),
    /// The answer to Certificates.
    Certificates(crate::CertificateReport),
    /// The answer to KmipAuthority: the certificate (DER) of the current CA, and of the next one if there is one.
    KmipAuthorities(Vec<Vec<u8>>),
    /// The answer to Lock.
    Lock(crate::LockAnswer),
    /// The answer to OwnList, with the member that answers. None if it has a quorum, so that the usual requests work.
    OwnList(Option<(MemberId, crate::OwnList)>),
    /// The answer to FailedLookups.
    FailedLookups(Vec<crate::FailedLookup>),
    /// The answer to Standing.
    Standing(crate::Standing),
    /// The answer to ConflictReport. None if the member is not in conflict.
    ConflictReport(Option<Box<keyraft_core::domain::ConflictReport>>),
    /// The answer to Scrub.
    Scrub(crate::ScrubAnswer),
    /// The answer to Dependencies.
    Dependencies(crate::Dependencies),
    /// The answer to Approval.
    Approval(crate::ApprovalAnswer),
    /// The answer to [`ManagementRequest::OperatorRoles`].
    OperatorRoles(std::collections::BTreeMap<Name, keyraft_core::domain::OperatorRole>),
    /// The answer to Audit.
    Audit(crate::AuditAnswer),
    /// The answer to [`ManagementRequest::Retired`].
    Retired(keyraft_core::domain::Retired),
    /// The answer to [`ManagementRequest::ClientRecords`].
    ClientRecords(std::collections::BTreeMap<Name, keyraft_core::domain::ClientRecord>),
}

/// The action of `synchronize` for one object on one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparisonRow {
    /// The member.
    pub member: MemberId,
    /// The object. None for the member as a whole.
    pub object: Option<ObjectId>,
    /// Its label, if it is known.
    pub label: String,
    /// The action.
    pub action: Compared,
}

/// An object with its readable attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRow {
    /// Its id, which is also its handle.
    pub object: ObjectId,
    /// Its class.
    pub class: ObjectClass,
    /// Type and size of a key.
    pub algorithm: Option<KeyAlgorithm>,
    /// Its readable attributes.
    pub attributes: Attributes,
    /// In the result of a creation: a message for each member that does not get it.
    pub warnings: Vec<String>,
}

impl ObjectRow {
    /// A byte array that is not empty.
    pub fn bytes(&self, attribute: AttributeType) -> Option<&[u8]> {
        match self.attributes.get(&attribute) {
            Some(AttributeValue::Bytes(bytes)) if !bytes.is_empty() => Some(bytes),
            _ => None,
        }
    }
}
