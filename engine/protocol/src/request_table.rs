//! Describes each request of a client. The table has no wildcard, so a new request does not compile until it is
//! listed. Parameters for the audit log are selected one by one, because requests contain secrets.

#![deny(clippy::wildcard_enum_match_arm)]

use super::backup::{BackupRequest, KeyRestoreRequest};
use super::ceremony::{BeginCeremony, LockRequest};
use super::client::ClientRequest;
use super::failure::{ApiError, FailureKind, InDoubt};
use super::join::DomainChange;
use super::key_adoption::KeyAdoptionRequest;
use super::key_copy::KeyCopyRequest;
use super::management::{Enrollment, EnrollmentPurpose, ManagementRequest};
use super::{CreateMethod, KeyManagement, KmipAuthorityRequest, Persistence, SlotName, SlotRequest};
use keyraft_core::domain::{
    FeatureLevel, ForeignObject, HostConfigEdit, ManagementChange, PartitionId, ServingRole,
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
    pub works_during_upgrade: bool,
    /// Where the request is executed.
    pub route: Route,
    /// What is unknown if an attempt has no answer.
    pub in_doubt: InDoubt,
    /// The feature level that a member needs to decode it.
    pub level: FeatureLevel,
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
        let change = || row(Primary, Creation);
        let local_change = || row(Here, Creation);
        let read = || row(Here, Nothing);
        let listing = || read().sent_by(Senders::AllOperators);
        let diagnostic = || listing().without_quorum();
        match self {
            Self::Slot(call) => slot_row(call.slot, &call.request).sent_by(Senders::SlotClients),
            Self::Operator(call) => {
                slot_row(call.at.partition.into(), &call.request).sent_by(if is_listing(&call.request) {
                    Senders::AllOperators
                } else {
                    Senders::FullOperators
                })
            }
            Self::CompareAndSet(_) => row(Primary, Modification),

            Self::Invite { life_seconds } => change().audited("invite", format!("for {life_seconds} s")),
            Self::InviteStandby { life_seconds } => change()
                .audited("member add-standby", format!("for {life_seconds} s"))
                .shown_as("invite --standby"),
            Self::RemoveMember(member) => change().audited("member remove", member),
            Self::RecoverMember(member) => {
                change().audited("member recover", member).shown_as("member readmit")
            }
            Self::SetServingRole { member, serving_role } => change()
                .audited("member role", format!("{member} {serving_role}"))
                .shown_as(match serving_role {
                    ServingRole::Active => "member activate",
                    ServingRole::Standby => "member standby",
                }),
            Self::SetPriority { member, priority } => change()
                .audited("member priority", format!("{member} {priority}"))
                .shown_as("member set-priority"),
            Self::SetWeight { member, weight } => {
                change().audited("member weight", format!("{member} {weight}")).shown_as("member set-weight")
            }
            Self::StepDown { to } => {
                change().audited("step-down", to.map(|to| format!("to {to}")).unwrap_or_default())
            }
            Self::SetOption(option) => change().audited("option set", format!("{option:?}")),
            Self::SetPin { role, .. } => change().audited("pin set", role),
            Self::SetPartitionPin { role, keep_old_seconds, .. } => match keep_old_seconds {
                0 => change().audited("pin set", role),
                seconds => change().audited("pin set", format!("{role}, keeps the old PIN for {seconds} s")),
            }
            .since(FeatureLevel::PARTITIONS),
            Self::AddClient { name, .. } => change().audited("client add", name),
            Self::RemoveClient(name) => change().audited("client remove", name),
            Self::ChangeAddress(address) => change().audited("address", format!("{address:?}")),
            Self::RotateSmk { after } => change().audited("smk rotate", format!("after {after}")),
            Self::Adopt(adoption) => change().audited("adopt", adoption.content).shown_as("key adopt"),
            Self::AdoptInto(adoption, partition) => {
                change().audited("adopt", adoption.content).shown_as("key adopt").in_partition(*partition)
            }
            Self::KeyCopy(step) => key_copy_row(step).shown_as("key copy"),
            Self::Management(request) => match &**request {
                ManagementRequest::Change { change: ManagementChange::Partition(_, change), .. } => {
                    row(Primary, Modification)
                        .audited(change.label(), change.detail())
                        .since(change.feature().level())
                }
                ManagementRequest::Change { change: ManagementChange::Client(name, change), .. } => {
                    row(Primary, Modification)
                        .audited(change.label(), format!("{name}: {}", change.detail()))
                        .since(FeatureLevel::SIXTH)
                }
                ManagementRequest::Enroll(_, Enrollment { name, purpose, .. }) => match purpose {
                    EnrollmentPurpose::Add(new) => change().audited("client add", format!("{name}: {new:?}")),
                    EnrollmentPurpose::Renew { overlap_seconds } => {
                        change().audited("client renew", format!("{name}: overlap {overlap_seconds} s"))
                    }
                }
                .since(FeatureLevel::SIXTH),
                ManagementRequest::ClientDetails => listing().since(FeatureLevel::SIXTH),
                ManagementRequest::Partitions => diagnostic().since(FeatureLevel::PARTITIONS),
                ManagementRequest::Certify { name, purpose, .. } => change()
                    .audited(purpose.label(), format!("{name}: {purpose:?}"))
                    .since(FeatureLevel::PARTITIONS),
                ManagementRequest::Change {
                    change: change @ (ManagementChange::Certify(..) | ManagementChange::RevokeOldKeys(_)),
                    ..
                } => row(Primary, Modification)
                    .audited(change.label(), format!("{change:?}"))
                    .since(FeatureLevel::PARTITIONS),
                ManagementRequest::Change { change, .. } => row(Primary, Modification)
                    .audited(change.label(), format!("{change:?}"))
                    .shown_as(command_of(change)),
                ManagementRequest::AddOperator { name, .. } => change().audited("operator add", name),
                ManagementRequest::Settings | ManagementRequest::Operators | ManagementRequest::Quotas => {
                    listing()
                }
                ManagementRequest::AddReadOnlyOperator { name, .. } => change()
                    .audited("operator add", format!("{name}, read-only"))
                    .since(FeatureLevel::PARTITIONS),
                ManagementRequest::ReadOnlyOperators => listing().since(FeatureLevel::PARTITIONS),
                ManagementRequest::Places => diagnostic().since(FeatureLevel::THIRD),
            },

            Self::Recover => local_change().audited("recover", ""),
            // An operator can invite a member, so a domain of its own choice would give it the SMK.
            Self::ChangeDomain(change) => match change {
                DomainChange::Add { name, .. } => local_change().audited("domain add", name),
                DomainChange::Remove(name) => local_change().audited("domain remove", name),
            }
            .sent_by(Senders::LocalOperators),
            Self::KeyAdoption(step) => key_adoption_row(step),
            Self::SetMemberAddress { member, address } => local_change()
                .in_conflict(true)
                .audited("member set-address", format!("{member} {address}"))
                .since(FeatureLevel::THIRD),

            Self::Synchronize => read().audited("synchronize", ""),
            Self::Backup(BackupRequest::Open { prefer_quorum }) => RequestInfo {
                works_without_quorum: !prefer_quorum,
                works_in_conflict: !prefer_quorum,
                ..read().audited("backup create", "").since(FeatureLevel::PARTITIONS)
            },
            Self::Backup(BackupRequest::Page { .. } | BackupRequest::End(_)) => read().without_quorum(),
            Self::Backup(BackupRequest::LeftOut) => read().in_conflict(true).since(FeatureLevel::PARTITIONS),
            Self::Backup(BackupRequest::Status) => diagnostic().since(FeatureLevel::PARTITIONS),
            Self::RecordBackup(point) => row(Primary, Modification)
                .audited("backup record", point.index)
                .shown_as("backup create")
                .since(FeatureLevel::PARTITIONS),
            Self::KeyRestore(step) => match &**step {
                KeyRestoreRequest::Prepare(_) => row(Primary, Nothing).since(FeatureLevel::PARTITIONS),
                KeyRestoreRequest::Create { partition, .. } => change()
                    .audited("backup restore", "")
                    .in_partition(*partition)
                    .since(FeatureLevel::PARTITIONS),
                KeyRestoreRequest::Find { .. } => {
                    row(Primary, Nothing).during_upgrade().since(FeatureLevel::EIGHTH)
                }
                KeyRestoreRequest::LockedSmk(_) => row(Primary, Nothing).since(FeatureLevel::LOCKED_GROUPS),
            },
            Self::Backup(BackupRequest::Begin) => read().in_conflict(true).audited("backup create", ""),

            Self::Status => diagnostic().sent_by(Senders::All),
            Self::Standing => diagnostic().during_upgrade().sent_by(Senders::All).since(FeatureLevel::EIGHTH),
            Self::ConflictReport => diagnostic().during_upgrade().since(FeatureLevel::EIGHTH),
            // Applications would take that of a member in conflict for newer than the group's.
            Self::Topology { .. } => diagnostic().in_conflict(false).sent_by(Senders::AllButSocketUsers),
            Self::FixedMember => read().sent_by(Senders::AllButSocketUsers).since(FeatureLevel::THIRD),
            Self::Copies | Self::DependentApplications => diagnostic().since(FeatureLevel::THIRD),
            Self::Lock(request) => lock_row(request).since(FeatureLevel::LOCKED_GROUPS),
            // An isolated member may have missed the removal of an operator, so those with a certificate need a quorum.
            Self::OwnList(_) => listing().during_upgrade().since(FeatureLevel::EIGHTH),
            Self::FailedLookups => diagnostic().during_upgrade().since(FeatureLevel::EIGHTH),
            Self::Certificates => diagnostic().since(FeatureLevel::SIXTH),
            Self::Scrub(request) => match request {
                super::ScrubRequest::Status => diagnostic(),
                super::ScrubRequest::Begin { .. } => read().without_quorum().audited("check --deep", ""),
                super::ScrubRequest::Wait(_) => read().without_quorum(),
            }
            .during_upgrade()
            .since(FeatureLevel::EIGHTH),
            Self::KmipAuthority(request) => match request {
                KmipAuthorityRequest::Show => diagnostic(),
                KmipAuthorityRequest::Create => change().audited("kmip-ca create", ""),
                KmipAuthorityRequest::Activate(key) => change().audited("kmip-ca activate", key),
            }
            .since(FeatureLevel::SIXTH),
            Self::StatusAtReadIndex | Self::Coverage { .. } | Self::Clients | Self::AuditHeads(_) => {
                listing()
            }
            Self::CoverageGaps
            | Self::Check
            | Self::Addresses
            | Self::Callers
            | Self::Activity
            | Self::HealthReports
            | Self::Explain { .. } => diagnostic(),
        }
    }

    /// What is unknown if an attempt has no answer.
    pub fn in_doubt(&self) -> InDoubt {
        self.info().in_doubt
    }

    /// Refuses a request that a member with levels up to `level` could not decode.
    ///
    /// # Errors
    /// [`FailureKind::Unsupported`].
    pub fn check_level(&self, level: FeatureLevel) -> Result<(), ApiError> {
        let needed = self.info().level;
        if level >= needed {
            return Ok(());
        }
        let text = format!(
            "the member runs a release without this request (feature level {needed}): upgrade and restart it"
        );
        Err(ApiError::new(FailureKind::Unsupported, text))
    }
}

