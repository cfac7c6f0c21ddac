//! Why an operation has failed, as KMIP reports it.

use cryptoki_sys::*;
use keyraft_core::domain::Tombstone;
use keyraft_protocol::{ApiError, FailureKind, RetryAdvice};
use std::fmt;

/// The values of Result Reason that are used.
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
    /// Only in KMIP 1.
    IllegalOperation = 0x0B,
    PermissionDenied = 0x0C,
    KeyFormatTypeNotSupported = 0x10,
    KeyCompressionTypeNotSupported = 0x11,
    /// Since KMIP 1.1.
    EncodingOptionError = 0x12,
    /// Since KMIP 1.4.
    Sensitive = 0x16,
    /// Since KMIP 1.4.
    NotExtractable = 0x17,
    GeneralFailure = 0x100,
    // Since KMIP 2.0.
    UsageLimitExceeded = 0x1A,
    MultiValuedAttribute = 0x1E,
    UnsupportedAttribute = 0x1F,
    AttributeInstanceNotFound = 0x20,
    AttributeNotFound = 0x21,
    AttributeReadOnly = 0x22,
    AttributeSingleValued = 0x23,
    BadCryptographicParameters = 0x24,
    IllegalObjectType = 0x28,
    IncompatibleCryptographicUsageMask = 0x29,
    InvalidAttributeValue = 0x2D,
    InvalidCorrelationValue = 0x2E,
    InvalidObjectType = 0x30,

    NonUniqueNameAttribute = 0x35,
    ObjectDestroyed = 0x36,
    ObjectNotFound = 0x37,
    ServerLimitExceeded = 0x3A,
    UnsupportedCryptographicParameters = 0x3E,
    WrappingObjectDestroyed = 0x41,
    WrappingObjectNotFound = 0x42,
    WrongKeyLifecycleState = 0x43,
}

/// A reason with its message, which contains no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub reason: Reason,
    pub message: String,
    /// True if the group has given no final answer, so that a change may have been executed.
    pub is_transient: bool,
    /// Set if an object was not found because it was destroyed.
    pub tombstone: Option<Tombstone>,
}

pub(crate) type Result<T> = std::result::Result<T, Failure>;

impl Reason {
    /// The reason that KMIP 1.`minor` has for it.
    pub fn in_kmip_1(self, minor: i32) -> Self {
        use Reason::*;
        match self {
            Sensitive | NotExtractable if minor < 4 => PermissionDenied,
            EncodingOptionError if minor < 1 => FeatureNotSupported,
            UsageLimitExceeded
            | AttributeReadOnly
            | IncompatibleCryptographicUsageMask
            | WrongKeyLifecycleState => PermissionDenied,
            UnsupportedAttribute | UnsupportedCryptographicParameters => FeatureNotSupported,
            AttributeInstanceNotFound | AttributeNotFound | ObjectNotFound | WrappingObjectNotFound => {
                ItemNotFound
            }
            MultiValuedAttribute
            | AttributeSingleValued
            | BadCryptographicParameters
            | InvalidAttributeValue
            | InvalidCorrelationValue
            | InvalidObjectType
            | NonUniqueNameAttribute => InvalidField,

            IllegalObjectType => IllegalOperation,
            ServerLimitExceeded => GeneralFailure,
            _ => self,
        }
    }

    pub fn because(self, message: impl fmt::Display) -> Failure {
        Failure { reason: self, message: message.to_string(), is_transient: false, tombstone: None }
    }
}

/// The error for a part of KMIP that this server lacks.
pub(crate) fn unsupported(what: impl fmt::Display) -> Failure {
    Reason::FeatureNotSupported.because(format!("{what} is not supported"))
}

pub(crate) fn name_in_use() -> Failure {
    Reason::NonUniqueNameAttribute.because("another object of the partition has this Name: Locate finds it")
}

