//! Detects members whose data was rolled back. Raft requires that a member never forgets what it has
//! acknowledged. If a member presents an older log or vote, its disk was restored from a backup or snapshot,
//! or was emptied. Its votes and acknowledgements could then undo committed entries, so they are ignored, and
//! the primary removes the member.
//!
//! The acknowledgements are remembered in memory, by leaders and candidates. If all of these restart at the
//! same time, a rollback is not detected.

use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_state::raft::{LogId, Vote};
use parking_lot::Mutex;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

/// What one member has acknowledged.
#[derive(Clone, Copy, Debug, Default)]
struct AcknowledgedLog {
    /// The last vote that it granted.
    vote: Option<Vote>,
    /// Its log matches the log of the leader with this vote up to this index. Another leader may still
    /// truncate that part.
    matched: Option<(Vote, u64)>,
    /// It has all entries up to this index, and they are committed: no leader truncates them.
    committed: Option<u64>,
}

/// Remembers what other members acknowledged, and which of them were rolled back.
#[derive(Default)]
pub(super) struct RollbackDetector {
    acknowledged_logs: Mutex<BTreeMap<MemberId, AcknowledgedLog>>,
    rolled_back: watch::Sender<BTreeSet<MemberId>>,
}

/// What a member must still have, as known before the request was sent: answers may arrive out of order.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequiredLog {
    log: Option<u64>,
    vote: Option<Vote>,
}

impl RollbackDetector {
    /// The members whose data was found to be rolled back, with updates.
    pub(super) fn rolled_back(&self) -> watch::Receiver<BTreeSet<MemberId>> {
        self.rolled_back.subscribe()
    }

    /// Counts a member again, until it is next found to lack what it has acknowledged.
    pub(super) fn forget(&self, member: MemberId) {
        self.rolled_back.send_if_modified(|rolled_back| rolled_back.remove(&member));
    }

    /// True if this member's data was rolled back.
    pub(super) fn is_rolled_back(&self, member: MemberId) -> bool {
        self.rolled_back.borrow().contains(&member)
    }

    /// What a member must have when it answers a request with this vote.
    pub(super) fn required_log(&self, member: MemberId, leader_vote: &Vote) -> RequiredLog {
        let record = self.acknowledged_logs.lock().get(&member).copied().unwrap_or_default();
        let matched = record.matched.filter(|(vote, _)| vote == leader_vote).map(|(_, index)| index);
        RequiredLog { log: matched.max(record.committed), vote: record.vote }
    }

    /// What a member must have had when it asked for votes with this vote. It stored the vote before it
    /// asked, so everything that it acknowledged under older votes came before. What it acknowledged under
    /// this vote or later ones may have come after, because a vote request can arrive late.
    pub(super) fn required_log_at_vote(&self, member: MemberId, vote_request: &Vote) -> RequiredLog {
        let record = self.acknowledged_logs.lock().get(&member).copied().unwrap_or_default();
        let before = record.matched.is_none_or(|(newest, _)| newest < *vote_request);
        if before { self.required_log(member, vote_request) } else { RequiredLog::default() }
    }

    /// The member's log matches that of the leader with this vote up to `upto`. `committed` was the leader's
    /// commit index.
    pub(super) fn record_acknowledgement(
        &self,
        member: MemberId,
        vote: Vote,
        upto: Option<LogId>,
        committed: Option<LogId>,
    ) {
        let Some(upto) = upto else { return };
        let mut all = self.acknowledged_logs.lock();
        let record = all.entry(member).or_default();
        let before = record.matched.filter(|(known, _)| *known == vote).map_or(0, |(_, index)| index);
        if record.matched.is_none_or(|(newest, _)| newest <= vote) {
            record.matched = Some((vote, before.max(upto.index)));
        }
        let safe = committed.map(|committed| committed.index.min(upto.index));
        record.committed = record.committed.max(safe);
    }

    /// The member granted a vote.
    pub(super) fn record_vote(&self, member: MemberId, vote: Vote) {
        let mut all = self.acknowledged_logs.lock();
        let record = all.entry(member).or_default();
        if record.vote.is_none_or(|known| known < vote) {
            record.vote = Some(vote);
        }
    }

    /// Checks an answer that the member lacks the entry at this index. False if its data was rolled back.
    pub(super) fn check_missing_entry(
        &self,
        member: MemberId,
        required_log: RequiredLog,
        index: u64,
    ) -> bool {
        match required_log.log {
            Some(acknowledged) if index <= acknowledged => {
                self.report_rollback(
                    member,
                    &format!("it acknowledged entry {acknowledged} and now lacks entry {index}"),
                );
                false
            }
            _ => true,
        }
    }

    /// Checks the last log id in a vote request or its answer. False if the member's data was rolled back.
    pub(super) fn check_last_entry(
        &self,
        member: MemberId,
        required_log: RequiredLog,
        last: Option<LogId>,
    ) -> bool {
        match required_log.log {
            Some(acknowledged) if last.is_none_or(|last| last.index < acknowledged) => {
                let log_end = last.map_or("is empty".to_string(), |last| format!("ends at {}", last.index));
                self.report_rollback(
                    member,
                    &format!("it acknowledged entry {acknowledged} and now its log {log_end}"),
                );
                false
            }
            _ => true,
        }
    }

