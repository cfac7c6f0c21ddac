//! Why a call to a group has no answer.

use crate::health::{CallOutcome, evaluate_error};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind, RetryAdvice};
use std::fmt;

/// Why a call to a group has no answer.
#[derive(Clone, Debug, derive_more::From)]
pub enum GroupCallError {
    /// A member returned an error.
    #[from]
    Failed(ApiError),
    /// No member could be reached before the deadline.
    Unreachable,
    /// A member was lost during a call with too much data to be sent again.
    TooLargeToRetry,
    /// The maximum number of members was lost while processing this call, which may have crashed them.
    /// Contains its mechanism.
    SuspectRequest(Option<u64>),
}

impl fmt::Display for GroupCallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(failure) => failure.fmt(f),
            Self::Unreachable => f.write_str("no member was reached in time"),
            Self::TooLargeToRetry => f.write_str(
                "a member was lost during a call with more data than replay_bytes_max allows to be sent \
                 again",
            ),
            Self::SuspectRequest(mechanism) => {
                let mechanism = mechanism
                    .map_or_else(|| "no mechanism".into(), |number| format!("mechanism {number:#x}"));
                write!(
                    f,
                    "{} members were lost during a call with {mechanism}, which may be the reason: it is \
                     not tried at another one. See their logs for KR1608",
                    limits::MEMBERS_LOST_PER_REQUEST
                )
            }
        }
    }
}

impl std::error::Error for GroupCallError {}

impl GroupCallError {
    /// True if the same call may succeed later: no member could execute it, and none refused it.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Failed(failure) => failure.retry_advice() != RetryAdvice::Fail,
            Self::Unreachable => true,
            Self::TooLargeToRetry | Self::SuspectRequest(_) => false,
        }
    }

    /// True if the member works, but does not use keys now.
    pub fn is_not_serving(&self) -> bool {
        let is_not_serving = |failure| evaluate_error(failure).0 == CallOutcome::NotServing;
        !self.is_refusal() && matches!(self, Self::Failed(failure) if is_not_serving(failure))
    }

    /// True if the member reaches no quorum.
    pub(super) fn is_no_quorum(&self) -> bool {
        matches!(self, Self::Failed(failure) if failure.kind == FailureKind::NoQuorum)
    }

    /// True if the member may well be able to answer, but has not done so in time.
    pub(super) fn is_busy(&self) -> bool {
        matches!(self, Self::Failed(ApiError { kind: FailureKind::Busy | FailureKind::Deadline, .. }))
    }

    /// True if it only says that no result has arrived in time.
    pub(super) fn is_timeout(&self) -> bool {
        matches!(self, Self::Unreachable | Self::Failed(ApiError { kind: FailureKind::Deadline, .. }))
    }

    /// True if this application has no grant for the partition.
    pub fn is_not_granted(&self) -> bool {
        matches!(self, Self::Failed(failure) if failure.ckr() == cryptoki_sys::CKR_TOKEN_NOT_PRESENT)
    }

    /// True if a member refuses this application.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Failed(failure) if failure.kind == FailureKind::Forbidden)
    }

    /// True if this error is more important than `last`. An answer takes precedence over silence. A refusal
    /// is kept until a member that serves returns another error.
    pub(super) fn takes_precedence(&self, last: &Self) -> bool {
        match self {
            Self::Unreachable => false,
            Self::Failed(failure) if last.is_refusal() => failure.retry_advice() == RetryAdvice::RetrySame,
            Self::Failed(failure) if failure.kind == FailureKind::Forbidden => {
                !matches!(last, Self::Failed(last) if last.retry_advice() == RetryAdvice::RetrySame)
            }
            Self::Failed(_) | Self::TooLargeToRetry | Self::SuspectRequest(_) => true,
        }
    }
}

/// For callers that need no other type of error.
impl From<GroupCallError> for ApiError {
    fn from(error: GroupCallError) -> Self {
        match error {
            GroupCallError::Failed(failure) => failure,
            GroupCallError::Unreachable => Self::new(FailureKind::Deadline, error),
            GroupCallError::TooLargeToRetry | GroupCallError::SuspectRequest(_) => {
                Self::new(FailureKind::Suspect, error)
            }
        }
    }
}
