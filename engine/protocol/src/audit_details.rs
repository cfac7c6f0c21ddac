//! The parameters of requests as named fields, for audit records and for people. Their names and values are documented in
//! docs/reference/audit-records.md, and rules in other systems depend on them. They are selected one by one, because
//! requests contain secrets.

use crate::{
    ApprovalCall, ClientRequest, DomainChange, Enrollment, EnrollmentPurpose, KeyAdoptionRequest,
    KeyCopyRequest, KeyRestoreRequest, KmipAuthorityRequest, LockRequest, ManagementRequest,
};
use keyraft_core::domain::option_table::OPTIONS;
use keyraft_core::domain::{
    AddressChange, Certification, ClientChange, Fingerprint, GroupOption, HostConfig, HostConfigEdit,
    HostSettingsUpdate, ManagementChange, NewClient, OperatorRole, OperatorScope, Options, PartitionChange,
    Resource, RuleScope, UNLIMITED, WithoutQuorum,
};
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::time::Duration;

/// Names with their values. The text is `name value, name value`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditDetails(pub Vec<(&'static str, String)>);

impl Display for AuditDetails {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(|(name, value)| format!("{name} {value}"))).join(", "))
    }
}

impl ClientRequest {
    /// Its parameters, without the partition and the objects that it concerns. Empty for a call to a slot.
    pub fn audit_details(&self) -> AuditDetails {
        let new = AuditDetails::default();
        match self {
            Self::Invite { life_seconds, serving_role } => {
                new.with("life_seconds", life_seconds).with("role", serving_role)
            }
            Self::RemoveMember(member) | Self::RecoverMember(member) => new.with("member", member),
            Self::SetServingRole { member, serving_role } => {
                new.with("member", member).with("role", serving_role)
            }
            Self::SetPriority { member, priority } => new.with("member", member).with("priority", priority),
            Self::SetWeight { member, weight } => new.with("member", member).with("weight", weight),
            Self::SetMemberAddress { member, address } => new.with("member", member).with("address", address),
            Self::StepDown { to } => new.with_some("member", *to),
            Self::SetOption(option) => new.option(*option),
            Self::SetPin { role, keep_old_seconds, .. } => {
                new.with("role", role).with("keep_old_seconds", keep_old_seconds)
            }
            Self::AddClient { name, host_config, .. } => {
                new.with("client", name).with_some("host_config", host_config.as_ref())
            }
            Self::Issued(.., request) => request.audit_details(),
            Self::RemoveClient(name) => new.with("client", name),
            Self::ChangeAddress(change) => new.address(change),
            Self::RotateSmk { after } => new.with("generation", after),
            Self::Adopt(adoption, _) => new.with("source_objects", adoption.content.object),
            Self::KeyAdoption(KeyAdoptionRequest::Adopt(object, _)) => new.with("handle", object.handle),
            Self::ChangeDomain(DomainChange::Add { name, .. } | DomainChange::Remove(name)) => {
                new.with("domain", name)
            }
            Self::RecordBackup(point) => {
                new.with("backup_index", point.index.0).with("backup_time_ms", point.created.0)
            }
            Self::KmipAuthority(KmipAuthorityRequest::Activate(key)) => new.with("tls_key", key),
            Self::Approval(call) => new.approval(call),
            Self::KeyRestore(step) => new.restore(step),
            Self::KeyCopy(step) => new.copy(step),
            Self::Lock(request) => new.ceremony(request),
            Self::Management(request) => new.management(request),
            _ => new,
        }
    }
}

