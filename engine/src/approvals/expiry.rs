//! Ends expired requests. Most entries have no time, so the state machine would otherwise still accept the entry of a
//! step that was begun and has failed.

use super::Approvals;
use crate::timer::next_tick;
use keyraft_core::domain::ApprovalChange;
use keyraft_core::limits;
use keyraft_state::Command;
use std::sync::Arc;
use tracing::debug;

impl Approvals {
    pub async fn expire_requests_loop(self: Arc<Self>) {
        loop {
            next_tick(limits::APPROVAL_EXPIRY_INTERVAL).await;
            let now = self.cx.clock.unix();
            if self.cx.leads()
                && self.cx.state.read(|state| state.approvals().has_expired(now))
                && let Err(failure) =
                    self.cx.propose(Command::Approval(now, ApprovalChange::Expire.into())).await
            {
                debug!(%failure, "the expiry of requests for approval is repeated");
            }
        }
    }
}
