//! Removes members whose data was rolled back to an older state. They have lost entries that they had
//! acknowledged, so nothing may depend on them. Such a member has to join again as a new one. This task runs
//! on every member, and acts only while this member is the primary.

use super::Primary;
use super::membership::Removal;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_core::limits;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error};

impl Primary {
    /// Returns true if nothing is left to do about the member.
    async fn evict_member(&self, member: MemberId) -> bool {
        if self.cx.state.read(|state| state.member(member).is_none()) {
            return true;
        }
        let named = self.cx.named(member);
        // Another primary knows nothing of the rollback, and lets the member catch up. If this one still ignored its votes,
        // the group would look healthy, and not survive the loss of that primary. An election finds a lasting loss again.
        if !self.cx.consensus.current_leadership().is_me && self.cx.has_primary_contact() {
            self.cx.consensus.forget_rollback(member);
            return true;
        }
        if !self.cx.leads() || self.cx.check_no_conflicts().is_err() {
            return false;
        }
        match self.remove_member_if(member, Removal::KeepingQuorum, None).await {
            Ok(_) => {
                self.audit.audit_event(
                    "member remove",
                    format!("{named}: its data directory was rolled back"),
                    &[("member", &member)],
                );
                error!(
                    code = Event::RolledBackMemberRemoved.code(), %member,
                    "removed {named} from the group: its data directory was older than what it had \
                     acknowledged. To get it back, empty its data directory and let it join as a new member: \
                     'keyraft invite' here, 'keyraft join' there"
                );
                true
            }
            Err(failure) => {
                debug!(
                    %member, %failure,
                    "a member whose data directory was replaced by an older one could not be removed now"
                );
                false
            }
        }
    }

    pub(super) async fn evict_rolled_back_members(self: Arc<Self>, stop: CancellationToken) {
        let mut rolled_back = self.cx.consensus.rolled_back_members();
        loop {
            let members: Vec<MemberId> = rolled_back.borrow_and_update().iter().copied().collect();
            let mut is_unfinished = false;
            for member in members {
                is_unfinished |= !self.evict_member(member).await;
            }
            tokio::select! {
                Ok(()) = rolled_back.changed() => {}
                () = tokio::time::sleep(limits::MEMBER_HEARTBEAT), if is_unfinished => {}
                () = stop.cancelled() => return,
            }
        }
    }
}
