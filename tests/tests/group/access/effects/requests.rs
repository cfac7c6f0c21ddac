//! Whoever adds a request has to try it in the table of attempts, or to say here why it needs no place there.

use super::attempts::attempts;
use keyraft_protocol::{
    ClientRequest, KeyAdoptionRequest, KeyCopyRequest, KeyManagement, KeyRestoreRequest, ManagementRequest,
    SlotRequest, ValueCall,
};
use std::collections::BTreeSet;

/// The enums of requests, and their variants.
const REQUESTS: [(&str, &[&str]); 8] = [
    ("ClientRequest", ClientRequest::VARIANTS),
    ("SlotRequest", SlotRequest::VARIANTS),
    ("KeyManagement", KeyManagement::VARIANTS),
    ("ValueCall", ValueCall::VARIANTS),
    ("ManagementRequest", ManagementRequest::VARIANTS),
    ("KeyCopyRequest", KeyCopyRequest::VARIANTS),
    ("KeyRestoreRequest", KeyRestoreRequest::VARIANTS),
    ("KeyAdoptionRequest", KeyAdoptionRequest::VARIANTS),
];

/// The enums within them, and their files below `engine`.
const ENUMS: [(&str, &str); 4] = [
    ("CreateMethod", "protocol/src/objects/create.rs"),
    ("ManagementChange", "core/src/domain/clients/management.rs"),
    ("PartitionChange", "core/src/domain/clients/partition.rs"),
    ("ClientChange", "core/src/domain/clients/client.rs"),
];

/// They only contain one of the other enums.
const CONTAINERS: &str = "ClientRequest: Slot Operator Management KeyCopy KeyRestore KeyAdoption Once Issued
    SlotRequest: Create Manage Values
    ManagementChange: Partition Client";

/// They read no secret, take access away, or keep the group running.
const WITHOUT_EFFECT: &str = "ClientRequest: Status Coverage Synchronize StepDown Recover Check RemoveClient Clients
    ClientRequest: SetServingRole RecoverMember SetPriority HealthReports Explain Topology SetWeight Callers Addresses
    ClientRequest: ChangeAddress RotateSmk StatusAtReadIndex ChangeDomain AuditHeads Activity CoverageGaps Copies
    ClientRequest: SetMemberAddress FixedMember DependentApplications RecordBackup Certificates KmipAuthority OwnList
    ClientRequest: FailedLookups Standing ConflictReport Scrub Dependencies Audit AwaitFinality FindObjects OpenItems
    SlotRequest: Info Login Renew Find Random Reseal Partitions AwaitMembers
    ValueCall: GrantLease RenewLease AwaitLock Names
    KeyManagement: ListProtected ListDeleted ListLocks ListFingerprints
    ManagementRequest: Settings Operators Quotas Places Partitions ReadOnlyOperators ClientDetails OperatorRoles Retired
    ManagementRequest: ClientRecords
    ManagementChange: CreateHostConfig PutHostConfig EditHostConfig DeleteHostConfig BindClient SetQuotas ResetQuotas
    ManagementChange: ForgetMember RevokeOldKeys DeclareMachine SetMachine
    PartitionChange: Create Revoke Protect
    ClientChange: Connected
    KeyCopyRequest: Prepare PrepareLocked ReceiveLocked
    KeyRestoreRequest: Prepare LockedSmk Find
    KeyAdoptionRequest: List";

/// They have an effect, but need more than one object to show it: a second group, a PIN, a deleted key or a new client.
/// `approvals`, `protected_names` and `stolen_operators` try them against their guards, and `partition_table` against
/// each role.
const TRIED_ELSEWHERE: &str =
    "ClientRequest: Invite RemoveMember SetOption SetPin AddClient Adopt CompareAndSet Backup
    ClientRequest: Lock Approval Tokens
    SlotRequest: SetPin InitPin InitToken Stream
    KeyManagement: Restore
    CreateMethod: Encapsulate Decapsulate
    ManagementRequest: AddOperator Certify Enroll
    ManagementChange: RemoveOperator SetLogin Certify SetOperatorScope SetApprovalRule ResumeClients
    ManagementChange: SuspendOperator ResumeOperator HttpLogin
    PartitionChange: Set Delete Unprotect Purge RefuseUnlocked RecordUses
    ClientChange: Add Renew SetKeys
    KeyCopyRequest: Export Import ExportLocked ImportLocked
    KeyRestoreRequest: Create
    KeyAdoptionRequest: Adopt";

fn variants_of((name, path): (&str, &str)) -> Vec<String> {
    let text =
        std::fs::read_to_string(format!("{}/../engine/{path}", env!("CARGO_MANIFEST_DIR"))).expect(path);
    let found = syn::parse_file(&text).expect(path).items.into_iter().find_map(|item| match item {
        syn::Item::Enum(it) if it.ident == name => Some(it.variants),
        _ => None,
    });
    found.expect(name).iter().map(|variant| format!("{name}::{}", variant.ident)).collect()
}

#[test]
fn every_request_has_a_known_effect() {
    let lines = [CONTAINERS, WITHOUT_EFFECT, TRIED_ELSEWHERE].into_iter().flat_map(str::lines);
    let listed = lines
        .filter_map(|line| line.trim().split_once(": "))
        .flat_map(|(name, variants)| variants.split(' ').map(move |variant| format!("{name}::{variant}")));
    let known = BTreeSet::from_iter(listed.chain(attempts().iter().map(|attempt| attempt.requests.into())));
    let declared = REQUESTS
        .into_iter()
        .flat_map(|(name, variants)| variants.iter().map(move |variant| format!("{name}::{variant}")));
    let all = BTreeSet::from_iter(declared.chain(ENUMS.into_iter().flat_map(variants_of)));
    let differences = Vec::from_iter(all.symmetric_difference(&known));
    assert!(differences.is_empty(), "these requests are new or gone: {differences:?}");
}
