//! Describes each request between members. The table has no wildcard, so a new request does not compile without its
//! feature.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::MemberRequest;
use crate::RequestInfo;
use keyraft_core::domain::Feature::{self, *};

/// A row of the table for a request between members.
#[derive(Debug)]
pub struct MemberRequestInfo {
    /// What a member needs to decode it.
    pub feature: Feature,
    /// True if it is answered between members with different histories, where the same ids name different objects.
    pub works_in_conflict: bool,
}

impl MemberRequest {
    /// The table.
    pub fn info(&self) -> MemberRequestInfo {
        use MemberRequest as R;
        let (feature, works_in_conflict) = match self {
            R::Forward(request) => {
                let RequestInfo { feature, works_in_conflict, .. } = request.info();
                return MemberRequestInfo { feature, works_in_conflict };
            }
            R::Raft { .. } | R::ServiceState | R::Roster | R::AuditHead(_) | R::HealthReport => (Base, true),
            R::Activity | R::Operations { .. } | R::Callers => (Base, true),
            R::Report(_) | R::ReadIndex | R::Announce(_) | R::RejoinWithNewToken(_) | R::Failures => {
                (Base, false)
            }
            R::Compare(_) | R::SelectedAsPrimary(_) | R::Lease { .. } | R::ResolveLocalChanges => {
                (Base, false)
            }
            R::Relay(_) | R::Delegate(_) | R::Sources(_) | R::AddressLeases(_) | R::Rotation(_) => {
                (Base, false)
            }
            R::CommitJoin(_, None) => (Base, false),
            R::CommitJoin(_, Some(_)) | R::Ceremony(_) => (Base, false),
            R::DependentApplications => (Base, true),
            R::Certificates => (Base, true),
            R::FailedLookups => (Base, true),
            R::Conflict(_) => (Base, true),
            R::ScrubStatus => (Base, true),
            R::Envelope(_) => (Base, false),
            R::StoreApplied(_) => (Finality, false),
            R::CountUses(_) => (KeyUses, false),
        };
        MemberRequestInfo { feature, works_in_conflict }
    }
}
