//! The policies that rank members which are equal in their cluster and their health.

use super::{Candidate, Policy, first, sorted_by_key};

// Selects the member with the fewest calls in progress for this application: a connection is a session at
// the member, and one call uses it at a time. Members with equal counts take turns.

/// Remembers whose turn it is.
#[derive(Debug, Default)]
pub(super) struct FewestCalls(RoundRobin);

impl Policy for FewestCalls {
    fn rank(&mut self, candidates: &[Candidate], rng: &mut dyn FnMut() -> u64) -> Vec<usize> {
        let fewest = candidates.iter().map(|c| c.calls_in_progress).min();
        let tied: Vec<Candidate> =
            candidates.iter().copied().filter(|c| Some(c.calls_in_progress) == fewest).collect();
        // Members that are not available now keep their position in the rotation.
        let rotation: Vec<usize> =
            self.0.rank(&tied, rng).into_iter().map(|index| tied[index].member).collect();
        let mut indexes: Vec<usize> = (0..candidates.len()).collect();
        let position_in_rotation =
            |index: &usize| rotation.iter().position(|member| *member == candidates[*index].member);
        indexes.sort_by_key(|index| (candidates[*index].calls_in_progress, position_in_rotation(index)));
        indexes
    }
}

// Picks two members at random and prefers the one with less work: the estimated response time times the
// number of calls including this one. The remaining members are ordered by the same measure.

/// Estimate before the first answer, seconds. Greater than zero, so that waiting calls count.
const UNKNOWN: f64 = 1e-6;

#[derive(Debug)]
pub(super) struct LeastBusy;

fn load(candidate: &Candidate) -> f64 {
    candidate.response_time.max(UNKNOWN) * (f64::from(candidate.pending) + 1.0)
}

impl Policy for LeastBusy {
    fn rank(&mut self, candidates: &[Candidate], rng: &mut dyn FnMut() -> u64) -> Vec<usize> {
        let indexes = sorted_by_key(candidates, load);
        let [one, other] = two_different(candidates.len(), rng());
        let better = if load(&candidates[other]) < load(&candidates[one]) { other } else { one };
        first(better, indexes)
    }
}

/// Two different indexes below `count`, which is at least two.
fn two_different(count: usize, random: u64) -> [usize; 2] {
    let count = count as u64;
    let one = (random >> 32) % count;
    let other = (one + 1 + (random & 0xFFFF_FFFF) % count.saturating_sub(1).max(1)) % count;
    [one as usize, other as usize]
}

// Distributes calls inversely to response times. Each member has credits. The member with the most credits
// is selected and pays a cost proportional to its response time.

/// Initial credits, and the amount added to each member when all credits are spent.
const CREDITS: i64 = 100;
/// Cost of the fastest member. The cost of the others is proportional to their response times.
const FASTEST: f64 = 10.0;
/// Maximum cost, so that credits are spent and refilled in few steps.
const COST_MAX: f64 = 1000.0;

/// The credits of each member.
#[derive(Debug)]
pub(super) struct Credits(Vec<i64>);

impl Credits {
    pub fn new(members: usize) -> Self {
        Self(vec![CREDITS; members])
    }

    fn credits(&mut self, member: usize) -> &mut i64 {
        if member >= self.0.len() {
            self.0.resize(member + 1, CREDITS);
        }
        &mut self.0[member]
    }

    /// Selects one of the available (member, cost) pairs, and returns its index in that list.
    fn pick(&mut self, available: &[(usize, i64)]) -> usize {
        while available.iter().all(|(member, _)| *self.credits(*member) <= 0) {
            available.iter().for_each(|(member, _)| *self.credits(*member) += CREDITS);
        }
        let best = available.iter().map(|(member, _)| *self.credits(*member)).max();
        let index =
            available.iter().position(|(member, _)| Some(*self.credits(*member)) == best).unwrap_or(0);
        if let Some((member, cost)) = available.get(index) {
            *self.credits(*member) -= cost;
        }
        index
    }
}

impl Policy for Credits {
    fn rank(&mut self, candidates: &[Candidate], _: &mut dyn FnMut() -> u64) -> Vec<usize> {
        let known_times = candidates.iter().map(|c| c.response_time).filter(|seconds| *seconds > 0.0);
        let fastest = known_times.fold(f64::INFINITY, f64::min);
        let cost = |seconds: f64| {
            let times = if seconds > 0.0 { seconds / fastest } else { 1.0 };
            (FASTEST * times).min(COST_MAX).round() as i64
        };
        let available: Vec<(usize, i64)> =
            candidates.iter().map(|c| (c.member, cost(c.response_time))).collect();
        first(self.pick(&available), sorted_by_key(candidates, |c| c.response_time))
    }
}

