//! Tells an operator whether a revocation is final.

use crate::calls::Requests;
use keyraft_client::domain::{IsolatedService, LogIndex, MemberId};
use keyraft_client::protocol::{ApiError, FailureKind, GroupStatus, MemberHealth, typed};

#[doc(hidden)]
impl Requests<'_> {
    /// Succeeds if all that its call has taken away since this was last asked is final.
    pub async fn confirm_final(self) -> Result<(), ApiError> {
        let Some(after) = self.member.take_revoked_after() else { return Ok(()) };
        match self.confirm_after(after).await {
            // The operator has ended its own access, and a quorum confirms an operator before each change or use of a key.
            Err(failure) if failure.kind == FailureKind::Forbidden && self.member.is_remote() => Ok(()),
            verdict => verdict,
        }
    }

    /// Succeeds if the revocations after this entry are final. Otherwise the error [says so](ApiError::is_not_final).
    pub async fn confirm_after(self, after: LogIndex) -> Result<(), ApiError> {
        let Err(failure) = self.request(typed::await_finality(after)).await else { return Ok(()) };
        if failure.is_not_final() || failure.kind == FailureKind::Forbidden {
            return Err(failure);
        }
        let text = format!("the change was made, but is not known to be final: {failure}");
        let unknown = ApiError::new(FailureKind::Deadline, text);
        let Ok(status) = self.status().await else { return Err(unknown) };
        let Ok(reports) = self.request(typed::health_reports()).await else { return Err(unknown) };
        match check_none(lacking_by_status(&status, &reports)) {
            Ok(()) if failure.kind != FailureKind::Unsupported => {
                let others = status.members.iter().filter(|row| row.member != status.answered_by);
                check_none(others.map(|row| (row.member, row.name.clone())).collect()).and(Err(unknown))
            }
            verdict => verdict,
        }
    }
}

/// For a group that cannot be asked. A member that is silent or not in sync may lack the change, unless it needs a lease.
pub(crate) fn lacking_by_status(status: &GroupStatus, reports: &[MemberHealth]) -> Vec<(MemberId, String)> {
    let serves_alone = status.options.isolated_service == IsolatedService::Serve;
    let is_silent = |member| reports.iter().any(|row| row.member == member && row.report.is_none());
    let away = status.members.iter().filter(|row| serves_alone && (!row.in_sync || is_silent(row.member)));
    let removed = status.absent_machines.iter().filter(|it| it.is_removed && !it.lacks.is_empty());
    away.map(|row| (row.member, row.name.clone()))
        .chain(removed.map(|it| (it.member, it.name.clone())))
        .collect()
}

pub(crate) fn check_none(lacking: Vec<(MemberId, String)>) -> Result<(), ApiError> {
    if lacking.is_empty() { Ok(()) } else { Err(ApiError::not_final("the change was made, but it", lacking)) }
}
