//! Errors of tokens, and who caused them.

use crate::checks::finding::Finding;
use cryptoki_sys::{
    CKR_ACTION_PROHIBITED, CKR_ARGUMENTS_BAD, CKR_ATTRIBUTE_READ_ONLY, CKR_ATTRIBUTE_SENSITIVE,
    CKR_ATTRIBUTE_TYPE_INVALID, CKR_ATTRIBUTE_VALUE_INVALID, CKR_CRYPTOKI_NOT_INITIALIZED,
    CKR_DEVICE_REMOVED, CKR_FUNCTION_NOT_SUPPORTED, CKR_HOST_MEMORY, CKR_KEY_FUNCTION_NOT_PERMITTED,
    CKR_KEY_HANDLE_INVALID, CKR_KEY_NOT_WRAPPABLE, CKR_KEY_SIZE_RANGE, CKR_KEY_UNEXTRACTABLE,
    CKR_MECHANISM_INVALID, CKR_MECHANISM_PARAM_INVALID, CKR_OBJECT_HANDLE_INVALID, CKR_PIN_EXPIRED,
    CKR_SESSION_CLOSED, CKR_SESSION_HANDLE_INVALID, CKR_TEMPLATE_INCOMPLETE, CKR_TEMPLATE_INCONSISTENT,
    CKR_TOKEN_NOT_PRESENT, CKR_TOKEN_NOT_RECOGNIZED, CKR_UNWRAPPING_KEY_HANDLE_INVALID,
    CKR_USER_NOT_LOGGED_IN, CKR_USER_PIN_NOT_INITIALIZED, CKR_VENDOR_DEFINED,
    CKR_WRAPPING_KEY_HANDLE_INVALID,
};
use keyraft_core::domain::pkcs11_names::return_value;
use keyraft_core::domain::{
    Generation, KeyAlgorithm, LockedSmkId, MechanismError, ObjectId, UnsupportedReason, is_indeterminate,
};
use keyraft_core::limits;
use std::path::PathBuf;
use std::time::Duration;

/// A token that has failed its health check for this long, with any error, is opened anew once it answers.
const TOKEN_FAILURE_MAX: Duration = Duration::from_secs(10);

pub(super) type Result<T, E = TokenError> = std::result::Result<T, E>;
pub(super) type CallResult<T> = Result<T, Fault>;

/// A PKCS#11 function that did not return CKR_OK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub call: &'static str,
    /// Its CKR_ number.
    pub code: u64,
}

impl Fault {
    /// True if the token says that an object or its attribute is not there. Any other code, also an unknown one,
    /// says nothing about the object.
    pub fn means_absent(self) -> bool {
        matches!(self.code, CKR_ATTRIBUTE_TYPE_INVALID | CKR_ATTRIBUTE_SENSITIVE | CKR_OBJECT_HANDLE_INVALID)
    }
}

