//! The changes of an operator: to host configurations, to the applications that use them, and to the list of operators.
//!
//! # Adding a change
//!
//! An operator's change is a variant of [`ManagementChange`], or of an enum in it. Existing code then sends, authorizes and
//! audits the change, and applies it exactly once. For example, to add a setting of a partition:
//!
//! 1. Add a variant at the end of `PartitionChange`, with its label and detail, and give it a feature in
//!    `engine/core/src/compat/features.rs`.
//! 2. Add the field and apply the change in `engine/state/src/partitions/mod.rs`, and give the field a number in
//!    `engine/state/src/released/checkpoint.rs`.
//! 3. Send it from the command's file in `node/src/command`.
//! 4. Add a sample to `engine/state/src/tests/scripts.rs`, run
//!    `KEYRAFT_UPDATE_SCRIPTS=1 cargo test --workspace --lib scripts`, and check that existing lines have not changed.

use crate::domain::client::{LoginMethod, Principal, Resource};
use crate::domain::host_config::{HostConfig, HostConfigEdit};
use crate::domain::ids::MemberId;
use crate::domain::name::{ApplicationName, Name};
use crate::domain::{
    ApprovalRule, ClientChange, ClientRole, Fingerprint, HttpLoginChange, OperatorRole, OperatorScope,
    PartitionChange, Revocation, RuleScope,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A change, which is one log entry. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ManagementChange {
    /// Creates a host configuration. Refused if a different one has this name.
    CreateHostConfig { name: Name, config: HostConfig },
    /// Creates or overwrites a host configuration.
    PutHostConfig { name: Name, config: HostConfig },
    /// Changes a host configuration.
    EditHostConfig { name: Name, edit: HostConfigEdit },
    /// Deletes a host configuration. Refused while an application is bound to it.
    DeleteHostConfig(Name),
    /// Binds an application to a host configuration, or to none.
    BindClient {
        client: ApplicationName,
        /// Its host configuration from now on.
        host_config: Option<Name>,
    },
    /// Revokes an operator's access.
    RemoveOperator(Name),
    /// Sets how an application logs in.
    SetLogin {
        client: ApplicationName,
        /// Its method from now on.
        method: LoginMethod,
    },
    /// Sets quotas. The others do not change.
    SetQuotas {
        /// The client, or None for the defaults.
        client: Option<Principal>,
        quotas: BTreeMap<Resource, u64>,
    },
    /// Removes the quotas that were set for a client, or with None the defaults that were set.
    ResetQuotas(Option<Principal>),
    /// Drops the vacant places of a former member.
    ForgetMember(MemberId),
    /// Changes the named partition.
    Partition(Name, PartitionChange),
    /// Lists a TLS key for the named client or operator.
    Certify(Name, Fingerprint, Certification),
    /// Ends the keys that a client has kept beside its newest one.
    RevokeOldKeys(ApplicationName),
    /// Adds or changes the named client.
    Client(ApplicationName, ClientChange),
    /// Changes the partitions of the named operator.
    SetOperatorScope(Name, OperatorScope),
    /// Sets or removes an approval rule.
    SetApprovalRule(RuleScope, Option<ApprovalRule>),
    /// Records what has become of the machine of a removed member.
    DeclareMachine(MemberId, crate::domain::MachineState),
    /// Ends the suspension with which a restore has left a client, or with None all clients.
    ResumeClients(Option<Principal>),
    /// Refuses an operator until it is resumed, whichever TLS key it gets meanwhile.
    SuspendOperator(Name),
    /// Ends that.
    ResumeOperator(Name),
    /// Records to which member's machine a client belongs, or with None that it belongs to none.
    SetMachine(ApplicationName, Option<MemberId>),
    /// Adds the named client without a TLS key, or changes its access tokens and JWT bindings.
    HttpLogin(ApplicationName, HttpLoginChange),
}

/// What a new TLS key is for. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Certification {
    /// A new client, which has one partition only.
    AddClient {
        partition: Name,
        /// Its role there.
        role: ClientRole,
        /// The host configuration that it is bound to.
        host_config: Option<Name>,
    },
    /// An existing client, which keeps its settings and the keys that it owns.
    ReplaceClient {
        /// True if its earlier TLS keys stay valid.
        keep_old: bool,
    },
    /// An existing operator, whose earlier key ends.
    ReplaceOperator,
    /// A new operator.
    AddOperator(OperatorRole),
}

