//! What a life does with each command and each request. A new request does not compile until it is listed here, and
//! a new command fails a test.

#![deny(clippy::wildcard_enum_match_arm)]

use Coverage::{Drawn, DrawnIfReal, Missing, Neutral};
use keyraft_core::domain::{Certification, ManagementChange, PartitionChange, ServingRole};
use keyraft_protocol::{
    BackupRequest, ClientRequest, EnrollmentPurpose, KeyAdoptionRequest, KeyCopyRequest, KeyManagement,
    KeyRestoreRequest, KmipAuthorityRequest, LockRequest, ManagementRequest, ScrubRequest, SlotRequest,
    ValueCall,
};

/// What a life does with an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// Steps execute it. A test requires that of every such command.
    Drawn,
    /// The same, but only with real members.
    DrawnIfReal,
    /// It changes nothing that the model knows, for this reason.
    Neutral(&'static str),
    /// It changes what the model knows, but no step executes it, for this reason.
    Missing(&'static str),
}

const READS: Coverage = Neutral("it only reads");
const USES: Coverage = Neutral("it uses a key, or changes only a session");
const ROUTES: Coverage = Neutral("it decides which member serves a call, and not what the call does");
const CERTIFIES: Coverage =
    Neutral("it concerns certificates and connections, and leaves keys and roles alone");
const LIMITS: Coverage = Neutral("the model has only the quotas of partitions, and none of clients are set");
const NO_GROUP: Coverage = Neutral("it works without the group");
const OTHER_GROUP: Coverage = Missing("it needs a second group");
const FOREIGN_KEYS: Coverage = Missing("it needs keys that were put into a token directly");
const OFFICER: Coverage = Missing("the model has no security officer, and only operators set its PINs");

/// The commands of `keyraft`, without their options.
pub const COMMANDS: &[(Coverage, &[&str])] = &[
    (
        Drawn,
        &["init", "invite", "join", "member remove", "step-down", "recover", "synchronize", "option set"],
    ),
    (Drawn, &["key create", "key import", "key delete", "key restore", "key purge", "key move", "key lock"]),
    (Drawn, &["key list"]),
    (Drawn, &["key protect", "key unprotect", "partition create", "partition set", "partition delete"]),
    (Drawn, &["client add", "client remove", "client grant", "client revoke", "pin set", "smk rotate"]),
    (Drawn, &["lock", "ceremony request", "ceremony answer", "ceremony apply", "ceremony cancel"]),
    (Drawn, &["backup create", "backup list", "backup restore", "force-quorum", "force-restore"]),
    (
        Drawn,
        &[
            "client resume",
            "client set",
            "client show",
            "operator suspend",
            "operator resume",
            "key restrict",
        ],
    ),
    (Drawn, &["client token", "client revoke-token", "client bind-jwt", "client unbind-jwt"]),
    (READS, &["client list-tokens", "client list-bindings"]),
    (Drawn, &["recovery-key add", "recovery-key replace", "recovery-key remove"]),
    (Drawn, &["check", "member can-stop", "value get", "value put", "value delete", "apply", "export"]),
    (
        Neutral("every life starts members, and asks each for its status after every step"),
        &["serve", "status"],
    ),
    (Drawn, &["value txn", "value history", "value purge", "value export", "value import"]),
    (Drawn, &["approval set", "approval reset", "approval list", "approval cancel"]),
    (Neutral("the approvers of a life send its request themselves"), &["approval approve", "approval show"]),
    (CERTIFIES, &["operator set"]),
    (OFFICER, &["key trust", "key distrust"]),
    (Drawn, &["member leave", "token accept"]),
    (Neutral("it transfers the leadership as 'step-down' does"), &["drill"]),
    (Neutral("it changes the secrets with which members join"), &["domain add", "domain remove"]),
    (Neutral("it changes how one token's PIN is stored"), &["token seal-pin"]),
    (Neutral("it changes the options and host configurations of another group"), &["settings push"]),
    (READS, &["coverage", "explain", "dashboard", "key show", "smk show", "ceremony show"]),
    (READS, &["client list", "client config", "client authority", "client quota list"]),
    (READS, &["partition list", "partition show", "backup verify", "member list", "kmip-ca show"]),
    (READS, &["option list", "option get", "operator list", "host-config show", "host-config list"]),
    (READS, &["address list", "domain list", "audit verify", "audit export", "audit find", "audit show"]),
    (Neutral("it only changes what the audit log records"), &["audit set"]),
    (READS, &["value list", "value watch"]),
    (USES, &["key sign", "key verify", "key encrypt", "key decrypt", "key encapsulate", "key decapsulate"]),
    (USES, &["key csr", "kms-plugin"]),
    (READS, &["key-ring show", "key-ring list", "key-ring jwks", "recovery-key list"]),
    (USES, &["key-ring encrypt", "key-ring decrypt", "key-ring rewrap", "key-ring sign", "key-ring verify"]),
    (NO_GROUP, &["copy-module"]),
    (Drawn, &["key-ring create", "key-ring delete", "key-ring retire", "key-ring rotate", "key-ring set"]),
    (DrawnIfReal, &["value lock"]),
    (ROUTES, &["member standby", "member activate", "member readmit", "member forget"]),
    (
        ROUTES,
        &["member set-address", "member set-priority", "member set-weight", "address add", "address remove"],
    ),
    (ROUTES, &["host-config create", "host-config set", "host-config delete", "host-config add-cluster"]),
    (ROUTES, &["host-config add-server", "host-config move-cluster", "host-config remove-server"]),
    (ROUTES, &["host-config remove-cluster", "host-config clear-clusters", "host-config clear-servers"]),
    (CERTIFIES, &["client renew", "operator add", "operator remove", "operator refresh"]),
    (CERTIFIES, &["kmip-ca create", "kmip-ca activate", "operator enroll"]),
    (Neutral("the model has no keys that were registered by KMIP"), &["key release"]),
    (LIMITS, &["client quota set", "client quota reset"]),
    (
        NO_GROUP,
        &["recovery-key create", "recovery-key split", "token check", "config example", "demo", "manuals"],
    ),
    (OTHER_GROUP, &["key copy"]),
    (FOREIGN_KEYS, &["key adopt"]),
    (Missing("it needs a data directory from before the first release"), &["migrate"]),
    (
        Missing("it installs a machine around 'init', 'join' or 'backup restore', which are drawn"),
        &["setup", "setup-token", "setup-member"],
    ),
];

/// The commands with this coverage.
pub fn commands(wanted: Coverage) -> impl Iterator<Item = &'static str> {
    COMMANDS
        .iter()
        .filter(move |(coverage, _)| *coverage == wanted)
        .flat_map(|(_, names)| names.iter().copied())
}

