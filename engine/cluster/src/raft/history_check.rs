//! Compares the histories of members with every Raft request, from feature level 8.
//!
//! A request and its answer each carry the position of their sender, and whoever is further ahead looks for the other
//! position in its history. A leader returns its verdict on a follower with its next request.
//!
//! Invariants: members whose histories have diverged neither vote for each other nor acknowledge each other's entries. A
//! follower applies nothing from a leader until that leader has found its position in its own history.

use super::applied_state::AppliedState;
use super::message::ComparedRequest;
use super::voter_leases::VoterLeases;
use keyraft_core::domain::{MemberId, Position};
use keyraft_core::limits::MEMBER_DEAD;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::RaftCall;
use keyraft_state::raft::{Entry, LogId, Vote};
use keyraft_state::store::Checkpoint;
use keyraft_state::{Relation, State};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{OnceLock, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// What a member does with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// It passes it to Raft.
    Execute,
    /// It needs the sender's verdict on its current position first.
    NotCompared,
    /// It refuses it.
    Diverged,
}

/// The last answer of a member to this one as a candidate or leader.
#[derive(Clone, Copy)]
struct LastAnswer {
    term: u64,
    position: Position,
    /// True if one of its positions in this term was found here, and it has not asked for a new verdict since.
    is_contained: bool,
}

#[derive(Default)]
struct Comparisons {
    answers: BTreeMap<MemberId, LastAnswer>,
    diverged: BTreeSet<MemberId>,
    /// When a leader with a quorum last had this member's history.
    confirmed: Option<Instant>,
    /// The leader that this member follows, if it says that it is cut off from its quorum, and since when it does.
    cut_off: Option<(Vote, Instant)>,
}

/// True while this member is a leader that a quorum has answered within a time.
pub(super) type HasQuorum = Box<dyn Fn(Duration) -> bool + Send + Sync>;

/// What a member knows about the histories of the others.
#[derive(derive_new::new)]
pub(super) struct HistoryCheck {
    /// Requests in progress must not keep the store of a stopped node open.
    state: Weak<AppliedState>,
    /// The lease of a leader.
    lease: Duration,
    #[new(value = "VoterLeases::new(lease)")]
    pub voter_leases: VoterLeases,
    /// Set once Raft is running.
    #[new(default)]
    pub has_quorum: OnceLock<HasQuorum>,
    #[new(default)]
    comparisons: Mutex<Comparisons>,
    /// The leader whose entries this member may apply.
    #[new(default)]
    pub following: watch::Sender<Option<Vote>>,
    /// The leader with a quorum whose history differs from this member's.
    #[new(default)]
    pub conflict: watch::Sender<Option<MemberId>>,
}

impl HistoryCheck {
    /// A stopped node has applied nothing, so it vouches for nobody.
    fn read<R>(&self, read: impl FnOnce(&State) -> R) -> R {
        match self.state.upgrade() {
            Some(state) => state.read(read),
            None => read(&State::default()),
        }
    }

    /// True if this member sends its position, and expects that of others.
    pub fn is_active(&self) -> bool {
        self.read(|state| state.history().has_begun()) && !mutant::is_on(Mutant::TrustLogIds)
    }

    pub fn position(&self) -> Position {
        self.read(State::position)
    }

    fn relation_of(&self, position: Position) -> Relation {
        self.read(|state| state.relation_of(position))
    }

    /// This history may later give any other id to a new member, which must not inherit a conflict.
    fn is_listed(&self, member: MemberId) -> bool {
        self.read(|state| state.member(member).is_some())
    }

    fn has_quorum(&self) -> bool {
        self.has_quorum_within(self.voter_leases.shortest().unwrap_or(self.lease))
    }

    fn has_quorum_within(&self, time: Duration) -> bool {
        self.has_quorum.get().is_some_and(|has_quorum| has_quorum(time))
    }

    /// True if this member's leader has said for this long that it has lost its quorum. A new one says so briefly.
    pub fn is_leader_cut_off_for(&self, time: Duration) -> bool {
        let cut_off = self.comparisons.lock().cut_off;
        cut_off.is_some_and(|(leader, since)| since.elapsed() >= time && self.follows(&leader))
    }

