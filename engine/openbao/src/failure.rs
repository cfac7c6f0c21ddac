//! Why a request has failed, with the status code that OpenBao's clients expect for it.

use cryptoki_sys::{
    CKR_ACTION_PROHIBITED, CKR_DEVICE_MEMORY, CKR_TOKEN_NOT_PRESENT, CKR_TOKEN_WRITE_PROTECTED,
    CKR_USER_NOT_LOGGED_IN,
};
use hyper::StatusCode;
use keyraft_client::objects::rings::RingError;
use keyraft_protocol::{ApiError, FailureKind};
use std::fmt;

/// A status with its message, which contains nothing of the values of a request's fields that may be secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub status: StatusCode,
    /// Empty if something is absent: clients tell that from an unknown route by the empty list of errors.
    pub message: String,
}

pub(crate) type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    pub fn new(status: StatusCode, message: impl fmt::Display) -> Self {
        Self { status, message: message.to_string() }
    }

    pub fn bad_request(message: impl fmt::Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Clients look for the first two words.
    pub fn denied(why: impl fmt::Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, format_args!("permission denied: {why}"))
    }

    /// The object does not exist, or the list is empty.
    pub fn absent() -> Self {
        Self::new(StatusCode::NOT_FOUND, "")
    }

    /// A feature of OpenBao that keyraft lacks.
    pub fn unsupported(what: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self::bad_request(format_args!("{what} is not supported: {why}"))
    }

    pub fn unknown_route() -> Self {
        let text = "unsupported path: keyraft serves transit/, secret/ and the logins under auth/";
        Self::new(StatusCode::NOT_FOUND, text)
    }

    pub fn wrong_method() -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "unsupported operation: this path takes another method")
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        use FailureKind::*;
        let status = match error.kind {
            // A member with a quorum may know the grant or the key.
            _ if error.is_unconfirmed() => StatusCode::SERVICE_UNAVAILABLE,
            _ if error.is_outside_scope => return Self::denied(error),
            Forbidden
            | Pkcs11 {
                code:
                    CKR_TOKEN_NOT_PRESENT
                    | CKR_TOKEN_WRITE_PROTECTED
                    | CKR_ACTION_PROHIBITED
                    | CKR_USER_NOT_LOGGED_IN,
            } => return Self::denied(error),
            Busy | Pkcs11 { code: CKR_DEVICE_MEMORY } => StatusCode::TOO_MANY_REQUESTS,
            BadRequest | NotFound | Refused | Unsupported | Pkcs11 { .. } => StatusCode::BAD_REQUEST,
            Internal => StatusCode::INTERNAL_SERVER_ERROR,
            // Some clients repeat a request after 5xx, and this one may have crashed members.
            Suspect => StatusCode::UNPROCESSABLE_ENTITY,
            NotPrimary { .. }
            | NoQuorum
            | Deadline
            | TokenFailed
            | NotInSync
            | Stopping
            | Standby
            | MemberLost
            | Expired => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self { status, message: error.message }
    }
}

impl From<RingError> for Failure {
    fn from(error: RingError) -> Self {
        ApiError::from(error).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_tells_refusals_from_outages() {
        let not_granted = ApiError::pkcs11(CKR_TOKEN_NOT_PRESENT, "why");
        for (error, status) in [
            (not_granted.clone(), 403),
            (not_granted.unconfirmed(), 503),
            (ApiError::new(FailureKind::NoQuorum, "why"), 503),
            (ApiError::new(FailureKind::Busy, "why"), 429),
            (ApiError::pkcs11(CKR_DEVICE_MEMORY, "why"), 429),
            (ApiError::pkcs11(cryptoki_sys::CKR_DATA_LEN_RANGE, "why"), 400),
        ] {
            let failure = Failure::from(error);
            assert_eq!(failure.status, status);
            assert_eq!(failure.message.starts_with("permission denied: "), status == 403);
        }
    }
}
