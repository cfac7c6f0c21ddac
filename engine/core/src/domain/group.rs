//! Facts about a group and its members that requests and the replicated state share.

use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The public id of an invitation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{:016x}", u64::from_be_bytes(*_0))]
pub struct InviteId(pub [u8; 8]);

impl fmt::Debug for InviteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Why a member left the in-sync set. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum LeaveReason {
    /// It did not confirm an import in time.
    #[display("unreachable")]
    Unreachable,
    /// Its token failed a health check or an import.
    #[display("token failed: {_0}")]
    TokenFailed(String),
    /// It was shut down.
    #[display("stopped")]
    Stopped,
    /// It has applied other entries than the group.
    #[display("its history conflicts with the group's")]
    HistoryDiffers,
}

impl LeaveReason {
    /// The reason of a member whose token lacks the locked SMK. Released logs have it in this form.
    pub fn awaits_ceremony() -> Self {
        Self::TokenFailed("it lacks the locked SMK, and waits for a ceremony".into())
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
