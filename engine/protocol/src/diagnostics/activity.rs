//! What happened recently at the members, for the dashboard.

use crate::Operation;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::MemberId;
use serde::{Deserialize, Serialize};

/// The recent activity of one member. It is lost with the member's process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberActivity {
    /// The latency of successful uses of keys that it received. None if there were none recently.
    pub uses: Option<Percentiles>,
    /// The same for creations, changes and deletions of objects.
    pub changes: Option<Percentiles>,
    /// How many of the operations that it received in the last seconds each member has executed.
    pub executed_by: Vec<(MemberId, u32)>,
    /// The clients that have sent it operations.
    pub clients: Vec<ClientActivity>,
    /// Its latest log events, oldest first.
    pub events: Vec<LoggedEvent>,
}

/// A summary of durations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Percentiles {
    /// The median, microseconds.
    pub median_micros: u64,
    /// The 99th percentile, microseconds.
    pub p99_micros: u64,
}

/// The operations of one client at one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientActivity {
    /// The client, as in [`Operation::client`].
    pub client: String,
    /// The number of its operations.
    pub operations: u64,
    /// How many of them failed.
    pub errors: u64,
    /// The time of the last one.
    pub last_seen: UnixMillis,
    /// The last occurrence of its latest different errors, oldest first.
    pub last_errors: Vec<Operation>,
}

/// A log line that has an event code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedEvent {
    /// The time.
    pub at: UnixMillis,
    /// The code, such as `KR1001`. It is text, because a newer member may have codes that the reader lacks.
    pub code: String,
    /// The log level.
    pub level: EventLevel,
    /// The message.
    pub message: String,
    /// The other fields, as `name=value`.
    pub fields: String,
}

/// The log level of an event. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventLevel {
    /// INFO
    Info,
    /// WARN
    Warning,
    /// ERROR
    Error,
}
