//! Key rings: named keys with versions. The library, the commands, `apply` and the HTTP port all use [`Ring`].
//!
//! The group stores no ring. Each version is an ordinary key or pair, whose CKA_ID names the ring and whose label names the
//! version, and the settings are an attribute of these keys. So backups, protection, quotas and restores apply to a ring,
//! and the PKCS#11 module can use its keys.
//!
//! A [`Ring`] remembers the result of its last search, so a use is one request. It searches again after [`REFRESH`], and at
//! once when a key is missing or refuses. This bounds how long a program encrypts with an earlier version after a
//! rotation, and a retirement waits for that long before it deletes anything.
//!
//! Two programs may rotate at the same time. A new version is created on the condition that the ring has no other objects
//! than those found, so one of them wins, and the other finds its version. What must hold for every program is left to the
//! members: they date a new version, give it the settings and its HMAC key, enforce the minimums, keep a ring from
//! returning to an earlier version, and rotate it when it is due.

mod changes; // creates, rotates, configures, retires and deletes
mod formats; // ciphertexts, the text form and the JWKS (pure)
mod listing; // the versions that a search has found (pure)
mod search; // finds and remembers the versions
mod uses; // encrypts and signs

pub use changes::{HMAC_KEY_BYTES, RingSpec, hmac_key_template};
pub use formats::{HEADER_BYTES, Versioned, jwks, key_id, parse_header};
pub use keyraft_core::domain::{RingChange, RingName, RingSettings, RingVersion};
pub use listing::{Listing, Version};
pub use search::{REFRESH, Ring, list};
pub use uses::with_longest_salt;

use keyraft_protocol::{ApiError, FailureKind};

/// Why an operation of a ring has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RingError {
    /// A quorum has confirmed that there is no such ring.
    #[error("there is no key ring '{0}'")]
    Absent(RingName),
    /// The ring lacks the version, or its HMAC key or public key, or its newest version was deleted.
    #[error("{0}")]
    NoVersion(String),
    /// The version is below the ring's minimum for this use.
    #[error("{0}")]
    BelowMinimum(String),
    /// The ciphertext is malformed, was changed, or has other associated data.
    #[error("the ciphertext was changed, or made with another key or associated data: {0}")]
    InvalidCiphertext(String),
    /// Everything else. What the ring refuses is `Refused`, and what needs a quorum is `NoQuorum`.
    #[error(transparent)]
    Group(#[from] ApiError),
}

pub type RingResult<T> = Result<T, RingError>;

impl From<RingError> for ApiError {
    fn from(error: RingError) -> Self {
        match error {
            RingError::Group(failure) => failure,
            RingError::Absent(_) | RingError::NoVersion(_) => Self::new(FailureKind::NotFound, error),
            RingError::BelowMinimum(_) | RingError::InvalidCiphertext(_) => {
                Self::new(FailureKind::Refused, error)
            }
        }
    }
}

fn refused(why: impl std::fmt::Display) -> RingError {
    ApiError::new(FailureKind::Refused, why).into()
}
