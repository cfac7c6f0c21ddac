//! Converts errors of Raft and of the token into errors for the caller.

use super::Core;
use crate::raft::ConsensusError;
use crate::transport::LinkError;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{ApiError, FailureKind, TokenHealth};
use keyraft_token::{TokenError, TokenErrorCause};

impl Core {
    /// Fails from a failed health check of this member's token until one passes.
    pub(super) fn check_token_works(&self) -> Result<(), ApiError> {
        if self.local.progress.token() == TokenHealth::Healthy {
            return Ok(());
        }
        Err(ApiError::new(FailureKind::TokenFailed, format!("the token of {} failed", self.named(self.me))))
    }
}

/// Converts an error of Raft into an error for the caller.
pub fn consensus_failure(error: &ConsensusError) -> ApiError {
    let kind = match error {
        ConsensusError::NotLeader { leader } => FailureKind::NotPrimary { primary: *leader },
        ConsensusError::NoQuorum => FailureKind::NoQuorum,
        ConsensusError::Unknown | ConsensusError::Deadline(_) => FailureKind::Deadline,
        ConsensusError::Stopped(_) => FailureKind::Stopping,
        ConsensusError::ChangeInProgress | ConsensusError::Behind { .. } => FailureKind::Busy,
        ConsensusError::NotAMember(_)
        | ConsensusError::NotAVoter(_)
        | ConsensusError::TooManyVoters
        | ConsensusError::LastVoter(_)
        | ConsensusError::OtherGroup
        | ConsensusError::FeatureLevel { .. }
        | ConsensusError::Gap { .. }
        | ConsensusError::TooLarge { .. } => FailureKind::Refused,
        ConsensusError::RolledBack(_) => FailureKind::Forbidden,
        ConsensusError::BadMessage { .. } | ConsensusError::Codec(_) => FailureKind::BadRequest,
        ConsensusError::Settings(_) | ConsensusError::Store(_) => FailureKind::Internal,
    };
    ApiError::new(kind, error)
}

/// Converts an error of a token into an error for the caller.
pub fn token_failure(me: MemberId, error: &TokenError) -> ApiError {
    let kind = match error.cause() {
        _ if matches!(error, TokenError::UnsupportedReason { .. } | TokenError::NotApproved(_)) => {
            FailureKind::Unsupported
        }
        TokenErrorCause::Refused => FailureKind::Refused,
        TokenErrorCause::Failed => FailureKind::TokenFailed,
        TokenErrorCause::Caller(code) => FailureKind::Pkcs11 { code },
        TokenErrorCause::Missing => FailureKind::NotInSync,
        TokenErrorCause::Limit => FailureKind::Busy,
    };
    ApiError::new(kind, format!("{me}: {error}"))
}

/// Converts an error of a connection into an error for the caller.
pub(super) fn link_failure(to: &str, error: &LinkError) -> ApiError {
    let kind = match error {
        LinkError::Unreachable(_) | LinkError::Refused(_) => FailureKind::NotPrimary { primary: None },
        LinkError::Lost => FailureKind::MemberLost,
        LinkError::Deadline => FailureKind::Deadline,
    };
    ApiError::new(kind, format!("{to} does not answer: {error}"))
}
