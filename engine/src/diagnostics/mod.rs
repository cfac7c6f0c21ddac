//! What operators and monitoring learn about the group. Nothing here changes it.

mod activity; // recent activity and missing objects, for the dashboard
mod check; // what a running member finds wrong
mod health; // the health of all members, and recent operations
mod leader_monitor; // metrics and log messages about the primary
pub(crate) mod operation_log; // records the requests of clients
mod status; // `status` and `coverage`

use crate::addresses::Addresses;
use crate::audit::AuditLog;
use crate::context::Context;
use crate::discovery::Processes;
use crate::envelope::EnvelopeKeys;
use crate::local_changes::LocalChanges;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::reconciler::{ObjectIndex, Progress};
use crate::serving::Serving;
use crate::telemetry::Ring;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::RemovedMember;
use keyraft_token::Token;
use operation_log::OperationLog;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

/// The last known state of a member in the member list.
#[derive(Clone)]
struct KnownMember {
    pub name: String,
    pub in_sync: bool,
    /// Since when it has been in sync, or not in sync.
    pub since: UnixMillis,
}

/// Reads the state of the other features.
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
    primary: Arc<Primary>,
    serving: Arc<Serving>,
    addresses: Arc<Addresses>,
    operation_log: Arc<OperationLog>,
    /// Operations per second over the last few seconds.
    rate: Mutex<f64>,
    /// Whether each member is in sync, and since when this member has observed that.
    known_members: Mutex<BTreeMap<MemberId, KnownMember>>,
    /// The members that were removed last.
    removed: Ring<RemovedMember>,
    /// The member's socket, if other users may use it.
    shared_socket: Option<PathBuf>,
}

impl Diagnostics {
    #[expect(clippy::too_many_arguments, reason = "one for each feature that it uses")]
    pub fn new(
        cx: &Arc<Context>,
        token: &Token,
        keys: &Arc<EnvelopeKeys>,
        index: &Arc<ObjectIndex>,
        progress: &Arc<Progress>,
        local_changes: &Arc<LocalChanges>,
        quorum: &Arc<Quorum>,
        processes: &Arc<Processes>,
        audit: &Arc<AuditLog>,
        primary: &Arc<Primary>,
        serving: &Arc<Serving>,
        addresses: &Arc<Addresses>,
        operation_log: &Arc<OperationLog>,
        shared_socket: Option<PathBuf>,
    ) -> Arc<Self> {
        Arc::new(Self {
            cx: cx.clone(),
            token: token.clone(),
            keys: keys.clone(),
            index: index.clone(),
            progress: progress.clone(),
            local_changes: local_changes.clone(),
            quorum: quorum.clone(),
            processes: processes.clone(),
            audit: audit.clone(),
            primary: primary.clone(),
            serving: serving.clone(),
            addresses: addresses.clone(),
            operation_log: operation_log.clone(),
            rate: Mutex::default(),
            known_members: Mutex::default(),
            removed: Ring::new(limits::REMOVED_MEMBERS_MAX),
            shared_socket,
        })
    }
}
