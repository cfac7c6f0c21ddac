//! The actions that can need approval. A request and its log entry give the same value, so the state machine can tell
//! whether an entry is what was approved. No match has a wildcard: a new change or option has to be classified.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::domain::{
    ApprovalRule, Certification, ClientChange, ClientRole, Fingerprint, GroupId, GroupOption, KeyDefaults,
    LoginMethod, ManagementChange, MemberId, Name, NewClient, ObjectId, OperatorRole, OperatorScope,
    PartitionChange, PartitionId, Principal, Role, RuleScope, ServingRole,
};
use crate::domain::{HttpLoginChange, JwtBinding, TokenLife};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What can lose or release a key, or widen access. A name at the beginning is that of the partition, client or operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuardedAction {
    /// Deletes objects that are not protected.
    Delete(Name, Vec<ObjectId>),
    /// Deletes any objects.
    ForceDelete(Name, Vec<ObjectId>),
    /// Changes attributes, which includes the release of a key.
    Modify(Name, ObjectId),
    /// Uses keys.
    Use(Name, Vec<ObjectId>),
    /// Copies objects to another group.
    Copy(Vec<ObjectId>, GroupId),
    SetPin(Name, Role),
    /// Changes a partition.
    Partition(Name, PartitionChange),
    /// Adds a client with this TLS key.
    AddClient(Name, Fingerprint, NewClient),
    /// Gives a client another TLS key.
    ReplaceClient(Name, Fingerprint),
    /// Lets a client log in without a PIN.
    LoginByCertificate(Name),
    /// Lets a client fetch the keys that it creates.
    ReadableKeys(Name),
    /// Adds an operator with this TLS key.
    AddOperator(Name, Fingerprint, OperatorRole),
    /// Gives an operator another TLS key.
    ReplaceOperator(Name, Fingerprint),
    /// Changes the partitions of an operator.
    SetOperatorScope(Name, OperatorScope),
    RemoveOperator(Name),
    /// Creates an invitation that is valid for this many seconds.
    Invite(u64, ServingRole),
    RemoveMember(MemberId),
    /// Lets locked keys into the tokens of these members, which do not keep them in.
    AcceptTokens(BTreeSet<String>),
    SetOption(GroupOption),
    /// Sets or removes a rule.
    SetRule(RuleScope, Option<ApprovalRule>),
    /// Makes these the group's recovery keys.
    SetRecoveryKeys(BTreeSet<Fingerprint>),
    /// Resumes a client after a restore, or with None all clients.
    ResumeClients(Option<Principal>),
    /// Ends the suspension of an operator.
    ResumeOperator(Name),
    /// Replaces and deletes values together.
    ChangeValues(Name, Vec<ObjectId>),
    /// Issues an access token for a client. Each run of the command makes another one, so the token is not named.
    IssueToken(Name, TokenLife),
    /// Binds a role to a client.
    BindJwt(Name, Name, Box<JwtBinding>),
}

impl GuardedAction {
    /// None for a change that never needs approval. Taking access from a client and suspending an operator are such
    /// changes, because they may be urgent.
    pub fn of_change(change: &ManagementChange) -> Option<Self> {
        use ManagementChange as M;
        Some(match change.clone() {
            M::Partition(name, change) => is_guarded(&change).then_some(Self::Partition(name, change))?,
            M::Certify(name, key, purpose) => Self::of_certification(name, key, purpose),
            M::Client(name, ClientChange::Add(certificate, new)) => {
                Self::AddClient(name, certificate.tls, new)
            }
            M::Client(name, ClientChange::Renew(certificate, _)) => {
                Self::ReplaceClient(name, certificate.tls)
            }
            M::Client(name, ClientChange::SetKeys(KeyDefaults::Readable)) => Self::ReadableKeys(name),
            M::SetLogin { client, method: LoginMethod::Certificate } => Self::LoginByCertificate(client),
            M::HttpLogin(name, HttpLoginChange::AddClient(new)) => {
                Self::AddClient(name.clone(), Fingerprint::placeholder(&name), new)
            }
            M::HttpLogin(name, HttpLoginChange::Bind(role, binding)) => Self::BindJwt(name, role, binding),
            M::HttpLogin(_, HttpLoginChange::RevokeTokens(_) | HttpLoginChange::Unbind(_)) => return None,
            M::RemoveOperator(name) => Self::RemoveOperator(name),
            M::SetOperatorScope(name, scope) => Self::SetOperatorScope(name, scope),
            M::SetApprovalRule(scope, rule) => Self::SetRule(scope, rule),
            M::ResumeClients(client) => Self::ResumeClients(client),
            M::ResumeOperator(name) => Self::ResumeOperator(name),
            M::Client(_, ClientChange::SetKeys(KeyDefaults::Protected) | ClientChange::Connected(_))
            | M::SetLogin { method: LoginMethod::Pin, .. }
            | M::CreateHostConfig { .. }
            | M::PutHostConfig { .. }
            | M::EditHostConfig { .. }
            | M::DeleteHostConfig(_)
            | M::BindClient { .. }
            | M::DeclareMachine(..)
            | M::SetQuotas { .. }
            | M::ResetQuotas(_)
            | M::ForgetMember(_)
            | M::SuspendOperator(_)
            | M::SetMachine(..)
            | M::RevokeOldKeys(_) => return None,
        })
    }

