//! Facts about a group and its members that requests and the replicated state share.

use super::Fingerprint;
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

/// The keys of one generation for each recovery key, in a message to the holder of any one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryCopies(pub Vec<RecoveryCopy>);

impl RecoveryCopies {
    /// The recovery keys.
    pub fn recipients(&self) -> Vec<Vec<u8>> {
        self.0.iter().map(|copy| copy.recipient.clone()).collect()
    }
}

impl From<RecoveryCopy> for RecoveryCopies {
    fn from(only: RecoveryCopy) -> Self {
        Self(vec![only])
    }
}

/// The recovery keys in the request of a ceremony.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CeremonyRecovery {
    /// The envelope key that authenticates request and answer, for each key that can answer.
    pub copies: RecoveryCopies,
    /// The recovery keys that take the place of those. Empty if they stay.
    pub new_keys: Vec<Vec<u8>>,
}

impl CeremonyRecovery {
    /// The group's recovery keys after the ceremony.
    pub fn keys_afterwards(&self) -> Vec<Vec<u8>> {
        if self.new_keys.is_empty() { self.copies.recipients() } else { self.new_keys.clone() }
    }
}

impl From<RecoveryCopy> for CeremonyRecovery {
    fn from(only: RecoveryCopy) -> Self {
        Self { copies: only.into(), new_keys: Vec::new() }
    }
}

/// The fingerprints of public keys as part of a sentence, with "and" or "or" between them.
pub fn list_recovery_keys(keys: &[Vec<u8>], conjunction: &str) -> String {
    Vec::from_iter(keys.iter().map(|key| Fingerprint::of(key).to_string())).join(&format!(" {conjunction} "))
}
