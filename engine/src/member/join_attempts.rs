//! Asks the members in turn for admission, and again while the group elects a primary.

use super::StartError;
use keyraft_core::limits;
use keyraft_protocol::FailureKind;
use tokio::time::Instant;

/// The failed attempts of the current round, in which each member is asked once.
pub(super) struct JoinAttempts {
    members: usize,
    deadline: Instant,
    reasons: Vec<String>,
    worth_repeating: bool,
    /// A refusal is final, although the other members keep referring to the primary.
    refused: bool,
}

impl JoinAttempts {
    pub(super) fn new(members: usize) -> Self {
        let deadline = Instant::now() + limits::OVERALL;
        Self { members, deadline, reasons: Vec::new(), worth_repeating: false, refused: false }
    }

    /// Records a failure. Returns true when the next member should be asked. Repeating is safe, because the
    /// group recognizes a member that it has admitted.
    pub(super) async fn continue_after(&mut self, address: &str, error: &StartError) -> bool {
        let reason = error.to_string();
        self.reasons.push(if reason.contains(address) { reason } else { format!("{address}: {reason}") });
        self.worth_repeating |= is_temporary(error);
        self.refused |= match error {
            StartError::Group(failure) => {
                matches!(failure.kind, FailureKind::Forbidden | FailureKind::Refused)
            }
            other => matches!(other, StartError::Handshake(_)),
        };
        if self.reasons.len() < self.members {
            return true;
        }
        if self.refused || !std::mem::take(&mut self.worth_repeating) || Instant::now() >= self.deadline {
            return false;
        }
        self.reasons.clear();
        tokio::time::sleep(limits::ELECTION_MAX).await;
        true
    }

    /// The error with the reasons of the last round.
    pub(super) fn into_error(self) -> StartError {
        StartError::NoMemberReachable(self.reasons.join("; "))
    }
}

/// True if a member answered, but the group could not execute the request at that moment.
pub(super) fn is_temporary(error: &StartError) -> bool {
    use FailureKind::{Busy, Deadline, MemberLost, NoQuorum, NotInSync, NotPrimary, Stopping};
    let StartError::Group(failure) = error else { return false };
    matches!(failure.kind, NotPrimary { .. } | NoQuorum | NotInSync | MemberLost | Deadline | Busy | Stopping)
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_protocol::ApiError;

    fn failure(kind: FailureKind) -> StartError {
        StartError::Group(ApiError::new(kind, "the reason"))
    }

    #[tokio::test(start_paused = true)]
    async fn group_without_a_quorum_is_asked_until_the_deadline() {
        let (begun, mut attempts) = (Instant::now(), JoinAttempts::new(2));
        while attempts.continue_after("a:1", &failure(FailureKind::NoQuorum)).await {}
        assert!((limits::OVERALL..2 * limits::OVERALL).contains(&begun.elapsed()));
        assert_eq!(attempts.into_error().to_string().matches("the reason").count(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn members_that_refuse_are_asked_once() {
        for second in [FailureKind::Forbidden, FailureKind::NotPrimary { primary: None }] {
            let mut attempts = JoinAttempts::new(2);
            assert!(attempts.continue_after("a:1", &failure(FailureKind::Forbidden)).await);
            assert!(!attempts.continue_after("b:1", &failure(second)).await);
        }
    }
}
