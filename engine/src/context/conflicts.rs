//! What a member refuses while a history conflicts with the group's.

use super::Context;
use keyraft_core::domain::{MemberId, conflict_advice};
use keyraft_protocol::{ApiError, ApiResult, ClientRequest, FailureKind, MemberRequest};

impl Context {
    /// What has happened to a member in conflict, and the way out.
    pub fn conflict_advice(&self, member: MemberId) -> String {
        let has_recovery_key = self.state.read(|state| state.smks().any(|smk| !smk.recovery.is_empty()));
        conflict_advice(member, &self.named(member), has_recovery_key)
    }

    /// Fails while this member's history conflicts with the group's.
    pub fn check_own_history(&self) -> ApiResult<()> {
        match self.consensus.conflict() {
            Some(_) => Err(ApiError::new(FailureKind::NotInSync, self.conflict_advice(self.me))),
            None => Ok(()),
        }
    }

    /// The members that the log records as in conflict, and those that this primary is about to record.
    pub fn members_in_conflict(&self) -> Vec<MemberId> {
        let mut found = if self.leads() { self.consensus.diverged_members() } else { Default::default() };
        self.state.read(|state| {
            found.retain(|member| state.member(*member).is_some());
            found.extend(state.members_in_conflict());
        });
        found.into_iter().collect()
    }

    /// Fails while any member is in conflict. What cannot be undone waits until an operator has seen both histories.
    pub fn check_no_conflicts(&self) -> ApiResult<()> {
        match self.members_in_conflict().first() {
            Some(member) => Err(ApiError::new(FailureKind::Refused, self.conflict_advice(*member))),
            None => Ok(()),
        }
    }

    /// A member in conflict answers only diagnostics, and writes backups.
    pub fn check_history_permits(&self, request: &ClientRequest) -> ApiResult<()> {
        self.check_own_history()
            .or_else(|failure| if request.info().works_in_conflict { Ok(()) } else { Err(failure) })
    }

    /// Between members with different histories, the same ids name different objects and generations.
    pub fn check_histories_permit(&self, from: MemberId, request: &MemberRequest) -> ApiResult<()> {
        if request.info().works_in_conflict {
            return Ok(());
        }
        if self.leads() && self.consensus.has_diverged(from) {
            let text = format!("{} has another history than {}", self.named(from), self.named(self.me));
            return Err(ApiError::new(FailureKind::NotInSync, text));
        }
        self.check_own_history()
    }
}
