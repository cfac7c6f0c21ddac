//! Why a call failed.

use crate::values::value::Revision;
use cryptoki_sys::{
    CKR_PIN_INCORRECT, CKR_PIN_LOCKED, CKR_SIGNATURE_INVALID, CKR_SIGNATURE_LEN_RANGE,
    CKR_USER_PIN_NOT_INITIALIZED,
};
use keyraft_client::domain::Name;
use keyraft_client::objects::is_invalid_ciphertext;
use keyraft_client::objects::rings::RingError;
use keyraft_client::protocol::{ApiError, FailureKind, RetryAdvice};

/// Why a call failed. The message says what happened, why, and what helps. It never contains a secret.
///
/// ```
/// # doc_group::blocking(|group| {
/// let advice = match group.find("web") {
///     Ok(_) => "use it",
///     Err(keyraft::Error::NotFound(_)) => "create it",
///     Err(keyraft::Error::Unavailable(_)) => "try again later",
///     Err(other) => return Err(other.into()),
/// };
/// assert_eq!(advice, "create it");
/// # Ok(()) });
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The group has no such key, member or host configuration.
    #[error("{0}")]
    NotFound(String),
    /// Several keys have this label.
    #[error("several keys have the label '{0}': give each key its own, or choose one from Group::keys")]
    Ambiguous(String),
    /// The signature does not belong to this message and key.
    #[error("the signature is not valid")]
    InvalidSignature,
    /// The group refuses the PIN. It is not tried again, because a client is locked out after ten wrong attempts.
    #[error("{0}")]
    WrongPin(String),
    /// The group or the token refuses this. Nothing was changed, and repeating it does not help.
    #[error("{0}")]
    Refused(String),
    /// No member could do it in time. Nothing was changed, and it may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// No answer arrived in time. The change may still happen: check that before you repeat it.
    #[error("{0}")]
    Undecided(String),
    /// A member cannot be created or started in this process.
    #[error("{0}")]
    Member(String),
    /// A file, a folder or a writer of this program cannot be used.
    #[error("{0}")]
    Io(String),
    /// The backup was written completely, but no quorum has confirmed it, so it may lack acknowledged changes. The file
    /// says so. Keep it, and create another one when the quorum is back.
    #[error("{0}")]
    UnconfirmedBackup(String),
    /// The ciphertext or the wrapped key was changed or truncated, or was made with another key, mechanism or associated
    /// data. Repeating the call does not help.
    #[error("the ciphertext was changed, or made with another key, mechanism or associated data: {0}")]
    InvalidCiphertext(String),
    /// A condition of a put, a delete or a transaction does not hold. Nothing was changed. Read the value again, and decide anew.
    #[error(
        "nothing was changed, because the condition on the value {name:?} does not hold: {}",
        .current.map_or_else(|| "it does not exist".into(), |current| format!("it has revision {current}"))
    )]
    #[non_exhaustive]
    ConditionFailed {
        /// The name of the value.
        name: String,
        /// The revision that it had. None if it did not exist.
        current: Option<Revision>,
    },
    /// The members do not have the changes after the revision of a watch or a page any more. List the values again, and watch from the
    /// revision of that listing.
    #[error("{0}")]
    RevisionTooOld(String),
    /// The revision is from before the group was restored, or from another group. Values may have earlier contents again.
    /// List them, and watch from the revision of that listing.
    #[error("{0}")]
    ForeignRevision(String),
    /// An operator's deletion, revocation, removal or new PIN was made, and holds at all members that the primary reaches.
    /// But another member may still serve without it. Do not repeat the call: the change becomes final when that member
    /// has caught up, or is [removed](crate::Admin::remove_member) and [declared off](crate::Admin::declare_off).
    #[error("{message}")]
    #[non_exhaustive]
    NotFinal {
        /// The names of those members.
        members: Vec<String>,
        /// What is not final, and what helps.
        message: String,
    },
    /// The lock is lost for good, and another may hold it. A transaction that required it has changed nothing.
    #[error("{0}")]
    LockLost(String),
    /// The lease has ended, and the group deletes its values. Nothing was changed. Put them again with a new lease.
    #[error("{0}")]
    LeaseEnded(String),
    /// The values do not fit the type of a mirror. The message names the value, and has nothing of its content.
    #[error("{0}")]
    Undecodable(String),
}

impl Error {
    /// The error of a call that decrypts or unwraps.
    pub(crate) fn of_decryption(error: ApiError) -> Self {
        if is_invalid_ciphertext(&error) { Self::InvalidCiphertext(error.message) } else { error.into() }
    }

    /// This is no `From`, because programs cannot name the type.
    pub(crate) fn of_ring(error: RingError) -> Self {
        match error {
            RingError::InvalidCiphertext(why) => Self::InvalidCiphertext(why),
            other => ApiError::from(other).into(),
        }
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        let message = error.message.clone();
        match &error.kind {
            _ if error.is_not_final() => {
                Self::NotFinal { members: error.lacking.into_iter().map(|(_, name)| name).collect(), message }
            }
            FailureKind::NotFound => Self::NotFound(message),
            FailureKind::Pkcs11 { code: CKR_SIGNATURE_INVALID | CKR_SIGNATURE_LEN_RANGE } => {
                Self::InvalidSignature
            }
            FailureKind::Pkcs11 {
                code: CKR_PIN_INCORRECT | CKR_PIN_LOCKED | CKR_USER_PIN_NOT_INITIALIZED,
            } => Self::WrongPin(message),
            _ if error.may_have_happened() => Self::Undecided(message),
            _ if error.retry_advice() == RetryAdvice::Fail => Self::Refused(message),
            _ => Self::Unavailable(message),
        }
    }
}

/// Leaves out the help, which speaks of the options of a command.
#[cfg(feature = "hsm-member")]
pub(crate) fn file_error(error: keyraft_custody::FileError) -> Error {
    Error::Io(error.message)
}

/// Fills the buffer with random bytes of the operating system.
pub(crate) fn fill_random(bytes: &mut [u8]) -> Result<(), Error> {
    getrandom::fill(bytes).map_err(|error| Error::Unavailable(format!("no random bytes: {error}")))
}

pub(crate) fn parse_name(text: &str) -> Result<Name, Error> {
    text.parse().map_err(|why| Error::Refused(format!("'{text}' is not valid: {why}")))
}