impl AuditDetails {
    /// Adds a field.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl Display) -> Self {
        self.0.push((name, value.to_string()));
        self
    }

    /// Adds a field whose values are separated by spaces, unless there is none.
    #[must_use]
    pub fn with_some(self, name: &'static str, values: impl IntoIterator<Item: Display>) -> Self {
        let values = Vec::from_iter(values.into_iter().map(|value| value.to_string()));
        if values.is_empty() { self } else { self.with(name, values.join(" ")) }
    }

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
            C::Client(client, change) => new.with("client", client).client(change),
        }
    }

    fn approval(self, call: &ApprovalCall) -> Self {
        match call {
            ApprovalCall::Approve(id, approval) => {
                self.with("approval", id).with("tls_key", Fingerprint::of(&approval.public_key))
            }
            ApprovalCall::Cancel(id, _) => self.with("approval", id),
            _ => self,
        }
    }

    fn option(self, option: GroupOption) -> Self {
        let mut options = Options::default();
        options.set(option);
        let value = OPTIONS.iter().find(|row| row.name == option.name()).map(|row| (row.value)(&options));
        self.with("option", option.name()).with_some("value", value)
    }

    fn address(self, change: &AddressChange) -> Self {
        match change {
            AddressChange::Remove(ip) => self.with("change", "remove").with("address", ip),
            AddressChange::Add(address) => self
                .with("change", "add")
                .with("address", address)
                .with("interface", &address.interface)
                .with_some("members", &address.order)
                .with("preempt", address.preempt)
                .with(
                    "without_quorum",
                    if address.without_quorum == WithoutQuorum::Take { "take" } else { "release" },
                ),
        }
    }

    fn restore(self, step: &KeyRestoreRequest) -> Self {
        let KeyRestoreRequest::Create { source: Some(source), .. } = step else { return self };
        self.with_some("source_objects", &source.objects)
            .with("backup_index", source.backup.index.0)
            .with("backup_time_ms", source.backup.created.0)
    }

    fn copy(self, step: &KeyCopyRequest) -> Self {
        match step {
            KeyCopyRequest::Export { target, .. } => {
                self.with("copy", target.change.request).with("to_group", target.group)
            }
            KeyCopyRequest::Import { target, protected, .. } => {
                self.with("copy", target.change.request).with("protected", protected)
            }
            KeyCopyRequest::PrepareLocked => self.with("purpose", "copy"),
            KeyCopyRequest::ExportLocked { recipient, partition, protected, .. } => self
                .with("copy", recipient.target.id)
                .with("to_group", recipient.target.group)
                .with("to_partition", partition)
                .with("protected", protected),
            KeyCopyRequest::ImportLocked { answer, .. } => self
                .with("copy", answer.summary.target.id)
                .with("from_group", answer.summary.source)
                .with("protected", answer.summary.protected),
            _ => self,
        }
    }

    fn ceremony(self, request: &LockRequest) -> Self {
        match request {
            LockRequest::Begin(begin) => self
                .with("purpose", begin.purpose)
                .with_some("without", &begin.without)
                .with_some("accept", &begin.accept),
            LockRequest::Apply(answer) => {
                self.with("ceremony", answer.request.id).with("purpose", answer.request.purpose)
            }
            LockRequest::SetRecoveryKeys(new) => {
                self.with_some("recovery_keys", new.after.iter().map(|key| Fingerprint::of(key)))
            }
            LockRequest::AcceptToken(name) => self.with("accept", name),
            _ => self,
        }
    }

    fn management(self, request: &ManagementRequest) -> Self {
        match request {
            ManagementRequest::Change { change, .. } => Self::of_change(change),
            ManagementRequest::AddOperator { name, is_read_only, .. } => {
                self.certification(name, &Certification::AddOperator(OperatorRole::of_group(*is_read_only)))
            }
            ManagementRequest::Certify { name, purpose, .. } => self.certification(name, purpose),
            ManagementRequest::Enroll(_, Enrollment { name, purpose, .. }) => match purpose {
                EnrollmentPurpose::Add(new) => self.with("client", name).new_client(new),
                EnrollmentPurpose::Renew { overlap_seconds } => {
                    self.with("client", name).with("keep_old_seconds", overlap_seconds)
                }
            },
            _ => self,
        }
    }

    fn certification(self, name: impl Display, purpose: &Certification) -> Self {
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

    fn new_client(self, NewClient { partition, role, host_config, login, keys }: &NewClient) -> Self {
        self.with_some("to_partition", partition)
            .with("own_partition", partition.is_none())
            .with("role", role)
            .with_some("host_config", host_config)
            .with("login", login)
            .with("keys", keys)
    }

    fn partition(self, change: &PartitionChange) -> Self {
        use PartitionChange as P;
        match change {
            P::Create(settings) | P::Set(settings) => {
                self.with_some("keep_deleted_seconds", settings.keep_deleted_seconds).quotas(&settings.quotas)
            }
            P::Grant(client, role) => self.with("principal", client).with("role", role),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_option_is_shown_as_an_operator_sets_it() {
        for row in OPTIONS {
            let value = (row.value)(&Options::default()).to_string();
            let request = ClientRequest::SetOption((row.parse)(&value).expect(row.name));
            assert_eq!(
                request.info().audit,
                Some(("option set", format!("option {}, value {value}", row.name)))
            );
        }
    }
}
