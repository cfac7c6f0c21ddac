//! The column of the request table that says whether a request needs approval in a group with a rule. No match has a
//! wildcard, so a new request does not compile until it is listed.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::{
    ApprovalCall, ClientRequest, CompareAndSet, CreateMethod, Enrollment, KeyCopyRequest, KeyManagement,
    KeyRef, LockRequest, ManagementRequest, Persistence, SlotRequest, ValueCall,
};
use keyraft_core::domain::{
    Attributes, Certification, Fingerprint, GuardedAction, Mechanism, Name, ObjectId, OperatorRole,
    PartitionId, UseKind,
};

/// What has to be approved. For all but the first, the member works out the action.
pub enum Guarded<'a> {
    /// An action, and what approvers need to know beyond it.
    Action(GuardedAction, Option<String>),
    /// The listing of the key in this certificate request.
    Certification(&'a Name, &'a [u8], Certification),
    /// The listing of a client's key.
    Enrollment(&'a Enrollment),
    /// A change of an attribute.
    CompareAndSet(&'a CompareAndSet),
    /// An operator's call that names these token objects.
    Call(PartitionId, Vec<ObjectId>, GuardedCall<'a>),
    /// An operator's call about the value with a name. The member finds its object, if there is one.
    Value(PartitionId, &'a ValueCall, GuardedCall<'a>),
    /// An operator's call that returns the contents of values that are not known yet, which nobody can approve.
    AnyValues(PartitionId),
}

/// What such a call does.
pub enum GuardedCall<'a> {
    /// It deletes an object that is not protected.
    Delete,
    /// It deletes any object.
    ForceDelete,
    /// It sets these attributes.
    Modify(&'a Attributes),
    /// It returns the content of a data object.
    Reveal,
    /// It gives a data object this content.
    Replace(&'a [u8]),
    /// It uses a key on this data.
    Use(&'a UseKind, &'a Mechanism, &'a [u8]),
    /// It wraps the first key with the second.
    Wrap(&'a Mechanism, &'a KeyRef, &'a KeyRef),
    /// It makes a key from or with another one.
    Create(Persistence, &'a CreateMethod),
    /// It uses a key on data that is not known yet, which nobody can approve.
    Stream,
}

impl ClientRequest {
    /// None if it never needs approval.
    pub fn guarded(&self) -> Option<Guarded<'_>> {
        use {
            ApprovalCall as P, GuardedAction as A, KeyCopyRequest as K, LockRequest as L,
            ManagementRequest as M,
        };
        let action = |action| Some(Guarded::Action(action, None));
        match self {
            Self::Operator(call) => guarded_call(call.at.partition, &call.request),
            // Applications do what their roles permit. A program that contains the member can call as an operator.
            Self::Slot(call) => {
                call.who.is_operator().then(|| guarded_call(call.partition(), &call.request))?
            }
            Self::Once(_, request) | Self::Issued(.., request) => request.guarded(),
            Self::CompareAndSet(request) => Some(Guarded::CompareAndSet(request)),
            Self::Invite { life_seconds, serving_role } => action(A::Invite(*life_seconds, *serving_role)),
            Self::RemoveMember(member) => action(A::RemoveMember(*member)),
            Self::SetOption(option) => action(A::of_option(*option)?),
            Self::SetPin { partition, role, keep_old_seconds, .. } => {
                let detail = format!("the old PIN stays valid for {keep_old_seconds} s");
                Some(Guarded::Action(A::SetPin(partition.clone(), *role), Some(detail)))
            }
            Self::AddClient { name, signing_request, host_config } => Some(Guarded::Certification(
                name,
                signing_request,
                Certification::of_default_client(host_config.clone()),
            )),
            Self::Management(request) => match &**request {
                M::Change { change, .. } => action(A::of_change(change)?),
                M::Certify { name, signing_request, purpose, .. } => {
                    Some(Guarded::Certification(name, signing_request, purpose.clone()))
                }
                M::AddOperator { name, signing_request, is_read_only } => {
                    let purpose = Certification::AddOperator(OperatorRole::of_group(*is_read_only));
                    Some(Guarded::Certification(name, signing_request, purpose))
                }
                M::Enroll(_, enrollment) => Some(Guarded::Enrollment(enrollment)),
                M::Settings | M::Operators | M::ReadOnlyOperators | M::OperatorRoles | M::Quotas => None,
                M::Places | M::Partitions | M::ClientDetails | M::ClientRecords { .. } | M::Retired => None,
            },
            Self::KeyCopy(step) => match &**step {
                K::Export { target, objects } => action(A::Copy(objects.clone(), target.group)),
                K::ExportLocked { recipient, objects, .. } => {
                    let detail = (!recipient.target.is_locked).then(|| "that group is not locked".into());
                    Some(Guarded::Action(A::Copy(objects.clone(), recipient.target.group), detail))
                }
                K::Prepare(_) | K::Import { .. } | K::PrepareLocked => None,
                K::ImportLocked { .. } | K::ReceiveLocked(..) => None,
            },
            Self::Lock(request) => match request {
                L::AcceptToken(name) => action(A::AcceptTokens([name.clone()].into())),
                L::Begin(begin) => action(A::AcceptTokens(begin.accept.iter().cloned().collect())),
                L::SetRecoveryKeys(change) => {
                    action(A::SetRecoveryKeys(change.after.iter().map(|key| Fingerprint::of(key)).collect()))
                }
                L::Status | L::Apply(_) | L::Cancel => None,
            },
            Self::Approval(call) => match &**call {
                P::CheckRemoval(member) => action(A::RemoveMember(*member)),
                P::Rules | P::After(_) | P::Approve(..) | P::Cancel(..) | P::Propose(_) => None,
            },
            // These add keys, or are of use only with the recovery key.
            Self::Adopt(..) | Self::KeyAdoption(_) | Self::KeyRestore(_) => None,
            Self::Backup(_) | Self::RecordBackup(_) => None,
            // These take access away, or keep the group running. A cloning domain admits nobody without an invitation.
            Self::RemoveClient(_)
            | Self::RotateSmk { .. }
            | Self::KmipAuthority(_)
            | Self::ChangeDomain(_) => None,
            Self::StepDown { .. } | Self::Recover | Self::RecoverMember(_) | Self::Synchronize => None,
            Self::SetServingRole { .. } | Self::SetPriority { .. } | Self::SetWeight { .. } => None,
            Self::ChangeAddress(_) | Self::SetMemberAddress { .. } | Self::Scrub(_) => None,
            // These only read.
            Self::Audit(_) | Self::AwaitFinality(_) => None,
            Self::Status | Self::StatusAtReadIndex | Self::Standing | Self::Check | Self::HealthReports => {
                None
            }
            Self::Coverage { .. } | Self::CoverageGaps | Self::Clients | Self::Callers | Self::Addresses => {
                None
            }
            Self::Explain { .. } | Self::Topology { .. } | Self::AuditHeads(_) | Self::Activity => None,
            Self::Copies | Self::FixedMember | Self::DependentApplications | Self::Certificates => None,
            Self::OwnList(_) | Self::FailedLookups | Self::ConflictReport | Self::Dependencies => None,
        }
    }
}

fn guarded_call(partition: PartitionId, request: &SlotRequest) -> Option<Guarded<'_>> {
    use {GuardedCall as C, KeyManagement as K, SlotRequest as R};
    // A session object is the caller's own, or comes from a call that was approved.
    let call = |keys: &[&KeyRef], call| {
        let objects =
            keys.iter().filter_map(|key| if let KeyRef::Object(id) = key { Some(*id) } else { None });
        let objects: Vec<_> = objects.collect();
        (!objects.is_empty()).then_some(Guarded::Call(partition, objects, call))
    };
    match request {
        R::Destroy { object, .. } | R::Manage(K::Destroy(_, object)) => {
            call(&[&KeyRef::Object(*object)], C::Delete)
        }
        R::Manage(K::ForceDestroy(_, object)) => call(&[&KeyRef::Object(*object)], C::ForceDelete),
        R::SetAttributes { key, attributes, .. } => call(&[key], C::Modify(attributes)),
        R::Use { key, kind, mechanism, data } => call(&[key], C::Use(kind, mechanism, &data.0)),
        R::Stream { key, .. } => call(&[key], C::Stream),
        R::Wrap { mechanism, wrapping, key } => call(&[key, wrapping], C::Wrap(mechanism, key, wrapping)),
        R::Create { keep, by, .. } => call(&[by.used_key()?], C::Create(*keep, by)),
        R::Values(call) => match &**call {
            ValueCall::Get { .. } => Some(Guarded::Value(partition, call, C::Reveal)),
            ValueCall::Write { data, .. } => Some(Guarded::Value(
                partition,
                call,
                data.as_ref().map_or(C::Delete, |data| C::Replace(&data.0)),
            )),
            ValueCall::List { with_data, .. } => with_data.then_some(Guarded::AnyValues(partition)),
            ValueCall::Changes { .. } => Some(Guarded::AnyValues(partition)),
        },
        // The state machine refuses what these would change. Operators have `pin set` and `key delete`.
        R::SetPin { .. } | R::InitPin { .. } | R::InitToken { .. } => None,
        // The values of keys and data objects are left out of these answers.
        R::Read(_) | R::ReadAhead { .. } | R::ReadValue(_) => None,
        R::Info | R::Login { .. } | R::Renew | R::Find { .. } | R::Random { .. } | R::Reseal { .. } => None,
        R::Partitions | R::Manage(K::Restore(..) | K::ListFingerprints(_)) => None,
        R::Manage(K::ListProtected(_) | K::ListDeleted(_) | K::ListLocks(_)) | R::AwaitMembers => None,
    }
}
