//! Where the ids of a new cluster epoch begin. Two restores of one backup know nothing of each other, and their clocks
//! may be wrong, so only chance keeps their ids apart.

use crate::State;
use keyraft_core::clock::UnixMillis;
use keyraft_core::limits::{
    NARROW_GAP_MIN, NARROW_HANDLES_END, PARTITION_GAP_DIVISOR, PARTITION_ID_MAX, WIDE_GAP_MAX,
};
use keyraft_core::mutant::{self, Mutant};

impl State {
    /// Skips a random number of object ids and partition ids, and restarts the revisions. The ids still grow, which the
    /// count of the keys that a backup lacks relies on.
    pub fn skip_random_ids(&mut self, now: UnixMillis, for_objects: u64, for_partitions: u32) {
        self.revisions.restart(self.applied, now, for_objects);
        if mutant::is_on(Mutant::TrustObjectIds) {
            return;
        }
        self.next_object = first_object_id(self.next_object, for_objects);
        let last = &mut self.partitions.last.0;
        *last += for_partitions % (PARTITION_ID_MAX.saturating_sub(*last) / PARTITION_GAP_DIVISOR + 1);
    }
}

/// Some applications keep only 32 bits of a handle. So an epoch takes at most a quarter of the ids that are left below
/// that bound, until these are too few to keep two epochs apart.
fn first_object_id(next: u64, random: u64) -> u64 {
    match NARROW_HANDLES_END.saturating_sub(next) / 4 {
        gap_max if gap_max >= NARROW_GAP_MIN => next + random % gap_max,
        _ => next + random % WIDE_GAP_MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::group_of_three;

    #[test]
    fn nine_epochs_fit_into_32_bits_and_thousands_into_a_json_number() {
        let mut next = 1_000_000;
        for epoch in 1..=4000 {
            let largest = [NARROW_HANDLES_END.saturating_sub(next) / 4, WIDE_GAP_MAX]
                .map(|gap| first_object_id(next, gap.saturating_sub(1)));
            let first = largest[0].max(largest[1]);
            assert!(first > next && first < if epoch <= 9 { 1 << 32 } else { 1 << 53 }, "{epoch}: {first}");
            next = first + 2_000_000;
        }
    }

    #[test]
    fn other_random_numbers_give_other_ids_and_leave_room() {
        let after = |random: u32| {
            let mut state = group_of_three();
            state.skip_random_ids(UnixMillis(0), random.into(), random);
            (state.next_object, state.partitions.last.0)
        };
        let [one, other] = [1000, u32::MAX].map(after);
        assert!(one.0 != other.0 && one.1 != other.1 && other.1 < PARTITION_ID_MAX / 2);
    }
}
