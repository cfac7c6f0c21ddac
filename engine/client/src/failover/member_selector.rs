//! Selects members, based on load balancing and health. One lock protects the state, and nothing waits while
//! it is held.

use super::pending_call::PendingCall;
use super::primary::PrimarySearch;
use crate::balance::{Balancer, Clusters, MemberOrder, Ranking, RetryBudget, thread_number};
use crate::health::{Call, CallClass, CallOutcome, Class, HealthState, HealthTracker, Probe, hedge_delay};
use keyraft_core::clock::Clock;
use keyraft_protocol::ListedState;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// The state of a group's members as observed by this process.
pub(super) struct MemberSelector {
    state: Mutex<State>,
    clusters: Clusters,
}

struct State {
    health: HealthTracker,
    balancer: Balancer,
    budget: RetryBudget,
    rng_state: u64,
    /// The member that answers searches. Other members may not have applied the same changes yet.
    search_member: Option<usize>,
    primary: PrimarySearch,
}

impl State {
    /// xorshift64*, which is sufficient for this purpose.
    fn order(&mut self, class: Class, now: Instant) -> MemberOrder {
        let Self { health, balancer, rng_state, .. } = self;
        let mut next_random = || {
            *rng_state ^= *rng_state << 13;
            *rng_state ^= *rng_state >> 7;
            *rng_state ^= *rng_state << 17;
            rng_state.wrapping_mul(0x2545_F491_4F6C_DD1D)
        };
        balancer.order(health, (thread_number(), class), now, &mut next_random)
    }

    fn begin(&mut self, member: usize, class: CallClass, now: Instant) -> Call {
        let call = self.health.begin(member, class.class(), now).by_thread(thread_number());
        self.balancer.begin(&call);
        call
    }

    /// The first of `others` that can take a hedged call.
    fn hedge_target(&self, call: &Call, others: &[usize], now: Instant) -> Option<usize> {
        others
            .iter()
            .copied()
            .find(|other| can_replace(&self.health, &self.balancer, call.member, *other, now))
    }
}

/// True if `other` is healthy, and in the same cluster: only an ejection leads to another site, or to members that know
/// this application by another name.
fn can_replace(
    health: &HealthTracker,
    balancer: &Balancer,
    member: usize,
    other: usize,
    now: Instant,
) -> bool {
    balancer.are_alike(member, other)
        && matches!(health.health_states(now).nth(other), Some(HealthState::Healthy(_)))
}

impl MemberSelector {
    pub fn new(ranking: Ranking, weights: Vec<u32>, clusters: Clusters) -> Self {
        let mut seed = [0; 8];
        // Without random numbers, all processes make the same choices, which is harmless. Tests rely on it.
        if !cfg!(test) {
            let _ = getrandom::fill(&mut seed);
        }
        let mut health = HealthTracker::new(clusters.of_members());
        health.require_probes(clusters.listed(), Clock.now());
        let state = State {
            health,
            balancer: Balancer::new(ranking, weights, clusters.clone()),
            budget: RetryBudget::new(Clock.now()),
            rng_state: u64::from_ne_bytes(seed) | 1,
            search_member: None,
            primary: PrimarySearch::default(),
        };
        Self { state: Mutex::new(state), clusters }
    }

    /// Continues with what was observed for an earlier list. For each member, `old_indexes` has its index in
    /// that list, and `states` its state according to the group.
    pub fn inherit(&mut self, old: &Self, old_indexes: &[Option<usize>], states: &[ListedState]) {
        let (state, old) = (self.state.get_mut(), old.state.lock());
        state.health.inherit(&old.health, old_indexes, states);
        state.balancer.inherit(&old.balancer, old_indexes);
    }

    /// Sorts the members that a call has not tried yet, because its last attempt may have changed which cluster
    /// serves.
    pub fn reorder(&self, members: &mut [usize]) {
        let State { health, balancer, .. } = &mut *self.state.lock();
        balancer.reorder(members, health, Clock.now());
    }

    /// The number of members.
    pub fn members(&self) -> usize {
        self.clusters.of_members().len()
    }

    /// The members that only the group's list names.
    pub fn listed(&self) -> std::ops::Range<usize> {
        self.clusters.listed()
    }

    /// True if a call to this member could have gone to another one. A listed member counts once it was reached, and
    /// not as a reserve: behind a single address, members forward and distribute calls.
    pub fn has_alternative(&self, member: usize) -> bool {
        let is_peer =
            |other| self.is_same_cluster(member, other) && self.state.lock().health.is_admitted(other);
        self.listed().start > 1 || self.listed().contains(&member) || self.listed().any(is_peer)
    }

    /// True if a member has answered a call since it was last down.
    pub fn has_answered(&self, member: usize) -> bool {
        self.state.lock().health.has_answered(member)
    }

    /// True if a member other than this one is healthy.
    pub fn has_other_healthy(&self, member: usize) -> bool {
        self.state.lock().health.has_other_healthy(member, Clock.now())
    }

    /// True if these members belong to the same cluster.
    pub fn is_same_cluster(&self, one: usize, other: usize) -> bool {
        self.clusters.of_member(one) == self.clusters.of_member(other)
    }

