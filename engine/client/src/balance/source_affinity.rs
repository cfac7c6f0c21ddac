//! An application keeps its member. A new application, or one whose member is not healthy, selects a member
//! by weighted round robin. The process starts at a random position of the rotation, because processes do not
//! know each other.

use super::{Candidate, Policy, first, sorted_by_key};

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
    use super::super::tests::{candidate, cases, rng};
    use super::*;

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
