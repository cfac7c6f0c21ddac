//! Removes members whose data was rolled back to an older state. They have lost entries that they had
//! acknowledged, so nothing may depend on them. Such a member has to join again as a new one. This task runs
//! on every member, and acts only while this member is the primary.

use super::Core;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind};
use keyraft_state::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tracing::{debug, error};

/// Runs until `stop`.
pub async fn evict_rolled_back_members(core: Arc<Core>, mut stop: watch::Receiver<bool>) {
    let mut rolled_back = core.consensus.rolled_back_members();
    while !*stop.borrow() {
        let members: Vec<MemberId> = rolled_back.borrow_and_update().iter().copied().collect();
        let mut is_unfinished = false;
        for member in members {
            is_unfinished |= !remove_member(&core, member).await;
        }
        tokio::select! {
            Ok(()) = rolled_back.changed() => {}
            () = tokio::time::sleep(limits::MEMBER_HEARTBEAT), if is_unfinished => {}
            _ = stop.changed() => {}
        }
    }
}

impl Core {
    /// A member that was rolled back or away never receives the entry that removes it, and would serve deleted keys
    /// as if it were isolated. It recognizes that it is not: it reaches the others, and most of them refuse it.
    pub(super) fn check_not_evicted(&self) -> Result<(), ApiError> {
        let is_confirmed = *self.readiness.confirmed.borrow();
        let refuses = |id: &MemberId| counts_as_refusal(self.links.refusal_age(*id), is_confirmed);
        let is_refused = |state: &keyraft_state::State| {
            let others = || state.members().map(|(id, _)| id).filter(|id| *id != self.me);
            others().filter(refuses).count() * 2 > others().count()
        };
        let has_primary = is_confirmed && self.readiness.silent_since.lock().is_none();
        if has_primary || !self.state.read(is_refused) {
            return Ok(());
        }
        let text = format!(
            "the other members refuse {}, so its keys may be outdated. If it was removed, let it join \
             again. If its release is too old, upgrade it",
            self.named(self.me)
        );
        Err(ApiError::new(FailureKind::NotInSync, text))
    }
}

/// A member that lags refuses a new one too. So a process that a primary has confirmed counts only refusals that go on,
/// and still serves as the last survivor.
fn counts_as_refusal(age: Option<Duration>, is_confirmed: bool) -> bool {
    age.is_some_and(|age| !is_confirmed || age < limits::REFUSAL_LIFETIME)
}

/// Returns true if the member is not in the member list any more.
async fn remove_member(core: &Core, member: MemberId) -> bool {
    if core.state.read(|state| state.member(member).is_none()) {
        return true;
    }
    let named = core.named(member);
    if !core.leads() {
        return false;
    }
    match core.propose_simple(Command::RemoveMember { member }).await {
        Ok(_) => {
            core.audit_event("member remove", format!("{named}: its data directory was rolled back"));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_refusal_counts_only_for_a_process_that_no_primary_has_confirmed() {
        let ages = [None, Some(limits::RECONNECT_MAX * 2), Some(limits::REFUSAL_LIFETIME)];
        assert_eq!(ages.map(|age| counts_as_refusal(age, true)), [false, true, false]);
        assert_eq!(ages.map(|age| counts_as_refusal(age, false)), [false, true, true]);
    }
}
