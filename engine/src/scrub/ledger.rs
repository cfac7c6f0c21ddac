//! How far the scrub is, and what it could not repair. Pure.

use std::collections::{BTreeMap, BTreeSet};

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ClusterEpoch, GroupId, MemberId, ObjectId};
use keyraft_core::limits;
use keyraft_protocol::{Damage, DamagedPart, ScrubProgress, ScrubReport, ScrubStatus};
use serde::{Deserialize, Serialize};

/// What a member keeps across restarts, so that one that is never up for long still finishes its scrubs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The data directory may have belonged to another member.
    pub owner: (GroupId, ClusterEpoch, MemberId),
    finished: Option<UnixMillis>,
    pub position: Option<Position>,
    unrepaired: BTreeMap<DamagedPart, Damage>,
    /// The findings that did not fit into the list: those of the last complete scrub, and of the running one.
    unlisted: (u64, u64),
    #[serde(skip)]
    pub interrupted: Option<String>,
    #[serde(skip)]
    repairs: u64,
    /// What the running scrub has done in this process.
    #[serde(skip)]
    pub report: ScrubReport,
}

/// The next step of a scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The files are read first. None when that is done.
    pub file: Option<u64>,
    pub after: Option<ObjectId>,
    /// The last object at the beginning. A group may create objects faster than a scrub verifies them.
    pub last: Option<ObjectId>,
    pub progress: ScrubProgress,
}

impl Ledger {
    pub fn new(owner: (GroupId, ClusterEpoch, MemberId)) -> Self {
        Self {
            owner,
            finished: None,
            position: None,
            unrepaired: BTreeMap::new(),
            unlisted: (0, 0),
            interrupted: None,
            repairs: 0,
            report: ScrubReport::default(),
        }
    }

    /// A time far in the future was that of a wrong clock. Findings that are not listed need a scrub to be found again.
    pub fn is_due(&self, now: UnixMillis) -> bool {
        let is_old = |at: UnixMillis| u128::from(now.0.abs_diff(at.0)) >= limits::SCRUB_INTERVAL.as_millis();
        self.finished.is_none_or(is_old)
            || self.unlisted.0 > 0 && self.unrepaired.len() < limits::SCRUB_FINDINGS_MAX
    }

    pub fn begin(&mut self, last: Option<ObjectId>, total: u64) {
        self.position =
            Some(Position { file: Some(0), after: None, last, progress: ScrubProgress { done: 0, total } });
        (self.report, self.unlisted) = (ScrubReport::default(), (self.unlisted.0.max(self.unlisted.1), 0));
    }

    pub fn finish(&mut self, now: UnixMillis) {
        (self.finished, self.position, self.unlisted) = (Some(now), None, (self.unlisted.1, 0));
    }

    /// The report of the scrub that has just finished, or was interrupted.
    pub fn full_report(&self) -> ScrubReport {
        ScrubReport {
            unrepaired_count: self.unrepaired_count(),
            unrepaired: self.unrepaired.values().cloned().collect(),
            interrupted: self.interrupted.clone(),
            ..self.report.clone()
        }
    }

    pub fn clear(&mut self, part: DamagedPart) {
        self.unrepaired.remove(&part);
    }

    pub fn add_repaired(&mut self, damage: Damage) {
        self.clear(damage.part);
        self.repairs += 1;
        self.report.repaired_count += 1;
        if self.report.repaired.len() < limits::SCRUB_FINDINGS_MAX {
            self.report.repaired.push(damage);
        }
    }

    /// True if it was not listed before, and is now. `is_counted` is false for damage that may be seen again and again.
    pub fn add_unrepaired(&mut self, damage: Damage, is_counted: bool) -> bool {
        if self.unrepaired.len() >= limits::SCRUB_FINDINGS_MAX && !self.unrepaired.contains_key(&damage.part)
        {
            self.unlisted.1 += u64::from(is_counted);
            return false;
        }
        self.unrepaired.insert(damage.part, damage).is_none()
    }

    /// The objects whose repair is retried.
    pub fn damaged_objects(&self) -> BTreeSet<ObjectId> {
        let object = |part: &DamagedPart| match part {
            DamagedPart::Envelope(object) | DamagedPart::TokenCopy(object) => Some(*object),
            DamagedPart::File => None,
        };
        self.unrepaired.keys().filter_map(object).collect()
    }

