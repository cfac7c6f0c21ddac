//! Quotas: how much of a group one client may use.

use crate::limits;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The initial quota of objects. One client cannot fill the group.
const QUOTA_OBJECTS_DEFAULT: u64 = 200_000;
/// The initial quota of bytes.
const QUOTA_DEFAULT_BYTES: u64 = 800 * 1024 * 1024;

/// What a quota limits. The order of the variants is the log format, and their names appear in commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum Resource {
    /// Token objects in the group.
    Objects,
    /// The size of their envelopes.
    Bytes,
    /// Open connections to each member.
    Connections,
    /// Calls per second to each member.
    Calls,
}

/// The value of a quota that limits nothing.
pub const UNLIMITED: u64 = u64::MAX;

impl Resource {
    /// All resources, in the order in which commands show them.
    pub const ALL: [Self; 4] = [Self::Objects, Self::Bytes, Self::Connections, Self::Calls];

    /// The quota if no operator has set one.
    pub fn initial_quota(self) -> u64 {
        match self {
            Self::Objects => QUOTA_OBJECTS_DEFAULT,
            Self::Bytes => QUOTA_DEFAULT_BYTES,
            Self::Connections => limits::CONNECTIONS_EACH_APPLICATION_MAX as u64,
            Self::Calls => UNLIMITED,
        }
    }

    /// The quotas that can be set.
    pub fn valid_quotas(self) -> RangeInclusive<u64> {
        match self {
            Self::Objects | Self::Bytes => 0..=UNLIMITED,
            Self::Connections => 1..=limits::CONNECTIONS_EACH_APPLICATION_MAX as u64,
            Self::Calls => 1..=UNLIMITED,
        }
    }
}

/// The token objects that count against a client's quotas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaUsage {
    /// Their number.
    pub objects: u64,
    /// The size of their envelopes.
    pub bytes: u64,
}