/// Tries a call that is safe to repeat up to three times. For calls whose failure has lasting consequences, so that a
/// brief error of the device does not decide them.
pub(super) fn retry<T, E>(mut call: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    call().or_else(|_| call()).or_else(|_| call())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenErrorCause {
    /// A healthy token refuses the request.
    Refused,
    /// The token is broken, missing or unreachable.
    Failed,
    /// The data, the mechanism or the key of the caller is invalid. Contains the CKR_ constant.
    Caller(u64),
    /// The token does not have the object.
    Missing,
    /// A limit of keyraft. Retry later, or with less data.
    Limit,
}

/// Why a token did not execute a request.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TokenError {
    #[error(
        "the PKCS#11 library {path} cannot be used: {reason}. Check the path and the library's configuration"
    )]
    Module { path: PathBuf, reason: String },
    /// The directory of the embedded token cannot be used.
    #[error("the embedded token's directory {dir}: {reason}")]
    Folder {
        dir: PathBuf,
        /// The reason, and what to do.
        reason: String,
    },
    #[error(
        "no token matches {choice}: {found}. {}", match .has_only_blank {
            true => "Initialize it with its vendor's tool, or with --create-token",
            false => "Set token.label or token.serial in the configuration, or token.slot",
        }
    )]
    NoSlot {
        /// True if there are tokens, and none of them is initialized.
        has_only_blank: bool,
        /// The configured token.
        choice: String,
        /// The available tokens.
        found: String,
    },
    /// The token that should be created already exists.
    #[error(
        "{found} already, and keyraft never overwrites a token. To use that token, omit --create-token. To \
         create a new one, {advice}"
    )]
    Exists {
        /// The existing token.
        found: String,
        /// How to create a new one anyway.
        advice: &'static str,
    },
    /// A token cannot be created, or its PIN cannot be set.
    #[error("the token cannot be set up: {reason}. {advice}")]
    NotSetUp {
        /// What stands in the way.
        reason: String,
        advice: &'static str,
    },
    /// This process already uses the token. Two users would interfere with each other's sessions.
    #[error("this process has already opened the token: close the first handle before you open a second one")]
    InUse,
    #[error(
        "the token refuses the PIN. Check it before you try again: tokens lock the PIN after a few wrong \
         attempts"
    )]
    WrongPin,
    /// No PIN is configured, and the token has no protected authentication path.
    #[error(
        "the token has no protected authentication path (CKF_PROTECTED_AUTHENTICATION_PATH), so keyraft \
         needs its PIN: set token.pin_file, token.pin_env or token.pin_credential, and remove token.login = \
         \"protected\""
    )]
    NeedsPin,
    /// The token's own information shows that a login would fail, for this reason.
    #[error("the PIN was not tried: {0}")]
    PinNotTried(String),
    /// A key of a request differs from its description, or cannot be compared with it.
    #[error(
        "the key is not the one that the request shows, or the token of the recovery key cannot test its type: {0}. \
         Nothing was handed on"
    )]
    NotAsRecorded(Box<TokenError>),
    #[error(
        "the token has locked its PIN: its security officer must set a new one. 'keyraft recover --token-so-pin-file FILE' \
         sets the configured PIN, and keeps all keys"
    )]
    PinLocked,
    /// A PKCS#11 function failed.
    #[error("{call} returned {name}", name = return_value(*.code))]
    Call {
        call: &'static str,
        /// Its CKR_ number.
        code: u64,
        cause: TokenErrorCause,
    },
    /// The mechanism is not supported, or its parameter is invalid.
    #[error(transparent)]
    Mechanism(#[from] MechanismError),
    /// No token accepts this input. Contains the CKR_ constant.
    #[error("{1}")]
    InvalidData(u64, &'static str),
    /// The token works, and refuses this input without saying why. Contains the CKR_ constant for a wrong one.
    #[error("{1}")]
    RefusedData(u64, &'static str),
    /// Another kind of token may be able to do this. Contains the CKR_ constant in case that none is.
    #[error("{1}")]
    Lacks(u64, String),
    /// Secret keys of this type cannot have this length.
    #[error("a secret key of this type cannot have {0} bytes")]
    KeyLength(u64),
    /// The template has the CKA_CHECK_VALUE of another key.
    #[error("CKA_CHECK_VALUE is not that of the key: check the key's value")]
    WrongCheckValue,
    /// The token does not support this key type.
    #[error("a key of type {algorithm} is refused: {why}")]
    UnsupportedReason { algorithm: KeyAlgorithm, why: UnsupportedReason },
    /// The token is in FIPS mode, and may not use the mechanism with this name in this way.
    #[error("the token is in FIPS mode, and this use of {0} is not approved")]
    NotApproved(&'static str),
    /// The token does not encrypt with an IV of the caller.
    #[error(
        "the token generates the IVs of AES-GCM: set generate_ivs = true in client.toml and pass 12 zero bytes"
    )]
    GeneratesIvs,
    /// A key in the token differs from the original.
    #[error("the key in the token differs from the group's record: {0}")]
    Differs(&'static str),
    /// A key could not be made sensitive or non-extractable as required. It was destroyed.
    #[error(
        "the token cannot make the key sensitive or non-extractable as required, so this copy was deleted"
    )]
    ProtectionNotEnforced,
    /// A complete object cannot be read when the token is opened.
    #[error(
        "an object in the token cannot be read ({0}), and it may be a key of this member. Nothing was changed. \
         Try again, and check the token with its vendor's tools if the error remains"
    )]
    Unreadable(Box<TokenError>),
    #[error("the token reported that it destroyed object {0}, but the object still exists")]
    NotDestroyed(ObjectId),
    /// The token does not have this object. jepsen-lite recognizes this error by its text.
    #[error("the token does not have object {0}")]
    Missing(ObjectId),
    #[error(
        "object {0} could not be imported on demand: {1}. If the token is full, lower token.on_demand_keys"
    )]
    NotImported(ObjectId, Box<TokenError>),
    /// The token does not have this session object, and its content was not sent.
    #[error("the token does not have this session object: send its content with the request")]
    UnknownSession,
    /// The key type is not supported by groups.
    #[error("the group does not support keys of type {0:#x} (CKK_) with this class and size")]
    UnknownKind(u64),
    /// The token does not have the SMK of this generation.
    #[error("the token does not have the storage master key (SMK) {0} of this group: run 'keyraft recover'")]
    NoSmk(Generation),
    /// A retired SMK is still in the token.
    #[error("the token still has the storage master key (SMK) {0} after destroying it: check its storage")]
    SmkNotDestroyed(Generation),
    /// The token has a different SMK of this generation.
    #[error(
        "the token has a storage master key (SMK) {0} that does not belong to this group. It was not \
         changed. Use an empty token"
    )]
    ForeignSmk(Generation),
    /// An object that keyraft did not create cannot be identified.
    #[error("{0}")]
    Foreign(&'static str),
    /// A cloned key was wrapped for other tokens.
    #[error("the key is not cloned for this token yet: see 'keyraft smk show'")]
    NotARecipient,
    /// The group is not known yet.
    #[error("the token is not bound to a group yet")]
    Unbound,
    /// An invalid key or record.
    #[error("invalid input: {0}")]
    BadInput(&'static str),
    /// Too many tasks wait for the token.
    #[error("the token is busy: {0} requests are already waiting for it")]
    Busy(usize),
    /// The data is too long for one operation.
    #[error("{0} bytes are too many for one operation")]
    TooLong(usize),
    /// An error that would be a refusal if the token worked.
    #[error("the token fails its health check after this error: {0}")]
    Unhealthy(Box<TokenError>),
    /// A function fails that the health check does not use.
    #[error("the token fails with right data: {0}")]
    FailsWithRightData(Box<TokenError>),
    /// The token does not respond.
    #[error("the token did not respond within {0} s")]
    Hangs(u64),
    #[error("the token was closed")]
    Closed,
    /// C_Initialize failed, as it does in many libraries while their device or daemon is away.
    #[error(
        "the PKCS#11 library {path} cannot be used: C_Initialize returned {name}. Check the token and the \
         library's configuration{}", nss_advice(.path), name = return_value(*.code)
    )]
    NotInitialized {
        path: PathBuf,
        /// The CKR_ number.
        code: u64,
    },
    #[error(
        "several tokens match {choice}: {found}. Set token.label or token.serial in the configuration, or token.slot"
    )]
    SeveralSlots {
        /// The configured token.
        choice: String,
        /// The available tokens.
        found: String,
    },
    /// The token that should be created may be in a slot that does not answer.
    #[error(
        "no token was created, because one with the label '{label}' may exist: {failures}. Try again, or create it \
         with the vendor's tool and omit --create-token"
    )]
    MayExist {
        label: String,
        /// The slots and their errors.
        failures: String,
    },
    /// The token lacks something that this member needs.
    #[error("it fails the step {0}. 'keyraft token check' tests all steps")]
    Unsuitable(Box<Finding>),
    /// The token holds and uses keys of this type, but never wraps them.
    #[error(
        "the token only imports keys of type {0}, so another member has to create and rewrap them. See 'keyraft \
         token check'"
    )]
    NotExported(KeyAlgorithm),
    /// The token has no keys whose value can be read.
    #[error(
        "the token creates only sensitive keys: set CKA_SENSITIVE=true, or add a member with another token"
    )]
    NotReadable,
    /// A test does not risk the PIN.
    #[error(
        "one more wrong PIN would lock the token, so none was tried. Log in with the vendor's tool first"
    )]
    LastPinTry,
    /// No ceremony has delivered this locked SMK.
    #[error("the token does not have the locked SMK {0}: 'keyraft ceremony request' begins its delivery")]
    NoLockedSmk(LockedSmkId),
    /// A key would have to leave a locked SMK that no ceremony has opened for this.
    #[error(
        "the key is under the locked SMK {0}, and only a ceremony moves it from there: see 'keyraft status'"
    )]
    NotOpened(LockedSmkId),
    /// One of keyraft's own keys is still in the token.
    #[error("the token still has {0} after destroying it: check its storage")]
    OwnKeyNotDestroyed(&'static str),
}

