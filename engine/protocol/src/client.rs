//! Joins the requests that the features declare for clients into one enum, and lists their answers. A client may send
//! a request to any member, which forwards it to the right one.

use crate::declaration::{
    diagnostic, listing, local_write, modification, primary_read, read, requests, write,
};
use crate::objects::call::{time_left, time_left_ms};
use crate::typed::{Certified, Synchronized};
use crate::{
    Adoption, ApiError, ApprovalAnswer, ApprovalCall, AuditAnswer, AuditDetails, AuditRequest, BackupAnswer,
    BackupRequest, Callers, CertificateReport, Change, ClientRow, CompareAndSet, ComparisonRow,
    ComparisonTotals, CoverageGaps, CoverageRow, Dependencies, DependentApplication, DomainChange,
    FailedLookup, FoundObjects, GroupSettings, GroupStatus, Guarded, HeldAuditHeads, InDoubt,
    KeyAdoptionAnswer, KeyAdoptionRequest, KeyCopyAnswer, KeyCopyRequest, KeyRestoreRequest,
    KmipAuthorityRequest, LockAnswer, LockRequest, ManagementRequest, MemberActivity, MemberHealth,
    ObjectQuery, Operation, OperatorCall, OwnList, OwnListRequest, PartitionRow, QuotaRow, RequestInfo, Role,
    ScrubAnswer, ScrubRequest, SecretBytes, Senders, SignedTopology, SlotCall, SlotReply, Standing, StreamId,
    Topology,
};
use keyraft_core::domain::Feature::{Base, ClientOrigins, Finality};
use keyraft_core::domain::{
    AddressChange, ApplicationName, BackupPoint, Certification, ClientDetails, ClientId, ClientRecord,
    ConflictReport, Fingerprint, Generation, GroupOption, GuardedAction, KeyIssuer, LogIndex, MemberId, Name,
    ObjectId, OperatorRole, PartitionId, Places, RequestId, ServingRole, VirtualAddress,
};
use keyraft_core::limits;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Passes the rows that it has to the next feature, which adds its own and calls it again. An enum has to be defined
/// in one place, so the rows of all features are compiled here, with the imports of this file.
macro_rules! collect_requests {
    ([$feature:ident $(, $rest:ident)*] $($rows:tt)*) => {
        crate::$feature::client_requests! { [$($rest),*] $($rows)* }
    };
    ([] $($rows:tt)*) => {
        requests! {
            /// A request of a client. Its number is its wire format.
            #[derive(Clone, Debug, Serialize, Deserialize)]
            #[serde(remote = "Self")]
            pub enum ClientRequest -> RequestInfo<'_> { $($rows)* }
        }
    };
}

collect_requests! {
    [objects, members, access, approvals, audit, backups, diagnostics, smk]

    /// A change with an id. However often it is repeated, it is executed once, and has the same result.
    // A member of release 0.3.0 gets the request without its id.
    Once(
        id: Change,
        #[serde(deserialize_with = "keyraft_core::codec::not_nested")] request: Box<ClientRequest>,
    ) = 57 => {
        let inner = request.info();
        RequestInfo { id: inner.needs_id.then_some(*id), needs_id: false, issues_client_key: false, ..inner }
    };

    /// A request that lists a TLS key for a client, with its sender and its id, as a member passes it to the primary.
    Issued(
        issuer: KeyIssuer,
        id: Option<Change>,
        #[serde(deserialize_with = "keyraft_core::codec::not_nested")] request: Box<ClientRequest>,
    ) = 59 => {
        let inner = request.info().sent_by(Senders::Members);
        let in_doubt = if id.is_some() { InDoubt::Modification } else { inner.in_doubt };
        RequestInfo { feature: ClientOrigins, in_doubt, id: None, needs_id: false, issues_client_key: false, ..inner }
    };
}

impl ClientRequest {
    /// What is unknown if an attempt has no answer.
    pub fn in_doubt(&self) -> InDoubt {
        self.info().in_doubt
    }

