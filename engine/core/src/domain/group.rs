//! Facts about a group and its members that requests and the replicated state share.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The public id of an invitation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InviteId(pub [u8; 8]);

impl fmt::Display for InviteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for InviteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Why a member left the in-sync set. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaveReason {
    /// It did not confirm an import in time.
    Unreachable,
    /// Its token failed a health check or an import.
    TokenFailed(String),
    /// It was shut down.
    Stopped,
}

impl fmt::Display for LeaveReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => f.write_str("unreachable"),
            Self::TokenFailed(why) => write!(f, "token failed: {why}"),
            Self::Stopped => f.write_str("stopped"),
        }
    }
}

/// Keys encrypted to the offline recovery key (RSA-OAEP, SHA-1).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryCopy {
    /// SubjectPublicKeyInfo (DER) of the recovery key.
    pub recipient: Vec<u8>,
    /// The encrypted SMK.
    pub smk: Vec<u8>,
    /// The encrypted envelope key.
    pub envelope_key: Vec<u8>,
    /// A MAC of `recipient` under that envelope key.
    pub tag: [u8; 32],
}

impl fmt::Debug for RecoveryCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryCopy(..)")
    }
}