// Members take turns in the order of the configuration.

/// Remembers who was last.
#[derive(Debug, Default)]
pub(super) struct RoundRobin {
    last: Option<usize>,
}

impl Policy for RoundRobin {
    fn rank(&mut self, candidates: &[Candidate], rng: &mut dyn FnMut() -> u64) -> Vec<usize> {
        let count = candidates.len();
        // Programs that are started for a single call must not all begin with the same member.
        let start = match self.last {
            Some(last) => candidates.iter().position(|c| c.member > last).unwrap_or(0),
            None => (rng() % count as u64) as usize,
        };
        self.last = Some(candidates[start].member);
        (start..count).chain(0..start).collect()
    }
}

// An application keeps its member. A new application, or one whose member is not healthy, selects a member
// by weighted round robin. The process starts at a random position of the rotation, because processes do not
// know each other.

/// The member of this application.
#[derive(Debug, Default)]
pub(super) struct Affinity {
    current: Option<usize>,
    /// The next turn of the rotation.
    turn: Option<u64>,
}

impl Policy for Affinity {
    fn rank(&mut self, candidates: &[Candidate], rng: &mut dyn FnMut() -> u64) -> Vec<usize> {
        let current = candidates.iter().position(|c| Some(c.member) == self.current);
        let index = current.unwrap_or_else(|| {
            let turn = self.turn.get_or_insert_with(rng);
            let weights: Vec<u32> = candidates.iter().map(|c| c.weight).collect();
            let index = member_of_turn(&weights, *turn);
            *turn = turn.wrapping_add(1);
            index
        });
        self.current = Some(candidates[index].member);
        first(index, sorted_by_key(candidates, |c| -f64::from(c.weight)))
    }
}

/// The member whose turn it is.
fn member_of_turn(weights: &[u32], turn: u64) -> usize {
    let sum: u64 = weights.iter().map(|weight| u64::from(*weight)).sum();
    let mut rotation = WeightedRoundRobin::default();
    for _ in 0..turn.checked_rem(sum).unwrap_or(0) {
        rotation.select(weights);
    }
    rotation.select(weights).unwrap_or(0)
}

/// Smooth weighted round robin. A rotation has as many turns as the sum of all weights. Each member gets as many
/// turns as its weight, spread over the rotation.
#[derive(Debug, Default)]
pub struct WeightedRoundRobin {
    weights: Vec<u32>,
    credits: Vec<i64>,
}

