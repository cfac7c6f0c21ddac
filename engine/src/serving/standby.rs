//! Standby members: they have all keys and use them only while no active member serves. Each standby member
//! finds this out by itself by asking the others, because it has to work without a primary and without a
//! quorum. With the option `service_mode = active-passive`, all members except for the primary are on standby,
//! and [`Takeover`] decides which of them serves.

use super::Serving;
use crate::context::ticks;
use crate::leadership::{OwnPause, Takeover};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use keyraft_core::domain::{MemberId, ServiceMode, ServingRole};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    ApiError, ApiResult, Channel, ElectionRank, FailureKind, MemberAnswer, MemberRequest, Request, Response,
    ServiceState,
};
use keyraft_state::{Member, State, SyncState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use tracing::{info, warn};

#[derive(Clone, Copy, Debug)]
struct Row {
    /// When it last answered that it serves as an active member. None once it answered that it does not.
    serving: Option<Instant>,
    has_answered: bool,
    /// The earliest time of the next request.
    next: Instant,
    /// True while a request is in progress.
    is_pending: bool,
}

/// What a standby member knows about the others. Pure: answers and time are arguments.
#[derive(Debug, Default)]
struct ActiveMemberTracker {
    /// Since when this member has been asking: silence before that does not count.
    since: Option<Instant>,
    own_pause: OwnPause,
    rows: BTreeMap<MemberId, Row>,
}

impl ActiveMemberTracker {
    /// Called before each decision, so that a pause of this process does not count as silence.
    fn skip_own_pause(&mut self, now: Instant) {
        let times = self.rows.values_mut().flat_map(|row| &mut row.serving).chain(&mut self.since);
        self.own_pause.skip(times, now);
    }

    /// The members to ask now. Members that are not in `others` any more are removed.
    fn due(&mut self, others: &BTreeSet<MemberId>, now: Instant) -> Vec<MemberId> {
        self.since.get_or_insert(now);
        self.rows.retain(|member, row| row.is_pending || others.contains(member));
        let mut due = Vec::new();
        for member in others {
            let fresh = Row { serving: None, has_answered: false, next: now, is_pending: false };
            let row = self.rows.entry(*member).or_insert(fresh);
            if !row.is_pending && row.next <= now {
                row.is_pending = true;
                due.push(*member);
            }
        }
        due
    }

    /// Stores an answer: whether the member serves as an active one. None if it did not answer.
    fn note(&mut self, member: MemberId, serves: Option<bool>, now: Instant) {
        let Some(row) = self.rows.get_mut(&member) else { return };
        row.is_pending = false;
        row.next = now + serves.map_or(limits::STANDBY_CHECK_INTERVAL, |_| limits::MEMBER_HEARTBEAT);
        row.has_answered |= serves.is_some();
        match serves {
            Some(true) => row.serving = Some(now),
            Some(false) => row.serving = None,
            None => {}
        }
    }

    /// True if none of these members serves, as far as this member knows.
    fn is_alone(&self, actives: &BTreeSet<MemberId>, now: Instant) -> bool {
        let Some(since) = self.since else { return false };
        let is_recent = |at: Instant| now.saturating_duration_since(at) < limits::MEMBER_DEAD;
        !actives.iter().any(|member| match self.rows.get(member) {
            Some(Row { serving: Some(at), .. }) => is_recent(*at),
            Some(row) => !row.has_answered && is_recent(since),
            None => is_recent(since),
        })
    }
}

/// The other members, from the point of view of a standby member.
struct OtherMembers {
    all: BTreeSet<MemberId>,
    /// Those that are in sync, and may serve as active members.
    actives: BTreeSet<MemberId>,
}

impl Serving {
    /// The role of a member now. In active-passive mode it depends on who is the primary.
    pub fn current_role(&self, state: &State, member: MemberId, row: &Member) -> ServingRole {
        match state.options().service_mode {
            ServiceMode::Balanced | ServiceMode::Distributed => row.serving_role,
            ServiceMode::ActivePassive if self.cx.consensus.current_leadership().leader == Some(member) => {
                ServingRole::Active
            }
            ServiceMode::ActivePassive => ServingRole::Standby,
        }
    }

    /// The in-sync members in the order in which they are asked to use a key: those that are active now first.
    pub fn in_serving_order(&self, except: MemberId) -> Vec<MemberId> {
        let serving = *self.serving_member.lock();
        self.cx.state.read(|state| {
            let is_in_sync = |(_, row): &(MemberId, &Member)| row.sync_state == SyncState::InSync;
            let mut members: Vec<_> = state.members().filter(is_in_sync).collect();
            let roles = |id, row: &Member| [self.current_role(state, id, row), row.serving_role];
            members.sort_by_key(|(id, row)| {
                (Some(*id) != serving, roles(*id, row).map(|role| role == ServingRole::Standby))
            });
            members.into_iter().map(|(id, _)| id).filter(|id| *id != except).collect()
        })
    }

    /// None if this member is not a standby member.
    fn if_standby(&self) -> Option<OtherMembers> {
        self.cx.state.read(|state| {
            let role = |member: MemberId, row: &Member| self.current_role(state, member, row);
            state.member(self.cx.me).filter(|row| role(self.cx.me, row) == ServingRole::Standby)?;
            let others = || state.members().filter(|(id, _)| *id != self.cx.me);
            let is_active = |(id, row): &(MemberId, &Member)| {
                row.sync_state == SyncState::InSync && role(*id, row) == ServingRole::Active
            };
            Some(OtherMembers {
                all: others().map(|(id, _)| id).collect(),
                actives: others().filter(is_active).map(|(id, _)| id).collect(),
            })
        })
    }

    /// In active-passive mode: the other members that may serve now. Raft knows a new primary first.
    pub fn probably_serving(&self) -> Vec<MemberId> {
        let leader = self.cx.consensus.current_leadership().leader;
        let primary = leader.filter(|leader| *leader != self.cx.me && self.cx.has_primary_contact());
        let heard = self.serving_member.lock().filter(|member| Some(*member) != primary);
        primary.into_iter().chain(heard).collect()
    }

    /// Asks a member whether it serves. None if it does not answer.
    async fn service_state_of(&self, member: MemberId) -> Option<ServiceState> {
        let request = Request::Member(MemberRequest::ServiceState);
        match self.cx.links.call(member, Channel::Heartbeat, request, limits::MEMBER_DEAD).await {
            Ok(Response::Member(MemberAnswer::ServiceState(state))) => Some(state),
            Ok(Response::Failed(_)) => Some(ServiceState::Unable),
            Ok(_) | Err(_) => None,
        }
    }

    /// Whether this member serves.
    pub fn service_state(&self) -> ServiceState {
        let is_active = self.cx.state.read(|state| {
            let row = state.member(self.cx.me);
            row.is_some_and(|row| self.current_role(state, self.cx.me, row) == ServingRole::Active)
        });
        match self.check_may_use_keys() {
            Ok(()) if is_active => ServiceState::Active,
            Ok(()) => ServiceState::TakenOver(self.election_rank()),
            Err(failure) if failure.kind == FailureKind::Standby => {
                ServiceState::Waiting(self.election_rank())
            }
            Err(_) => ServiceState::Unable,
        }
    }

    fn election_rank(&self) -> ElectionRank {
        let position = self.primary.ranking().iter().position(|member| *member == self.cx.me);
        let row =
            self.cx.state.read(|state| state.member(self.cx.me).map(|row| (row.serving_role, row.priority)));
        let (role, priority) = row.unwrap_or((ServingRole::Standby, u8::MAX));
        ElectionRank {
            standby: role == ServingRole::Standby,
            position: position.and_then(|position| u8::try_from(position).ok()).unwrap_or(u8::MAX),
            priority,
            member: self.cx.me,
        }
    }

    /// Refuses to use keys at a standby member while an active one serves.
    pub(super) fn check_standby(&self, serving_role: ServingRole) -> ApiResult<()> {
        if serving_role == ServingRole::Active || self.standby_serves.load(Ordering::Relaxed) {
            return Ok(());
        }
        let text = format!("{} is a standby, and active members serve", self.cx.named(self.cx.me));
        Err(ApiError::new(FailureKind::Standby, text))
    }

    /// Keeps `standby_serves` up to date while this member is on standby.
    pub(super) async fn run_standby(self: Arc<Self>) {
        let mut tick = ticks(limits::STANDBY_CHECK_INTERVAL);
        let mut tracker = ActiveMemberTracker::default();
        let mut answers = FuturesUnordered::new();
        let mut takeover: Option<Takeover> = None;
        let mut was_primary = false;
        let mut applied = self.cx.state.last_non_routine();
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                Some((member, answer)) = answers.next() => {
                    let (answer, now): (Option<ServiceState>, _) = (answer, self.cx.clock.now());
                    tracker.note(member, answer.map(|state| state == ServiceState::Active), now);
                    if let Some((takeover, state)) = takeover.as_mut().zip(answer) {
                        takeover.note(member, state, now);
                    }
                }
            }
            let is_active_passive =
                self.cx.state.read(|state| state.options().service_mode == ServiceMode::ActivePassive);
            let Some(mut others) = self.if_standby() else {
                was_primary =
                    is_active_passive && self.cx.consensus.current_leadership().leader == Some(self.cx.me);
                self.standby_serves.store(was_primary, Ordering::Relaxed);
                (tracker, takeover) = (ActiveMemberTracker::default(), None);
                answers.clear();
                // Only an entry of the log can make this member a standby.
                if !is_active_passive && applied.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let now = self.cx.clock.now();
            tracker.skip_own_pause(now);
            for member in tracker.due(&others.all, now) {
                let serving = &self;
                answers.push(async move { (member, serving.service_state_of(member).await) });
            }
            let serves = if is_active_passive {
                takeover
                    .get_or_insert_with(|| Takeover::new(was_primary, now))
                    .decide(self.election_rank(), now)
            } else {
                (takeover, was_primary) = (None, false);
                // If a machine reports that no process listens, there is nothing to wait for.
                others.actives.retain(|member| !self.cx.links.is_absent(*member));
                tracker.is_alone(&others.actives, now)
            };
            *self.serving_member.lock() = takeover.as_ref().and_then(Takeover::serving_member);
            match (self.standby_serves.swap(serves, Ordering::Relaxed), serves) {
                (false, true) => {
                    warn!(
                        code = Event::StandbyActivated.code(), member = %self.cx.me,
                        "no active member serves: this standby takes over"
                    )
                }
                (true, false) => {
                    info!(
                        code = Event::StandbyDeactivated.code(), member = %self.cx.me,
                        "an active member serves again: this standby stops serving"
                    )
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::Clock;
    use std::time::Duration;

    const HEARTBEAT: Duration = limits::MEMBER_HEARTBEAT;
    const DEAD: Duration = limits::MEMBER_DEAD;

    fn members(ids: &[u64]) -> BTreeSet<MemberId> {
        ids.iter().copied().map(MemberId).collect()
    }

    /// A standby member that has just started to ask members 1 and 2.
    fn new_tracker() -> (ActiveMemberTracker, Instant) {
        let now = Clock.now();
        let mut tracker = ActiveMemberTracker::default();
        assert_eq!(tracker.due(&members(&[1, 2]), now), [MemberId(1), MemberId(2)]);
        (tracker, now)
    }

    #[test]
    fn silence_is_measured_from_the_start() {
        let (tracker, now) = new_tracker();
        assert!(!tracker.is_alone(&members(&[1, 2]), now));
        assert!(!tracker.is_alone(&members(&[1, 2]), now + DEAD - Duration::from_millis(1)));
        assert!(tracker.is_alone(&members(&[1, 2]), now + DEAD));
        assert!(tracker.is_alone(&members(&[]), now), "no active member is in sync");
        assert!(
            !ActiveMemberTracker::default().is_alone(&members(&[]), now),
            "it does not serve before it has asked the others"
        );
    }

    #[test]
    fn standby_serves_once_no_active_member_answers() {
        let (mut tracker, now) = new_tracker();
        tracker.note(MemberId(1), Some(true), now);
        tracker.note(MemberId(2), None, now);
        let later = now + DEAD - Duration::from_millis(1);
        assert!(!tracker.is_alone(&members(&[1, 2]), later));
        tracker.note(MemberId(2), Some(true), later);
        assert!(!tracker.is_alone(&members(&[1, 2]), now + DEAD));
        assert!(tracker.is_alone(&members(&[1]), now + DEAD));
        assert!(tracker.is_alone(&members(&[1, 2]), later + DEAD));
    }

    #[test]
    fn own_pause_does_not_count_as_silence() {
        let (mut tracker, mut now) = new_tracker();
        tracker.skip_own_pause(now);
        tracker.note(MemberId(1), Some(true), now);
        let mut is_alone_after = |time| {
            now += time;
            tracker.skip_own_pause(now);
            [1, 2].map(|active| tracker.is_alone(&members(&[active]), now))
        };
        assert_eq!(is_alone_after(10 * DEAD), [false; 2]);
        assert_eq!(is_alone_after(HEARTBEAT), [false; 2]);
        assert_eq!(is_alone_after(HEARTBEAT), [true; 2]);
        assert_eq!(is_alone_after(10 * DEAD), [true; 2], "a standby that serves continues after a pause");
    }

    #[test]
    fn not_serving_answers_count_at_once() {
        let (mut tracker, now) = new_tracker();
        tracker.note(MemberId(1), Some(true), now);
        tracker.note(MemberId(2), Some(false), now);
        assert!(!tracker.is_alone(&members(&[1, 2]), now));
        tracker.note(MemberId(1), Some(false), now);
        assert!(tracker.is_alone(&members(&[1, 2]), now));
        // It is on standby again as soon as one member answers that it serves.
        tracker.note(MemberId(2), Some(true), now);
        assert!(!tracker.is_alone(&members(&[1, 2]), now));
    }

    #[test]
    fn active_members_are_queried_one_call_at_a_time_with_pauses() {
        let (mut tracker, now) = new_tracker();
        let both = members(&[1, 2]);
        assert!(tracker.due(&both, now + DEAD).is_empty(), "the requests are still in progress");
        tracker.note(MemberId(1), Some(true), now);
        tracker.note(MemberId(2), None, now);
        assert_eq!(tracker.due(&both, now + limits::STANDBY_CHECK_INTERVAL), [MemberId(2)]);
        assert_eq!(tracker.due(&both, now + HEARTBEAT), [MemberId(1)]);
        tracker.note(MemberId(1), Some(true), now);
        assert_eq!(tracker.due(&members(&[3]), now), [MemberId(3)]);
        assert!(!tracker.rows.contains_key(&MemberId(1)), "removed members are forgotten");
    }
}
