//! Requests with the type of their answer. On the wire they are a [`ClientRequest`] and an [`Answer`].

use crate::ApiError;
use crate::DomainChange;
use crate::GroupStatus;
use crate::HeldAuditHeads;
use crate::MemberActivity;
use crate::{AdoptionRow, KeyAdoptionAnswer, KeyAdoptionRequest};
use crate::{Answer, ClientRequest, ComparisonRow};
use crate::{ApprovalAnswer, ApprovalCall, ApprovalRow};
use crate::{BackupAnswer, BackupId, BackupPage, BackupRequest, BackupSummary};
use crate::{BeginCeremony, CeremonyAnswer, CeremonyRequest, LockAnswer, LockRequest, LockStatus};
use crate::{Callers, DependentApplication};
use crate::{ClientRow, GroupSettings, ManagementRequest, QuotaRow};
use crate::{ComparisonTotals, MemberHealth, Operation};
use crate::{CoverageGaps, CoverageRow};
use crate::{ScrubAnswer, ScrubProgress, ScrubReport, ScrubRequest, ScrubStatus};
use crate::{SignedTopology, Topology};
use keyraft_core::domain::{
    Approval, ApprovalId, ApprovalRules, CeremonyId, Certification, ClientDetails, Fingerprint,
    ForeignObject, ManagementChange, MemberId, Name, ObjectId, OperatorRole, PartitionId, Places,
    ServingRole, VirtualAddress,
};
use std::collections::BTreeMap;

/// A request whose answer is a `T`.
#[derive(Debug)]
pub struct TypedRequest<T> {
    /// What is sent.
    pub request: ClientRequest,
    /// Takes the result out of the answer, and refuses the answer to another request.
    pub read: fn(Answer) -> Result<T, ApiError>,
}

/// For callers that examine the answer themselves.
impl From<ClientRequest> for TypedRequest<Answer> {
    fn from(request: ClientRequest) -> Self {
        Self { request, read: Ok }
    }
}

/// Each row is `signature = request, answer => result;`.
macro_rules! requests {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty = $request:expr, $($answer:pat => $value:expr),+;)*) => {$(
        #[doc = concat!("Sends `", stringify!($request), "`, and accepts", $(" `", stringify!($answer), "`",)+ ".")]
        pub fn $name($($argument: $type),*) -> TypedRequest<$result> {
            use {Answer as A, ClientRequest as R};
            let request: R = $request;
            let read = |answer| match answer {
                $($answer => Ok($value),)+
                _ => Err(ApiError::unexpected_answer()),
            };
            TypedRequest { request, read }
        }
    )*};
}

/// A new certificate (DER), with the members and the CA that its holder trusts at first.
pub type Certified = (Vec<u8>, Box<Topology>);
/// The fields of [`Answer::Synchronized`].
pub type Synchronized = (Vec<ComparisonRow>, Vec<(MemberId, ComparisonTotals)>, bool);

