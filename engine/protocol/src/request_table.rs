//! Describes each request. The table has no wildcard, and each row begins with the feature that adds the request, so a
//! new one does not compile without its level. Parameters for the audit log are selected one by one, because requests
//! contain secrets. `approval_table.rs` has the column that says whether a request needs approval.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::ClientRequest;
use crate::DomainChange;
use crate::InDoubt;
use crate::KeyAdoptionRequest;
use crate::KeyCopyRequest;
use crate::{ApprovalCall, KeyManagement, KmipAuthorityRequest, SlotRequest};
use crate::{BackupRequest, KeyRestoreRequest};
use crate::{BeginCeremony, LockRequest};
use crate::{Enrollment, EnrollmentPurpose, ManagementRequest};
use keyraft_core::domain::{
    AttributeType,
    Feature::{self, *},
    Fingerprint, HostConfigEdit, ManagementChange, PartitionId, ServingRole,
};
use std::fmt::Display;

/// A row of the table.
#[derive(Debug)]
pub struct RequestInfo {
    /// Who may send it. Unless a row says otherwise, only operators that are not read-only.
    pub senders: Senders,
    /// True if an operator with a certificate gets the answer although no quorum confirms that it is still listed.
    pub works_without_quorum: bool,
    /// True if a member answers it while its history conflicts with the group's.
    pub works_in_conflict: bool,
    /// True if it needs its level only from the members that receive it, and not from the whole group.
    works_during_upgrade: bool,
    /// Where the request is executed.
    pub route: Route,
    /// What is unknown if an attempt has no answer.
    pub in_doubt: InDoubt,
    /// What a member needs to decode it.
    pub feature: Feature,
    /// The command that `explain` shows. Calls about objects are shown by their kind instead.
    pub command: Option<&'static str>,
    /// The action and the detail of its audit record. The member describes calls about objects itself.
    pub audit: Option<(&'static str, String)>,
    /// The partition of that record, if the request names it by its number.
    pub partition: PartitionId,
}

/// To whom a request is open. What a client may do within a partition depends on its grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Senders {
    /// No client. One member sends it to another.
    Members,
    /// Root or the member's own user at its socket, and the program that contains the member.
    LocalOperators,
    /// These, and operators with a certificate that are not read-only.
    FullOperators,
    /// Read-only operators too.
    AllOperators,
    /// All clients but read-only operators.
    SlotClients,
    /// All operators, and applications with a certificate.
    AllButSocketUsers,
    /// All clients.
    All,
}

/// Where a request is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// At the member that received it. The virtual slot forwards its calls by its own rules.
    Here,
    /// At the primary.
    Primary,
}