fn row(route: Route, in_doubt: InDoubt) -> RequestInfo {
    RequestInfo {
        senders: Senders::FullOperators,
        works_without_quorum: false,
        works_in_conflict: false,
        works_during_upgrade: false,
        route,
        in_doubt,
        level: FeatureLevel::FIRST,
        command: None,
        audit: None,
        partition: PartitionId::DEFAULT,
    }
}

fn key_copy_row(step: &KeyCopyRequest) -> RequestInfo {
    let read = row(Route::Primary, InDoubt::Nothing);
    let import = |request| row(Route::Primary, InDoubt::Creation).audited("key copy import", request);
    match step {
        KeyCopyRequest::Prepare(_) => read,
        KeyCopyRequest::Export { target, .. } => {
            read.audited("key copy export", format!("{} to group {}", target.change.request, target.group))
        }
        KeyCopyRequest::Import { target, .. } => import(target.change.request),
        KeyCopyRequest::ImportInto { target, partition, .. } => {
            import(target.change.request).in_partition(*partition)
        }
        KeyCopyRequest::PrepareLocked => {
            read.audited("ceremony request", "copy").since(FeatureLevel::LOCKED_GROUPS)
        }
        KeyCopyRequest::ExportLocked { recipient, .. } => read
            .audited(
                "key copy export",
                format!("{} to group {}", recipient.target.id, recipient.target.group),
            )
            .since(FeatureLevel::LOCKED_GROUPS),
        KeyCopyRequest::ImportLocked { answer, partition, .. } => row(Route::Primary, InDoubt::Creation)
            .audited("key copy import", answer.summary.target.id)
            .in_partition(*partition)
            .since(FeatureLevel::LOCKED_GROUPS),
        KeyCopyRequest::ReceiveLocked(..) => read.since(FeatureLevel::LOCKED_GROUPS),
    }
}