    /// Checks the vote in an answer. False if the member's data was rolled back.
    pub(super) fn check_vote(&self, member: MemberId, required_log: RequiredLog, vote: &Vote) -> bool {
        match required_log.vote {
            // Two votes in the same term have no order: the member voted twice.
            Some(previous) if previous.partial_cmp(vote).is_none_or(Ordering::is_gt) => {
                self.report_rollback(
                    member,
                    &format!("it voted for {previous} and now reports the vote {vote}"),
                );
                false
            }
            _ => true,
        }
    }

    fn report_rollback(&self, member: MemberId, what: &str) {
        if self.rolled_back.send_if_modified(|rolled_back| rolled_back.insert(member)) {
            tracing::error!(
                code = Event::DataRolledBack.code(), %member,
                "the data directory of {member} is older than what it has acknowledged, as after restoring \
                 a backup or a snapshot: {what}. Its votes and acknowledgements are not counted any more"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_state::raft::TypeConfig;
    use openraft::testing::common::log_id;

    const M: MemberId = MemberId(2);

    fn id(term: u64, index: u64) -> Option<LogId> {
        Some(log_id::<TypeConfig>(term, 1, index))
    }

    #[test]
    fn missing_acknowledged_entries_are_detected() {
        let rollback_detector = RollbackDetector::default();
        let first = Vote::new_committed(1, 1);
        assert!(
            rollback_detector.check_missing_entry(M, rollback_detector.required_log(M, &first), 5),
            "nothing is known yet"
        );
        let before = rollback_detector.required_log(M, &first);
        rollback_detector.record_acknowledgement(M, first, id(1, 9), id(1, 6));
        rollback_detector.record_acknowledgement(M, first, id(1, 8), id(1, 7));
        assert!(rollback_detector.check_missing_entry(M, before, 5), "a response to an older request");
        assert!(rollback_detector.check_missing_entry(M, rollback_detector.required_log(M, &first), 10));
        let second = Vote::new_committed(2, 3);
        assert!(
            rollback_detector.check_missing_entry(M, rollback_detector.required_log(M, &second), 9),
            "another leader may have truncated 8 and 9"
        );
        assert!(!rollback_detector.is_rolled_back(M));
        assert!(!rollback_detector.check_missing_entry(M, rollback_detector.required_log(M, &first), 9));
        assert!(rollback_detector.is_rolled_back(M) && !rollback_detector.is_rolled_back(MemberId(3)));
        assert!(
            !rollback_detector.check_missing_entry(M, rollback_detector.required_log(M, &second), 7),
            "7 is committed"
        );
    }

    #[test]
    fn log_shorter_than_acknowledged_is_detected() {
        let rollback_detector = RollbackDetector::default();
        let vote_request = Vote::new(2, 3);
        assert!(
            rollback_detector.check_last_entry(M, rollback_detector.required_log(M, &vote_request), None),
            "nothing is known yet"
        );
        rollback_detector.record_acknowledgement(M, Vote::new_committed(1, 1), id(1, 9), id(1, 6));
        assert!(
            rollback_detector.check_last_entry(M, rollback_detector.required_log(M, &vote_request), id(1, 6)),
            "the rest may have been truncated"
        );
        assert!(!rollback_detector.is_rolled_back(M));
        assert!(!rollback_detector.check_last_entry(
            M,
            rollback_detector.required_log(M, &vote_request),
            id(1, 5)
        ));
        assert!(rollback_detector.is_rolled_back(M));
    }

    #[test]
    fn delayed_vote_request_is_not_a_rollback() {
        let rollback_detector = RollbackDetector::default();
        rollback_detector.record_acknowledgement(M, Vote::new_committed(3, 1), id(3, 9), id(3, 9));
        rollback_detector.record_acknowledgement(M, Vote::new_committed(2, 3), id(2, 4), id(2, 4));
        for old in [Vote::new(2, 2), Vote::new(3, 0)] {
            assert!(
                rollback_detector.check_last_entry(
                    M,
                    rollback_detector.required_log_at_vote(M, &old),
                    id(1, 5)
                ),
                "it was sent before"
            );
        }
        assert!(!rollback_detector.is_rolled_back(M));
        assert!(!rollback_detector.check_last_entry(
            M,
            rollback_detector.required_log_at_vote(M, &Vote::new(4, 2)),
            id(1, 5)
        ));
        assert!(rollback_detector.is_rolled_back(M));
    }

    #[test]
    fn lost_vote_is_detected() {
        let rollback_detector = RollbackDetector::default();
        let vote = |term| Vote::new(term, 3);
        let before = rollback_detector.required_log(M, &vote(4));
        rollback_detector.record_vote(M, vote(4));
        rollback_detector.record_vote(M, vote(3));
        assert!(rollback_detector.check_vote(M, before, &vote(2)), "a response to an older request");
        assert!(rollback_detector.check_vote(M, rollback_detector.required_log(M, &vote(5)), &vote(4)));
        assert!(!rollback_detector.is_rolled_back(M));
        let required_log = rollback_detector.required_log(M, &vote(5));
        assert!(
            rollback_detector.check_vote(M, required_log, &Vote::new_committed(4, 2)),
            "another won the term"
        );
        assert!(!rollback_detector.check_vote(M, required_log, &Vote::new(4, 2)), "it voted twice in a term");
        assert!(!rollback_detector.check_vote(M, required_log, &vote(3)));
        assert!(rollback_detector.rolled_back().borrow().contains(&M));
    }
}
