//! The state of members and their tokens, and what happened at them recently, for operators and for the primary.

use crate::AddressState;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{LogIndex, MemberId, ObjectId};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The current status of a member, as reported by itself.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberHealthReport {
    /// The reason why it does not use keys now. None if it does.
    pub refuses: Option<String>,
    /// True if it uses keys now. False for a waiting standby member too, which gives no reason.
    pub serves: bool,
    /// The health of its token.
    pub token: TokenHealth,
    /// The index that its reconciler has reached.
    pub reached: LogIndex,
    /// The number of objects that it could not import or delete.
    pub reconcile_failures: u64,
    /// Operations per second over the last few seconds.
    pub rate: f64,
    /// Operations in progress.
    pub pending: u64,
    /// The reason why its audit log is not written. None if it is.
    pub audit_problem: Option<String>,
    /// The virtual addresses whose order has this member.
    pub addresses: Vec<(IpAddr, AddressState)>,
    /// When its process started.
    pub started: UnixMillis,
    /// At the primary: the time since the last contact with each member, milliseconds.
    pub last_contacts: Vec<(MemberId, u64)>,
    /// Its wall clock.
    pub clock: UnixMillis,
    /// True if `refuses` is about keys that its token refuses, which keep it out of the in-sync set.
    pub cannot_hold_keys: bool,
    /// The check value of the join secret that it accepts, if it accepts one.
    pub join_secret: Option<[u8; 4]>,
    /// Says that its disk is full, and what helps. None if it has room.
    pub full_disk: Option<String>,
    /// Why it has not erased what it should have. None if nothing is overdue.
    pub postponed_erasure: Option<String>,
    /// True from its start until a primary has confirmed its state, for at most [`keyraft_core::limits::STARTING_MAX`].
    pub is_starting: bool,
    /// True if `refuses` says that most other members refuse it, so that waiting does not bring it back.
    pub is_refused: bool,
    /// None if it does not say.
    pub deployment: Option<Deployment>,
    /// Who is connected to it, and who has called it lately. None if it does not say.
    pub callers: Option<Vec<CallerReport>>,
}

/// How a member is run, so that advice can name commands that work on its machine. The paths are absolute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    pub launcher: Launcher,
    /// Its configuration file. Empty if it has none.
    pub config: String,
    pub socket: String,
    /// True if systemd's timer for backups is enabled on its machine.
    pub has_backup_timer: bool,
}

/// What starts a member. The order of the variants is the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Launcher {
    /// The program that contains it.
    #[default]
    Program,
    /// A person or a script, with `keyraft serve`.
    Shell,
    Systemd {
        unit: String,
        /// True for the service manager of a user.
        is_user_unit: bool,
    },
    Kubernetes {
        pod: String,
        namespace: Option<String>,
    },
    Container {
        /// `docker` or `podman`.
        runtime: String,
        /// Its host name, which is its id unless somebody has chosen another.
        id: String,
    },
    /// `keyraft demo`, with its directory.
    Demo(String),
}

/// Who calls. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallerKind {
    /// A client with a certificate, through the module, the library or KMIP.
    Application,
    /// A program at a member's socket.
    #[serde(rename = "socket_user")]
    SocketUser,
    /// An operator with a certificate, or a holder of the join secret.
    Operator,
    /// The program `keyraft` at a member's socket.
    CommandLine,
}

impl CallerKind {
    pub fn is_application(self) -> bool {
        matches!(self, Self::Application | Self::SocketUser)
    }
}

impl std::fmt::Display for CallerKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Application => "application",
            Self::SocketUser => "socket user",
            Self::Operator => "operator",
            Self::CommandLine => "command line",
        })
    }
}

/// One caller at one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallerReport {
    pub client: crate::Principal,
    pub kind: CallerKind,
    /// True for a client or an operator that the group no longer lists.
    pub is_removed: bool,
    /// Those that are open now, whether they are idle or not.
    pub connections: u32,
    /// None if the member remembers no operation of it.
    pub activity: Option<ClientActivity>,
}

/// A member in the answer to HealthReports.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberHealth {
    pub member: MemberId,
    /// Its status. None if it did not answer in time.
    pub report: Option<MemberHealthReport>,
    /// Since when it has been in sync, or not, as far as the answering member has observed since its start.
    pub since: UnixMillis,
}

/// A member that was removed from the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedMember {
    pub member: MemberId,
    pub name: String,
    pub at: UnixMillis,
}

/// An operation of a client, as recorded by the member that received it. Contains no secrets and no data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The time of the request.
    pub at: UnixMillis,
    /// The client: `client:NAME` or `uid:N`.
    pub client: String,
    /// The kind of operation.
    pub kind: String,
    /// The mechanism (CKM_), if there is one.
    pub mechanism: Option<u64>,
    /// The object, if there is one.
    pub object: Option<ObjectId>,
    /// The member that received the request.
    pub received_by: MemberId,
    /// The member that executed or refused it.
    pub by: MemberId,
    /// The number of the attempt.
    pub tries: u8,
    /// The duration at the receiving member, microseconds.
    pub micros: u64,
    /// The return value for the application (CKR_).
    pub code: u64,
    /// The error message. Empty if it succeeded.
    pub reason: String,
}

/// The health of a token, as reported by its member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenHealth {
    /// Its health checks succeed.
    Healthy,
    /// It has failed, for this reason.
    Failed(String),
}

/// The numbers of objects in a comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparisonTotals {
    /// Imported now.
    pub imported: u64,
    /// Deleted from the token now.
    pub dropped: u64,
    /// Already correct.
    pub kept: u64,
    pub cannot: u64,
}

/// The action for an object. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compared {
    /// It was missing or had an older version, and was imported.
    Imported,
    /// It was deleted from the token, because the group has deleted it.
    Dropped,
    /// It was correct.
    Kept,
    /// It is wrong, and the member could not correct it.
    Cannot { why: String },
}

impl Compared {
    /// The sort order: the most important rows have the lowest value.
    pub fn urgency(&self) -> u8 {
        match self {
            Self::Cannot { .. } => 0,
            Self::Imported => 1,
            Self::Dropped => 2,
            Self::Kept => 3,
        }
    }

    /// Its approximate encoded length.
    pub fn bytes(&self) -> usize {
        const ROW: usize = 32;
        match self {
            Self::Cannot { why } => ROW + why.len(),
            Self::Imported | Self::Dropped | Self::Kept => ROW,
        }
    }
}

impl ComparisonTotals {
    /// Adds an object.
    pub fn count(&mut self, action: &Compared) {
        *match action {
            Compared::Imported => &mut self.imported,
            Compared::Dropped => &mut self.dropped,
            Compared::Kept => &mut self.kept,
            Compared::Cannot { .. } => &mut self.cannot,
        } += 1;
    }
}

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
    pub at: UnixMillis,
    /// The code, such as `KR1001`. It is text, because a newer member may have codes that the reader lacks.
    pub code: String,
    pub level: EventLevel,
    pub message: String,
    /// The other fields, as `name=value`.
    pub fields: String,
}

/// The log level of an event. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventLevel {
    Info,
    Warning,
    Error,
}

/// The action of `synchronize` for one object on one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparisonRow {
    pub member: MemberId,
    /// The object. None for the member as a whole.
    pub object: Option<ObjectId>,
    /// Its label, if it is known.
    pub label: String,
    pub action: Compared,
}
