//! Requests between members.

use crate::declaration::requests;
use crate::{
    AddressLeaseRequest, AddressLeases, Answer, AuditHeadRequest, CeremonyReply, CeremonyStep,
    CertificateReport, ClientRequest, Compared, ComparisonTotals, ConflictAnswer, ConflictRequest,
    DependentApplication, FailedLookup, HeldAuditHeads, JoinAnswer, JoinRequest, MemberActivity,
    MemberHealthReport, Operation, ProcessReport, ProvenJoin, RequestInfo, Roster, RotationAnswer,
    RotationRequest, ScrubStatus, SeenProcesses, ServiceState, SlotCall, SourceBatch, TokenHealth,
};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Feature::{AuditInEntries, Base, Finality, KeyUses, PreparedCreations};
use keyraft_core::domain::{
    ContentKey, Envelope, Feature, LogIndex, MemberId, MemberInfo, ObjectId, TokenReport, UseCounts, Version,
};
use serde::{Deserialize, Serialize};

requests! {
    /// A request between members. The order of the variants is the wire format.
    #[derive(Debug, Serialize, Deserialize)]
    #[serde(remote = "Self")]
    pub enum MemberRequest -> MemberRequestInfo {
        /// A Raft request, encoded by the module `raft::message`.
        Raft {
            call: RaftCall,
            #[serde(with = "keyraft_core::codec::bytes")]
            body: Vec<u8>,
        } => any_history(Base);

        /// The status of a member's reconciler, for the primary.
        Report(report: Report) => same_history(Base);

        /// Asks the leader for a read index.
        ReadIndex => same_history(Base);

        /// A client's request that the sender cannot execute itself.
        Forward(request: Box<ClientRequest>) => {
            let RequestInfo { feature, works_in_conflict, .. } = request.info();
            MemberRequestInfo { feature, works_in_conflict }
        };

        /// A member's current data, which the primary proposes if they differ from the replicated state.
        Announce(info: Box<MemberInfo>) => same_history(Base);

        /// A member with a new token requests the SMK, with the same handshake as a joining member.
        RejoinWithNewToken(step: Box<JoinRequest>) => same_history(Base);

        /// Asks for the objects that this member could not import or delete: object, reason, attempts.
        Failures => same_history(Base);

        /// Asks whether this member serves.
        ServiceState => any_history(Base);

        /// Requests a full comparison with a state of at least this index.
        Compare(index: LogIndex) => same_history(Base);

        /// An operator has selected the receiver as primary, in this term.
        SelectedAsPrimary(term: u64) => same_history(Base);

        /// Requests a lease for the use of keys from the primary. The answer is Acknowledged.
        Lease {
            /// The last index that the sender has applied.
            applied: LogIndex,
            /// The entry that enabled fencing, once it is stored on the sender's disk.
            fenced_since: Option<LogIndex>,
        } => same_history(Base);

        /// Undoes the changes to this member's own slot, or applies them to the group, depending on the group's
        /// option.
        ResolveLocalChanges => same_history(Base);

        /// Asks for this member's status.
        HealthReport => any_history(Base);

        /// Asks for the latest operations of clients at this member.
        Operations {
            /// Only operations of this client.
            client: Option<String>,
            /// The maximum number.
            last: u32,
        } => any_history(Base);

        /// Asks for the member list: an unknown member calls the sender, whose state may be old.
        Roster => any_history(Base);

        /// An application's use of a key, for which the sender has selected this member.
        Relay(call: Box<SlotCall>) => same_history(Base);

        /// Entries of the sender's source table, for session pickup.
        Sources(batch: SourceBatch) => same_history(Base);

        /// Asks for the processes that this member has served recently.
        Callers => any_history(Base);

        /// Requests leases for virtual addresses from the primary.
        AddressLeases(request: AddressLeaseRequest) => same_history(Base);

        /// A step of the rotation of the SMK.
        Rotation(step: Box<RotationRequest>) => same_history(Base);

        /// A call that another member's token may not or cannot execute. New objects are returned as session objects.
        Delegate(call: Box<SlotCall>) => same_history(Base);

        /// Asks the primary to commit a join for which the sender delivers the keys. A locked group needs the report.
        CommitJoin(join: ProvenJoin, token: Option<Box<TokenReport>>) => same_history(Base);

        /// Stores or reads the head of an audit log.
        AuditHead(request: AuditHeadRequest) => any_history(Base);

        /// Asks for this member's recent activity.
        Activity => any_history(Base);

        /// Asks which connected applications could use no other member.
        DependentApplications => any_history(Base);

        /// Asks for the certificates of this member's KMIP port.
        Certificates => any_history(Base);

        /// A step of a ceremony.
        Ceremony(step: Box<CeremonyStep>) => same_history(Base);

        /// The names of members that it cannot look up.
        FailedLookups => any_history(Base);

        /// A member with another history reads the group's state.
        Conflict(request: ConflictRequest) => any_history(Base);

        /// Asks what this member knows about its scrubs.
        ScrubStatus => any_history(Base);

        /// Asks for an envelope that is damaged at the sender.
        Envelope(name: ContentKey) => same_history(Base);

        /// Asks this member to apply the log up to an entry, and to store that. The answer is Acknowledged.
        StoreApplied(index: LogIndex) => same_history(Finality);

        /// Gives the primary the encryptions that the sender has counted. The answer is Acknowledged. Needs feature level 9.
        CountUses(counts: UseCounts) => same_history(KeyUses);

        /// Asks this member to import new objects before their entries are proposed.
        Prepare(envelopes: Vec<(ContentKey, Envelope)>) => same_history(PreparedCreations);

        /// Tells the primary that the sender's audit log has its carried records up to an entry. The answer is Acknowledged.
        ReleaseRecords(up_to: LogIndex) => same_history(AuditInEntries);
    }
}