impl WeightedRoundRobin {
    /// The index of the next member. Other weights start a new rotation. None if all weights are 0.
    pub fn select(&mut self, weights: &[u32]) -> Option<usize> {
        if self.weights != weights {
            *self = Self { weights: weights.to_vec(), credits: vec![0; weights.len()] };
        }
        let (mut sum, mut best) = (0, None);
        for (index, weight) in weights.iter().enumerate().filter(|(_, weight)| **weight > 0) {
            sum += i64::from(*weight);
            self.credits[index] += i64::from(*weight);
            if best.is_none_or(|best: usize| self.credits[index] > self.credits[best]) {
                best = Some(index);
            }
        }
        self.credits[best?] -= sum;
        best
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::tests::{candidate, cases, rng};

    #[test]
    fn prefers_fewest_calls_and_rotates_on_a_tie() {
        let (mut policy, mut rng) = (FewestCalls::default(), rng(1));
        let mut candidates = [0, 1, 2].map(candidate);
        candidates[0].calls_in_progress = 2;
        let firsts: Vec<usize> = (0..4).map(|_| policy.rank(&candidates, &mut rng)[0]).collect();
        assert!(firsts == [1, 2, 1, 2] || firsts == [2, 1, 2, 1], "{firsts:?}");
        candidates[1].calls_in_progress = 3;
        assert_eq!(policy.rank(&candidates, &mut rng), [2, 0, 1]);
    }

    #[test]
    fn prefers_the_less_busy_of_two_members() {
        let mut rng = rng(3);
        let mut candidates = [candidate(0), candidate(1)];
        let mut firsts = [0; 2];
        for _ in 0..1000 {
            firsts[LeastBusy.rank(&candidates, &mut rng)[0]] += 1;
        }
        assert!(
            firsts.iter().all(|count| *count > 400),
            "members with equal load share the calls: {firsts:?}"
        );
        candidates[0].pending = 1;
        assert_eq!(LeastBusy.rank(&candidates, &mut rng), [1, 0]);
        candidates[1].response_time *= 2.5;
        assert_eq!(LeastBusy.rank(&candidates, &mut rng), [0, 1]);
    }

    #[test]
    fn every_pair_of_members_is_drawn() {
        let mut rng = rng(5);
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..1000 {
            let [one, other] = two_different(4, rng());
            assert_ne!(one, other);
            seen.insert((one, other));
        }
        assert_eq!(seen.len(), 12);
    }

    #[test]
    fn matches_response_time_vectors() {
        for case in cases(include_str!("../../vectors/response_time_balancer.json")) {
            let numbers = |list: &serde_json::Value| -> Vec<i64> {
                list.as_array().expect("a list").iter().map(|n| n.as_i64().expect("a number")).collect()
            };
            let available: Vec<(usize, i64)> = numbers(&case["costs"]).into_iter().enumerate().collect();
            let mut credits = Credits::new(available.len());
            for expected in numbers(&case["picks"]) {
                assert_eq!(credits.pick(&available) as i64, expected, "{case}");
            }
            let Some(shares) = case.get("shares_after") else { continue };
            let (mut credits, mut counts) = (Credits::new(available.len()), vec![0; available.len()]);
            for _ in 0..shares["picks"].as_i64().expect("a number") {
                counts[credits.pick(&available)] += 1;
            }
            assert_eq!(counts, numbers(&shares["counts"]), "{case}");
        }
    }

    #[test]
    fn share_is_inverse_to_response_time() {
        let mut credits = Credits::new(2);
        let mut candidates = [candidate(0), candidate(1)];
        candidates[1].response_time *= 4.0;
        let mut rng = rng(1);
        let firsts = (0..1000).filter(|_| credits.rank(&candidates, &mut rng)[0] == 1).count();
        assert_eq!(firsts, 200);
    }

    #[test]
    fn skips_missing_members_in_turn() {
        let (mut policy, mut rng) = (RoundRobin { last: Some(2) }, rng(1));
        let all = [0, 1, 2].map(candidate);
        let firsts: Vec<usize> = (0..6).map(|_| policy.rank(&all, &mut rng)[0]).collect();
        assert_eq!(firsts, [0, 1, 2, 0, 1, 2]);
        let some = [all[0], all[2]];
        let firsts: Vec<usize> = (0..4).map(|_| some[policy.rank(&some, &mut rng)[0]].member).collect();
        assert_eq!(firsts, [0, 2, 0, 2]);
        assert_eq!(policy.rank(&all, &mut rng), [0, 1, 2]);
    }

    #[test]
    fn matches_source_affinity_vectors() {
        for case in cases(include_str!("../../vectors/source_affinity.json")) {
            let table = |key: &str| case[key].as_object().expect("a table").clone();
            let names: Vec<String> = table("weights").keys().cloned().collect();
            let number =
                |value: &serde_json::Value| u32::try_from(value.as_u64().expect("a number")).expect("small");
            let weights: Vec<u32> = table("weights").values().map(number).collect();
            let mut counts = vec![0; names.len()];
            for source in 0..case["new_sources"].as_u64().expect("a number") {
                counts[member_of_turn(&weights, source)] += 1;
            }
            for (name, count) in names.iter().zip(counts) {
                assert_eq!(number(&table("counts")[name]), count, "{name} of {case}");
            }
        }
    }

    #[test]
    fn keeps_its_member_while_it_is_healthy() {
        let (mut policy, mut rng) = (Affinity::default(), rng(9));
        let all = [0, 1, 2].map(candidate);
        let current = policy.rank(&all, &mut rng)[0];
        for _ in 0..10 {
            assert_eq!(policy.rank(&all, &mut rng)[0], current);
        }
        let others: Vec<Candidate> = all.iter().copied().filter(|c| c.member != current).collect();
        let next = others[policy.rank(&others, &mut rng)[0]].member;
        assert_ne!(next, current);
        assert_eq!(policy.rank(&all, &mut rng)[0], next, "it keeps the next member too");
    }

    #[test]
    fn applications_are_spread_by_weight() {
        let mut rng = rng(11);
        let mut candidates = [0, 1, 2].map(candidate);
        for (candidate, weight) in candidates.iter_mut().zip([40, 40, 20]) {
            candidate.weight = weight;
        }
        let mut counts = [0; 3];
        for _ in 0..10_000 {
            counts[Affinity::default().rank(&candidates, &mut rng)[0]] += 1;
        }
        assert!((3700..4300).contains(&counts[0]) && (1800..2200).contains(&counts[2]), "{counts:?}");
    }
}