/// The slot's message, unless it speaks of things that only PKCS#11 has.
fn in_kmip_terms(error: &ApiError) -> String {
    const TERMS: [(&str, &str); 6] = [
        ("CKA_SENSITIVE", "Sensitive"),
        ("CKA_EXTRACTABLE", "Extractable"),
        ("CKA_LABEL", "Name"),
        ("CKA_KEYRAFT_STATE", "State"),
        ("has CKA_MODIFIABLE = false", "may not be changed"),
        ("has CKA_DESTROYABLE = false", "may not be destroyed"),
    ];
    let message = TERMS.iter().fold(error.message.clone(), |text, (theirs, ours)| text.replace(theirs, ours));
    if !["CKA_", "CKM_", "CKR_", "CKK_", "CKG_", "CK_", " C_", "mechanism"]
        .iter()
        .any(|term| message.contains(term))
    {
        return message;
    }
    let text = match error.ckr() {
        CKR_KEY_FUNCTION_NOT_PERMITTED => "the key's Cryptographic Usage Mask does not permit this operation",
        CKR_KEY_NOT_WRAPPABLE | CKR_KEY_UNEXTRACTABLE => "the key may not be wrapped with this key",
        CKR_KEY_TYPE_INCONSISTENT
        | CKR_WRAPPING_KEY_TYPE_INCONSISTENT
        | CKR_UNWRAPPING_KEY_TYPE_INCONSISTENT => {
            "the Cryptographic Parameters do not fit the key's Cryptographic Algorithm"
        }
        CKR_KEY_SIZE_RANGE | CKR_WRAPPING_KEY_SIZE_RANGE | CKR_CURVE_NOT_SUPPORTED => {
            "the key's Cryptographic Length or Recommended Curve is not supported for this"
        }
        CKR_MECHANISM_PARAM_INVALID => {
            "the Cryptographic Parameters or the IV/Counter/Nonce are invalid for this key"
        }
        CKR_DATA_LEN_RANGE | CKR_ENCRYPTED_DATA_LEN_RANGE | CKR_DATA_INVALID => {
            "the Data or its length does not fit the key, the Block Cipher Mode or the Padding Method"
        }
        CKR_ENCRYPTED_DATA_INVALID | CKR_AEAD_DECRYPT_FAILED => {
            "the Data was changed, or was encrypted with another key or other parameters"
        }
        CKR_WRAPPED_KEY_INVALID | CKR_WRAPPED_KEY_LEN_RANGE => {
            "the Key Value was changed, is another type of key, or was wrapped with another key or other parameters"
        }
        CKR_ATTRIBUTE_READ_ONLY | CKR_ACTION_PROHIBITED => "the object does not permit this change",
        CKR_ATTRIBUTE_VALUE_INVALID | CKR_TEMPLATE_INCOMPLETE | CKR_TEMPLATE_INCONSISTENT => {
            "the Key Material or the Certificate Value is invalid, or too long"
        }
        code if code == CKR_MECHANISM_INVALID || error.kind == FailureKind::Unsupported => {
            "the key or the group's tokens do not support this algorithm with these Cryptographic Parameters"
        }
        // The operator needs the words of a token that has failed.
        _ => return message,
    };
    text.into()
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        let reason = match error.ckr() {
            _ if error.is_outside_scope => return Reason::PermissionDenied.because(error.message),
            _ if error.is_not_found() => Reason::ObjectNotFound,
            _ if error.kind == FailureKind::Unsupported => Reason::FeatureNotSupported,
            CKR_PIN_INCORRECT
            | CKR_PIN_LOCKED
            | CKR_PIN_LEN_RANGE
            | CKR_USER_PIN_NOT_INITIALIZED
            | CKR_USER_NOT_LOGGED_IN => Reason::AuthenticationNotSuccessful,
            CKR_KEY_FUNCTION_NOT_PERMITTED if error.lacks_usage => Reason::IncompatibleCryptographicUsageMask,
            CKR_KEY_FUNCTION_NOT_PERMITTED => Reason::WrongKeyLifecycleState,
            CKR_DEVICE_MEMORY => Reason::ServerLimitExceeded,
            CKR_MECHANISM_INVALID => Reason::UnsupportedCryptographicParameters,
            CKR_MECHANISM_PARAM_INVALID => Reason::BadCryptographicParameters,
            CKR_KEY_NOT_WRAPPABLE
            | CKR_ACTION_PROHIBITED
            | CKR_TOKEN_NOT_PRESENT
            | CKR_TOKEN_WRITE_PROTECTED
            | CKR_ATTRIBUTE_READ_ONLY
            | CKR_FUNCTION_REJECTED => Reason::PermissionDenied,
            CKR_KEY_UNEXTRACTABLE => Reason::NotExtractable,
            CKR_CURVE_NOT_SUPPORTED | CKR_FUNCTION_NOT_SUPPORTED => Reason::FeatureNotSupported,
            CKR_ARGUMENTS_BAD
            | CKR_ATTRIBUTE_TYPE_INVALID
            | CKR_ATTRIBUTE_VALUE_INVALID
            | CKR_TEMPLATE_INCOMPLETE
            | CKR_TEMPLATE_INCONSISTENT
            | CKR_KEY_SIZE_RANGE
            | CKR_KEY_TYPE_INCONSISTENT
            | CKR_WRAPPING_KEY_TYPE_INCONSISTENT
            | CKR_UNWRAPPING_KEY_TYPE_INCONSISTENT => Reason::InvalidField,
            CKR_DATA_INVALID
            | CKR_DATA_LEN_RANGE
            | CKR_ENCRYPTED_DATA_INVALID
            | CKR_ENCRYPTED_DATA_LEN_RANGE
            | CKR_WRAPPED_KEY_INVALID
            | CKR_WRAPPED_KEY_LEN_RANGE
            | CKR_AEAD_DECRYPT_FAILED => Reason::CryptographicFailure,
            _ => Reason::GeneralFailure,
        };
        Self {
            reason,
            is_transient: error.retry_advice() != RetryAdvice::Fail,
            message: in_kmip_terms(&error),
            tombstone: error.tombstone,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_usage_and_wrong_state_have_their_own_reasons() {
        let failure = |text, lacks_usage| {
            Failure::from(ApiError { lacks_usage, ..ApiError::pkcs11(CKR_KEY_FUNCTION_NOT_PERMITTED, text) })
        };
        let usage = "the key's Cryptographic Usage Mask does not permit this operation";
        assert_eq!(
            failure("the key does not have CKA_SIGN", true),
            Reason::IncompatibleCryptographicUsageMask.because(usage)
        );
        let state = "the key is deactivated";
        assert_eq!(failure(state, false), Reason::WrongKeyLifecycleState.because(state));
    }
}
