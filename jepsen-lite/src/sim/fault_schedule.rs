//! Schedules the faults of a simulated run: rounds of several faults that overlap, because simulated time
//! costs little. Determined by the seed.

use crate::nemesis::{Fault, ScheduledFault};
use crate::rng::Rng;

/// If more faults are available, a seed selects this number of them.
const FAULTS_MAX: u64 = 4;
/// The first fault of a round starts within this time, and the others within the same time after it,
/// milliseconds.
const START_MS: u64 = 1_500;
/// Minimum and maximum duration of a fault, milliseconds. An election takes less than the minimum, and
/// connections and operations time out before the maximum.
const DURATION_MS: (u64, u64) = (800, 6_000);

/// Selects the faults of a seed.
pub fn select_faults(faults: &[Fault], rng: &mut Rng) -> Vec<Fault> {
    let mut all = rng.shuffled(faults.to_vec());
    if all.len() as u64 > FAULTS_MAX {
        all.truncate(usize::try_from(1 + rng.below(FAULTS_MAX)).unwrap_or(1));
    }
    // The faults of a locked group are always mixed with ceremonies.
    if faults.contains(&Fault::Ceremony) && !all.contains(&Fault::Ceremony) {
        all.push(Fault::Ceremony);
    }
    all
}

/// A round of faults, ordered by their start.
pub fn next_round(faults: &[Fault], rng: &mut Rng) -> Vec<ScheduledFault> {
    let mut round = Vec::new();
    for fault in rng.shuffled(faults.to_vec()) {
        // Not all of them in every round.
        if round.len() > 1 && rng.below(3) == 0 {
            continue;
        }
        // Half of the rounds leave a quorum.
        let leaves_quorum = rng.below(2) == 0;
        let Some(target) = rng.choose(fault.possible_targets(leaves_quorum)).copied() else { continue };
        let start_ms = START_MS / 3 + rng.below(START_MS);
        // Nobody can tell a copy from a move unless the original answers, so the other faults follow it.
        let start_ms = if fault == Fault::Copy { 0 } else { start_ms };
        let duration_ms = DURATION_MS.0 + rng.below(DURATION_MS.1 - DURATION_MS.0);
        round.push(ScheduledFault { fault, target, start_ms, end_ms: start_ms + duration_ms });
    }
    round.sort_by_key(|scheduled| scheduled.start_ms);
    round
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn same_seed_gives_the_same_overlapping_faults() {
        let rounds = |seed| {
            let mut rng = Rng::new(seed);
            let faults = select_faults(Fault::ALL, &mut rng);
            (0..5).map(|_| next_round(&faults, &mut rng)).collect::<Vec<_>>()
        };
        assert_eq!(rounds(4), rounds(4));
        assert_ne!(rounds(4), rounds(5));
        let all: Vec<Vec<ScheduledFault>> = (0..100).flat_map(rounds).collect();
        let faults: BTreeSet<Fault> = all.iter().flatten().map(|scheduled| scheduled.fault).collect();
        assert_eq!(faults.len(), Fault::ALL.len());
        assert!(all.iter().all(|round| !round.is_empty()));
        assert!(all.iter().any(|round| round.len() > 2 && round[2].start_ms < round[0].end_ms));
    }
}
