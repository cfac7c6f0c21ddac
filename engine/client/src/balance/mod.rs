//! Load balancing: orders the members for a call, best first. It is a pure function of configuration, health and
//! load, so times and random numbers are arguments.
//!
//! The result is an order and not a single choice, because the failover needs the next member as soon as one fails.
//! The cluster and the health of a member come first: those of the serving cluster precede the others, and suspected
//! or ejected members come last. A policy only ranks the members that are equal in those respects, so no policy can
//! send calls to a member that is down while another one serves.
//!
//! A client sees only its own calls. The default policy therefore compares two random members, so that many clients
//! do not all choose the same one. A readmitted member gets a share that grows slowly, and a retry budget keeps
//! retries from multiplying the load of a group that is already overloaded.
//!
//! To add a policy, implement `Policy` in `policies.rs`, and give `Ranking` a variant, its name for `client.toml`, and its
//! constructor. Name it in the comment of `ranking` in `engine/client/src/config/file.rs`, and generate
//! docs/reference/configuration.md.

mod budget; // limits retries
mod burst; // keeps the calls of a busy thread at one member
mod clusters; // the cluster that serves
mod peak_ewma; // estimates response times
mod policies; // the ways to rank members that are otherwise equal
#[cfg(test)]
mod simulation; // tests policies with slow members and long calls

pub use budget::RetryBudget;
use burst::Burst;
pub(crate) use burst::{BURST_MAX, thread_number};
pub use clusters::{Clusters, required_members};
use clusters::{Failback, Serving};
pub use policies::WeightedRoundRobin;

use crate::health::{Call, Class, HealthState, HealthTracker};
use peak_ewma::{PeakEwma, median};
use std::time::Instant;

/// How members are ranked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ranking {
    /// Of two random members, the one with less work by response time and waiting calls.
    #[default]
    LeastBusy,
    /// Members take turns.
    RoundRobin,
    /// The member with the fewest calls in progress for this application.
    FewestCalls,
    /// Calls are distributed inversely to response times. In a cluster below its threshold, the member with the
    /// best response time gets them.
    ResponseTime,
    /// Each application keeps one member while it is healthy. Members are assigned by weight.
    SourceAffinity,
}

impl Ranking {
    /// All rankings with their names in configurations.
    pub const NAMES: [(&'static str, Self); 5] = [
        ("least-busy", Self::LeastBusy),
        ("round-robin", Self::RoundRobin),
        ("fewest-sessions", Self::FewestCalls),
        ("response-time", Self::ResponseTime),
        ("source-affinity", Self::SourceAffinity),
    ];
}

/// An available member, as a policy sees it.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Candidate {
    /// Its index in the caller's configuration.
    member: usize,
    weight: u32,
    /// Calls of the requested class that are in progress there.
    pending: u32,
    /// Calls of all classes that are in progress there.
    calls_in_progress: u32,
    /// Estimated response time for this class, seconds.
    response_time: f64,
}

/// A ranking policy.
trait Policy: Send {
    /// The indexes of the candidates in this list, best first. There is at least one candidate.
    fn rank(&mut self, candidates: &[Candidate], rng: &mut dyn FnMut() -> u64) -> Vec<usize>;
}

/// Ranks the members of a group.
pub struct Balancer {
    ranking: Ranking,
    policy: Box<dyn Policy>,
    weights: Vec<u32>,
    clusters: Clusters,
    failback: Failback,
    loads: Vec<[Load; Class::COUNT]>,
    /// By the number of the thread.
    bursts: Vec<Burst>,
}

/// Calls in progress and response time of one member, for one class.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    pending: u32,
    estimate: Option<PeakEwma>,
}

/// The members in the order in which a call tries them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberOrder {
    /// A member that was down: the caller may check first whether it is back.
    pub probe_due: Option<usize>,
    /// The members to try.
    pub members: Vec<usize>,
}

/// How well a member can execute a call now, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Usable {
    /// It is healthy. A reserve is used only while no other member is.
    Healthy {
        reserve: bool,
    },
    Suspect,
    NotServing,
    Ejected,
}

