//! What a member's error says about it, whether the call is retried at another member, and how many members one
//! request can crash.

use super::CallOutcome;
use keyraft_core::limits::MEMBERS_LOST_PER_REQUEST;
use keyraft_protocol::{ApiError, FailureKind, RetryAdvice};

/// Whether to retry a call that a member has refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryDecision {
    /// Do not retry: every member would return the same error.
    End,
    /// Retry at another member. This does not count against the retry budget.
    Retry,
    /// Retry at another member if the retry budget allows, because this member has already worked on the
    /// request.
    RetryWithinBudget,
}

/// The effect of an error on the member's health, and whether to retry the call.
pub fn evaluate_error(failure: &ApiError) -> (CallOutcome, RetryDecision) {
    if failure.kind == FailureKind::Forbidden {
        // The member refuses this application. Another member may already know about a change of permissions.
        // A fast refusal must not make the member look fast.
        return (CallOutcome::NotServing, RetryDecision::Retry);
    }
    let outcome = match failure.kind {
        FailureKind::Internal | FailureKind::Busy => CallOutcome::Failed,
        // This is caused by the primary, not by the member.
        FailureKind::NotPrimary { .. } => CallOutcome::Answered,
        _ if failure.retry_advice() == RetryAdvice::RetryElsewhere => CallOutcome::NotServing,
        _ => CallOutcome::Answered,
    };
    let decision = match failure.retry_advice() {
        RetryAdvice::Fail => RetryDecision::End,
        // The member has worked on the request, and so would the next one.
        RetryAdvice::RetryElsewhere
            if matches!(failure.kind, FailureKind::TokenFailed | FailureKind::Internal) =>
        {
            RetryDecision::RetryWithinBudget
        }
        RetryAdvice::RetryElsewhere => RetryDecision::Retry,
        // The same as after a broken connection of the caller.
        RetryAdvice::RetrySame if failure.kind == FailureKind::MemberLost => RetryDecision::Retry,
        RetryAdvice::RetrySame => RetryDecision::RetryWithinBudget,
    };
    (outcome, decision)
}

/// Counts the members that were lost after they had received the request completely. The sender that repeats the
/// request counts them. After the first loss, the request is only sent to members that have just answered
/// another request, so that each counted loss is a different member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::From)]
pub struct LostMembers(u8);

impl LostMembers {
    pub fn record(&mut self) {
        self.0 = self.0.saturating_add(1);
    }

    /// How many members were lost.
    pub fn count(self) -> u8 {
        self.0
    }

    /// True if at least one member was lost.
    pub fn is_any(self) -> bool {
        self.0 > 0
    }

    /// True if the request must not be sent to another member.
    pub fn is_exhausted(self) -> bool {
        self.0 >= MEMBERS_LOST_PER_REQUEST
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_distinguished_from_failures() {
        let evaluate = |kind| evaluate_error(&ApiError::new(kind, "why"));
        assert_eq!(evaluate(FailureKind::BadRequest), (CallOutcome::Answered, RetryDecision::End));
        assert_eq!(evaluate(FailureKind::Forbidden), (CallOutcome::NotServing, RetryDecision::Retry));
        assert_eq!(
            evaluate(FailureKind::TokenFailed),
            (CallOutcome::NotServing, RetryDecision::RetryWithinBudget)
        );
        assert_eq!(evaluate(FailureKind::Internal).0, CallOutcome::Failed);
        assert_eq!(evaluate(FailureKind::Busy).0, CallOutcome::Failed);
        assert_eq!(evaluate(FailureKind::NotPrimary { primary: None }).0, CallOutcome::Answered);
        assert_eq!(evaluate(FailureKind::MemberLost), (CallOutcome::Answered, RetryDecision::Retry));
    }
}
