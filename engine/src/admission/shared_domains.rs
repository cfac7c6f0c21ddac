//! What a change of this member's cloning domains means for the other members.

use super::Admission;
use crate::context::member_domains;
use keyraft_core::domain::DomainId;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::State;

impl Admission {
    pub(super) fn check_nobody_is_isolated(&self, own: &[DomainId]) -> ApiResult<()> {
        let mut table = self.cx.state.read(member_domains);
        let before = table.isolated();
        table.0.insert(self.cx.me, own.to_vec());
        let Some(member) = table.isolated().into_iter().find(|member| !before.contains(member)) else {
            return Ok(());
        };
        let text = format!(
            "{} would have no cloning domain in common with another member: add one with 'keyraft domain add' first",
            self.cx.named(member)
        );
        Err(ApiError::new(FailureKind::Refused, text))
    }

    /// False if the member list does not show these domains for this member in time.
    pub(super) async fn wait_until_announced(&self, own: &[DomainId]) -> bool {
        let mut applied = self.cx.state.applied();
        let is_announced =
            |state: &State| state.member(self.cx.me).is_some_and(|row| row.info.domains == own);
        let wait = async { while !self.cx.state.read(is_announced) && applied.changed().await.is_ok() {} };
        tokio::time::timeout(limits::OVERALL / 2, wait).await.is_ok()
    }
}