/// The order in which a call tries the members, except for the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    /// False for members that are used before all others, whatever their health is.
    is_other: bool,
    is_unhealthy: bool,
    /// 0 for the serving cluster. The others follow in their own order.
    cluster: usize,
    usable: Usable,
}

impl Priority {
    fn new(usable: Usable, cluster: usize, is_serving: bool, is_preferred: bool) -> Self {
        let cluster = if is_serving { 0 } else { cluster + 1 };
        let is_unhealthy = !matches!(usable, Usable::Healthy { .. });
        Self { is_other: !is_preferred, is_unhealthy, cluster, usable }
    }
}

impl Balancer {
    /// One weight per member. A member with weight 0 is used only while no other one is healthy.
    pub fn new(ranking: Ranking, weights: Vec<u32>, clusters: Clusters) -> Self {
        let policy: Box<dyn Policy> = match ranking {
            Ranking::LeastBusy => Box::new(policies::LeastBusy),
            Ranking::RoundRobin => Box::<policies::RoundRobin>::default(),
            Ranking::FewestCalls => Box::<policies::FewestCalls>::default(),
            Ranking::ResponseTime => Box::new(policies::Credits::new(weights.len())),
            Ranking::SourceAffinity => Box::<policies::Affinity>::default(),
        };
        let loads = vec![<[Load; Class::COUNT]>::default(); weights.len()];
        Self {
            ranking,
            policy,
            weights,
            clusters,
            failback: Failback::default(),
            loads,
            bursts: vec![Burst::default(); burst::THREADS_MAX],
        }
    }

    /// Continues with the response times of an earlier list, in which the members had `old_indexes`.
    pub fn inherit(&mut self, old: &Self, old_indexes: &[Option<usize>]) {
        for (loads, old_index) in self.loads.iter_mut().zip(old_indexes) {
            if let Some(old_loads) = old_index.and_then(|index| old.loads.get(index)) {
                // Calls in progress end in the old list.
                *loads = old_loads.map(|load| Load { pending: 0, ..load });
            }
        }
        // If an operator has changed the clusters, that takes effect without a delay.
        if self.clusters == old.clusters && old_indexes.iter().copied().eq((0..self.loads.len()).map(Some)) {
            self.failback = old.failback;
        }
    }

    /// Sorts members so that the available ones come first, beginning with the cluster that serves now.
    pub fn reorder(&mut self, members: &mut [usize], health: &HealthTracker, now: Instant) {
        if self.clusters.count() < 2 {
            return;
        }
        let serving = self.clusters.serving(health.availability(), &mut self.failback, now);
        let available: Vec<bool> = health.availability().collect();
        let is_serving =
            |member| serving.is_some_and(|serving| serving.cluster == self.clusters.of_member(member));
        members.sort_by_key(|member| (!available[*member], !is_serving(*member)));
    }