requests! {
    change(change: ClientRequest) -> () = change, A::Done => ();
    status() -> GroupStatus = R::Status, A::Status(status) => *status;
    status_at_read_index() -> GroupStatus = R::StatusAtReadIndex, A::Status(status) => *status;
    await_finality(after: keyraft_core::domain::LogIndex) -> () = R::AwaitFinality(after), A::Done => ();
    standing() -> crate::Standing = R::Standing, A::Standing(standing) => standing;
    conflict_report() -> Option<Box<keyraft_core::domain::ConflictReport>> =
        R::ConflictReport, A::ConflictReport(report) => report;
    health_reports() -> Vec<MemberHealth> = R::HealthReports, A::HealthReports(rows) => rows;
    activity() -> Vec<(MemberId, Option<MemberActivity>)> = R::Activity, A::Activity(rows) => rows;
    addresses() -> Vec<VirtualAddress> = R::Addresses, A::Addresses(rows) => rows;
    callers() -> Callers = R::Callers, A::Callers(callers) => callers;
    clients() -> Vec<ClientRow> = R::Clients, A::Clients(rows) => rows;
    copies() -> (bool, Vec<String>) = R::Copies, A::Copies { is_copy, findings } => (is_copy, findings);
    dependent_applications() -> Vec<DependentApplication> =
        R::DependentApplications, A::DependentApplications(rows) => rows;
    certificates() -> crate::CertificateReport = R::Certificates, A::Certificates(report) => report;
    own_list(request: crate::OwnListRequest) -> Option<(MemberId, crate::OwnList)> =
        R::OwnList(request), A::OwnList(list) => list;
    failed_lookups() -> Vec<crate::FailedLookup> = R::FailedLookups, A::FailedLookups(rows) => rows;
    kmip_authority(request: crate::KmipAuthorityRequest) -> Vec<Vec<u8>> =
        R::KmipAuthority(request), A::KmipAuthorities(certificates) => certificates;
    coverage(after: Option<ObjectId>) -> (Vec<CoverageRow>, bool) =
        R::Coverage { after }, A::Coverage { rows, more } => (rows, more);
    coverage_gaps() -> CoverageGaps = R::CoverageGaps, A::CoverageGaps(gaps) => gaps;
    explain(client: Option<String>, last: u32) -> (Vec<Operation>, Vec<MemberId>) =
        R::Explain { client, last }, A::Operations { rows, silent } => (rows, silent);
    audit_heads(member: MemberId) -> Vec<(MemberId, Result<HeldAuditHeads, ApiError>)> =
        R::AuditHeads(member), A::AuditHeads(rows) => rows;
    audit(request: crate::AuditRequest) -> crate::AuditAnswer = R::Audit(request), A::Audit(answer) => answer;
    topology(renew: Option<Vec<u8>>) -> SignedTopology =
        R::Topology { application: None, host_config: None, renew }, A::Topology(signed) => signed;

    approval_rules() -> ApprovalRules =
        R::Approval(ApprovalCall::Rules.into()), A::Approval(ApprovalAnswer::Rules(rules)) => rules;
    approval_after(last: ApprovalId) -> Option<Box<ApprovalRow>> =
        R::Approval(ApprovalCall::After(last).into()), A::Approval(ApprovalAnswer::Request(row)) => row;
    approve(id: ApprovalId, approval: Approval) -> ApprovalRow =
        R::Approval(ApprovalCall::Approve(id, approval).into()), A::Approval(ApprovalAnswer::Request(Some(row))) => *row;
    cancel_approval(id: ApprovalId) -> Option<Box<ApprovalRow>> =
        R::Approval(ApprovalCall::Cancel(id, crate::Principal::default()).into()),
        A::Approval(ApprovalAnswer::Request(row)) => row;
    check_removal(member: MemberId) -> () = R::Approval(ApprovalCall::CheckRemoval(member).into()), A::Done => ();
    operator_roles() -> BTreeMap<Name, OperatorRole> =
        R::Management(ManagementRequest::OperatorRoles.into()), A::OperatorRoles(roles) => roles;

    lock_status() -> Option<LockStatus> =
        R::Lock(LockRequest::Status), A::Lock(LockAnswer::Status(status)) => status.map(|status| *status);
    begin_ceremony(begin: BeginCeremony) -> CeremonyRequest =
        R::Lock(LockRequest::Begin(begin)), A::Lock(LockAnswer::Begun(request)) => *request;
    apply_ceremony(answer: CeremonyAnswer) -> bool =
        R::Lock(LockRequest::Apply(answer.into())), A::Lock(LockAnswer::Applied { repeated }) => repeated;
    set_recovery_keys(change: crate::SetRecoveryKeys) -> Option<CeremonyRequest> =
        R::Lock(LockRequest::SetRecoveryKeys(change.into())),
        A::Done => None, A::Lock(LockAnswer::Begun(request)) => Some(*request);
    backup_keys() -> crate::BackupKeys = R::Backup(BackupRequest::Keys), A::Backup(BackupAnswer::Keys(keys)) => *keys;
    cancel_ceremony() -> Option<CeremonyId> = R::Lock(LockRequest::Cancel), A::Lock(LockAnswer::Cancelled(id)) => id;
    accept_token(name: String) -> () = R::Lock(LockRequest::AcceptToken(name)), A::Done => ();

    dependencies() -> crate::Dependencies = R::Dependencies, A::Dependencies(all) => all;
    check() -> Vec<String> = R::Check, A::Findings(lines) => lines;
    scrub_status() -> Vec<(MemberId, Option<ScrubStatus>)> =
        R::Scrub(ScrubRequest::Status), A::Scrub(ScrubAnswer::Status(rows)) => rows;
    begin_scrub(is_background: bool) -> u64 =
        R::Scrub(ScrubRequest::Begin { is_background }), A::Scrub(ScrubAnswer::Begun(number)) => number;
    wait_for_scrub(number: u64) -> Result<ScrubReport, ScrubProgress> = R::Scrub(ScrubRequest::Wait(number)),
        A::Scrub(ScrubAnswer::Ended(report)) => Ok(*report), A::Scrub(ScrubAnswer::Running(at)) => Err(at);
    recover() -> Option<Vec<String>> = R::Recover, A::Findings(lines) => Some(lines), A::Done => None;
    synchronize() -> Synchronized = R::Synchronize, A::Synchronized { rows, totals, more } => (rows, totals, more);
    invite(life_seconds: u64, serving_role: ServingRole) -> String =
        R::Invite { life_seconds, serving_role }, A::Invitation(text) => text;
    change_domain(change: DomainChange) -> Vec<String> = R::ChangeDomain(change), A::Findings(lines) => lines;
    set_member_address(member: MemberId, address: String) -> Vec<String> =
        R::SetMemberAddress { member, address }, A::Findings(lines) => lines;
    add_client(name: Name, signing_request: Vec<u8>, host_config: Option<Name>) -> Certified =
        R::AddClient { name, signing_request, host_config },
        A::Certified { certificate, topology } => (certificate, topology);

    manage(id: crate::Change, change: ManagementChange) -> () =
        R::Management(ManagementRequest::Change { id, change }.into()), A::Done => ();
    certify(id: crate::Change, name: Name, signing_request: Vec<u8>, purpose: Certification) -> Certified =
        R::Management(ManagementRequest::Certify { id, name, signing_request, purpose }.into()),
        A::Certified { certificate, topology } => (certificate, topology);
    enroll(id: crate::Change, enrollment: crate::Enrollment) -> Certified =
        R::Management(ManagementRequest::Enroll(id, enrollment).into()),
        A::Certified { certificate, topology } => (certificate, topology);
    add_operator(name: Name, signing_request: Vec<u8>, is_read_only: bool) -> Certified =
        R::Management(ManagementRequest::AddOperator { name, signing_request, is_read_only }.into()),
        A::Certified { certificate, topology } => (certificate, topology);
    read_only_operators() -> Vec<(Name, Fingerprint)> =
        R::Management(ManagementRequest::ReadOnlyOperators.into()), A::Operators(rows) => rows;
    operators() -> Vec<(Name, Fingerprint)> =
        R::Management(ManagementRequest::Operators.into()), A::Operators(rows) => rows;
    settings() -> GroupSettings = R::Management(ManagementRequest::Settings.into()), A::Settings(all) => *all;
    client_details() -> BTreeMap<Name, ClientDetails> =
        R::Management(ManagementRequest::ClientDetails.into()), A::ClientDetails(rows) => rows;
    client_records(from: Option<Name>, count: u16, consistency: crate::Consistency)
        -> BTreeMap<Name, keyraft_core::domain::ClientRecord> =
        R::Management(ManagementRequest::ClientRecords { from, count, consistency }.into()),
        A::ClientRecords(rows) => rows;
    retired() -> keyraft_core::domain::Retired = R::Management(ManagementRequest::Retired.into()), A::Retired(all) => all;
    quotas() -> Vec<QuotaRow> = R::Management(ManagementRequest::Quotas.into()), A::Quotas(rows) => rows;
    partitions() -> Vec<crate::PartitionRow> =
        R::Management(ManagementRequest::Partitions.into()), A::Partitions(rows) => rows;
    places() -> Places = R::Management(ManagementRequest::Places.into()), A::Places(places) => *places;

    begin_backup() -> (BackupId, BackupSummary) =
        R::Backup(BackupRequest::Begin), A::Backup(BackupAnswer::Begun(id, summary)) => (id, summary);
    open_backup(prefer_quorum: bool) -> crate::OpenedBackup =
        R::Backup(BackupRequest::Open { prefer_quorum }), A::Backup(BackupAnswer::Opened(opened)) => *opened;
    backup_status() -> crate::BackupStatus =
        R::Backup(BackupRequest::Status), A::Backup(BackupAnswer::Status(status)) => status;
    prepare_key_restore(origins: Vec<ObjectId>) -> crate::RestoreTarget =
        R::KeyRestore(crate::KeyRestoreRequest::Prepare(origins).into()),
        A::Backup(BackupAnswer::Prepared(target)) => *target;
    find_restored_keys(
        partition: Option<keyraft_core::domain::PartitionId>,
        generation: keyraft_core::domain::Generation,
        objects: keyraft_core::domain::Envelope
    ) -> Vec<Option<(ObjectId, keyraft_core::domain::PartitionId)>> =
        R::KeyRestore(crate::KeyRestoreRequest::Find { partition, generation, objects }.into()),
        A::Backup(BackupAnswer::Found(found)) => found;
    locked_smk(generation: keyraft_core::domain::Generation) -> Option<keyraft_core::domain::LockedSmk> =
        R::KeyRestore(crate::KeyRestoreRequest::LockedSmk(generation).into()),
        A::Backup(BackupAnswer::LockedSmk(smk)) => smk;
    backup_page(id: BackupId, from: u64) -> BackupPage =
        R::Backup(BackupRequest::Page { id, from }), A::Backup(BackupAnswer::Page(page)) => page;
    foreign_objects(label: Option<String>) -> Vec<ForeignObject> =
        R::KeyAdoption(KeyAdoptionRequest::List { label }), A::KeyAdoption(KeyAdoptionAnswer::Listed(all)) => all;
    adopt_key(object: ForeignObject, partition: PartitionId) -> AdoptionRow =
        R::KeyAdoption(KeyAdoptionRequest::Adopt(object, partition)),
        A::KeyAdoption(KeyAdoptionAnswer::Adopted(row)) => row;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_to_another_request_is_an_error() {
        assert_eq!(
            (invite(1, ServingRole::Active).read)(Answer::Invitation("text".into())),
            Ok("text".into())
        );
        assert_eq!((invite(1, ServingRole::Active).read)(Answer::Done), Err(ApiError::unexpected_answer()));
    }
}