fn lock_row(request: &LockRequest) -> RequestInfo {
    let change = row(Route::Primary, InDoubt::Modification);
    match request {
        LockRequest::Status => {
            row(Route::Here, InDoubt::Nothing).sent_by(Senders::AllOperators).without_quorum()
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
        LockRequest::Cancel => change.audited("ceremony cancel", ""),
        LockRequest::AcceptToken(name) => change.audited("token accept", name),
    }
}

fn key_adoption_row(step: &KeyAdoptionRequest) -> RequestInfo {
    let change = || row(Route::Here, InDoubt::Creation);
    let adopt = |object: &ForeignObject| change().audited("key adopt", format!("handle {}", object.handle));
    match step {
        KeyAdoptionRequest::List { .. } => change().shown_as("key adopt"),
        KeyAdoptionRequest::Adopt(object) => adopt(object),
        KeyAdoptionRequest::AdoptInto(object, partition) => adopt(object).in_partition(*partition),
    }
}

fn slot_row(slot: SlotName, request: &SlotRequest) -> RequestInfo {
    if matches!(request, SlotRequest::Stream { .. })
        || matches!(request, SlotRequest::Create { by, .. } if matches!(**by, CreateMethod::Batch(_)))
    {
        return row(Route::Here, request.in_doubt()).since(FeatureLevel::FIFTH);
    }
    if matches!(request, SlotRequest::Manage(KeyManagement::ListLocks(_))) {
        return row(Route::Here, request.in_doubt()).since(FeatureLevel::LOCKED_GROUPS);
    }
    if matches!(request, SlotRequest::Manage(KeyManagement::ListFingerprints(_))) {
        return row(Route::Here, request.in_doubt()).since(FeatureLevel::EIGHTH);
    }
    let has_partitions = matches!(slot, SlotName::Partition(_))
        || matches!(
            request,
            SlotRequest::Partitions
                | SlotRequest::Manage(_)
                | SlotRequest::Create { keep: Persistence::Protected, .. }
        );
    row(Route::Here, request.in_doubt()).since(if has_partitions {
        FeatureLevel::PARTITIONS
    } else {
        FeatureLevel::FIRST
    })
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
    fn sent_by(self, senders: Senders) -> Self {
        Self { senders, ..self }
    }

    fn without_quorum(self) -> Self {
        Self { works_without_quorum: true, works_in_conflict: true, ..self }
    }

    fn in_conflict(self, works_in_conflict: bool) -> Self {
        Self { works_in_conflict, ..self }
    }

    fn during_upgrade(self) -> Self {
        Self { works_during_upgrade: true, ..self }
    }

    /// The action is part of the audit log's format. It is also the command, unless `shown_as` follows.
    fn audited(self, action: &'static str, detail: impl Display) -> Self {
        Self { audit: Some((action, detail.to_string())), ..self.shown_as(action) }
    }

    fn shown_as(self, command: &'static str) -> Self {
        Self { command: Some(command), ..self }
    }

    fn in_partition(self, partition: PartitionId) -> Self {
        Self { partition, ..self.since(FeatureLevel::PARTITIONS) }
    }

    fn since(self, level: FeatureLevel) -> Self {
        Self { level, ..self }
    }
}

fn command_of(change: &ManagementChange) -> &'static str {
    if let ManagementChange::PutHostConfig { .. } = change {
        return "settings push";
    }
    let ManagementChange::EditHostConfig { edit, .. } = change else { return change.label() };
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
