//! Why an operation has failed, as KMIP reports it.

use cryptoki_sys::*;
use keyraft_protocol::{ApiError, FailureKind, RetryAdvice};
use std::fmt;

/// The values of Result Reason that are used. KMIP 1 and 2 both have them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    ItemNotFound = 0x01,
    ResponseTooLarge = 0x02,
    AuthenticationNotSuccessful = 0x03,
    InvalidMessage = 0x04,
    OperationNotSupported = 0x05,
    MissingData = 0x06,
    InvalidField = 0x07,
    FeatureNotSupported = 0x08,
    CryptographicFailure = 0x0A,
    PermissionDenied = 0x0C,
    KeyFormatTypeNotSupported = 0x10,
    /// Since KMIP 1.4.
    Sensitive = 0x16,
    /// Since KMIP 1.4.
    NotExtractable = 0x17,
    GeneralFailure = 0x100,
}

/// A reason with its message, which contains no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub reason: Reason,
    pub message: String,
    /// True if the group has given no final answer, so that a change may have been executed.
    pub is_transient: bool,
}

pub(crate) type Result<T> = std::result::Result<T, Failure>;

impl Reason {
    pub fn because(self, message: impl fmt::Display) -> Failure {
        Failure { reason: self, message: message.to_string(), is_transient: false }
    }
}

/// The error for a part of KMIP that this server lacks.
pub(crate) fn unsupported(what: impl fmt::Display) -> Failure {
    Reason::FeatureNotSupported.because(format!("{what} is not supported"))
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        let reason = match error.ckr() {
            _ if error.is_not_found() => Reason::ItemNotFound,
            _ if error.kind == FailureKind::Unsupported => Reason::FeatureNotSupported,
            CKR_PIN_INCORRECT
            | CKR_PIN_LOCKED
            | CKR_PIN_LEN_RANGE
            | CKR_USER_PIN_NOT_INITIALIZED
            | CKR_USER_NOT_LOGGED_IN => Reason::AuthenticationNotSuccessful,
            CKR_KEY_FUNCTION_NOT_PERMITTED
            | CKR_KEY_NOT_WRAPPABLE
            | CKR_ACTION_PROHIBITED
            | CKR_TOKEN_NOT_PRESENT
            | CKR_TOKEN_WRITE_PROTECTED
            | CKR_ATTRIBUTE_READ_ONLY
            | CKR_FUNCTION_REJECTED => Reason::PermissionDenied,
            CKR_KEY_UNEXTRACTABLE => Reason::NotExtractable,
            CKR_MECHANISM_INVALID | CKR_CURVE_NOT_SUPPORTED => Reason::FeatureNotSupported,
            CKR_ARGUMENTS_BAD
            | CKR_ATTRIBUTE_TYPE_INVALID
            | CKR_ATTRIBUTE_VALUE_INVALID
            | CKR_TEMPLATE_INCOMPLETE
            | CKR_TEMPLATE_INCONSISTENT
            | CKR_KEY_SIZE_RANGE
            | CKR_KEY_TYPE_INCONSISTENT
            | CKR_WRAPPING_KEY_TYPE_INCONSISTENT
            | CKR_UNWRAPPING_KEY_TYPE_INCONSISTENT
            | CKR_MECHANISM_PARAM_INVALID => Reason::InvalidField,
            CKR_DATA_INVALID
            | CKR_DATA_LEN_RANGE
            | CKR_ENCRYPTED_DATA_INVALID
            | CKR_ENCRYPTED_DATA_LEN_RANGE
            | CKR_WRAPPED_KEY_INVALID
            | CKR_AEAD_DECRYPT_FAILED => Reason::CryptographicFailure,
            _ => Reason::GeneralFailure,
        };
        Self { reason, is_transient: error.retry_advice() != RetryAdvice::Fail, message: error.message }
    }
}