    fn unrepaired_count(&self) -> u64 {
        self.unrepaired.len() as u64 + self.unlisted.0.max(self.unlisted.1)
    }

    pub fn status(&self) -> ScrubStatus {
        ScrubStatus {
            finished: self.finished,
            running: self.position.map(|position| position.progress),
            interrupted: self.interrupted.clone(),
            repaired: self.repairs,
            unrepaired: self.unrepaired_count(),
            example: self.unrepaired.values().next().cloned(),
        }
    }

    pub fn findings(&self) -> Vec<String> {
        let unlisted = self.unlisted.0.max(self.unlisted.1);
        let more = (unlisted > 0).then(|| {
            format!("{unlisted} more objects were found damaged: 'keyraft check --deep' verifies them again")
        });
        self.unrepaired.values().map(ToString::to_string).chain(more).collect()
    }
}

// What helps if a repair is impossible. Pure.

/// A start refuses a damaged file, and ends the session objects in the token.
const KEEP_RUNNING: &str = "Do not restart this member, which may not start with this damage";

/// Why no other member has supplied an envelope.
pub(super) enum Obstacle {
    OnlyMember,
    /// What each member has answered, and whether one of them may answer otherwise later.
    Members {
        answers: Vec<String>,
        may_change: bool,
    },
    /// A good copy could not be written, for this reason.
    Disk(String),
}

/// The outcome of a damaged envelope.
pub(super) fn advice_for_envelope(obstacle: &Obstacle) -> String {
    let last_resort = "A copy in the token is left as it is. Use the time to replace the key, or to restore a backup \
                       that has it with 'keyraft backup restore'";
    match obstacle {
        Obstacle::OnlyMember => {
            format!("The group has no other member to repair it from. {KEEP_RUNNING}. {last_resort}")
        }
        Obstacle::Members { answers, may_change: true } => format!(
            "It is not repaired yet: {}. {KEEP_RUNNING}. Bring the other members back, and it is repaired by itself",
            answers.join("; ")
        ),
        Obstacle::Members { answers, may_change: false } => {
            format!("No member can repair it: {}. {KEEP_RUNNING}. {last_resort}", answers.join("; "))
        }
        Obstacle::Disk(error) => advice_for_disk(error),
    }
}

/// The outcome of a repair that could not be written.
pub(super) fn advice_for_disk(error: &str) -> String {
    format!(
        "The repair could not be written: {error}. {KEEP_RUNNING}. Check its disk, and it is repaired by itself"
    )
}

/// The outcome of a copy that the token does not replace or compare.
pub(super) fn advice_for_token(is_only_member: bool) -> &'static str {
    match is_only_member {
        true => "The envelope is intact: run 'keyraft backup create', and check the token and its free space",
        false => {
            "Check the token and its free space. If this remains, stop the member and give it a new token with 'keyraft \
             recover'"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    fn ledger() -> Ledger {
        Ledger::new((GroupId([1; 8]), ClusterEpoch(1), MemberId(1)))
    }

    #[test]
    fn scrub_is_due_after_a_day_and_after_a_wrong_clock() {
        let mut ledger = ledger();
        assert!(ledger.is_due(UnixMillis(0)));
        ledger.finish(UnixMillis(9 * DAY));
        let due = [DAY, 9 * DAY - 1, 10 * DAY - 1, 10 * DAY].map(|now| ledger.is_due(UnixMillis(now)));
        assert_eq!(due, [true, false, false, true]);
    }

    #[test]
    fn damage_beyond_the_list_counts_until_a_complete_scrub_has_not_found_it() {
        let (mut ledger, now, count) = (ledger(), UnixMillis(DAY), limits::SCRUB_FINDINGS_MAX as u64 + 3);
        let parts = || (0..count).map(|object| DamagedPart::Envelope(ObjectId(object)));
        ledger.begin(None, count);
        for part in parts() {
            ledger
                .add_unrepaired(Damage { part, label: None, problem: "a".into(), outcome: "b".into() }, true);
        }
        ledger.finish(now);
        assert_eq!((ledger.status().unrepaired, ledger.is_due(now)), (count, false));
        parts().for_each(|part| ledger.clear(part));
        assert_eq!((ledger.status().unrepaired, ledger.is_due(now)), (3, true));
        ledger.begin(None, count);
        assert_eq!(ledger.findings().len(), 1);
        ledger.finish(now);
        assert_eq!((ledger.status().unrepaired, ledger.is_due(now)), (0, false));
    }
}
