//! The role of a member, and the rules for readmission to the in-sync set.

use derive_more::Display;
use serde::{Deserialize, Serialize};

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
