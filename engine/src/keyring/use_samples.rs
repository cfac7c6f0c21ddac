//! Estimates how often keys encrypt. A random encryption in a million counts as a million, so all others cost neither a
//! lock nor a log entry, and a member that restarts loses no partial count.

use crate::context::failpoints;
use keyraft_core::domain::{Generation, ObjectId, UseCounts};
use keyraft_core::limits::{COUNTED_VERSIONS_MAX, GCM_USES_MAX, GCM_USES_PER_SAMPLE};
use parking_lot::Mutex;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// The encryptions of this member that the primary does not know of yet.
pub(crate) struct UseSamples {
    encryptions: AtomicU64,
    /// Chooses the samples, so that no pattern of calls can avoid them.
    chooser: RandomState,
    /// One encryption in this many is a sample.
    interval: u64,
    /// What a sample counts as.
    weight: u64,
    unreported: Mutex<UseCounts>,
    sampled: Notify,
}

impl Default for UseSamples {
    fn default() -> Self {
        // Tests cannot wait for billions of encryptions.
        let (interval, weight) = match failpoints::is_set("uses.inflated") {
            true => (1, GCM_USES_MAX / 32),
            false => (GCM_USES_PER_SAMPLE, GCM_USES_PER_SAMPLE),
        };
        let (encryptions, chooser, unreported, sampled) = Default::default();
        Self { encryptions, chooser, interval, weight, unreported, sampled }
    }
}

impl UseSamples {
    /// Counts an encryption by an envelope key.
    pub fn count_envelope(&self, generation: Generation) {
        if self.is_sample() {
            self.add(UseCounts { generations: [(generation, self.weight)].into(), ..UseCounts::default() });
        }
    }

    /// Counts an encryption by an object. Only a sample is worth asking whether that is the version of a key ring.
    pub fn count_version(&self, object: ObjectId, is_version: impl FnOnce() -> bool) {
        if self.is_sample() && is_version() {
            self.add(UseCounts { versions: [(object, self.weight)].into(), ..UseCounts::default() });
        }
    }

    fn is_sample(&self) -> bool {
        self.chooser.hash_one(self.encryptions.fetch_add(1, Ordering::Relaxed)).is_multiple_of(self.interval)
    }

    /// Adds counts, or puts back those that could not be reported.
    pub fn add(&self, counts: UseCounts) {
        let mut unreported = self.unreported.lock();
        unreported.add(counts);
        while unreported.versions.len() > COUNTED_VERSIONS_MAX {
            unreported.versions.pop_first();
        }
        self.sampled.notify_one();
    }

    /// Waits for counts, and removes them.
    pub async fn take(&self) -> UseCounts {
        loop {
            let counts = std::mem::take(&mut *self.unreported.lock());
            if counts != UseCounts::default() {
                return counts;
            }
            self.sampled.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keys_that_take_turns_are_each_estimated_well() {
        let samples = UseSamples { interval: 16, weight: 16, ..UseSamples::default() };
        (0..200_000).for_each(|turn| samples.count_version(ObjectId(turn % 4), || turn % 4 > 0));
        let versions = samples.take().await.versions;
        assert!(
            versions.len() == 3 && versions.values().all(|uses| uses.abs_diff(50_000) < 10_000),
            "{versions:?}"
        );
    }
}