impl From<Fault> for TokenError {
    fn from(fault: Fault) -> Self {
        let cause = if is_fatal(fault.code) { TokenErrorCause::Failed } else { TokenErrorCause::Refused };
        Self::Call { call: fault.call, code: fault.code, cause }
    }
}

fn nss_advice(library: &std::path::Path) -> &'static str {
    let is_nss = library.file_name().is_some_and(|name| name.to_string_lossy().contains("softokn"));
    if is_nss { ". NSS needs its directory in token.initialize_args (--initialize-args)" } else { "" }
}

impl TokenError {
    /// The token has rounded the size of a new key.
    pub(super) fn inexact_size(algorithm: KeyAlgorithm) -> Self {
        let text = format!("the token does not generate {algorithm} exactly: choose a multiple of 64 bits");
        Self::Lacks(cryptoki_sys::CKR_KEY_SIZE_RANGE, text)
    }

    /// Who caused it. The reconciler and the routing of requests depend on this.
    pub fn cause(&self) -> TokenErrorCause {
        match self {
            Self::Call { cause, .. } => *cause,
            Self::Missing(_) | Self::UnknownSession | Self::NotARecipient | Self::NoLockedSmk(_) => {
                TokenErrorCause::Missing
            }
            Self::Busy(_) | Self::TooLong(_) => TokenErrorCause::Limit,
            Self::BadInput(_) => TokenErrorCause::Caller(CKR_ARGUMENTS_BAD),
            Self::Foreign(_) | Self::NotOpened(_) => TokenErrorCause::Refused,
            Self::UnknownKind(_) | Self::WrongCheckValue => {
                TokenErrorCause::Caller(CKR_ATTRIBUTE_VALUE_INVALID)
            }
            Self::KeyLength(_) => TokenErrorCause::Caller(CKR_KEY_SIZE_RANGE),
            Self::GeneratesIvs => TokenErrorCause::Caller(CKR_MECHANISM_PARAM_INVALID),
            Self::Mechanism(error) => TokenErrorCause::Caller(error.code()),
            Self::InvalidData(code, _) | Self::RefusedData(code, _) | Self::Lacks(code, _) => {
                TokenErrorCause::Caller(*code)
            }
            Self::UnsupportedReason { .. }
            | Self::NotApproved(_)
            | Self::NotExported(_)
            | Self::NotReadable
            | Self::Differs(_)
            | Self::ProtectionNotEnforced => TokenErrorCause::Refused,
            Self::Module { .. }
            | Self::Folder { .. }
            | Self::NoSlot { .. }
            | Self::NotInitialized { .. }
            | Self::SeveralSlots { .. }
            | Self::Exists { .. }
            | Self::NotSetUp { .. }
            | Self::MayExist { .. }
            | Self::Unsuitable(_)
            | Self::LastPinTry
            | Self::InUse
            | Self::WrongPin
            | Self::NeedsPin
            | Self::PinNotTried(_)
            | Self::NotAsRecorded(_)
            | Self::PinLocked
            | Self::Unreadable(_)
            | Self::NotDestroyed(_)
            | Self::NotImported(..)
            | Self::NoSmk(_)
            | Self::SmkNotDestroyed(_)
            | Self::OwnKeyNotDestroyed(_)
            | Self::ForeignSmk(_)
            | Self::Unbound
            | Self::FailsWithRightData(_)
            | Self::Unhealthy(_)
            | Self::Hangs(_)
            | Self::Closed => TokenErrorCause::Failed,
        }
    }

