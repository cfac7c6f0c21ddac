//! Whether a primary confirms this member now.

use super::Diagnostics;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, Standing};
use keyraft_state::State;

impl Diagnostics {
    /// Asks the primary. This member's own state says only what was true when it last heard of one.
    pub async fn standing(&self) -> Standing {
        let confirmed = self.confirm().await;
        let conflicts = self.conflicts();
        let in_sync = self.cx.state.read(State::in_sync).into_iter().collect();
        let mut diverged = self.cx.other_members();
        diverged.retain(|member| self.cx.consensus.has_diverged(*member));
        Standing { unconfirmed: confirmed.err().map(|failure| failure.message), in_sync, conflicts, diverged }
    }

    pub(super) fn conflicts(&self) -> Vec<MemberId> {
        match self.cx.consensus.conflict() {
            Some(_) => vec![self.cx.me],
            None => self.cx.members_in_conflict(),
        }
    }

    async fn confirm(&self) -> ApiResult<()> {
        self.processes.check_not_copy()?;
        self.cx.check_own_history()?;
        self.cx.check_upgraded()?;
        self.cx.check_formed()?;
        if mutant::is_on(Mutant::TrustOwnState) {
            return Ok(());
        }
        let patience = self.quorum.quorum_patience(limits::ATTEMPT);
        let mut last =
            ApiError::new(FailureKind::NoQuorum, "no primary answers, or none reaches this member");
        let attempts = async {
            loop {
                match self.quorum.wait_confirmed_index().await {
                    // The others may not be able to take its vote without its help, which they refuse.
                    Ok(_) if self.has_removed_voter() => {
                        last = ApiError::new(
                            FailureKind::NoQuorum,
                            "a removed member still counts for the quorum",
                        );
                    }
                    // A member that can only call out gets the read index too, but no longer helps to form a quorum.
                    Ok(_) if self.cx.has_primary_contact() => return,
                    Ok(_) => {}
                    Err(failure) => last = failure,
                }
                tokio::time::sleep(limits::RETRY_PAUSE).await;
            }
        };
        let confirmed = tokio::time::timeout(patience, attempts).await;
        confirmed.map_err(|_| last)
    }

    fn has_removed_voter(&self) -> bool {
        let members = self.cx.members();
        self.cx.consensus.voters().iter().any(|voter| !members.contains(voter))
    }
}
