//! What operators and monitoring learn about the group. Nothing here changes it.
//!
//! These answers are needed most when the group is in trouble. So a member answers from its own state, without a
//! quorum, asks the other members only for what they alone know, and names those that stay silent instead of failing.
//!
//! `status` has the facts from which the caller judges the group. `check` looks for what is wrong at this member, and
//! says what helps. `operation_log` keeps the recent requests for `explain` and the metrics. `conflicts`
//! looks for what Raft cannot notice: members with another history, and former members that still run.

mod check; // what a running member finds wrong
mod conflicts; // conflicts of histories, and what is left of a restore
pub(crate) mod operation_log; // records the requests of clients
mod status; // the answers to `status` and `coverage`, and the metrics

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{Deployment, OtherEpoch, RemovedMember};
use keyraft_token::Token;
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::addresses::Addresses;
use crate::audit::AuditLog;
use crate::context::{Context, ticks};
use crate::discovery::Processes;
use crate::envelope::EnvelopeKeys;
use crate::keyring::Keyring;
use crate::local_changes::LocalChanges;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::reconciler::{ObjectIndex, Progress};
use crate::scrub::Scrubber;
use crate::serving::Serving;
use crate::telemetry::{Rate, Ring};
use crate::transport::PortCertificate;
use operation_log::OperationLog;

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
    /// What its KMIP and HTTP ports present.
    ports: Vec<Arc<PortCertificate>>,
    /// Where a private recovery key would be on this machine.
    key_file: Option<PathBuf>,
    deployment: Option<Deployment>,
}

// Updates the member's metrics, and logs changes of the primary.

/// Checks without a primary before this is logged. An election takes less time.
const CHECKS_WITHOUT_PRIMARY: u32 = 3;

/// The primaries that this member has seen.
#[derive(Debug, Default)]
struct LeaderMonitor {
    last: Option<MemberId>,
    silent: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaderChange {
    Same,
    /// The first primary since the start.
    First(MemberId),
    /// A different primary than before.
    Changed(MemberId),
    /// There has been no primary for a while.
    None,
}

impl LeaderMonitor {
    /// Processes the current leader. `is_regular_check` is true for a regular check, and false for a
    /// notification in between.
    fn update(&mut self, leader: Option<MemberId>, is_regular_check: bool) -> LeaderChange {
        let Some(leader) = leader else {
            self.silent += u32::from(is_regular_check && self.silent < CHECKS_WITHOUT_PRIMARY);
            return if is_regular_check && self.silent == CHECKS_WITHOUT_PRIMARY {
                self.silent += 1;
                LeaderChange::None
            } else {
                LeaderChange::Same
            };
        };
        self.silent = 0;
        match self.last.replace(leader) {
            Some(before) if before == leader => LeaderChange::Same,
            Some(_) => LeaderChange::Changed(leader),
            None => LeaderChange::First(leader),
        }
    }
}

impl Diagnostics {
    /// The new primary logs this itself.
    fn log_leader_change(&self, primary: MemberId) {
        if primary != self.cx.me {
            info!(code = Event::PrimaryChanged.code(), %primary, "the primary is now {}", self.cx.named(primary));
        }
    }

    pub async fn monitor_leader(self: Arc<Self>) {
        let mut tick = ticks(limits::SELF_CHECK_INTERVAL);
        let mut leadership = self.cx.consensus.leadership();
        let (mut monitor, mut rate) = (LeaderMonitor::default(), Rate::default());
        loop {
            let is_regular_check = tokio::select! {
                _ = tick.tick() => true,
                Ok(()) = leadership.changed() => false,
            };
            if is_regular_check {
                let operations = self.operation_log.metrics().operations();
                *self.rate.lock() = rate.add_sample(self.cx.clock.now(), operations);
                self.update_known_members();
                self.quorum.update_primary_contact();
            }
            let leader = leadership.borrow_and_update().leader;
            self.primary.note_leader();
            // Without a quorum, nobody is elected, and Raft keeps naming the last leader.
            let leader = leader.filter(|_| !is_regular_check || self.cx.has_primary_contact());
            match monitor.update(leader, is_regular_check) {
                LeaderChange::Same => {}
                LeaderChange::None => {
                    let code = Event::PrimaryUnknown.code();
                    warn!(
                        code,
                        "this member cannot find a primary: keys cannot be created, changed or deleted. They can \
                         still be used, unless isolated_service is fence"
                    );
                }
                LeaderChange::First(primary) => self.log_leader_change(primary),
                LeaderChange::Changed(primary) => {
                    self.operation_log.metrics().failed_over();
                    self.log_leader_change(primary);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primary_changes_and_absence_are_reported_once() {
        let (one, two) = (Some(MemberId(1)), Some(MemberId(2)));
        let mut monitor = LeaderMonitor::default();
        let updates = [(one, false), (one, true), (None, false), (None, true), (two, false), (two, true)];
        let changes: Vec<LeaderChange> =
            updates.map(|(leader, is_regular_check)| monitor.update(leader, is_regular_check)).into();
        let expected = [
            LeaderChange::First(MemberId(1)),
            LeaderChange::Same,
            LeaderChange::Same,
            LeaderChange::Same,
            LeaderChange::Changed(MemberId(2)),
            LeaderChange::Same,
        ];
        assert_eq!(changes, expected);
        let silence: Vec<LeaderChange> = (0..6).map(|_| monitor.update(None, true)).collect();
        assert_eq!(silence.iter().filter(|change| **change == LeaderChange::None).count(), 1, "{silence:?}");
        assert_eq!(silence[2], LeaderChange::None, "{silence:?}");
        assert_eq!(monitor.update(two, true), LeaderChange::Same, "it is the same primary as before");
    }
}
