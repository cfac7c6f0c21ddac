//! What identifies a key itself, whatever its id, its attributes, its wrapping and its group are.

use crate::domain::Fingerprint;
use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The fingerprint of an object. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyFingerprint {
    /// It tells nothing that the object's other attributes do not tell.
    Public(Fingerprint),
    /// That of a secret which a person may have chosen. It confirms a correct guess, as any MAC under the secret does.
    ConfirmsGuess(Fingerprint),
    /// There is none.
    Absent(NoFingerprint),
}

impl KeyFingerprint {
    /// The fingerprint itself.
    ///
    /// # Errors
    /// Why there is none.
    pub fn value(&self) -> Result<Fingerprint, &NoFingerprint> {
        match self {
            Self::Public(value) | Self::ConfirmsGuess(value) => Ok(*value),
            Self::Absent(reason) => Err(reason),
        }
    }
}

/// Why an object has no fingerprint. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum NoFingerprint {
    /// Applications keep passwords in data objects.
    #[display("it is a data object")]
    Data,
    /// Trying all values would find it.
    #[display("the secret is so short that a fingerprint would reveal it")]
    ShortSecret,
    /// For example a certificate that has only a URL.
    #[display("it contains neither a public key nor a value")]
    NoValue,
    /// See [`KeyFingerprint::ConfirmsGuess`].
    #[display("it would let this operator test guesses of a secret that it may not read")]
    Withheld,
    /// It was deleted or moved after it was listed.
    #[display("it is no longer in the partition")]
    Gone,
    /// Nothing returns it. It keeps the position of the next variant in the wire format.
    #[display("the group is below feature level 8: upgrade all members")]
    OlderGroup,
    /// The token's error. Another token may succeed.
    #[display("no token has computed it: {_0}")]
    Token(String),
}
