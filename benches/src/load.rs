//! Callers that send one request after another, and their measurements.

use futures::future::try_join_all;
use keyraft_core::clock::Clock;
use keyraft_node::exit::CommandError;
use std::time::{Duration, Instant};

/// The result of one round.
#[derive(Clone, Debug, Default)]
pub struct Round {
    latencies: Vec<Duration>,
    took: Duration,
}

impl Round {
    /// Combines the latencies of all callers.
    pub fn new(latencies: Vec<Vec<Duration>>, took: Duration) -> Self {
        let mut latencies = latencies.concat();
        latencies.sort_unstable();
        Self { latencies, took }
    }

    /// The number of answers.
    pub fn answers(&self) -> usize {
        self.latencies.len()
    }

    /// Answers per second.
    pub fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.took.as_secs_f64()
    }

    /// The latency that this share of the answers did not exceed.
    pub fn quantile(&self, share: f64) -> Duration {
        let last = self.latencies.len().saturating_sub(1);
        self.latencies.get((last as f64 * share) as usize).copied().unwrap_or_default()
    }

    /// The total duration.
    pub fn took(&self) -> Duration {
        self.took
    }
}

/// Repeats every operation until the time is over.
pub async fn for_time(
    time: Duration,
    operations: Vec<impl AsyncFnMut() -> Result<(), CommandError>>,
) -> Result<Round, CommandError> {
    let start = Clock.now();
    let workers = operations.into_iter().map(|operation| worker(operation, start + time, usize::MAX));
    let latencies = try_join_all(workers).await?;
    Ok(Round::new(latencies, Clock.now() - start))
}

/// Repeats every operation this number of times.
pub async fn for_count(
    count: usize,
    operations: Vec<impl AsyncFnMut() -> Result<(), CommandError>>,
) -> Result<Round, CommandError> {
    let start = Clock.now();
    let end = start + Duration::from_secs(24 * 3600);
    let callers = operations.len();
    let share = |index: usize| count / callers + usize::from(index < count % callers);
    let workers = operations.into_iter().enumerate().map(|(index, o)| worker(o, end, share(index)));
    let latencies = try_join_all(workers).await?;
    Ok(Round::new(latencies, Clock.now() - start))
}

async fn worker(
    mut operation: impl AsyncFnMut() -> Result<(), CommandError>,
    end: Instant,
    count: usize,
) -> Result<Vec<Duration>, CommandError> {
    let mut latencies = Vec::new();
    let mut before = Clock.now();
    while before < end && latencies.len() < count {
        operation().await?;
        let now = Clock.now();
        latencies.push(now - before);
        before = now;
    }
    Ok(latencies)
}

/// The median.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.as_slice() {
        [] => 0.0,
        all if all.len() % 2 == 1 => all[middle],
        all => (all[middle - 1] + all[middle]) / 2.0,
    }
}

/// The median with its 95 % confidence interval, which comes from the ranks and so holds for any distribution.
pub fn median_with_interval(mut values: Vec<f64>) -> String {
    values.sort_by(f64::total_cmp);
    let low = (values.len() / 2).saturating_sub(values.len().isqrt() + 1);
    let (low, high) = (values[low], values[values.len() - 1 - low]);
    format!("{:.3} ({low:.3} to {high:.3})", median(values))
}

/// A series of measurements: the time from the fault or request to each event.
#[derive(Default)]
pub struct RecoveryTimes {
    pub new_leader: Vec<Duration>,
    pub first_change: Vec<Duration>,
    pub first_create: Vec<Duration>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_odd_and_even_counts() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), 2.5);
    }

    #[tokio::test]
    async fn workers_share_the_exact_number_of_calls() {
        let round = for_count(10, vec![async || Ok(()); 3]).await.expect("runs");
        assert_eq!(round.latencies.len(), 10);
    }
}
