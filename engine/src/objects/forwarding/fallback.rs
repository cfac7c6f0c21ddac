//! Decides the result of a request that failed here and is tried at other members. Pure.

use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind, RetryAdvice, SlotRequest};

/// True for an error that may be caused by the token or by the request, if another token can repeat the request.
pub(super) fn needs_second_opinion(request: &SlotRequest, failure: &ApiError) -> bool {
    matches!(request, SlotRequest::Use { .. } | SlotRequest::Wrap { .. }) && failure.is_doubtful()
}

/// True if a member has lost the retired SMK of a session object. That says nothing about any other member.
pub(super) fn lacks_retired_smk(failure: &ApiError) -> bool {
    failure.is_doubtful() && failure.is_not_found()
}

/// This member's error, until another member has a better answer.
pub(super) struct FallbackOutcome {
    failure: ApiError,
    /// The error comes from a token, and may be caused by the token or by the request. Only a result of
    /// another token overrides it.
    doubtful: bool,
    /// The error explains why this member does not serve, which the caller must know.
    sticky: bool,
}

impl FallbackOutcome {
    /// Starts with the error of this member. If `sticky` is true, it is returned even when other members fail
    /// differently.
    pub fn begin(failure: ApiError, sticky: bool) -> Self {
        Self { doubtful: failure.is_doubtful(), failure, sticky }
    }

    /// Adds the result of another member. Returns the final result, if this is it.
    pub fn add(&mut self, request: &SlotRequest, result: ApiResult<Answer>) -> Option<ApiResult<Answer>> {
        match result {
            Err(next) if next.retry_advice() != RetryAdvice::Fail => {
                if !self.doubtful && !self.sticky {
                    self.failure = next;
                }
                None
            }
            Err(next) if !self.doubtful && needs_second_opinion(request, &next) => {
                (self.failure, self.doubtful) = (next, true);
                None
            }
            Err(next) if self.doubtful && lacks_retired_smk(&next) => None,
            // A doubtful error stands unless another token can execute the call.
            Err(refusal) if refusal.needs_another_token() && self.doubtful => None,
            final_result => Some(final_result),
        }
    }

    /// True if only the result of another token overrides the error.
    pub fn is_doubtful(&self) -> bool {
        self.doubtful
    }

    /// True if another member's success means that the token that has failed is faulty.
    pub fn blames_token(&self) -> bool {
        self.doubtful && !lacks_retired_smk(&self.failure)
    }

    pub fn is_standby(&self) -> bool {
        self.failure.kind == FailureKind::Standby
    }

    /// No other member had a better answer.
    pub fn end(self) -> ApiError {
        self.failure
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{Mechanism, ObjectId};
    use keyraft_protocol::KeyRef;

    fn failed(kind: FailureKind) -> ApiError {
        ApiError::new(kind, "it failed")
    }

    /// The remaining error after another member has failed too.
    fn after(own: FailureKind, sticky: bool, other: FailureKind) -> FailureKind {
        let mut fallback = FallbackOutcome::begin(failed(own), sticky);
        assert!(fallback.add(&SlotRequest::Info, Err(failed(other))).is_none(), "it continues");
        fallback.end().kind
    }

    #[test]
    fn last_failure_is_returned_unless_the_own_one_has_priority() {
        let doubt = FailureKind::Pkcs11 { code: 0x30 };
        assert_eq!(after(FailureKind::NotInSync, false, FailureKind::Busy), FailureKind::Busy);
        assert_eq!(after(FailureKind::NotInSync, true, FailureKind::Busy), FailureKind::NotInSync);
        assert_eq!(after(doubt.clone(), false, FailureKind::Busy), doubt);
    }

    #[test]
    fn ambiguous_error_of_another_member_stands_if_a_second_token_agrees_or_there_is_none() {
        let key = || KeyRef::Object(ObjectId(1));
        let request = SlotRequest::Wrap { mechanism: Mechanism::plain(1), wrapping: key(), key: key() };
        let doubt = || failed(FailureKind::Pkcs11 { code: 0x30 });
        let mut fallback = FallbackOutcome::begin(failed(FailureKind::Standby), true);
        assert!(fallback.add(&request, Err(doubt())).is_none());
        assert_eq!(fallback.add(&request, Err(doubt())).and_then(Result::err), Some(doubt()));
        assert_eq!(fallback.end(), doubt());
    }

    #[test]
    fn all_members_are_asked_for_a_retired_smk() {
        let key = || KeyRef::Object(ObjectId(1));
        let request = SlotRequest::Wrap { mechanism: Mechanism::plain(1), wrapping: key(), key: key() };
        let lacks = || ApiError::pkcs11(cryptoki_sys::CKR_KEY_HANDLE_INVALID, "it was retired").doubtful();
        let mut fallback = FallbackOutcome::begin(lacks(), false);
        assert!(!fallback.blames_token());
        for _ in 0..3 {
            assert!(fallback.add(&request, Err(lacks())).is_none());
        }
        assert!(matches!(fallback.add(&request, Ok(Answer::Done)), Some(Ok(Answer::Done))));
        assert_eq!(fallback.end(), lacks());
    }

    #[test]
    fn answer_or_refusal_is_the_final_result() {
        let mut fallback = FallbackOutcome::begin(failed(FailureKind::Standby), true);
        assert!(matches!(fallback.add(&SlotRequest::Info, Ok(Answer::Done)), Some(Ok(Answer::Done))));
        let refused = fallback.add(&SlotRequest::Info, Err(failed(FailureKind::NotFound)));
        assert!(matches!(refused, Some(Err(ApiError { kind: FailureKind::NotFound, .. }))));
    }
}
