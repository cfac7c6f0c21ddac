//! Distributes calls inversely to response times. Each member has credits. The member with the most credits
//! is selected and pays a cost proportional to its response time.

use super::{Candidate, Policy, first, sorted_by_key};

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

#[cfg(test)]
mod tests {
    use super::super::tests::{candidate, cases, rng};
    use super::*;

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
}
