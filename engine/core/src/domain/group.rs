//! Facts about a group and its members that requests and the replicated state share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::{Fingerprint, LogIndex, ObjectId};
use crate::clock::UnixMillis;
use crate::domain::Name;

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

// The role of a member, and the rules for readmission to the in-sync set.

/// Maximum of the attempts to readmit a member before an operator has to request it.
const AUTO_RECOVERY_RETRIES_MAX: i32 = 500;
/// Default pause between two attempts to readmit a member, seconds.
const AUTO_RECOVERY_INTERVAL_SECONDS: u32 = 1;
/// Maximum pause between two attempts to readmit a member, seconds.
const AUTO_RECOVERY_INTERVAL_MAX_SECONDS: u32 = 86_400;

/// The role of a member. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum ServingRole {
    /// It serves.
    #[default]
    Active,
    /// It holds all keys, but serves only while no active member does.
    Standby,
}

/// How members rejoin the in-sync set. A member that is reachable and healthy is readmitted at once. The
/// interval applies between failed attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutoRecovery {
    /// Number of attempts before an operator has to request it: 0 for none, -1 for no limit.
    pub retries: i32,
    /// Pause between two attempts, seconds.
    pub interval_seconds: u32,
}

impl Default for AutoRecovery {
    fn default() -> Self {
        Self { retries: -1, interval_seconds: AUTO_RECOVERY_INTERVAL_SECONDS }
    }
}

impl AutoRecovery {
    /// True if both values are within their limits.
    pub fn is_valid(&self) -> bool {
        (-1..=AUTO_RECOVERY_RETRIES_MAX).contains(&self.retries)
            && (1..=AUTO_RECOVERY_INTERVAL_MAX_SECONDS).contains(&self.interval_seconds)
    }

    /// Reads `RETRIES[,SECONDS]`. None if it is something else, or out of range.
    pub fn parse(text: &str) -> Option<Self> {
        let (retries, seconds) =
            text.split_once(',').map_or((text, None), |(retries, seconds)| (retries, Some(seconds)));
        let mut recovery = Self { retries: retries.trim().parse().ok()?, ..Self::default() };
        if let Some(seconds) = seconds {
            recovery.interval_seconds = crate::duration::parse_seconds(seconds.trim())?;
        }
        recovery.is_valid().then_some(recovery)
    }

    /// True if another attempt is allowed after this number of them.
    pub fn has_attempts_left(&self, tries: u32) -> bool {
        // -1 is the only negative value that is accepted. It means no limit.
        u32::try_from(self.retries).map_or(true, |retries| tries < retries)
    }
}

/// The attempts to readmit a member. Reset once it is in sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejoinAttempts {
    /// Attempts since it was last in sync.
    pub tries: u32,
    /// True if an operator has requested it: then there is no limit.
    pub requested: bool,
}

// What a group remembers of a backup.

/// The moment of a backup. Ids are never reused, so they tell which objects are newer, whatever was rewritten since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPoint {
    /// When it was created.
    pub created: UnixMillis,
    /// The last log entry that is part of it.
    pub index: LogIndex,
    /// The lowest id that had not been reserved.
    pub next_object: ObjectId,
    /// The lower ids that were reserved and still unused.
    pub unused: BTreeSet<ObjectId>,
}

// What has left a group, so that `apply` does not take it for something that has never existed.

/// Stands for a label in a partition. The name of the partition counts, so it also holds for a successor of that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LabelDigest(pub Fingerprint);

impl LabelDigest {
    /// A key ring has its CKA_ID in the place of a label.
    pub fn of(partition: &Name, label: &[u8]) -> Self {
        Self(Fingerprint::of(&[format!("{partition}/").as_bytes(), label].concat()))
    }
}

/// How often a TLS key was revoked. The order of the variants is the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Revoked {
    /// For the first time.
    Once,
    /// Also after it was admitted again.
    Again,
}

/// All that a group remembers. A label or a TLS key may be in use again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retired {
    /// The TLS keys of clients and operators that were revoked.
    pub tls_keys: BTreeMap<Fingerprint, Revoked>,
    /// The last secret or private key that has left each label.
    pub labels: BTreeMap<LabelDigest, ObjectId>,
}