impl Certification {
    /// What a new TLS key takes away from the client or the operator with this name.
    pub fn revocation(&self, name: &Name) -> Option<Revocation> {
        match self {
            Self::ReplaceClient { keep_old: false } => Some(Revocation::Credential(name.clone())),
            Self::ReplaceOperator => Some(Revocation::Operator(name.clone())),
            Self::ReplaceClient { keep_old: true } | Self::AddClient { .. } | Self::AddOperator(_) => None,
        }
    }

    /// The command that asks for it, for logs and audit records.
    pub fn label(&self) -> &'static str {
        match self {
            Self::AddClient { .. } | Self::ReplaceClient { .. } => "client add",
            Self::ReplaceOperator | Self::AddOperator(_) => "operator add",
        }
    }
}

impl ManagementChange {
    /// What it can take away, for the state and for its sender, who then asks whether that is final. Only the state
    /// knows whether a lower role or a login by PIN is a change at all.
    pub fn revocation(&self) -> Option<Revocation> {
        use {ManagementChange as C, PartitionChange as P};
        Some(match self {
            C::Partition(name, P::Purge(_)) => Revocation::Purge(name.clone()),
            C::Partition(name, P::Move(_, to)) if to != name => Revocation::Move(name.clone()),
            C::Partition(name, P::Delete) => Revocation::Partition(name.clone()),
            C::Partition(
                name,
                P::Revoke(client)
                | P::Grant(client, ClientRole::User)
                | P::GrantScope(client, ClientRole::User, _)
                | P::GrantScope(client, _, Some(_)),
            ) => Revocation::Role(client.clone(), name.clone()),
            C::SetLogin { client, method: LoginMethod::Pin }
            | C::RevokeOldKeys(client)
            | C::Client(client, ClientChange::Renew(_, None)) => Revocation::Credential(client.clone()),
            C::HttpLogin(_, HttpLoginChange::AddClient(_)) => return None,
            C::HttpLogin(client, _) => Revocation::Credential(client.clone()),
            C::RemoveOperator(name) | C::SuspendOperator(name) | C::SetOperatorScope(name, _) => {
                Revocation::Operator(name.clone())
            }
            C::Certify(name, _, purpose) => return purpose.revocation(name),
            _ => return None,
        })
    }

    /// The name of its kind, for logs and audit records.
    pub fn label(&self) -> &'static str {
        match self {
            Self::CreateHostConfig { .. } => "host-config create",
            Self::PutHostConfig { .. } => "host-config overwrite",
            Self::EditHostConfig { .. } => "host-config change",
            Self::DeleteHostConfig(_) => "host-config delete",
            Self::BindClient { .. } => "client set",
            Self::RemoveOperator(_) => "operator remove",
            Self::SetOperatorScope(..) => "operator set",
            Self::SetApprovalRule(_, Some(_)) => "approval set",
            Self::SetApprovalRule(_, None) => "approval reset",
            Self::SetLogin { .. } => "client set --login",
            Self::SetQuotas { .. } => "client quota set",
            Self::ResetQuotas(_) => "client quota reset",
            Self::ForgetMember(_) => "member forget",
            Self::DeclareMachine(..) => "member remove --machine",
            Self::Partition(_, change) => change.label(),
            Self::Certify(_, _, purpose) => purpose.label(),
            Self::Client(_, change) => change.label(),
            Self::HttpLogin(_, change) => change.label(),
            Self::RevokeOldKeys(_) => "client set --revoke-old-keys",
            Self::ResumeClients(_) => "client resume",
            Self::SuspendOperator(_) => "operator suspend",
            Self::ResumeOperator(_) => "operator resume",
            Self::SetMachine(..) => "client set --machine",
        }
    }
}