    /// The order of the members for a thread's call of this class. Those of the serving cluster come first. A readmitted
    /// member takes part with a growing share. Suspected, not serving and ejected members come last.
    pub fn order(
        &mut self,
        health: &HealthTracker,
        (thread, class): (usize, Class),
        now: Instant,
        rng: &mut dyn FnMut() -> u64,
    ) -> MemberOrder {
        let serving = self.clusters.serving(health.availability(), &mut self.failback, now);
        let mut probes_due = Vec::new();
        let mut order = MemberOrder::default();
        let mut members: Vec<(Priority, usize)> = Vec::with_capacity(self.weights.len());
        for (member, health_state) in health.health_states(now).enumerate() {
            let cluster = self.clusters.of_member(member);
            let usable = match health_state {
                HealthState::Healthy(_) if !self.has_weight(member) => Usable::Healthy { reserve: true },
                HealthState::Healthy(share) => {
                    Usable::Healthy { reserve: share < 1.0 && chance(rng()) >= share }
                }
                HealthState::Suspect => Usable::Suspect,
                HealthState::NotServing => Usable::NotServing,
                HealthState::Ejected => Usable::Ejected,
                HealthState::ProbeDue => {
                    probes_due.push(member);
                    continue;
                }
                HealthState::Down => continue,
            };
            let is_serving = serving.is_some_and(|serving| serving.cluster == cluster);
            // Only an operation with a key shows that it serves again, and its cluster gets none otherwise.
            let is_retry_due = !is_serving && class != Class::Search && health.is_retry_due(member, now);
            if is_retry_due || health.is_suspect_probe_due(member, now) {
                probes_due.push(member);
            }
            let is_preferred = self.clusters.is_preferred(member);
            members.push((Priority::new(usable, cluster, is_serving, is_preferred), member));
        }
        members.sort_by_key(|(priority, _)| *priority);
        let best = members.first().map(|(priority, _)| *priority);
        order.probe_due = self.select_probe(probes_due, best, serving, rng);
        // Calls are balanced over the best members. If none of them is healthy, over the best that are left.
        let equal = members.iter().take_while(|(priority, _)| Some(*priority) == best).count();
        let mut members: Vec<usize> = members.into_iter().map(|(_, member)| member).collect();
        let rest = members.split_off(equal);
        let is_degraded = serving.is_some_and(|serving| !serving.reaches_threshold);
        order.members = self.ranked(members, is_degraded, (thread, class), now, rng);
        order.members.extend(rest);
        order
    }

    /// One of the members that may be back, unless that would not change which members are used.
    fn select_probe(
        &self,
        mut due: Vec<usize>,
        best: Option<Priority>,
        serving: Option<Serving>,
        rng: &mut dyn FnMut() -> u64,
    ) -> Option<usize> {
        // The serving cluster may have slow members only, so that others are used.
        let is_served_well = best.is_some_and(|best| !best.is_unhealthy && best.cluster == 0);
        let may_serve = |member: usize| {
            let cluster = self.clusters.of_member(member);
            !is_served_well || serving.is_none_or(|serving| serving.may_be_replaced_by(cluster))
        };
        let is_preferred =
            |member| self.clusters.is_preferred(member) || best.is_none_or(|best| best.is_other);
        due.retain(|member| may_serve(*member) && is_preferred(*member));
        // Listed members may be out of reach. Without a healthy member, the call greets all of them anyway.
        let is_configured = |member: &usize| !self.clusters.listed().contains(member);
        if best.is_none() && due.iter().any(is_configured) {
            due.retain(is_configured);
        }
        let count = due.len() as u64;
        // A random one, because the first may be down for long.
        if count == 0 { None } else { due.get((rng() % count) as usize).copied() }
    }

    /// True if these members are equally preferred.
    pub fn are_alike(&self, one: usize, other: usize) -> bool {
        let preference = |member| (self.clusters.is_preferred(member), self.clusters.of_member(member));
        preference(one) == preference(other)
    }

    /// False for a member that is only used if no other one is healthy.
    pub(crate) fn has_weight(&self, member: usize) -> bool {
        self.weights.get(member) != Some(&0)
    }

    /// The estimated response time of a call's member, seconds. Before its first answer, the longest among the
    /// members like it, or 0.
    pub fn response_time(&self, call: &Call) -> f64 {
        let estimate = |member: usize| self.loads[member][call.class.index()].estimate.map(PeakEwma::raw);
        let alike = (0..self.loads.len()).filter(|member| self.are_alike(call.member, *member));
        estimate(call.member).unwrap_or_else(|| alike.filter_map(estimate).fold(0.0, f64::max))
    }

