//! What an operator may send that is limited to partitions or to backups. Whatever is not listed here is refused, so a
//! new request is closed to them until somebody opens it.

use keyraft_core::domain::HttpLoginChange;
use keyraft_core::domain::{
    Certification, ClientChange, ManagementChange, Name, ObjectId, PartitionChange, PartitionId, Principal,
};
use keyraft_protocol::{
    ApprovalCall, AuditRequest, BackupRequest, ClientRequest as R, EnrollmentPurpose, KmipAuthorityRequest,
    LockRequest, ManagementRequest as M, ObjectQuery, OwnListRequest, SlotRequest, TokenRequest,
};
use keyraft_state::{OperatorLimit, State};
use std::collections::BTreeSet;

/// True for a binding whose keys members would fetch from an address that no binding has yet.
pub(crate) fn names_new_address(state: &State, request: &R) -> bool {
    let R::Management(request) = request else { return false };
    match &**request {
        M::Change { change: ManagementChange::HttpLogin(_, HttpLoginChange::Bind(_, binding)), .. } => {
            !state.has_key_address(&binding.keys)
        }
        _ => false,
    }
}

pub(crate) fn permits(state: &State, operator: &Name, limit: &OperatorLimit, request: &R) -> bool {
    let is_basic = match request {
        R::Status | R::StatusAtReadIndex | R::Standing | R::Topology { .. } | R::FixedMember | R::Copies => {
            true
        }
        R::Lock(LockRequest::Status) | R::Backup(BackupRequest::Status) | R::AwaitFinality(_) => true,
        R::Management(request) => matches!(**request, M::Settings),
        R::Operator(call) => matches!(
            (&call.request, limit),
            (SlotRequest::Info, _) | (SlotRequest::Partitions, OperatorLimit::Partitions(_))
        ),
        _ => false,
    };
    is_basic
        || match limit {
            OperatorLimit::Backups => matches!(request, R::Backup(_) | R::RecordBackup(_)),
            OperatorLimit::Partitions(own) => Own { state, operator, partitions: own }.permits(request),
        }
}

struct Own<'a> {
    state: &'a State,
    operator: &'a Name,
    partitions: &'a BTreeSet<PartitionId>,
}

impl Own<'_> {
    fn permits(&self, request: &R) -> bool {
        match request {
            R::Operator(call) => self.partitions.contains(&call.at.partition),
            R::OwnList(OwnListRequest::Objects { partition, .. })
            | R::Audit(AuditRequest::RecordedUses(partition, _)) => self.partitions.contains(partition),
            R::Audit(AuditRequest::Search(search)) => self.partitions.contains(&search.partition),
            R::CompareAndSet(request) => self.has_object(request.object),
            R::SetPin { partition, .. }
            | R::FindObjects(ObjectQuery::Named { partition: Some(partition), .. }) => {
                self.has_partition(partition)
            }
            R::AddClient { .. } => self.partitions.contains(&PartitionId::DEFAULT),
            R::RemoveClient(name) => self.has_client(name),
            R::Management(request) => match &**request {
                M::Change { change, .. } => self.permits_change(change),
                M::Certify { name, purpose, .. } => match purpose {
                    Certification::AddClient { partition, .. } => self.has_partition(partition),
                    Certification::ReplaceClient { .. } => self.has_client(name),
                    Certification::ReplaceOperator => name == self.operator,
                    Certification::AddOperator(_) => false,
                },
                M::Enroll(_, enrollment) => match &enrollment.purpose {
                    EnrollmentPurpose::Add(new) => {
                        new.partition.as_ref().is_some_and(|name| self.has_partition(name))
                    }
                    EnrollmentPurpose::Renew { .. } => self.has_client(&enrollment.name),
                },
                other => {
                    matches!(other, M::Partitions | M::ClientDetails | M::ClientRecords { .. } | M::Quotas)
                }
            },
            R::Tokens(request) => match &**request {
                TokenRequest::Issue { client, .. } | TokenRequest::List { client: Some(client), .. } => {
                    self.has_client(client)
                }
                other => matches!(other, TokenRequest::Bindings { .. }),
            },
            R::Approval(call) => !matches!(**call, ApprovalCall::CheckRemoval(_)),
            R::Clients | R::OwnList(OwnListRequest::Clients) | R::Certificates => true,
            R::KmipAuthority(KmipAuthorityRequest::Show) => true,
            _ => false,
        }
    }

    fn permits_change(&self, change: &ManagementChange) -> bool {
        use {ManagementChange as C, PartitionChange as P};
        match change {
            C::Partition(name, change) if self.has_partition(name) => match change {
                P::Move(_, to) => self.has_partition(to),
                // Quotas protect the other partitions.
                P::Set(settings) => settings.quotas.is_empty(),
                P::Create(_) | P::Delete => false,
                // The team of another partition could then no longer manage its own client.
                P::Grant(client, _) | P::GrantScope(client, ..) => {
                    client.application().is_none_or(|client| self.has_client(&client))
                }
                P::Revoke(_) | P::Protect(_) | P::Unprotect(_) | P::Purge(_) => true,
                P::RefuseUnlocked(_) | P::RecordUses(..) => true,
            },
            C::HttpLogin(_, HttpLoginChange::AddClient(new)) => {
                new.partition.as_ref().is_some_and(|name| self.has_partition(name))
            }
            // With an address of its choice, the operator could make members probe their network.
            C::HttpLogin(client, HttpLoginChange::Bind(_, binding)) => {
                self.has_client(client) && self.state.has_key_address(&binding.keys)
            }
            C::HttpLogin(client, _) => self.has_client(client),
            C::ResumeClients(Some(client)) => client.application().is_some_and(|name| self.has_client(&name)),
            C::BindClient { client, .. }
            | C::SetLogin { client, .. }
            | C::RevokeOldKeys(client)
            | C::Client(client, ClientChange::SetKeys(_)) => self.has_client(client),
            _ => false,
        }
    }

    fn has_partition(&self, name: &Name) -> bool {
        self.state.partitions().named(name).is_ok_and(|(id, _)| self.partitions.contains(&id))
    }

    fn has_object(&self, object: ObjectId) -> bool {
        self.partitions.iter().any(|partition| self.state.stored_in(*partition, object).is_some())
    }

    /// With a new key for a client that also has another partition, the operator would get into that one.
    fn has_client(&self, name: &Name) -> bool {
        let grants = self.state.partitions().grants().of(&Principal::of_application(name));
        !grants.is_empty() && grants.iter().all(|(partition, _)| self.partitions.contains(partition))
    }
}