impl ClientRequest {
    /// The table.
    pub fn info(&self) -> RequestInfo {
        use InDoubt::{Creation, Modification, Nothing};
        use Route::{Here, Primary};
        let change = |feature| row(feature, Primary, Creation);
        let local_change = |feature| row(feature, Here, Creation);
        let read = |feature| row(feature, Here, Nothing);
        let listing = |feature| read(feature).sent_by(Senders::AllOperators);
        let diagnostic = |feature| listing(feature).without_quorum();
        match self {
            Self::Slot(call) => slot_row(&call.request).sent_by(Senders::SlotClients),
            Self::Operator(call) => slot_row(&call.request).sent_by(if is_listing(&call.request) {
                Senders::AllOperators
            } else {
                Senders::FullOperators
            }),
            Self::CompareAndSet(_) => row(Base, Primary, Modification),
            // Older members get the request without its id.
            Self::Once(_, request) => request.info(),
            Self::Issued(_, id, request) => {
                let info = request.info().sent_by(Senders::Members);
                let in_doubt = if id.is_some() { Modification } else { info.in_doubt };
                RequestInfo { feature: ClientOrigins, in_doubt, ..info }
            }
            Self::AwaitFinality(_) => row(Finality, Primary, Nothing).sent_by(Senders::AllOperators),

            Self::Invite { life_seconds, serving_role: ServingRole::Active } => {
                change(Base).audited("invite", format!("for {life_seconds} s"))
            }
            Self::Invite { life_seconds, serving_role: ServingRole::Standby } => change(Base)
                .audited("member add-standby", format!("for {life_seconds} s"))
                .shown_as("invite --standby"),
            Self::RemoveMember(member) => change(Base).audited("member remove", member),
            Self::RecoverMember(member) => {
                change(Base).audited("member recover", member).shown_as("member readmit")
            }
            Self::SetServingRole { member, serving_role } => change(Base)
                .audited("member role", format!("{member} {serving_role}"))
                .shown_as(match serving_role {
                    ServingRole::Active => "member activate",
                    ServingRole::Standby => "member standby",
                }),
            Self::SetPriority { member, priority } => change(Base)
                .audited("member priority", format!("{member} {priority}"))
                .shown_as("member set-priority"),
            Self::SetWeight { member, weight } => change(Base)
                .audited("member weight", format!("{member} {weight}"))
                .shown_as("member set-weight"),
            Self::StepDown { to } => {
                change(Base).audited("step-down", to.map(|to| format!("to {to}")).unwrap_or_default())
            }
            Self::SetOption(option) => change(option.feature()).audited("option set", self.audit_details()),
            Self::SetPin { role, keep_old_seconds: 0, .. } => change(Base).audited("pin set", role),
            Self::SetPin { role, keep_old_seconds: seconds, .. } => {
                change(Base).audited("pin set", format!("{role}, keeps the old PIN for {seconds} s"))
            }
            Self::AddClient { name, .. } => change(Base).audited("client add", name),
            Self::RemoveClient(name) => change(Base).audited("client remove", name),
            Self::ChangeAddress(_) => change(Base).audited("address", self.audit_details()),
            Self::RotateSmk { after } => change(Base).audited("smk rotate", format!("after {after}")),
            // With an envelope from a copy of a store, an operator could copy any key into any partition.
            Self::Adopt(adoption, partition) => change(Base)
                .audited("adopt", adoption.content)
                .shown_as("key adopt")
                .in_partition(*partition)
                .sent_by(Senders::Members),
            Self::KeyCopy(step) => key_copy_row(step).shown_as("key copy"),
            Self::Management(request) => match &**request {
                ManagementRequest::Change { change, .. } => management_change_row(change),
                ManagementRequest::Enroll(_, Enrollment { name, purpose, .. }) => match purpose {
                    EnrollmentPurpose::Add(_) => change(Base).audited("client add", self.audit_details()),
                    EnrollmentPurpose::Renew { overlap_seconds } => {
                        change(Base).audited("client renew", format!("{name}: overlap {overlap_seconds} s"))
                    }
                },
                ManagementRequest::ClientDetails => listing(Base),
                ManagementRequest::Partitions => diagnostic(Base),
                ManagementRequest::Certify { purpose, .. } => {
                    change(Base).audited(purpose.label(), self.audit_details())
                }
                ManagementRequest::AddOperator { name, is_read_only: false, .. } => {
                    change(Base).audited("operator add", name)
                }
                ManagementRequest::AddOperator { name, is_read_only: true, .. } => {
                    change(Base).audited("operator add", format!("{name}, read-only"))
                }
                ManagementRequest::Settings | ManagementRequest::Operators | ManagementRequest::Quotas => {
                    listing(Base)
                }
                ManagementRequest::ReadOnlyOperators => listing(Base),
                ManagementRequest::ClientRecords { .. } => listing(ClientOrigins),
                ManagementRequest::Retired => listing(Retirements),
                ManagementRequest::OperatorRoles => listing(Base),
                ManagementRequest::Places => diagnostic(Base),
            },

            Self::Recover => local_change(Base).audited("recover", ""),
            // An operator can invite a member, so a domain of its own choice would give it the SMK.
            Self::ChangeDomain(change) => match change {
                DomainChange::Add { name, .. } => local_change(Base).audited("domain add", name),
                DomainChange::Remove(name) => local_change(Base).audited("domain remove", name),
            }
            .sent_by(Senders::LocalOperators),
            Self::KeyAdoption(KeyAdoptionRequest::List { .. }) => local_change(Base).shown_as("key adopt"),
            Self::KeyAdoption(KeyAdoptionRequest::Adopt(object, partition)) => local_change(Base)
                .audited("key adopt", format!("handle {}", object.handle))
                .in_partition(*partition),
            Self::SetMemberAddress { member, address } => local_change(Base)
                .in_conflict(true)
                .audited("member set-address", format!("{member} {address}")),

            Self::Synchronize => read(Base).audited("synchronize", ""),
            Self::Backup(BackupRequest::Open { prefer_quorum }) => RequestInfo {
                works_without_quorum: !prefer_quorum,
                works_in_conflict: !prefer_quorum,
                ..read(Base).audited("backup create", "")
            },
            Self::Backup(BackupRequest::Page { .. } | BackupRequest::End(_)) => read(Base).without_quorum(),
            Self::Backup(BackupRequest::LeftOut) => read(Base).in_conflict(true),
            Self::Backup(BackupRequest::Status) => diagnostic(Base),
            Self::Backup(BackupRequest::Keys) => listing(Base),
            Self::RecordBackup(point) => row(Base, Primary, Modification)
                .audited("backup record", point.index)
                .shown_as("backup create"),
            Self::KeyRestore(step) => match &**step {
                KeyRestoreRequest::Prepare(_) => row(Base, Primary, Nothing),
                KeyRestoreRequest::Create { partition, .. } => {
                    change(Base).audited("backup restore", self.audit_details()).in_partition(*partition)
                }
                KeyRestoreRequest::Find { .. } => row(Base, Primary, Nothing),
                KeyRestoreRequest::LockedSmk(_) => row(Base, Primary, Nothing),
            },
            Self::Backup(BackupRequest::Begin) => read(Base).in_conflict(true).audited("backup create", ""),

            Self::Status => diagnostic(Base).sent_by(Senders::All),
            Self::Standing => diagnostic(Base).sent_by(Senders::All),
            Self::ConflictReport => diagnostic(Base),
            // Applications would take that of a member in conflict for newer than the group's.
            Self::Topology { .. } => diagnostic(Base).in_conflict(false).sent_by(Senders::AllButSocketUsers),
            Self::FixedMember => read(Base).sent_by(Senders::AllButSocketUsers),
            Self::Approval(call) => match &**call {
                ApprovalCall::Rules => diagnostic(Base),
                ApprovalCall::After(_) => listing(Base),
                // A rule says who approves, and can name an operator that is otherwise read-only.
                ApprovalCall::Approve(id, approval) => change(Base)
                    .audited(
                        "approval approve",
                        format!("request {id}, key {}", Fingerprint::of(&approval.public_key)),
                    )
                    .sent_by(Senders::AllOperators),
                ApprovalCall::Cancel(id, _) => change(Base)
                    .audited("approval cancel", format!("request {id}"))
                    .sent_by(Senders::AllOperators),
                ApprovalCall::CheckRemoval(_) => read(Base),
                ApprovalCall::Propose(change) => {
                    row(change.feature(), Primary, Nothing).sent_by(Senders::Members)
                }
            },
            Self::Copies => diagnostic(Base),
            Self::DependentApplications => diagnostic(Base),
            Self::Lock(request) => lock_row(request),
            // An isolated member may have missed the removal of an operator, so those with a certificate need a quorum.
            Self::OwnList(_) => listing(Base),
            Self::Audit(crate::AuditRequest::SudoUser(_)) => {
                diagnostic(Base).sent_by(Senders::LocalOperators)
            }
            Self::Audit(_) => listing(Base).in_conflict(true),
            Self::FailedLookups => diagnostic(Base),
            Self::Certificates => diagnostic(Base),
            Self::Scrub(request) => match request {
                crate::ScrubRequest::Status => diagnostic(Base),
                crate::ScrubRequest::Begin { .. } => read(Base).without_quorum().audited("check --deep", ""),
                crate::ScrubRequest::Wait(_) => read(Base).without_quorum(),
            },
            Self::KmipAuthority(request) => match request {
                KmipAuthorityRequest::Show => diagnostic(Base),
                KmipAuthorityRequest::Create => change(Base).audited("kmip-ca create", ""),
                KmipAuthorityRequest::Activate(key) => change(Base).audited("kmip-ca activate", key),
            },
            Self::StatusAtReadIndex | Self::Coverage { .. } | Self::Clients | Self::AuditHeads(_) => {
                listing(Base)
            }
            Self::CoverageGaps
            | Self::Check
            | Self::Addresses
            | Self::Callers
            | Self::Activity
            | Self::HealthReports
            | Self::Dependencies
            | Self::Explain { .. } => diagnostic(Base),
        }
    }