    fn ranked(
        &mut self,
        mut members: Vec<usize>,
        is_degraded: bool,
        (thread, class): (usize, Class),
        now: Instant,
        rng: &mut dyn FnMut() -> u64,
    ) -> Vec<usize> {
        if members.len() < 2 {
            return members;
        }
        let continued = self.bursts[thread].member(class, now).filter(|_| self.ranking == Ranking::LeastBusy);
        if let Some(position) = members.iter().position(|member| Some(*member) == continued) {
            members.rotate_left(position);
            return members;
        }
        let load = |member: usize| self.loads[member][class.index()];
        let median_time =
            median(members.iter().filter_map(|member| load(*member).estimate.map(PeakEwma::raw)).collect());
        let candidate = |member: &usize| Candidate {
            member: *member,
            weight: self.weights[*member],
            pending: load(*member).pending,
            calls_in_progress: self.loads[*member].iter().map(|load| load.pending).sum(),
            response_time: load(*member)
                .estimate
                .map_or(median_time, |estimate| estimate.at(now, median_time)),
        };
        let candidates: Vec<Candidate> = members.iter().map(candidate).collect();
        let order = if is_degraded && self.ranking == Ranking::ResponseTime {
            sorted_by_key(&candidates, |candidate| candidate.response_time)
        } else {
            self.policy.rank(&candidates, rng)
        };
        order.into_iter().map(|index| candidates[index].member).collect()
    }

    /// A call is sent to a member.
    pub fn begin(&mut self, call: &Call) {
        self.bursts[call.thread].begin(call);
        if let Some(load) = self.load(call) {
            load.pending += 1;
        }
    }

    /// A call has ended. `answered` is true if its duration says something about the member.
    pub fn end(&mut self, call: &Call, answered: bool, now: Instant) {
        self.bursts[call.thread].end(call, answered, now);
        let Some(load) = self.load(call) else { return };
        load.pending = load.pending.saturating_sub(1);
        if answered {
            let seconds = now.saturating_duration_since(call.started).as_secs_f64();
            load.estimate = Some(PeakEwma::after(load.estimate, seconds, now));
        }
    }

    /// A member came back: its old response times are forgotten.
    pub fn reset_member(&mut self, member: usize) {
        for load in self.loads.get_mut(member).into_iter().flatten() {
            load.estimate = None;
        }
    }

    fn load(&mut self, call: &Call) -> Option<&mut Load> {
        self.loads.get_mut(call.member).map(|loads| &mut loads[call.class.index()])
    }
}

/// A random number in [0, 1).
fn chance(random: u64) -> f64 {
    // A float has 53 significant bits.
    (random >> 11) as f64 / (1u64 << 53) as f64
}

/// Sorts ascending. Equal candidates keep their order.
fn sorted_by_key<K: Fn(&Candidate) -> f64>(candidates: &[Candidate], key: K) -> Vec<usize> {
    let mut indexes: Vec<usize> = (0..candidates.len()).collect();
    indexes.sort_by(|one, other| key(&candidates[*one]).total_cmp(&key(&candidates[*other])));
    indexes
}