    /// True if a token that could not be opened may only be away, so that opening it later can succeed. Never for a
    /// refused PIN, because further attempts would lock the token.
    pub fn may_be_temporary(&self) -> bool {
        match self {
            Self::Call { code, .. } => !matches!(*code, CKR_PIN_EXPIRED | CKR_USER_PIN_NOT_INITIALIZED),
            Self::NotInitialized { .. }
            | Self::NoSlot { .. }
            | Self::Unreadable(_)
            | Self::Unhealthy(_)
            | Self::Hangs(_)
            | Self::Closed => true,
            _ => false,
        }
    }

    /// True if only another operation can show whether the token is broken or has refused the request:
    /// vendors return the same code for both.
    pub fn is_ambiguous(&self) -> bool {
        matches!(
            self,
            Self::Call { code, cause: TokenErrorCause::Refused | TokenErrorCause::Failed, .. } if is_indeterminate(*code)
        )
    }

    /// True if an error with a key that was just created does not show that the token lacks a feature.
    pub(super) fn suggests_device_failure(&self) -> bool {
        self.cause() == TokenErrorCause::Failed
            || self.is_ambiguous()
            || self.is_invalid_handle()
            || matches!(self, Self::Call { code: CKR_VENDOR_DEFINED.., .. })
    }

