//! The group's feature level, as far as this member has applied the log, and the gate for groups of releases before 0.3.0.
//!
//! No feature works at the level of such a group. So until the primary has raised it, a member takes part in Raft,
//! announces its release, answers diagnostics and removes members, and does nothing else. `engine/state/src/released`
//! explains why the upgrade has to go through the log.

use super::Context;
use keyraft_core::domain::{Feature, FeatureLevel, TokenCapabilities};
use keyraft_core::limits;
use keyraft_protocol::{
    ApiError, ApiResult, ApprovalCall, BackupRequest, ClientRequest, FailureKind, MemberRequest, ScrubRequest,
};
use keyraft_state::State;
use std::sync::Arc;

impl Context {
    pub fn supports(&self, feature: Feature) -> bool {
        self.feature_level().supports(feature)
    }

    /// The level for which this member announces its token. While the log is applied after a start, the state has a
    /// lower one than the identity file, by which `announced` was made.
    pub fn level_to_announce(&self, announced: &TokenCapabilities) -> FeatureLevel {
        self.feature_level().max(announced.feature().level())
    }

    pub fn feature_level(&self) -> FeatureLevel {
        self.state.read(State::feature_level)
    }

    /// The primary raises the level a moment after the last member has announced its release.
    pub async fn wait_for_due_upgrade(&self) {
        let (level, next) = self.state.read(|state| (state.feature_level(), state.next_feature_level()));
        if next.is_some() {
            let _ = tokio::time::timeout(limits::ATTEMPT, self.level_above(level)).await;
        }
    }

    /// Resolves with the group's level when it is higher than `level`.
    pub async fn level_above(&self, level: FeatureLevel) -> FeatureLevel {
        self.wait_for_level(|now| now > level).await
    }

    async fn wait_for_level(&self, is_enough: impl Fn(FeatureLevel) -> bool) -> FeatureLevel {
        let mut applied = self.state.last_non_routine();
        loop {
            applied.mark_unchanged();
            let current = self.feature_level();
            if is_enough(current) {
                return current;
            }
            if applied.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    pub fn awaits_upgrade(&self) -> bool {
        self.state.read(State::awaits_upgrade)
    }

    /// Resolves when this member's tasks may start. `stored` is the level in its identity file. If that is high enough, so
    /// is the group's, and a lower one in the state only shows that the log is still being applied.
    pub async fn wait_for_gate(self: Arc<Self>, stored: FeatureLevel) {
        self.wait_for_level(|now| now.max(stored).supports(Feature::Base)).await;
    }

    /// Fails while the group awaits its upgrade, and names the members that it waits for.
    pub fn check_upgraded(&self) -> ApiResult<()> {
        if !self.awaits_upgrade() {
            return Ok(());
        }
        let blocking = self.state.read(|state| Vec::from_iter(state.members_blocking_upgrade()));
        // This member runs, so its own record only waits for a quorum.
        let advice = blocking.into_iter().filter(|member| *member != self.me).map(|member| {
            format!(
                ". {} has not reported its upgrade: start it with this release, or if it is lost, run 'keyraft member \
                 remove {member}'",
                self.named(member)
            )
        });
        let text = format!(
            "the group is from a release before 0.3.0, and serves nothing until all its members are upgraded{}",
            String::from_iter(advice)
        );
        Err(ApiError::new(FailureKind::NotInSync, text))
    }

    pub fn check_upgraded_for(&self, request: &ClientRequest) -> ApiResult<()> {
        self.check_upgraded().or_else(|failure| if passes_gate(request) { Ok(()) } else { Err(failure) })
    }

    pub fn check_upgraded_for_member(&self, request: &MemberRequest) -> ApiResult<()> {
        let passes = || match request {
            MemberRequest::Forward(request) => passes_gate(request),
            MemberRequest::Announce(_) | MemberRequest::ReadIndex | MemberRequest::Failures => true,
            // Raft's own requests, and diagnostics.
            other => other.info().works_in_conflict,
        };
        self.check_upgraded().or_else(|failure| if passes() { Ok(()) } else { Err(failure) })
    }
}

/// Diagnostics, what helps members to find each other, and the steps of `member remove`, which also ends the clients of
/// the member's machine.
fn passes_gate(request: &ClientRequest) -> bool {
    match request {
        ClientRequest::Once(_, request) => passes_gate(request),
        ClientRequest::StatusAtReadIndex | ClientRequest::SetMemberAddress { .. } => true,
        ClientRequest::RemoveMember(_) | ClientRequest::Clients | ClientRequest::RemoveClient(_) => true,
        ClientRequest::Approval(call) if matches!(**call, ApprovalCall::CheckRemoval(_)) => true,
        ClientRequest::Backup(step) => matches!(step, BackupRequest::Status),
        ClientRequest::Scrub(step) => matches!(step, ScrubRequest::Status),
        other => other.info().works_without_quorum,
    }
}
