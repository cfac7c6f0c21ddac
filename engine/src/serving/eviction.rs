//! Recognizes that this member was removed, although it has never received that entry.

use super::Serving;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use std::time::Duration;

impl Serving {
    /// A member that was rolled back or away never receives the entry that removes it, and would serve deleted keys
    /// as if it were isolated. It recognizes that it is not: it reaches the others, and most of them refuse it.
    pub(super) fn check_not_evicted(&self) -> ApiResult<()> {
        let is_confirmed = self.quorum.is_confirmed();
        let refuses = |id: &MemberId| counts_as_refusal(self.cx.links.refusal_age(*id), is_confirmed);
        let is_refused = |state: &keyraft_state::State| {
            let others = || state.members().map(|(id, _)| id).filter(|id| *id != self.cx.me);
            others().filter(refuses).count() * 2 > others().count()
        };
        let has_primary = is_confirmed && !self.quorum.has_lost_primary();
        if has_primary || !self.cx.state.read(is_refused) {
            return Ok(());
        }
        let text = format!(
            "the other members refuse {}, so its keys may be outdated. If it was removed, let it join \
             again. If its release is too old, upgrade it. If the others were restored from snapshots, it may have \
             the only copy of some keys: first run 'keyraft backup create' on its machine",
            self.cx.named(self.cx.me)
        );
        Err(ApiError::new(FailureKind::NotInSync, text))
    }
}

/// A member that lags refuses a new one too. So a process that a primary has confirmed counts only refusals that go on,
/// and still serves as the last survivor.
fn counts_as_refusal(age: Option<Duration>, is_confirmed: bool) -> bool {
    age.is_some_and(|age| !is_confirmed || age < limits::REFUSAL_LIFETIME)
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