    /// True if the token objects to an attribute.
    pub(super) fn is_about_template(&self) -> bool {
        let codes = [
            CKR_ATTRIBUTE_READ_ONLY,
            CKR_ATTRIBUTE_TYPE_INVALID,
            CKR_ATTRIBUTE_VALUE_INVALID,
            CKR_TEMPLATE_INCOMPLETE,
            CKR_TEMPLATE_INCONSISTENT,
        ];
        matches!(self, Self::Call { code, .. } if codes.contains(code))
    }

    /// True if it shows what the token does not do, so that waiting does not help.
    pub(super) fn is_lasting_refusal(&self) -> bool {
        let codes = [
            CKR_ACTION_PROHIBITED,
            CKR_ARGUMENTS_BAD,
            CKR_FUNCTION_NOT_SUPPORTED,
            CKR_KEY_FUNCTION_NOT_PERMITTED,
            CKR_KEY_NOT_WRAPPABLE,
            CKR_KEY_UNEXTRACTABLE,
            CKR_MECHANISM_INVALID,
            CKR_MECHANISM_PARAM_INVALID,
        ];
        self.is_about_template() || !matches!(self, Self::Call { code, .. } if !codes.contains(code))
    }

    /// True if the cause is concluded from the token's answers, which mean nothing if the token is broken.
    pub(super) fn may_be_token_failure(&self) -> bool {
        self.is_ambiguous()
            || matches!(
                self,
                Self::Call { cause: TokenErrorCause::Refused, .. }
                    | Self::Differs(_)
                    | Self::ProtectionNotEnforced
                    | Self::Foreign(_)
                    | Self::UnknownKind(_)
                    | Self::BadInput(_)
            )
    }

    /// True if the token responds, but has lost this process's sessions or its login, because it was reset.
    pub fn is_login_lost(&self) -> bool {
        matches!(
            self,
            Self::Call {
                code: CKR_SESSION_CLOSED
                    | CKR_SESSION_HANDLE_INVALID
                    | CKR_USER_NOT_LOGGED_IN
                    | CKR_CRYPTOKI_NOT_INITIALIZED,
                ..
            }
        )
    }

    /// How long health checks may fail with this error until the token is opened anew.
    pub fn reopen_after(&self) -> Duration {
        if self.is_login_lost() { limits::LOGIN_LOST_MAX } else { TOKEN_FAILURE_MAX }
    }

    /// True if the error may mean that the token has lost an object, and not only that the object is
    /// unsuitable.
    pub(super) fn is_invalid_handle(&self) -> bool {
        matches!(
            self,
            Self::Call {
                code: CKR_KEY_HANDLE_INVALID
                    | CKR_OBJECT_HANDLE_INVALID
                    | CKR_UNWRAPPING_KEY_HANDLE_INVALID
                    | CKR_WRAPPING_KEY_HANDLE_INVALID,
                ..
            }
        )
    }

    /// The same error with another cause, if it is an error of a PKCS#11 function.
    pub(super) fn with_cause(self, cause: TokenErrorCause) -> Self {
        match self {
            Self::Call { call, code, .. } => Self::Call { call, code, cause },
            other => other,
        }
    }

    /// The error as one caused by the caller, unless the token itself has failed.
    pub(super) fn into_caller_error(self) -> Self {
        match self {
            Self::Call { call, code, cause: TokenErrorCause::Refused } => {
                Self::Call { call, code, cause: TokenErrorCause::Caller(code) }
            }
            other => other,
        }
    }
}

/// Return values that a working token with an open session never returns.
fn is_fatal(code: u64) -> bool {
    matches!(
        code,
        CKR_HOST_MEMORY
            | CKR_DEVICE_REMOVED
            | CKR_SESSION_CLOSED
            | CKR_SESSION_HANDLE_INVALID
            | CKR_TOKEN_NOT_PRESENT
            | CKR_TOKEN_NOT_RECOGNIZED
            | CKR_USER_NOT_LOGGED_IN
            | CKR_CRYPTOKI_NOT_INITIALIZED
    )
}
