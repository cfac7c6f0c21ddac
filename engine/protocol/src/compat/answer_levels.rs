//! The feature that a peer needs to decode an answer. The matches have no wildcard, so a new answer does not compile
//! until it is listed.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::{
    Answer, ApprovalAnswer, BackupAnswer, JoinAnswer, KeyCopyAnswer, LockAnswer, MemberAnswer, Response,
    SlotAnswer,
};
use keyraft_core::domain::Feature::{self, *};

pub(super) fn of_response(response: &Response) -> Feature {
    match response {
        Response::Client(answer) => of_client(answer),
        Response::Member(answer) => of_member(answer),
        Response::Join(answer) => of_join(answer),
        Response::Failed(_) => Base,
    }
}

fn of_client(answer: &Answer) -> Feature {
    use {Answer as A, BackupAnswer as B, KeyCopyAnswer as K};
    match answer {
        A::Slot(reply) | A::Operator { reply, .. } => of_slot(&reply.answer),
        A::Done | A::Status(_) | A::Coverage { .. } | A::Invitation(_) | A::Findings(_) | A::Clients(_) => {
            Base
        }
        A::Certified { .. } | A::Synchronized { .. } | A::HealthReports(_) | A::Operations { .. } => Base,
        A::ComparedAndSet(_) | A::Topology(_) | A::Settings(_) | A::Operators(_) | A::Callers(_) => Base,
        A::Addresses(_) | A::KeyAdoption(_) | A::Quotas(_) | A::AuditHeads(_) | A::Activity(_) => Base,
        A::CoverageGaps(_) | A::Backup(B::Begun(..) | B::Page(_)) => Base,
        A::Backup(B::Keys(_)) => RecoveryKeys,
        A::Backup(B::Prepared(target)) if target.recovery.feature() == RecoveryKeys => RecoveryKeys,
        A::Backup(B::LockedSmk(Some(smk))) => smk.feature(),
        A::Lock(LockAnswer::Begun(request))
            if request.recovery.feature() == RecoveryKeys
                || request.smks.iter().any(|smk| smk.feature() == RecoveryKeys) =>
        {
            RecoveryKeys
        }
        A::Backup(B::Opened(_) | B::LeftOut(_) | B::Status(_) | B::Prepared(_) | B::Restored(_)) => {
            BackupRecords
        }
        A::Backup(B::LockedSmk(_)) | A::Lock(_) => LockedGroups,
        A::Backup(B::Found(_)) => Fingerprints,
        A::KeyCopy(answer) => match **answer {
            K::Prepared(_) | K::Exported(_) | K::Imported(_) => Base,
            K::ExportedLocked(ref request) if request.recovery.feature() == RecoveryKeys => RecoveryKeys,
            K::PreparedLocked(_) | K::ExportedLocked(_) | K::Received(_) => LockedGroups,
        },
        A::Approval(ApprovalAnswer::Request(Some(row))) => row.status.request.feature(),
        A::Approval(_) => Approvals,
        A::OperatorRoles(_) => OperatorRoles,
        A::Places(_) => Places,
        A::Copies { .. } => MemberProcesses,
        A::DependentApplications(_) => Dependencies,
        A::Partitions(_) => Partitions,
        A::ClientDetails(_) => ClientRecords,
        A::Retired(_) => Retirements,
        A::ClientRecords(_) => ClientOrigins,
        A::Certificates(_) | A::KmipAuthorities(_) => KmipAuthority,
        A::OwnList(_) | A::FailedLookups(_) | A::Standing(_) => MemberReports,
        A::ConflictReport(_) => Histories,
        A::Audit(_) => Auditing,
        A::Scrub(_) => Scrubs,
        A::Dependencies(_) => NumberedFields,
    }
}

fn of_slot(answer: &SlotAnswer) -> Feature {
    use SlotAnswer as A;
    match answer {
        A::Done | A::Info(_) | A::Ticket(_) | A::Found { .. } | A::Record(_) | A::Records(_) => Base,
        A::Created(_) | A::Output(_) | A::SendSealed(_) | A::Resealed(_) => Base,
        A::Partitions(_) | A::Deleted { .. } => Partitions,
        A::Stream(_) => Streams,
        A::Locks(_) => LockedGroups,
        A::Fingerprints(_) => Fingerprints,
        A::Values(_) => Values,
    }
}

fn of_member(answer: &MemberAnswer) -> Feature {
    use MemberAnswer as A;
    match answer {
        A::Forwarded(answer) => of_client(answer),
        A::RejoinWithNewToken(answer) => of_join(answer),
        A::Raft(_) | A::Acknowledged | A::ReadIndex(_) | A::Failures(_) | A::ServiceState(_) => Base,
        A::Compared(_) | A::Ranked(_) | A::LocalChangesResolved(_) | A::HealthReport(_) | A::Roster(_) => {
            Base
        }
        A::Operations(_) | A::SourcesStored { .. } | A::Callers(_) | A::AddressLeases(_) => Base,
        A::Rotation(_) | A::JoinCommitted(_) | A::AuditHead(_) | A::Activity(_) => Base,
        A::Process(_) => MemberProcesses,
        A::DependentApplications(_) => Dependencies,
        A::Certificates(_) => KmipAuthority,
        A::Ceremony(_) => LockedGroups,
        A::FailedLookups(_) => MemberReports,
        A::Conflict(_) => Histories,
        A::ScrubStatus(_) | A::Envelope(_) => Scrubs,
    }
}

fn of_join(answer: &JoinAnswer) -> Feature {
    match answer {
        JoinAnswer::Challenge { is_locked: false, .. } | JoinAnswer::Admitted { notice: None, .. } => Base,
        JoinAnswer::Admitted { notice: Some(_), .. } => Places,
        JoinAnswer::Challenge { is_locked: true, .. } => LockedGroups,
        JoinAnswer::Greeted(_) | JoinAnswer::WithSecret(_) => Formation,
    }
}