    /// The change of these existing values of a partition. None if there are none.
    pub fn of_values(partition: Name, objects: Vec<ObjectId>) -> Option<Self> {
        (!objects.is_empty()).then_some(Self::ChangeValues(partition, objects))
    }

    /// The listing of a TLS key.
    pub fn of_certification(name: Name, key: Fingerprint, purpose: Certification) -> Self {
        match purpose {
            Certification::AddClient { partition, role, host_config } => {
                let (login, keys) = (LoginMethod::Pin, KeyDefaults::Protected);
                Self::AddClient(
                    name,
                    key,
                    NewClient { partition: Some(partition), role, host_config, login, keys, scope: None },
                )
            }
            Certification::ReplaceClient { .. } => Self::ReplaceClient(name, key),
            Certification::ReplaceOperator => Self::ReplaceOperator(name, key),
            Certification::AddOperator(role) => Self::AddOperator(name, key, role),
        }
    }

    /// None for an option that only concerns availability. `audit_full` is one: a group that has stopped for its audit
    /// log could record no approval.
    pub fn of_option(option: GroupOption) -> Option<Self> {
        use GroupOption as O;
        match option {
            O::PartialKeys(_) | O::AllowInmemoryImport(_) | O::IsolatedService(_) | O::AllowInitToken(_) => {}
            O::DirectChanges(_) | O::WeakKeys(_) | O::SmkRotation(_) | O::FipsMixed(_) => {}
            O::LoginForChanges(_) | O::AuditUses(_) | O::AuditKeepMib(_) => {}
            O::AutoRecovery(_) | O::PrimaryOverride(_) | O::UptimeMargin(_) | O::ServiceMode(_) => {
                return None;
            }
            O::Distribution(_) | O::SessionPickup(_) | O::AuditFull(_) => return None,
        }
        Some(Self::SetOption(option))
    }

    /// False if no log entry carries it out.
    pub fn has_entry(&self) -> bool {
        !matches!(self, Self::Use(..) | Self::Copy(..))
    }

    /// The objects that it names.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are not about objects")]
    pub fn objects(&self) -> &[ObjectId] {
        match self {
            Self::Delete(_, all) | Self::ForceDelete(_, all) | Self::Use(_, all) | Self::Copy(all, _) => all,
            Self::ChangeValues(_, all) => all,
            Self::Modify(_, object) => std::slice::from_ref(object),
            Self::Partition(_, change) => change.objects(),
            _ => &[],
        }
    }
}

impl Certification {
    /// What a client gets that is added without a partition.
    pub fn of_default_client(host_config: Option<Name>) -> Self {
        let partition = PartitionId::DEFAULT_NAME.parse().expect("is a valid name");
        Self::AddClient { partition, role: ClientRole::Officer, host_config }
    }
}

fn is_guarded(change: &PartitionChange) -> bool {
    use PartitionChange as P;
    match change {
        P::Delete | P::Grant(..) | P::GrantScope(..) | P::Move(..) | P::Unprotect(_) | P::Purge(_) => true,
        P::Set(settings) => settings.keep_deleted_seconds.is_some(),
        P::RefuseUnlocked(refuses) => !refuses,
        P::RecordUses(_, is_on) => !is_on,
        P::Create(_) | P::Revoke(_) | P::Protect(_) => false,
    }
}