pub(super) fn drawn_command(line: &str) -> Option<&'static str> {
    commands(Drawn)
        .chain(commands(DrawnIfReal))
        .find(|name| line.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with(' ')))
}

/// What a life does with a request.
pub fn of_request(request: &ClientRequest) -> Coverage {
    use ClientRequest as R;
    match request {
        R::Slot(call) => of_slot_request(&call.request),
        R::Operator(call) => of_slot_request(&call.request),
        R::Once(_, request) | R::Issued(.., request) => of_request(request),
        R::Approval(_) | R::AwaitFinality(_) => Drawn,
        R::Tokens(_) => Drawn,
        R::Management(request) => of_management(request),
        R::Synchronize
        | R::Scrub(ScrubRequest::Begin { .. })
        | R::Invite { serving_role: ServingRole::Active, .. }
        | R::RemoveMember(_)
        | R::StepDown { .. }
        | R::SetOption(_)
        | R::SetPin { .. }
        | R::AddClient { .. }
        | R::RemoveClient(_)
        | R::RotateSmk { .. }
        | R::RecordBackup(_)
        | R::Backup(BackupRequest::Open { .. } | BackupRequest::Page { .. } | BackupRequest::End(_))
        | R::Lock(
            LockRequest::Begin(_)
            | LockRequest::Apply(_)
            | LockRequest::Cancel
            | LockRequest::AcceptToken(_)
            | LockRequest::SetRecoveryKeys(_),
        ) => Drawn,
        R::KeyRestore(request) => match **request {
            KeyRestoreRequest::Create { .. } => Drawn,
            KeyRestoreRequest::Prepare(_)
            | KeyRestoreRequest::Find { .. }
            | KeyRestoreRequest::LockedSmk(_) => READS,
        },
        R::Status
        | R::StatusAtReadIndex
        | R::Coverage { .. }
        | R::CoverageGaps
        | R::FindObjects(_)
        | R::Check
        | R::Clients
        | R::HealthReports
        | R::Explain { .. }
        | R::Topology { .. }
        | R::Callers
        | R::Dependencies
        | R::Addresses
        | R::AuditHeads(_)
        | R::Audit(_)
        | R::Activity
        | R::Copies
        | R::DependentApplications
        | R::Certificates
        | R::OwnList(_)
        | R::FailedLookups
        | R::Standing
        | R::OpenItems
        | R::ConflictReport
        | R::Scrub(ScrubRequest::Status | ScrubRequest::Wait(_))
        | R::Backup(
            BackupRequest::Begin | BackupRequest::LeftOut | BackupRequest::Status | BackupRequest::Keys,
        )
        | R::KeyAdoption(KeyAdoptionRequest::List { .. })
        | R::KmipAuthority(KmipAuthorityRequest::Show)
        | R::Lock(LockRequest::Status) => READS,
        R::Recover
        | R::Invite { serving_role: ServingRole::Standby, .. }
        | R::SetServingRole { .. }
        | R::RecoverMember(_)
        | R::SetPriority { .. }
        | R::SetWeight { .. }
        | R::ChangeAddress(_)
        | R::SetMemberAddress { .. }
        | R::FixedMember => ROUTES,
        R::ChangeDomain(_) => Neutral("it changes the secrets with which members join"),
        R::KmipAuthority(KmipAuthorityRequest::Create | KmipAuthorityRequest::Activate(_)) => CERTIFIES,
        R::CompareAndSet(_) => Missing("no command sends it; the workload 'register' tests it"),
        R::Adopt(..) | R::KeyAdoption(KeyAdoptionRequest::Adopt(..)) => FOREIGN_KEYS,
        R::KeyCopy(request) => match **request {
            KeyCopyRequest::Prepare(_)
            | KeyCopyRequest::Export { .. }
            | KeyCopyRequest::Import { .. }
            | KeyCopyRequest::PrepareLocked
            | KeyCopyRequest::ExportLocked { .. }
            | KeyCopyRequest::ImportLocked { .. }
            | KeyCopyRequest::ReceiveLocked(..) => OTHER_GROUP,
        },
    }
}

