//! Updates the member's metrics, and logs changes of the primary.

use super::Diagnostics;
use crate::context::ticks;
use crate::telemetry::Rate;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_core::limits;
use std::sync::Arc;
use tracing::{info, warn};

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