/// What is declared about a request between members.
#[derive(Debug)]
pub struct MemberRequestInfo {
    /// What a member needs to decode it.
    pub feature: Feature,
    /// True if it is answered between members with different histories, where the same ids name different objects.
    pub works_in_conflict: bool,
}

fn same_history(feature: Feature) -> MemberRequestInfo {
    MemberRequestInfo { feature, works_in_conflict: false }
}

fn any_history(feature: Feature) -> MemberRequestInfo {
    MemberRequestInfo { feature, works_in_conflict: true }
}

/// The kinds of Raft requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftCall {
    /// AppendEntries
    Append,
    /// RequestVote
    Vote,
    PreVote,
    /// Leader transfer
    Transfer,
    /// A chunk of a snapshot
    Snapshot,
    /// One of the above, with a comparison of the two members' histories.
    Compared,
}

/// The report of a member to the primary. Sent after each round of its reconciler, and at least at every
/// heartbeat interval.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// All objects up to this applied index are in the token, deleted or excluded.
    pub reached: LogIndex,
    /// Objects that wait to be finalized, with their state on this member.
    pub objects: Vec<ObjectReport>,
    pub token: TokenHealth,
    /// Its fitness to lead.
    pub fitness: Fitness,
    /// True if an import or deletion failed and is being retried. Objects that the token refuses do not
    /// count.
    pub stuck: bool,
}

/// A member's fitness to lead, as reported by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fitness {
    /// Time since it started, its token failed or a monitored interface changed, milliseconds.
    pub uptime_ms: u64,
    /// True if its data directory is writable and has free space.
    pub disk_healthy: bool,
    /// Monitored interfaces that are up.
    pub ports: u32,
    /// The term in which an operator last made it step down since its start.
    pub stepped_down: Option<u64>,
    /// The term in which an operator last selected it as primary since its start.
    pub chosen: Option<u64>,
}

/// One object in a report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectReport {
    pub object: ObjectId,
    pub version: Version,
    pub status: ObjectStatus,
}

/// The state of an object on a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectStatus {
    /// Imported and verified.
    Held,
    /// All copies are deleted.
    Dropped,
    /// A healthy token refused it, for this reason.
    Refused(String),
    /// The import failed and will be retried.
    Failing(String),
    /// It was sent with [`MemberRequest::Prepare`] a while ago, and no entry has created it.
    Prepared,
}

/// The result of a full comparison at one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    pub totals: ComparisonTotals,
    /// The failures first, then the changes.
    pub rows: Vec<(ObjectId, Compared)>,
    /// True if some rows were left out.
    pub more: bool,
}

/// Answers between members.
#[derive(Debug, Serialize, Deserialize)]
pub enum MemberAnswer {
    /// The answer to Raft, encoded by the module `raft::message`.
    Raft(#[serde(with = "keyraft_core::codec::bytes")] Vec<u8>),
    /// The answer to Announce, SelectedAsPrimary and Lease.
    Acknowledged,
    /// The answer to ReadIndex.
    ReadIndex(LogIndex),
    /// The answer to Forward, Relay and Delegate.
    Forwarded(Box<Answer>),
    /// The answer to RejoinWithNewToken.
    RejoinWithNewToken(Box<JoinAnswer>),
    /// The answer to Failures: object, reason, attempts.
    Failures(Vec<(ObjectId, String, u32)>),
    /// The answer to ServiceState.
    ServiceState(ServiceState),
    /// The answer to Compare.
    Compared(Comparison),
    /// The answer to Report: the order in which members start an election when the primary is lost.
    Ranked(Vec<MemberId>),
    /// The answer to ResolveLocalChanges: messages about what failed.
    LocalChangesResolved(Vec<String>),
    /// The answer to HealthReport.
    HealthReport(Box<MemberHealthReport>),
    /// The answer to Operations, oldest first.
    Operations(Vec<Operation>),
    /// The answer to Roster.
    Roster(Roster),
    /// The answer to Sources.
    SourcesStored {
        /// When this member's process started. Entries are lost with the process.
        started: UnixMillis,
    },
    /// The answer to Callers.
    Callers(Vec<SeenProcesses>),
    /// The answer to AddressLeases.
    AddressLeases(AddressLeases),
    /// The answer to Rotation.
    Rotation(RotationAnswer),
    /// The answer to CommitJoin: the id of the member.
    JoinCommitted(MemberId),
    /// The answer to AuditHead.
    AuditHead(HeldAuditHeads),
    /// The answer to Activity.
    Activity(Box<MemberActivity>),
    /// The answer to Identify and Introduce.
    Process(Box<ProcessReport>),
    /// The answer to DependentApplications.
    DependentApplications(Vec<DependentApplication>),
    /// The answer to Certificates.
    Certificates(CertificateReport),
    /// The answer to Ceremony.
    Ceremony(CeremonyReply),
    /// The answer to FailedLookups.
    FailedLookups(Vec<FailedLookup>),
    /// The answer to Conflict.
    Conflict(ConflictAnswer),
    /// The answer to ScrubStatus.
    ScrubStatus(Box<ScrubStatus>),
    /// The answer to Envelope. None if this member has no intact one.
    Envelope(Option<Envelope>),
    /// The answer to Prepare: the objects that this member holds now.
    Prepared(Vec<ObjectId>),
}
