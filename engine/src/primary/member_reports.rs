//! What the primary knows about the members in addition to the replicated state.

use super::lease::Grants;
use crate::leadership::OwnPause;
use keyraft_core::domain::{LogIndex, MemberId, ObjectId, RequestId};
use keyraft_core::limits;
use keyraft_protocol::{ObjectStatus, Report, TokenHealth};
use keyraft_state::{State, SyncState};
use keyraft_token::TokenTimeouts;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastReport {
    /// When it arrived.
    pub at: Instant,
    /// The log index that its reconciler has reached.
    pub reached: LogIndex,
    /// Objects that wait to be finalized.
    pub objects: BTreeMap<ObjectId, ObjectStatus>,
    pub token: TokenHealth,
    /// True if it repeatedly fails to update its token.
    pub stuck: bool,
    /// True if the process that sent it has ended.
    pub has_ended: bool,
}

impl LastReport {
    /// Creates the entry for a report that arrived now.
    pub fn new(report: Report, at: Instant) -> Self {
        let objects = report.objects.into_iter().map(|row| (row.object, row.status)).collect();
        Self {
            at,
            reached: report.reached,
            objects,
            token: report.token,
            stuck: report.stuck,
            has_ended: false,
        }
    }
}

/// What the primary knows in addition to the replicated state.
#[derive(Clone, Debug, Default)]
pub struct MemberReports {
    pub latest: BTreeMap<MemberId, LastReport>,
    /// Since when each pending request has been waiting here, not counting the pauses of this process.
    pub waiting: BTreeMap<RequestId, Instant>,
    /// The members whose disks lack the entry of a finalized creation: that entry, and since when, counted the same way.
    pub unstored: BTreeMap<MemberId, (LogIndex, Instant)>,
    /// Since when this member has been the primary: silence before that does not count.
    pub since: Option<Instant>,
    /// The end of the last pause of this process: silence before that does not count either.
    pub resumed: Option<Instant>,
    /// Detects such a pause.
    pub own_pause: OwnPause,
    /// The voters after the last completed change.
    pub voters: BTreeSet<MemberId>,
    /// Members on whose machine no process listens.
    pub absent: BTreeSet<MemberId>,
    /// Members that have not shown in this term that they have this member's history.
    pub not_compared: BTreeSet<MemberId>,
    /// Members that have another history.
    pub diverged: BTreeSet<MemberId>,
    /// The member that is being removed.
    pub leaving: Option<MemberId>,
    /// Members that have left the in-sync set.
    pub departed: DepartedMembers,
    /// The term in which this member is the leader, to which all of this knowledge belongs.
    pub term: u64,
    /// The leases that it granted.
    pub grants: Grants,
    /// What the members' tokens are allowed.
    pub timeouts: TokenTimeouts,
}

impl MemberReports {
    /// True if the group should give the member a vote first. Otherwise it could be the only in-sync member
    /// after a loss, but without a quorum.
    pub(super) fn needs_vote(&self, member: MemberId) -> bool {
        !self.voters.contains(&member) && self.voters.len() < limits::VOTERS_MAX
    }

    /// Records on whose machines no process listens now.
    pub fn set_absent(&mut self, absent: BTreeSet<MemberId>) {
        for member in absent.difference(&self.absent) {
            self.latest.entry(*member).and_modify(|report| report.has_ended = true);
        }
        self.absent = absent;
    }

    /// Records which members lack the `awaited` entry. `stored` has the last entry of each member that changes wait for.
    pub fn set_stored(&mut self, stored: &[(MemberId, LogIndex)], awaited: LogIndex, now: Instant) {
        let lacking = |&(member, last): &(MemberId, LogIndex)| {
            let earlier = self.unstored.get(&member).copied().filter(|(entry, _)| last < *entry);
            Some((member, earlier.or((last < awaited).then_some((awaited, now)))?))
        };
        self.unstored = stored.iter().filter_map(lacking).collect();
    }

    /// Records which requests are pending and since when, and removes what is outdated. Called before each
    /// decision.
    pub fn update(&mut self, state: &State, now: Instant) {
        // A shorter pause cannot make a member miss three heartbeats. A slow commit also counts as a pause, which
        // only delays the removal of a silent member.
        let pause = self.own_pause.measure(now);
        if pause >= limits::MEMBER_HEARTBEAT {
            self.resumed = Some(now);
            self.waiting.values_mut().for_each(|since| *since += pause);
            self.unstored.values_mut().for_each(|(_, since)| *since += pause);
        }
        let pending: BTreeSet<RequestId> = state.pending().collect();
        self.waiting.retain(|request, _| pending.contains(request));
        for request in pending {
            self.waiting.entry(request).or_insert(now);
        }
        self.latest.retain(|member, _| state.member(*member).is_some());
        self.departed.note(state, now);
        self.grants.remove_expired(now);
    }
}

/// The members that left the in-sync set, with the number of failed attempts and the time of the last one. A
/// new primary starts the pause at its election.
#[derive(Clone, Debug, Default)]
pub struct DepartedMembers(pub(super) BTreeMap<MemberId, (u32, Instant)>);

impl DepartedMembers {
    /// Updates the list: which members have left, and whose attempts have increased.
    pub(super) fn note(&mut self, state: &State, now: Instant) {
        let failed_attempts = |id: MemberId| {
            let member = state.member(id)?;
            matches!(member.sync_state, SyncState::OutOfSync(Some(_))).then_some(member.rejoin_attempts.tries)
        };
        self.0.retain(|id, (tries, _)| failed_attempts(*id) == Some(*tries));
        for (id, _) in state.members() {
            if let Some(tries) = failed_attempts(id) {
                self.0.entry(id).or_insert((tries, now));
            }
        }
    }
}

/// True if the member has sent a report recently.
pub(super) fn is_recent(report: &LastReport, now: Instant) -> bool {
    now.saturating_duration_since(report.at) < limits::MEMBER_DEAD
}
