//! What operators and monitoring learn about the group. Nothing here changes it.
//!
//! These answers are needed most when the group is in trouble. So a member answers from its own state, without a
//! quorum, asks the other members only for what they alone know, and names those that stay silent instead of failing.
//!
//! `status` has the facts from which the caller judges the group. `check` looks for what is wrong at this member, and
//! says what helps. `operation_log` keeps the recent requests for `explain` and the metrics. `conflicts` and `restores`
//! look for what Raft cannot notice: members with another history, and former members that still run.

mod check; // what a running member finds wrong
mod conflicts; // members with another history
mod leader_monitor; // metrics and log messages about the primary
pub(crate) mod operation_log; // records the requests of clients
mod restores; // suspended clients, and members on the other side of a restore
mod status; // the answers to `status` and `coverage`, and the metrics

use crate::addresses::Addresses;
use crate::audit::AuditLog;
use crate::context::Context;
use crate::discovery::Processes;
use crate::envelope::EnvelopeKeys;
use crate::keyring::Keyring;
use crate::local_changes::LocalChanges;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::reconciler::{ObjectIndex, Progress};
use crate::scrub::Scrubber;
use crate::serving::Serving;
use crate::telemetry::Ring;
use crate::transport::KmipCertificate;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::{OtherEpoch, RemovedMember};
use keyraft_token::Token;
use operation_log::OperationLog;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

/// The last known state of a member in the member list.
#[derive(Clone)]
struct KnownMember {
    pub name: String,
    pub in_sync: bool,
    /// Since when it has been in sync, or not in sync.
    pub since: UnixMillis,
}

/// Reads the state of the other features.
#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each feature that it uses")]
pub(crate) struct Diagnostics {
    cx: Arc<Context>,
    token: Token,
    keys: Arc<EnvelopeKeys>,
    index: Arc<ObjectIndex>,
    progress: Arc<Progress>,
    local_changes: Arc<LocalChanges>,
    quorum: Arc<Quorum>,
    processes: Arc<Processes>,
    audit: Arc<AuditLog>,
    keyring: Arc<Keyring>,
    primary: Arc<Primary>,
    serving: Arc<Serving>,
    addresses: Arc<Addresses>,
    operation_log: Arc<OperationLog>,
    scrubber: Arc<Scrubber>,
    /// Operations per second over the last few seconds.
    #[new(default)]
    rate: Mutex<f64>,
    /// Whether each member is in sync, and since when this member has observed that.
    #[new(default)]
    known_members: Mutex<BTreeMap<MemberId, KnownMember>>,
    /// The members that were removed last.
    #[new(value = "Ring::new(limits::REMOVED_MEMBERS_MAX)")]
    removed: Ring<RemovedMember>,
    /// The state that a member in conflict is reading.
    #[new(default)]
    encoded_state: Mutex<Option<conflicts::EncodedState>>,
    /// When each member of another epoch was last seen.
    #[new(default)]
    other_epochs: Mutex<BTreeMap<OtherEpoch, Instant>>,
    /// The other users that may use the member's socket.
    socket_users: Vec<u32>,
    /// The member's socket, if other users may use it.
    shared_socket: Option<PathBuf>,
    /// What its KMIP port presents, if it has one.
    kmip_port: Option<Arc<KmipCertificate>>,
    /// Where a private recovery key would be on this machine.
    key_file: Option<PathBuf>,
}