    /// What is unknown if an attempt has no answer.
    pub fn in_doubt(&self) -> InDoubt {
        self.info().in_doubt
    }
}

fn row(feature: Feature, route: Route, in_doubt: InDoubt) -> RequestInfo {
    RequestInfo {
        senders: Senders::FullOperators,
        works_without_quorum: false,
        works_in_conflict: false,
        works_during_upgrade: false,
        route,
        in_doubt,
        feature,
        command: None,
        audit: None,
        partition: PartitionId::DEFAULT,
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the feature comes from a match without a wildcard")]
fn management_change_row(change: &ManagementChange) -> RequestInfo {
    let row = row(change.feature(), Route::Primary, InDoubt::Modification);
    let details = crate::AuditDetails::of_change(change).to_string();
    let (detail, command) = match change {
        ManagementChange::Partition(_, change) => (change.detail(), change.label()),
        ManagementChange::PutHostConfig { .. } => (details, "settings push"),
        ManagementChange::EditHostConfig { edit, .. } => (details, command_of(edit)),
        _ => (details, change.label()),
    };
    row.audited(change.label(), detail).shown_as(command)
}

fn key_copy_row(step: &KeyCopyRequest) -> RequestInfo {
    let read = |feature| row(feature, Route::Primary, InDoubt::Nothing);
    let change = |feature| row(feature, Route::Primary, InDoubt::Creation);
    match step {
        KeyCopyRequest::Prepare(_) => read(Base),
        KeyCopyRequest::Export { target, .. } => read(Base)
            .audited("key copy export", format!("{} to group {}", target.change.request, target.group)),
        KeyCopyRequest::Import { target, partition, .. } => {
            change(Base).audited("key copy import", target.change.request).in_partition(*partition)
        }
        KeyCopyRequest::PrepareLocked => read(Base).audited("ceremony request", "copy"),
        KeyCopyRequest::ExportLocked { recipient, .. } => read(Base).audited(
            "key copy export",
            format!("{} to group {}", recipient.target.id, recipient.target.group),
        ),
        KeyCopyRequest::ImportLocked { answer, partition, .. } => {
            change(Base).audited("key copy import", answer.summary.target.id).in_partition(*partition)
        }
        KeyCopyRequest::ReceiveLocked(..) => read(Base),
    }
}

fn lock_row(request: &LockRequest) -> RequestInfo {
    let change = row(Base, Route::Primary, InDoubt::Modification);
    match request {
        LockRequest::Status => {
            row(Base, Route::Here, InDoubt::Nothing).sent_by(Senders::AllOperators).without_quorum()
        }
        LockRequest::Begin(BeginCeremony { purpose, without, accept, .. }) => {
            let without = without.iter().map(|member| format!(", without {member}"));
            let accepted = accept.iter().map(|name| format!(", accepts the token of {name}"));
            change.audited(
                "ceremony request",
                format!("{purpose}{}", String::from_iter(without.chain(accepted))),
            )
        }
        LockRequest::Apply(answer) => {
            change.audited("ceremony apply", format!("{} ({})", answer.request.id, answer.request.purpose))
        }
        // Without a ceremony, a key of its own and a backup would give an operator all keys.
        LockRequest::SetRecoveryKeys(new) => change
            .sent_by(if new.ceremony.is_some() { Senders::FullOperators } else { Senders::LocalOperators })
            .audited(
                // A ceremony can still be cancelled.
                if new.ceremony.is_some() { "ceremony request" } else { "recovery-key set" },
                keyraft_core::domain::list_recovery_keys(&new.after, "and"),
            )
            .shown_as("recovery-key replace"),
        LockRequest::Cancel => change.audited("ceremony cancel", ""),
        LockRequest::AcceptToken(name) => change.audited("token accept", name),
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`SlotRequest::in_doubt` has no wildcard")]
fn slot_row(request: &SlotRequest) -> RequestInfo {
    let row = |feature| row(feature, Route::Here, request.in_doubt());
    match request {
        // An earlier member would find nothing.
        SlotRequest::Find { template, .. } if template.contains_key(&AttributeType::KMIP_SEARCH) => {
            RequestInfo { works_during_upgrade: true, ..row(KmipSearches) }
        }
        SlotRequest::AwaitMembers => row(KeyUses),
        _ => row(Base),
    }
}

/// True for a call that only lists objects. A search for a value would confirm a guessed one.
fn is_listing(request: &SlotRequest) -> bool {
    if let SlotRequest::Find { template, .. } = request {
        return !template.keys().any(|attribute| attribute.is_secret_part());
    }
    matches!(
        request,
        SlotRequest::Info
            | SlotRequest::Partitions
            | SlotRequest::Read(_)
            | SlotRequest::ReadValue(_)
            | SlotRequest::ReadAhead { .. }
            | SlotRequest::Manage(
                KeyManagement::ListProtected(_)
                    | KeyManagement::ListDeleted(_)
                    | KeyManagement::ListLocks(_)
                    | KeyManagement::ListFingerprints(_)
            )
    )
}

impl RequestInfo {
    /// What the whole group needs beyond release 0.3.0, because the request may reach any member.
    pub fn group_feature(&self) -> Option<Feature> {
        Some(self.feature).filter(|feature| *feature != Base && !self.works_during_upgrade)
    }

    fn sent_by(self, senders: Senders) -> Self {
        Self { senders, ..self }
    }

    fn without_quorum(self) -> Self {
        Self { works_without_quorum: true, works_in_conflict: true, ..self }
    }

    fn in_conflict(self, works_in_conflict: bool) -> Self {
        Self { works_in_conflict, ..self }
    }

    /// The action is part of the audit log's format. It is also the command, unless `shown_as` follows.
    fn audited(self, action: &'static str, detail: impl Display) -> Self {
        Self { audit: Some((action, detail.to_string())), ..self.shown_as(action) }
    }

    fn shown_as(self, command: &'static str) -> Self {
        Self { command: Some(command), ..self }
    }

    fn in_partition(self, partition: PartitionId) -> Self {
        Self { partition, ..self }
    }
}

fn command_of(edit: &HostConfigEdit) -> &'static str {
    match edit {
        HostConfigEdit::Set(_) => "host-config set",
        HostConfigEdit::AddCluster(_) => "host-config add-cluster",
        HostConfigEdit::MoveCluster { .. } => "host-config move-cluster",
        HostConfigEdit::RemoveCluster(_) => "host-config remove-cluster",
        HostConfigEdit::AddServer { .. } => "host-config add-server",
        HostConfigEdit::RemoveServer { .. } => "host-config remove-server",
        HostConfigEdit::RemoveClusters => "host-config clear-clusters",
        HostConfigEdit::RemoveServers => "host-config clear-servers",
    }
}
