//! Converts errors of Raft and of the token into errors for the caller.

use crate::raft::ConsensusError;
use crate::transport::LinkError;
use cryptoki_sys::*;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind};
use keyraft_state::{ApprovalRejection, CommandResult, ManagementRejection, Rejection};
use keyraft_token::{TokenError, TokenErrorCause};

/// Converts an error of Raft into an error for the caller.
pub fn consensus_failure(error: &ConsensusError) -> ApiError {
    let kind = match error {
        ConsensusError::NotLeader { leader } => FailureKind::NotPrimary { primary: *leader },
        ConsensusError::NoQuorum => FailureKind::NoQuorum,
        ConsensusError::Unknown | ConsensusError::Deadline(_) | ConsensusError::StoppedMeanwhile(_) => {
            FailureKind::Deadline
        }
        ConsensusError::Stopped(_) => FailureKind::Stopping,
        ConsensusError::ChangeInProgress | ConsensusError::Behind { .. } => FailureKind::Busy,
        ConsensusError::Reclaiming | ConsensusError::DiskFull { is_temporary: true, .. } => FailureKind::Busy,
        ConsensusError::DiskFull { .. } => FailureKind::Pkcs11 { code: CKR_DEVICE_MEMORY },
        ConsensusError::NotAMember(_)
        | ConsensusError::NotAVoter(_)
        | ConsensusError::TooManyVoters
        | ConsensusError::LastVoter(_)
        | ConsensusError::OtherGroup
        | ConsensusError::MissingFeature(_)
        | ConsensusError::Gap { .. }
        | ConsensusError::TooLarge { .. } => FailureKind::Refused,
        ConsensusError::RolledBack(_) | ConsensusError::Diverged(_) => FailureKind::Forbidden,
        ConsensusError::BadMessage { .. } | ConsensusError::Codec(_) => FailureKind::BadRequest,
        ConsensusError::Settings(_) | ConsensusError::Store(_) => FailureKind::Internal,
    };
    ApiError::new(kind, error)
}

/// Converts an error of a token into an error for the caller.
pub fn token_failure(me: MemberId, error: &TokenError) -> ApiError {
    let kind = match error.cause() {
        _ if matches!(
            error,
            TokenError::UnsupportedReason { .. }
                | TokenError::NotApproved(_)
                | TokenError::NotExported(_)
                | TokenError::NotReadable
        ) =>
        {
            FailureKind::Unsupported
        }
        TokenErrorCause::Refused => FailureKind::Refused,
        TokenErrorCause::Failed => FailureKind::TokenFailed,
        TokenErrorCause::Caller(code) => FailureKind::Pkcs11 { code },
        TokenErrorCause::Missing => FailureKind::NotInSync,
        TokenErrorCause::Limit => FailureKind::Busy,
    };
    let failure = ApiError::new(kind, format!("{me}: {error}"));
    match error {
        TokenError::RefusedData(..) => failure.doubtful(),
        _ if may_be_token_limit(error) => failure.token_limit(),
        _ => failure,
    }
}

/// True for the errors with which tokens refuse a parameter, a size or a use that they do not implement. Wrong
/// signatures and ciphertexts have other codes, and wrong lengths never reach a token.
fn may_be_token_limit(error: &TokenError) -> bool {
    const CODES: [u64; 18] = [
        CKR_ARGUMENTS_BAD,
        CKR_ATTRIBUTE_VALUE_INVALID,
        CKR_CURVE_NOT_SUPPORTED,
        CKR_DATA_LEN_RANGE,
        CKR_DOMAIN_PARAMS_INVALID,
        CKR_ENCRYPTED_DATA_LEN_RANGE,
        CKR_FUNCTION_NOT_SUPPORTED,
        CKR_KEY_FUNCTION_NOT_PERMITTED,
        CKR_KEY_NOT_WRAPPABLE,
        CKR_KEY_SIZE_RANGE,
        CKR_KEY_TYPE_INCONSISTENT,
        CKR_KEY_UNEXTRACTABLE,
        CKR_MECHANISM_INVALID,
        CKR_MECHANISM_PARAM_INVALID,
        CKR_TEMPLATE_INCOMPLETE,
        CKR_TEMPLATE_INCONSISTENT,
        CKR_UNWRAPPING_KEY_SIZE_RANGE,
        CKR_WRAPPING_KEY_SIZE_RANGE,
    ];
    match error {
        TokenError::Call { code, cause: TokenErrorCause::Refused | TokenErrorCause::Caller(_), .. } => {
            CODES.contains(code) || *code >= CKR_VENDOR_DEFINED
        }
        TokenError::GeneratesIvs | TokenError::Lacks(..) => true,
        _ => false,
    }
}