    /// Adds the positions to a request of this member.
    pub fn request(&self, to: MemberId, vote: Vote, call: RaftCall, body: Vec<u8>) -> ComparedRequest {
        let last = self.comparisons.lock().answers.get(&to).copied();
        let last = last.filter(|last| last.term == vote.leader_id.term);
        let verdict = last.map(|last| (last.position, self.relation_of(last.position)));
        ComparedRequest {
            call,
            vote,
            position: self.position(),
            verdict,
            has_quorum: self.has_quorum(),
            is_cut_off: !self.has_quorum_within(MEMBER_DEAD.max(self.lease)),
            body,
        }
    }

    /// Records the position in an answer. False if the histories have diverged.
    pub fn record_answer(&self, from: MemberId, term: u64, position: Position, admission: Admission) -> bool {
        let relation = match admission {
            Admission::Diverged => Relation::Diverged,
            Admission::Execute | Admission::NotCompared => self.relation_of(position),
        };
        let is_conflict = relation == Relation::Diverged && self.is_listed(from);
        let mut comparisons = self.comparisons.lock();
        let last = comparisons.answers.get(&from).copied();
        // A leader may apply an entry later than its follower.
        let stays = admission == Admission::Execute
            && last.is_some_and(|last| last.term == term && last.is_contained);
        let is_contained = relation == Relation::Contained || relation == Relation::Ahead && stays;
        if last.is_none_or(|last| last.term <= term) || admission == Admission::NotCompared {
            comparisons.answers.insert(from, LastAnswer { term, position, is_contained });
        }
        match relation {
            Relation::Contained => _ = comparisons.diverged.remove(&from),
            Relation::Diverged if is_conflict => _ = comparisons.diverged.insert(from),
            Relation::Diverged | Relation::Ahead => {}
        }
        relation != Relation::Diverged
    }

    /// Decides about the request of another member.
    pub fn admit(&self, from: MemberId, request: &ComparedRequest) -> Admission {
        // A verdict may be about an earlier process of this member, which had another disk.
        let verdict =
            request.verdict.filter(|(position, _)| self.relation_of(*position) == Relation::Contained);
        let is_leader = matches!(request.call, RaftCall::Append | RaftCall::Snapshot);
        if self.relation_of(request.position) == Relation::Diverged
            || verdict.is_some_and(|(_, relation)| relation == Relation::Diverged)
        {
            self.record_divergence(from, is_leader && request.has_quorum);
            return Admission::Diverged;
        }
        match verdict {
            _ if !is_leader => Admission::Execute,
            // That leader can only catch up by committing an entry, for which it may need this member.
            Some((_, Relation::Ahead)) => Admission::Execute,
            Some((position, _)) if self.follows(&request.vote) || position == self.position() => {
                self.follow(from, request);
                Admission::Execute
            }
            _ => {
                // A member that was restored from a snapshot can be elected in the same term again.
                self.following.send_if_modified(|vote| vote.take_if(|vote| *vote == request.vote).is_some());
                Admission::NotCompared
            }
        }
    }

    fn follow(&self, leader: MemberId, request: &ComparedRequest) {
        self.following.send_if_modified(|following| {
            let is_new = following
                .is_none_or(|old| old != request.vote && old.leader_id.term <= request.vote.leader_id.term);
            if is_new {
                *following = Some(request.vote);
            }
            is_new
        });
        let mut comparisons = self.comparisons.lock();
        comparisons.diverged.remove(&leader);
        let since = comparisons.cut_off.filter(|(vote, _)| *vote == request.vote);
        comparisons.cut_off = request.is_cut_off.then(|| since.unwrap_or((request.vote, Instant::now())));
        if request.has_quorum {
            comparisons.confirmed = Some(Instant::now());
            self.conflict.send_if_modified(|conflict| conflict.take().is_some());
        }
    }

    fn follows(&self, leader: &Vote) -> bool {
        self.following.borrow().as_ref() == Some(leader)
    }

