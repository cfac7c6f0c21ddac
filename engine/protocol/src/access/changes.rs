//! What is declared about a [`ManagementChange`]. One request carries all of them, and the state machine applies
//! them, so their label, feature, approval and revocation are defined with the type. This file adds what their audit
//! records say.

use crate::declaration::modification;
use crate::{AuditDetails, RequestInfo};
use keyraft_core::domain::{Accessor, HttpLoginChange};
use keyraft_core::domain::{
    Certification, ClientChange, GrantScope, GuardedAction, HostConfig, HostConfigEdit, HostSettingsUpdate,
    ManagementChange, NewClient, OperatorRole, OperatorScope, PartitionChange, Resource, RuleScope,
    UNLIMITED,
};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

/// What is declared about the request that makes a change.
pub(super) fn info_of_change(change: &ManagementChange) -> RequestInfo<'static> {
    let info = modification(change.feature())
        .revoking(change.revocation().is_some())
        .guarded_by(GuardedAction::of_change(change))
        .with_all(AuditDetails::of_change(change))
        .audited_by_fields(change.label());
    match change {
        ManagementChange::Partition(_, of_partition) => {
            info.audited(change.label(), of_partition.detail()).shown_as(of_partition.label())
        }
        ManagementChange::PutHostConfig { .. } => info.shown_as("settings push"),
        ManagementChange::EditHostConfig { edit, .. } => info.shown_as(command_of(edit)),
        ManagementChange::Certify(.., purpose) => info.issuing_client_key(is_for_client(purpose)),
        ManagementChange::HttpLogin(_, HttpLoginChange::AddClient(_) | HttpLoginChange::Bind(..))
        | ManagementChange::Client(_, ClientChange::Add(..) | ClientChange::Renew(..)) => {
            info.issuing_client_key(true)
        }
        _ => info,
    }
}