    /// None if it never needs approval.
    pub fn guarded(&self) -> Option<Guarded<'_>> {
        self.info().guarded
    }

    /// Its parameters, without the partition and the objects that it concerns. Empty for a call to a slot.
    pub fn audit_details(&self) -> AuditDetails {
        self.info().fields
    }

    /// For a request that may take access away: an entry that was applied before it was sent, for
    /// [`ClientRequest::AwaitFinality`]. The group decides whether it has.
    pub fn may_revoke_after(&self) -> Option<LogIndex> {
        let info = self.info();
        info.id.filter(|_| info.may_revoke).map(|id| id.request.client.born)
    }

    /// True for a change that has no id of its own, and is therefore sent within [`ClientRequest::Once`].
    pub fn needs_id(&self) -> bool {
        self.info().needs_id
    }

    /// This request with an id, if there is one.
    #[must_use]
    pub fn with_id(self, id: Option<Change>) -> Self {
        match id {
            Some(id) => Self::Once(id, Box::new(self)),
            None => self,
        }
    }

    /// The same with a new id. `born` is an entry that was applied, and `nonce` is random.
    #[must_use]
    pub fn with_new_id(self, born: LogIndex, nonce: u64) -> Self {
        self.with_id(Some(Change {
            request: RequestId { client: ClientId { born, nonce }, sequence: 1 },
            watermark: 0,
        }))
    }

    /// Takes the id off. Members call it before they look at a request.
    pub fn take_id(&mut self) -> Option<Change> {
        let Self::Once(id, request) = self else { return None };
        let id = *id;
        *self = std::mem::replace(request, Self::Status);
        Some(id)
    }

    /// True if it gives a client a TLS key or another credential, and is therefore passed on within [`ClientRequest::Issued`].
    pub fn issues_client_key(&self) -> bool {
        self.info().issues_client_key
    }

    /// Takes the issuer off, and leaves the request as it was sent.
    pub fn take_issuer(&mut self) -> Option<KeyIssuer> {
        let Self::Issued(issuer, id, request) = self else { return None };
        let issuer = issuer.clone();
        *self = std::mem::replace(&mut **request, Self::Status).with_id(*id);
        Some(issuer)
    }

    /// The stream that it continues or closes.
    pub fn stream(&self) -> Option<StreamId> {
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

/// Answers to clients. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    /// Success without a result.
    Done,
    /// The answer to Status.
    Status(Box<GroupStatus>),
    /// The answer to Coverage.
    Coverage {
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
        reply: Box<SlotReply>,
    },
    /// The answer to Topology.
    Topology(SignedTopology),
    /// The answer to [`ManagementRequest::Settings`].
    Settings(Box<GroupSettings>),
    /// The answer to [`ManagementRequest::Operators`]: each operator with the key of its certificate.
    Operators(Vec<(Name, Fingerprint)>),
    /// The answer to Callers.
    Callers(Callers),
    /// The answer to Addresses.
    Addresses(Vec<VirtualAddress>),
    /// The answer to Backup.
    Backup(BackupAnswer),
    /// The answer to KeyAdoption.
    KeyAdoption(KeyAdoptionAnswer),
    /// The answer to [`ManagementRequest::Quotas`].
    Quotas(Vec<QuotaRow>),
    /// The answer to AuditHeads: one entry per member of the group.
    AuditHeads(Vec<(MemberId, Result<HeldAuditHeads, ApiError>)>),
    /// The answer to KeyCopy.
    KeyCopy(Box<KeyCopyAnswer>),
    /// The answer to Activity: one entry per member of the group, with None if it did not answer.
    Activity(Vec<(MemberId, Option<MemberActivity>)>),
    /// The answer to CoverageGaps.
    CoverageGaps(CoverageGaps),
    /// The answer to [`ManagementRequest::Places`].
    Places(Box<Places>),
    /// The answer to Copies.
    Copies {
        /// True if the process that answers is a copy.
        is_copy: bool,
        /// One line for each copy.
        findings: Vec<String>,
    },
    /// The answer to DependentApplications.
    DependentApplications(Vec<DependentApplication>),
    /// The answer to [`ManagementRequest::Partitions`].
    Partitions(Vec<PartitionRow>),
    /// The answer to [`ManagementRequest::ClientDetails`].
    ClientDetails(std::collections::BTreeMap<ApplicationName, ClientDetails>),
    /// The answer to Certificates.
    Certificates(CertificateReport),
    /// The answer to KmipAuthority: the certificate (DER) of the current CA, and of the next one if there is one.
    KmipAuthorities(Vec<Vec<u8>>),
    /// The answer to Lock.
    Lock(LockAnswer),
    /// The answer to OwnList, with the member that answers. None if it has a quorum, so that the usual requests work.
    OwnList(Option<(MemberId, OwnList)>),
    /// The answer to FailedLookups.
    FailedLookups(Vec<FailedLookup>),
    /// The answer to Standing.
    Standing(Standing),
    /// The answer to ConflictReport. None if the member is not in conflict.
    ConflictReport(Option<Box<ConflictReport>>),
    /// The answer to Scrub.
    Scrub(ScrubAnswer),
    /// The answer to Dependencies.
    Dependencies(Dependencies),
    /// The answer to Approval.
    Approval(ApprovalAnswer),
    /// The answer to [`ManagementRequest::OperatorRoles`].
    OperatorRoles(std::collections::BTreeMap<Name, OperatorRole>),
    /// The answer to Audit.
    Audit(AuditAnswer),
    /// The answer to [`ManagementRequest::Retired`].
    Retired(keyraft_core::domain::Retired),
    /// The answer to [`ManagementRequest::ClientRecords`].
    ClientRecords(std::collections::BTreeMap<Name, ClientRecord>),
    /// The answer to FindObjects.
    FoundObjects(Box<FoundObjects>),
    /// The answer to OpenItems.
    OpenItems(crate::OpenItems),
    /// The answer to the issue of an access token, and a page of their list.
    AccessTokens(Vec<keyraft_core::domain::AccessToken>),
    /// A page of the JWT bindings, by role.
    JwtBindings(std::collections::BTreeMap<Name, keyraft_core::domain::BoundRole>),
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::codec::{decode, encode};

    #[test]
    fn request_has_at_most_one_id() {
        let client = ClientId { born: LogIndex(1), nonce: 2 };
        let id = Some(Change { request: RequestId { client, sequence: 1 }, watermark: 0 });
        let read = |request: &ClientRequest| decode::<ClientRequest>(&encode(request).expect("encodes"), 999);
        let once = ClientRequest::RemoveMember(MemberId(2)).with_id(id);
        assert!(read(&once.clone().with_id(id)).is_err());
        let mut request = read(&once).expect("decodes");
        assert_eq!(request.take_id(), id);
        assert!(matches!(request, ClientRequest::RemoveMember(MemberId(2))));
    }
}