    /// True if this member may apply what a leader has committed.
    pub fn may_apply(&self, leader: &Vote) -> bool {
        self.follows(leader) || !self.is_active()
    }

    /// Only a leader with a quorum shows that this member is the one in conflict. If that leader was suspended with its
    /// machine, it wrongly believes that it has one, so it has no say while this member knows another such leader.
    pub fn record_divergence(&self, from: MemberId, has_quorum: bool) {
        let is_confirmed = self.is_confirmed();
        if self.is_listed(from) {
            self.comparisons.lock().diverged.insert(from);
        }
        self.following
            .send_if_modified(|vote| vote.take_if(|vote| vote.leader_id.voted_for == from.0).is_some());
        if has_quorum && !is_confirmed {
            self.conflict.send_if_modified(|conflict| conflict.replace(from) != Some(from));
        }
    }

    /// True if this member is a leader with a quorum, or such a leader has just had its history.
    fn is_confirmed(&self) -> bool {
        self.has_quorum() || self.comparisons.lock().confirmed.is_some_and(|at| at.elapsed() < self.lease)
    }

    /// True if this member has the group's history, and that lacks a position. `term` is this member's.
    pub fn group_lacks(&self, position: Position, term: u64) -> bool {
        self.is_active()
            && (self.is_confirmed() && self.relation_of(position) == Relation::Diverged
                || self.has_quorum() && self.read(|state| state.is_ahead_in_other_term(position, term)))
    }

    /// True if the history of a member was last found to differ from this member's.
    pub fn has_diverged(&self, member: MemberId) -> bool {
        self.comparisons.lock().diverged.contains(&member)
    }

    /// The members whose history was last found to differ from this member's.
    pub fn diverged(&self) -> BTreeSet<MemberId> {
        self.comparisons.lock().diverged.clone()
    }

    /// At the leader: true if a member has shown in this term that it has this member's history.
    pub fn is_contained(&self, member: MemberId, term: u64) -> bool {
        let last = self.comparisons.lock().answers.get(&member).copied();
        !self.is_active() || last.is_some_and(|last| last.term == term && last.is_contained)
    }
}

/// True if no log has both entries, because its terms never decrease. This needs no digests.
fn excludes(applied: Option<LogId>, other: LogId) -> bool {
    applied.is_some_and(|applied| {
        let (term, own_term) = (other.leader_id.term, applied.leader_id.term);
        other.index <= applied.index && term > own_term || other.index >= applied.index && term < own_term
    })
}

/// True if the sender of these entries lacks one that this member has applied. A deposed leader may.
pub(super) fn entries_contradict(live: &Checkpoint, previous: Option<LogId>, entries: &[Entry]) -> bool {
    let mut ids = previous.into_iter().chain(entries.iter().map(|entry| entry.log_id));
    !mutant::is_on(Mutant::TrustLogIds)
        && (ids.any(|id| excludes(live.last, id))
            || entries.iter().any(|entry| live.state.history().has_applied_other_than(entry)))
}

/// True if a snapshot and this member's state have different histories.
pub(super) fn snapshot_contradicts(live: &Checkpoint, snapshot: &Checkpoint) -> bool {
    let lacks = |one: &Checkpoint, other: &Checkpoint| {
        one.state.relation_of(other.state.position()) == Relation::Diverged
    };
    !mutant::is_on(Mutant::TrustLogIds)
        && (snapshot.last.is_some_and(|last| excludes(live.last, last))
            || lacks(live, snapshot)
            || lacks(snapshot, live))
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_state::raft::LeaderId;

    #[test]
    fn only_entries_that_no_log_can_have_together_exclude_each_other() {
        let id = |term, index| LogId::new(LeaderId { term }, index);
        let results =
            |ids: [(u64, u64); 4]| ids.map(|(term, index)| excludes(Some(id(3, 10)), id(term, index)));
        assert_eq!(results([(3, 10), (2, 9), (3, 11), (4, 11)]), [false; 4]);
        assert_eq!(results([(4, 10), (2, 10), (4, 9), (2, 11)]), [true; 4]);
        assert!(!excludes(None, id(1, 0)));
    }
}