pub(super) fn is_for_client(purpose: &Certification) -> bool {
    matches!(purpose, Certification::AddClient { .. } | Certification::ReplaceClient { .. })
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

impl AuditDetails {
    /// The parameters of an operator's change.
    pub fn of_change(change: &ManagementChange) -> Self {
        use ManagementChange as C;
        let new = Self::default();
        match change {
            C::CreateHostConfig { name, config } | C::PutHostConfig { name, config } => {
                new.with("host_config", name).host_config(config)
            }
            C::EditHostConfig { name, edit } => new.with("host_config", name).host_config_edit(edit),
            C::DeleteHostConfig(name) => new.with("host_config", name),
            C::BindClient { client, host_config } => {
                new.with("client", client).with_some("host_config", host_config)
            }
            C::RemoveOperator(name) | C::SuspendOperator(name) | C::ResumeOperator(name) => {
                new.with("operator", name)
            }
            C::SetLogin { client, method } => new.with("client", client).with("login", method),
            C::SetQuotas { client, quotas } => new.with_some("principal", client).quotas(quotas),
            C::ResetQuotas(client) => new.with_some("principal", client),
            C::ForgetMember(member) => new.with("member", member),
            C::DeclareMachine(member, machine) => new.with("member", member).with("machine", machine),
            C::Partition(_, change) => new.partition(change),
            C::Certify(name, key, purpose) => new.certification(name, purpose).with("tls_key", key),
            C::SetOperatorScope(name, OperatorScope::Group) => new.with("operator", name),
            C::SetOperatorScope(name, OperatorScope::Partitions(own)) => {
                new.with("operator", name).with_some("partitions", own)
            }
            C::SetApprovalRule(scope, rule) => new
                .with_some(
                    "partitions",
                    if let RuleScope::Partition(name) = scope { Some(name) } else { None },
                )
                .with_some("required", rule.iter().map(|rule| rule.required))
                .with_some("operators", rule.iter().flat_map(|rule| &rule.operators))
                .with_some("life_seconds", rule.iter().map(|rule| rule.life_seconds)),
            C::SetMachine(client, member) => new.with("client", client).with_some("member", *member),
            C::RevokeOldKeys(client) => new.with("client", client),
            C::ResumeClients(client) => new.with_some("principal", client),
            C::HttpLogin(client, change) => new.with("client", client).http_login(change),
            C::Client(client, change) => new.with("client", client).client(change),
        }
    }

    pub(super) fn certification(self, name: impl Display, purpose: &Certification) -> Self {
        match purpose {
            Certification::AddClient { partition, role, host_config } => self
                .with("client", name)
                .with("to_partition", partition)
                .with("role", role)
                .with_some("host_config", host_config),
            Certification::ReplaceClient { keep_old } => {
                self.with("client", name).with("replace", true).with("keep_old", keep_old)
            }
            Certification::AddOperator(role) => {
                let word = match role {
                    OperatorRole::Full(_) => "full",
                    OperatorRole::ReadOnly(_) => "read-only",
                    OperatorRole::BackupOnly => "backup-only",
                };
                self.with("operator", name)
                    .with("role", word)
                    .with_some("partitions", role.partitions().into_iter().flatten())
            }
            Certification::ReplaceOperator => self.with("operator", name).with("replace", true),
        }
    }

    fn client(self, change: &ClientChange) -> Self {
        match change {
            ClientChange::Add(certificate, new) => self.with("tls_key", certificate.tls).new_client(new),
            ClientChange::Renew(certificate, end) => {
                self.with("tls_key", certificate.tls).with("keep_old", end.is_some())
            }
            ClientChange::Connected(certificate) => self.with("tls_key", certificate.tls),
            ClientChange::SetKeys(keys) => self.with("keys", keys),
        }
    }

    fn http_login(self, change: &HttpLoginChange) -> Self {
        match change {
            HttpLoginChange::AddClient(new) => self.new_client(new),
            HttpLoginChange::RevokeTokens(one) => {
                self.with("accessor", one.as_ref().map_or("all".into(), Accessor::to_string))
            }
            HttpLoginChange::Bind(role, binding) => self
                .with("jwt_role", role)
                .with("issuer", &binding.issuer)
                .with("audience", &binding.audience)
                .with("subject", &binding.subject)
                .with_some("claims", binding.claims.iter().map(|(name, value)| format!("{name}={value}")))
                .with("issuer_keys", &binding.keys)
                .with("ttl_seconds", binding.life.seconds)
                .with("max_ttl_seconds", binding.life.max_seconds),
            HttpLoginChange::Unbind(role) => self.with("jwt_role", role),
        }
    }

    pub(super) fn new_client(
        self,
        NewClient { partition, role, host_config, login, keys, scope }: &NewClient,
    ) -> Self {
        self.with_some("to_partition", partition)
            .with("own_partition", partition.is_none())
            .with("role", role)
            .with_some("host_config", host_config)
            .with("login", login)
            .with("keys", keys)
            .with_some("allow", scope)
    }

    fn partition(self, change: &PartitionChange) -> Self {
        use PartitionChange as P;
        match change {
            P::Create(settings) | P::Set(settings) => {
                self.with_some("keep_deleted_seconds", settings.keep_deleted_seconds).quotas(&settings.quotas)
            }
            P::Grant(client, role) => self.with("principal", client).with("role", role),
            P::GrantScope(client, role, scope) => {
                let allow = scope.as_ref().map_or(GrantScope::ALL.into(), GrantScope::to_string);
                self.with("principal", client).with("role", role).with("allow", allow)
            }
            P::Revoke(client) => self.with("principal", client),
            P::Move(_, to) => self.with("to_partition", to),
            P::RefuseUnlocked(refuses) => {
                self.with("unlocked_keys", if *refuses { "refuse" } else { "allow" })
            }
            P::RecordUses(_, is_on) => self.with("audit_uses", is_on),
            P::Delete | P::Protect(_) | P::Unprotect(_) | P::Purge(_) => self,
        }
    }

    fn quotas(self, quotas: &BTreeMap<Resource, u64>) -> Self {
        quotas.iter().fold(self, |details, (resource, quota)| {
            let name = match resource {
                Resource::Objects => "quota_objects",
                Resource::Bytes => "quota_bytes",
                Resource::Connections => "quota_connections",
                Resource::Calls => "quota_calls",
            };
            if *quota == UNLIMITED { details.with(name, "unlimited") } else { details.with(name, quota) }
        })
    }

    fn host_config(self, HostConfig { settings, servers, clusters }: &HostConfig) -> Self {
        let of_clusters =
            clusters.iter().flat_map(|it| it.servers.iter().map(|server| format!("{}/{server}", it.name)));
        self.with_some("servers", servers.iter().map(ToString::to_string).chain(of_clusters))
            .with_some("clusters", clusters.iter().map(|cluster| &cluster.name))
            .host_settings(&HostSettingsUpdate {
                description: Some(settings.description.clone()).filter(|text| !text.is_empty()),
                failover_threshold: Some(settings.failover_threshold),
                enable_failover: Some(settings.enable_failover),
                request_timeout: Some(settings.request_timeout),
                deadline: Some(settings.deadline),
                failback_delay: Some(settings.failback_delay),
                connections_max: Some(settings.connections.max),
                connections_min: Some(settings.connections.min),
                connections_step: Some(settings.connections.step),
            })
    }

    fn host_settings(self, update: &HostSettingsUpdate) -> Self {
        let millis = |time: Option<Duration>| time.map(|time| time.as_millis());
        self.with_some("failover_threshold", update.failover_threshold)
            .with_some("enable_failover", update.enable_failover)
            .with_some("request_timeout_ms", millis(update.request_timeout))
            .with_some("call_deadline_ms", millis(update.deadline))
            .with_some("failback_delay_ms", millis(update.failback_delay))
            .with_some("connections_max", update.connections_max)
            .with_some("connections_min", update.connections_min)
            .with_some("connections_step", update.connections_step)
            .with_some("description", &update.description)
    }

    fn host_config_edit(self, edit: &HostConfigEdit) -> Self {
        use HostConfigEdit as E;
        let change = |verb: &str| self.with("change", verb);
        match edit {
            E::Set(update) => change("set").host_settings(update),
            E::AddCluster(name) => change("add-cluster").with("clusters", name),
            E::MoveCluster { cluster, position } => {
                change("move-cluster").with("clusters", cluster).with("position", position)
            }
            E::RemoveCluster(name) => change("remove-cluster").with("clusters", name),
            E::AddServer { cluster, server } => {
                change("add-server").with_some("clusters", cluster).with("servers", server)
            }
            E::RemoveServer { cluster, server } => {
                change("remove-server").with_some("clusters", cluster).with("servers", server)
            }
            E::RemoveClusters => change("clear-clusters"),
            E::RemoveServers => change("clear-servers"),
        }
    }
}
