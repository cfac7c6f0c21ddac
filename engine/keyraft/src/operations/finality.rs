//! Tells an operator whether a revocation is final.

use super::request;
use keyraft_client::domain::{IsolatedService, LogIndex};
use keyraft_client::objects::SendRequest;
use keyraft_client::protocol::{ApiError, FailureKind, GroupStatus, MemberStatus, typed};

/// Succeeds if the revocations after this entry are final. Otherwise the error [says so](ApiError::is_not_final).
pub async fn confirm(group: &impl SendRequest, after: LogIndex) -> Result<(), ApiError> {
    let Err(failure) = request(group, typed::await_finality(after)).await else { return Ok(()) };
    if failure.is_not_final() {
        return Err(failure);
    }
    // The operator has ended its own access, and a quorum confirms an operator before each change or use of a key.
    if failure.kind == FailureKind::Forbidden {
        return Ok(());
    }
    let text = format!("the change was made, but is not known to be final: {failure}");
    let unknown = ApiError::new(FailureKind::Deadline, text);
    let Ok(status) = request(group, typed::status()).await else { return Err(unknown) };
    match judge_by_status(&status) {
        Ok(()) if failure.kind != FailureKind::Unsupported => {
            check_none(status.members.iter().filter(|row| row.member != status.answered_by)).and(Err(unknown))
        }
        verdict => verdict,
    }
}

/// For a group that cannot be asked. A member that is not in sync may lack the change, unless it needs a lease.
pub(super) fn judge_by_status(status: &GroupStatus) -> Result<(), ApiError> {
    let serves_alone = status.options.isolated_service == IsolatedService::Serve;
    check_none(status.members.iter().filter(|row| serves_alone && !row.in_sync))
}

fn check_none<'a>(lacking: impl Iterator<Item = &'a MemberStatus>) -> Result<(), ApiError> {
    let lacking = Vec::from_iter(lacking.map(|row| (row.member, row.name.clone())));
    if lacking.is_empty() { Ok(()) } else { Err(ApiError::not_final("the change was made, but it", lacking)) }
}