/// Moves an index to the front.
fn first(index: usize, mut indexes: Vec<usize>) -> Vec<usize> {
    indexes.retain(|other| *other != index);
    indexes.insert(0, index);
    indexes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::CallOutcome;
    use keyraft_core::clock::Clock;
    use keyraft_core::limits;
    use proptest::prelude::*;
    use std::time::Duration;

    pub(super) fn candidate(member: usize) -> Candidate {
        Candidate { member, weight: 1, pending: 0, calls_in_progress: 0, response_time: 0.001 }
    }

    /// The cases of a vector file.
    pub(super) fn cases(text: &str) -> Vec<serde_json::Value> {
        let vectors: serde_json::Value = serde_json::from_str(text).expect("is JSON");
        let cases = vectors["cases"].as_array().expect("has cases").clone();
        assert!(!cases.is_empty());
        cases
    }

    /// A generator for tests with the same sequence in every run.
    pub(super) fn rng(seed: u64) -> impl FnMut() -> u64 {
        let mut state = seed.wrapping_mul(2).wrapping_add(1);
        move || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state.wrapping_mul(0x2545_F491_4F6C_DD1D)
        }
    }

    fn rankings() -> impl Strategy<Value = Ranking> {
        prop::sample::select(Ranking::NAMES.map(|(_, ranking)| ranking).to_vec())
    }

    #[test]
    fn each_busy_thread_stays_at_a_member_although_their_calls_overlap() {
        let (now, mut rng, mut health) = (Clock.now(), rng(1), HealthTracker::new(&[0; 3]));
        let mut balancer = Balancer::new(Ranking::LeastBusy, vec![1; 3], Clusters::single(3));
        let mut round = || {
            let calls = [0, 1, 2, 3].map(|thread| {
                let member = balancer.order(&health, (thread, Class::Quick), now, &mut rng).members[0];
                let call = health.begin(member, Class::Quick, now).by_thread(thread);
                balancer.begin(&call);
                call
            });
            for call in &calls {
                health.end(call, CallOutcome::Answered, now);
                balancer.end(call, true, now);
            }
            calls.map(|call| call.member)
        };
        let rounds = Vec::from_iter((0..400).map(|_| round()));
        assert!(rounds[..100].iter().any(|members| *members != rounds[0]), "a short series is spread");
        assert!(rounds[300..].iter().all(|members| *members == rounds[300]));
        assert!(rounds[300].iter().any(|member| *member != rounds[300][0]), "the threads share the members");
    }

    #[test]
    fn unhealthy_members_come_last_in_every_ranking() {
        let (now, mut rng) = (Clock.now(), rng(1));
        let mut health = HealthTracker::new(&[0; 4]);
        let later = now + limits::SUSPECT_AFTER;
        health.begin(0, Class::Quick, now);
        for (member, outcome) in [(1, CallOutcome::NotServing), (2, CallOutcome::Lost)] {
            let call = health.begin(member, Class::Quick, later);
            health.end(&call, outcome, later);
        }
        for (_, ranking) in Ranking::NAMES {
            let mut balancer = Balancer::new(ranking, vec![1; 4], Clusters::single(4));
            let order = balancer.order(&health, (0, Class::Quick), later, &mut rng);
            assert_eq!(order, MemberOrder { probe_due: None, members: vec![3, 0, 1] }, "{ranking:?}");
            let order = balancer.order(&health, (0, Class::Quick), later + limits::DOWN_PAUSE_MIN, &mut rng);
            assert_eq!(order.probe_due, Some(2), "{ranking:?}");
        }
    }

    #[test]
    fn balances_over_all_members_if_none_is_healthy() {
        let (now, mut rng) = (Clock.now(), rng(2));
        let (mut health, mut balancer) =
            (HealthTracker::new(&[0; 3]), Balancer::new(Ranking::LeastBusy, vec![1; 3], Clusters::single(3)));
        for member in 0..3 {
            let call = health.begin(member, Class::Quick, now);
            health.end(&call, CallOutcome::NotServing, now);
        }
        let mut firsts = [0; 3];
        for _ in 0..300 {
            firsts[balancer.order(&health, (0, Class::Quick), now, &mut rng).members[0]] += 1;
        }
        assert!(firsts.iter().all(|count| *count > 50), "{firsts:?}");
    }

    #[test]
    fn calls_stay_in_the_serving_cluster_and_continue_in_the_next_one() {
        let (now, mut rng) = (Clock.now(), rng(4));
        let clusters = Clusters::new(vec![0, 0, 1, 1], 60);
        let mut health = HealthTracker::new(&[0; 4]);
        for (_, ranking) in Ranking::NAMES {
            let mut balancer = Balancer::new(ranking, vec![1; 4], clusters.clone());
            for _ in 0..20 {
                let members = balancer.order(&health, (0, Class::Quick), now, &mut rng).members;
                assert!(members[..2].iter().all(|member| *member < 2), "{ranking:?}: {members:?}");
            }
        }
        let call = health.begin(1, Class::Quick, now);
        health.end(&call, CallOutcome::Lost, now);
        let mut balancer = Balancer::new(Ranking::LeastBusy, vec![1; 4], clusters);
        let order = balancer.order(&health, (0, Class::Quick), now, &mut rng);
        assert_eq!((order.members.len(), order.members[2]), (3, 0), "one of two members is below 60 %");
        let later = now + limits::DOWN_PAUSE_MIN;
        assert_eq!(
            balancer.order(&health, (0, Class::Quick), later, &mut rng).probe_due,
            Some(1),
            "it may return"
        );
    }

    #[test]
    fn fastest_member_serves_in_a_cluster_below_its_threshold() {
        let (now, mut rng) = (Clock.now(), rng(7));
        let mut health = HealthTracker::new(&[0; 3]);
        let mut balancer = Balancer::new(Ranking::ResponseTime, vec![1; 3], Clusters::new(vec![0; 3], 100));
        for (member, millis) in [(0, 2), (1, 1), (2, 1)] {
            let (call, end) = (health.begin(member, Class::Quick, now), now + Duration::from_millis(millis));
            health.end(&call, if member == 2 { CallOutcome::Lost } else { CallOutcome::Answered }, end);
            balancer.end(&call, true, end);
        }
        assert!((0..20).all(|_| balancer.order(&health, (0, Class::Quick), now, &mut rng).members == [1, 0]));
    }

    #[test]
    fn probes_that_change_nothing_are_omitted() {
        let (now, mut rng) = (Clock.now(), rng(5));
        let mut probe = |clusters: Clusters, lost: &[usize]| {
            let mut health = HealthTracker::new(clusters.of_members());
            for member in lost {
                let call = health.begin(*member, Class::Quick, now);
                health.end(&call, CallOutcome::Lost, now);
            }
            let mut balancer = Balancer::new(Ranking::LeastBusy, vec![1; 4], clusters);
            balancer.order(&health, (0, Class::Quick), now + limits::DOWN_PAUSE_MIN, &mut rng).probe_due
        };
        let sites = || Clusters::new(vec![0, 0, 1, 1], 60);
        assert_eq!(probe(sites(), &[2]), None, "the first site is complete");
        assert_eq!(probe(sites(), &[1]), Some(1));
        assert!(probe(sites(), &[1, 2, 3]).is_some(), "no site is complete");
        assert_eq!(probe(Clusters::with_preferred(2, 4), &[2]), None);
        assert_eq!(probe(Clusters::with_preferred(2, 4), &[1, 2, 3]), Some(1));
    }

    #[test]
    fn preferred_member_comes_first_whatever_its_health_is() {
        let (now, mut rng) = (Clock.now(), rng(6));
        let mut health = HealthTracker::new(&[0; 3]);
        health.begin(0, Class::Quick, now);
        let mut balancer = Balancer::new(Ranking::LeastBusy, vec![1; 3], Clusters::with_preferred(1, 3));
        let order = balancer.order(&health, (0, Class::Quick), now + limits::SUSPECT_AFTER, &mut rng);
        assert_eq!((order.members.len(), order.members[0]), (3, 0));
    }

    proptest! {
        /// Every policy returns each available member exactly once, whatever the load.
        #[test]
        fn order_contains_every_available_member_once(
            ranking in rankings(),
            weights in prop::collection::vec(0u32..5, 1..8),
            clusters in prop::collection::vec(0usize..3, 8),
            calls in prop::collection::vec((0usize..8, 0u64..10_000), 0..64),
            seed: u64,
        ) {
            let (mut now, mut rng) = (Clock.now(), rng(seed));
            let count = weights.len();
            let clusters = Clusters::new(clusters[..count].to_vec(), 60);
            let mut balancer = Balancer::new(ranking, weights.clone(), clusters.clone());
            let mut health = HealthTracker::new(clusters.of_members());
            for (member, micros) in calls {
                let call = health.begin(member % count, Class::Quick, now);
                balancer.begin(&call);
                let mut order = balancer.order(&health, (0, Class::Quick), now, &mut rng).members;
                let is_same = |member: usize| clusters.of_member(member) == clusters.of_member(order[0]);
                if weights.iter().enumerate().any(|(member, weight)| is_same(member) && *weight > 0) {
                    prop_assert!(weights[order[0]] > 0, "a member with weight 0 gets no calls");
                }
                order.sort_unstable();
                prop_assert_eq!(order, (0..count).collect::<Vec<_>>());
                now += Duration::from_micros(micros);
                balancer.end(&call, true, now);
                // Health is tested elsewhere.
                health = HealthTracker::new(clusters.of_members());
            }
        }
    }
}