    /// True if this member is tried before all others.
    pub fn is_preferred(&self, member: usize) -> bool {
        self.clusters.is_preferred(member)
    }

    /// The members to try, in order, and the registered call to the first one. No call is registered if a
    /// member that was down has to be checked first.
    pub fn select(&self, call: &PendingCall, now: Instant) -> (MemberOrder, Option<Call>) {
        let PendingCall { class, first_member, rounds, .. } = *call;
        let mut state = self.state.lock();
        if rounds == 0 {
            state.budget.deposit();
        }
        let mut order = state.order(class.class(), now);
        let primary = state.primary.primary().filter(|_| rounds == 0 && call.prefers_primary());
        let preferred = primary.or(state.search_member.filter(|_| call.stays_at_one_member()));
        if let (Some(preferred), Some(first)) = (preferred, order.members.first())
            && can_replace(&state.health, &state.balancer, *first, preferred, now)
        {
            order.members.retain(|member| *member != preferred);
            order.members.insert(0, preferred);
        }
        if let Some(position) = order.members.iter().position(|member| Some(*member) == first_member) {
            order.members[..=position].rotate_right(1);
        }
        let first = order.members.first().filter(|_| order.probe_due.is_none());
        let call = first.map(|first| state.begin(*first, class, now));
        (order, call)
    }

    /// See [`PrimarySearch::count_call`].
    pub fn count_call(&self, answered_by: usize) -> Option<usize> {
        let (now, State { health, balancer, primary, .. }) = (Clock.now(), &mut *self.state.lock());
        primary.count_call(self.members(), |other| {
            balancer.has_weight(other) && can_replace(health, balancer, answered_by, other, now)
        })
    }

    pub fn record_primary(&self, member: usize, is_primary: bool) {
        self.state.lock().primary.record(member, is_primary);
    }

    /// Starts to check whether a member is back. None if another caller is already checking.
    pub fn begin_probe(&self, member: usize) -> Option<Probe> {
        self.state.lock().health.begin_probe(member, Clock.now())
    }

    /// A member that was down sent its greeting.
    pub fn probe_succeeded(&self, member: usize) {
        let mut state = self.state.lock();
        state.health.probe_succeeded(member, Clock.now());
        state.balancer.reset_member(member);
    }

    /// The member has not answered yet. True if the check timed out.
    pub fn probe_pending(&self, member: usize) -> bool {
        self.state.lock().health.probe_pending(member, Clock.now())
    }

    /// The health of each member.
    pub fn health_states(&self) -> Vec<HealthState> {
        self.state.lock().health.health_states(Clock.now()).collect()
    }

    /// True if no member is healthy.
    pub fn has_no_healthy(&self) -> bool {
        self.state.lock().health.has_no_healthy()
    }

    /// A member is still down. `silent` is true if the check had to wait for a timeout.
    pub fn probe_failed(&self, member: usize, silent: bool) {
        self.state.lock().health.probe_failed(member, silent, Clock.now());
    }

    /// A call to a member starts.
    pub fn begin(&self, member: usize, class: CallClass) -> Call {
        self.state.lock().begin(member, class, Clock.now())
    }

    /// The member is processing the call.
    pub fn record_progress(&self, call: &Call) {
        self.state.lock().health.record_progress(call.member, Clock.now());
    }

    /// The silence after which a call may be hedged. None if none of `others` could take it.
    pub fn hedge_delay(&self, call: &Call, others: &[usize], silence_max: Duration) -> Option<Duration> {
        let state = self.state.lock();
        state.hedge_target(call, others, call.started)?;
        hedge_delay(state.balancer.response_time(call), silence_max)
    }

    /// Registers the hedge of a call at one of `others`, if the retry budget allows.
    pub fn begin_hedge(&self, call: &Call, class: CallClass, others: &[usize]) -> Option<Call> {
        let now = Clock.now();
        let mut state = self.state.lock();
        let target = state.hedge_target(call, others, now)?;
        state.budget.take(now).then(|| state.begin(target, class, now))
    }

    /// See [`HealthTracker::suspect`].
    pub fn suspect(&self, member: usize, silence_left: Duration) -> bool {
        self.state.lock().health.suspect(member, silence_left, Clock.now())
    }

    /// A call to a member has ended. True if its answer was so slow that the member is ejected.
    pub fn end(&self, call: &Call, outcome: CallOutcome) -> bool {
        let (now, answered) = (Clock.now(), outcome == CallOutcome::Answered);
        let mut state = self.state.lock();
        let was_outlier = state.health.is_outlier(call.member);
        if state.health.end(call, outcome, now) {
            state.balancer.reset_member(call.member);
        }
        state.balancer.end(call, answered, now);
        if answered && call.class == Class::Search {
            state.search_member = Some(call.member);
        }
        answered && !was_outlier && state.health.is_outlier(call.member)
    }

    /// True if a call may be moved from a member that is still processing it to another one.
    pub fn may_abandon(&self, member: usize) -> bool {
        let now = Clock.now();
        let mut state = self.state.lock();
        state.health.has_other_healthy(member, now) && state.budget.take(now)
    }

    /// True if the retry budget allows another attempt.
    pub fn may_retry(&self) -> bool {
        self.state.lock().budget.take(Clock.now())
    }
}