/// Converts an error of a connection into an error for the caller.
pub(crate) fn link_failure(to: &str, error: &LinkError) -> ApiError {
    let kind = match error {
        LinkError::Unreachable(_) | LinkError::Refused(_) => FailureKind::NotPrimary { primary: None },
        LinkError::Lost => FailureKind::MemberLost,
        LinkError::Deadline => FailureKind::Deadline,
    };
    ApiError::new(kind, format!("{to} does not answer: {error}"))
}

/// Converts a rejection into an error for the caller.
pub(crate) fn rejection_failure(rejection: &Rejection) -> ApiError {
    let kind = match rejection {
        Rejection::Management(
            ManagementRejection::NoSuchHostConfig(_)
            | ManagementRejection::NoSuchOperator(_)
            | ManagementRejection::NoSuchToken(..)
            | ManagementRejection::NoSuchRole(..),
        ) => FailureKind::NotFound,
        Rejection::NoSuchAddress(_)
        | Rejection::NoSuchObject(_)
        | Rejection::NoSuchMember(_)
        | Rejection::NoSuchClient(_) => FailureKind::NotFound,
        Rejection::Expired | Rejection::ParametersDiffer => FailureKind::Expired,
        Rejection::TooManyRequests | Rejection::PinChanged(_) => FailureKind::Busy,
        Rejection::StaleGeneration(_) | Rejection::RecipientChanged(_) => FailureKind::Busy,
        Rejection::Approval(ApprovalRejection::NotOpen(_)) => FailureKind::NotFound,
        Rejection::Approval(ApprovalRejection::NotNeeded) => FailureKind::Busy,
        Rejection::Quota(_) => FailureKind::Pkcs11 { code: CKR_DEVICE_MEMORY },
        Rejection::Partition(rejection) => keyraft_policy::partition_failure_kind(rejection),
        Rejection::PinLocked => FailureKind::Pkcs11 { code: CKR_PIN_LOCKED },
        Rejection::PinNotSet(_) => FailureKind::Pkcs11 { code: CKR_USER_PIN_NOT_INITIALIZED },
        _ => FailureKind::Refused,
    };
    ApiError::new(kind, rejection)
}

/// The command cannot have this result.
pub(crate) fn unexpected(outcome: &CommandResult) -> ApiError {
    ApiError::new(FailureKind::Internal, format!("the log answered {outcome:?} to another command"))
}

pub(crate) fn internal(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(FailureKind::Internal, error)
}

/// The text, truncated to the limit of the log.
pub fn truncated(text: &str) -> String {
    keyraft_core::escape::shortened(text, limits::TEXT_MAX_BYTES)
}

/// A label for a message: in quotes, truncated, and without control characters.
pub(crate) fn quoted_label(label: &str) -> String {
    format!("'{}'", keyraft_core::escape::line(&truncated(label)))
}

/// The error for an answer that does not belong to its request.
pub(crate) fn unexpected_answer(member: impl std::fmt::Display) -> ApiError {
    internal(format!("{member} sent an unexpected answer"))
}