fn of_slot_request(request: &SlotRequest) -> Coverage {
    use {KeyManagement as K, SlotRequest as R, ValueCall as V};
    match request {
        R::Login { .. }
        | R::Create { .. }
        | R::SetAttributes { .. }
        | R::Destroy { .. }
        | R::Use { .. }
        | R::Wrap { .. }
        | R::Manage(K::Destroy(..) | K::ForceDestroy(..) | K::Restore(..)) => Drawn,
        R::Info
        | R::Find { .. }
        | R::Read(_)
        | R::ReadValue(_)
        | R::ReadAhead { .. }
        | R::Partitions
        | R::Manage(K::ListProtected(_) | K::ListDeleted(_) | K::ListLocks(_) | K::ListFingerprints(_)) => {
            READS
        }
        R::Values(call) => match **call {
            V::Write { .. }
            | V::Get { .. }
            | V::List { .. }
            | V::Changes { .. }
            | V::Transact(..)
            | V::Edit(..)
            | V::Names { .. }
            | V::Range { .. }
            | V::Versions { .. }
            | V::GrantLease(..)
            | V::RenewLease(_)
            | V::EndLease(..)
            | V::AwaitLock { .. } => Drawn,
        },
        R::Stream { .. } | R::AwaitMembers => DrawnIfReal,
        R::Renew | R::Random { .. } | R::Reseal { .. } => USES,
        R::SetPin { .. } | R::InitPin { .. } | R::InitToken { .. } => OFFICER,
    }
}

fn of_management(request: &ManagementRequest) -> Coverage {
    use ManagementRequest as R;
    match request {
        R::Change { change, .. } => of_management_change(change),
        R::Settings
        | R::Operators
        | R::Quotas
        | R::Places
        | R::Partitions
        | R::ReadOnlyOperators
        | R::ClientDetails => READS,
        R::AddOperator { .. } | R::Certify { purpose: Certification::ReplaceOperator, .. } => CERTIFIES,
        R::OperatorRoles | R::Retired | R::ClientRecords { .. } => READS,
        R::Enroll(_, enrollment)
            if enrollment.is_plain() && matches!(enrollment.purpose, EnrollmentPurpose::Add(_)) =>
        {
            Drawn
        }
        R::Certify { .. } | R::Enroll(..) => Missing("'client add' is drawn only without options"),
    }
}

fn of_management_change(change: &ManagementChange) -> Coverage {
    use {ManagementChange as C, PartitionChange as P};
    match change {
        C::Partition(
            _,
            P::Create(_)
            | P::Set(_)
            | P::Delete
            | P::Grant(..)
            | P::GrantScope(..)
            | P::Revoke(_)
            | P::Move(..)
            | P::Protect(_)
            | P::Unprotect(_)
            | P::Purge(_),
        ) => Drawn,
        C::Partition(_, P::RecordUses(..)) => Neutral("it only changes what the audit log records"),
        C::Partition(_, P::RefuseUnlocked(_)) => Neutral("all keys of a life can be locked"),
        C::CreateHostConfig { .. }
        | C::PutHostConfig { .. }
        | C::EditHostConfig { .. }
        | C::DeleteHostConfig(_)
        | C::BindClient { .. }
        | C::ForgetMember(_) => ROUTES,
        C::RemoveOperator(_) | C::SetLogin { .. } | C::Certify(..) | C::RevokeOldKeys(_) | C::Client(..) => {
            CERTIFIES
        }
        C::SetOperatorScope(..) => CERTIFIES,
        C::SetApprovalRule(..) | C::DeclareMachine(..) | C::ResumeClients(_) => Drawn,
        C::SuspendOperator(_) | C::ResumeOperator(_) | C::SetMachine(..) => Drawn,
        C::HttpLogin(..) => Drawn,
        C::SetQuotas { .. } | C::ResetQuotas(_) => LIMITS,
    }
}
