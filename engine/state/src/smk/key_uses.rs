//! The estimated encryptions of the current envelope key, and of the versions of key rings.

use crate::{Applied, Effects, State, malformed};
use keyraft_core::domain::{LockedSmkId, ObjectId, UseCounts};
use keyraft_core::limits::{COUNTED_VERSIONS_MAX, GCM_USES_MAX};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyUses {
    /// Versions are named by their [`State::origin`], so that a restored key keeps its count.
    counts: UseCounts,
    /// The locked SMK of the last generation that has reached the limit.
    locked_smk: Option<LockedSmkId>,
}

impl State {
    /// True if the current envelope key has encrypted as much as it may.
    pub fn is_generation_used_up(&self) -> bool {
        let uses = self.generation().and_then(|current| self.key_uses.counts.generations.get(&current));
        uses.is_some_and(|uses| *uses >= GCM_USES_MAX)
    }

    /// The same for the version of a key ring.
    pub fn is_version_used_up(&self, object: ObjectId) -> bool {
        self.key_uses.counts.versions.get(&self.origin(object)).is_some_and(|uses| *uses >= GCM_USES_MAX)
    }

    /// True if a generation with the current locked SMK was used up. Only a ceremony replaces that SMK.
    pub fn is_locked_smk_used_up(&self) -> bool {
        self.key_uses.locked_smk.is_some_and(|id| Some(id) == self.lock.current())
    }

    /// Adds a member's counts, and forgets those of keys that will never encrypt again.
    pub(crate) fn count_uses(&mut self, UseCounts { generations, versions }: UseCounts) -> Applied {
        if versions.len() > COUNTED_VERSIONS_MAX {
            return Err(malformed("too many keys are counted in one entry"));
        }
        let mut uses = KeyUses::clone(&self.key_uses);
        let versions = versions.into_iter().map(|(object, count)| (self.origin(object), count)).collect();
        uses.counts.add(UseCounts { generations, versions });
        uses.counts.generations.retain(|generation, _| Some(*generation) == self.generation());
        let restored = BTreeSet::from_iter(self.backups.origins.values());
        let exists = |id: &ObjectId| self.object(*id).is_some() || self.deleted.kept(*id).is_some();
        uses.counts.versions.retain(|origin, _| exists(origin) || restored.contains(origin));
        if uses.counts.generations.values().any(|count| *count >= GCM_USES_MAX) {
            uses.locked_smk = self.lock.current();
        }
        self.key_uses = Arc::new(uses);
        Ok(Effects::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::group_of_three;
    use keyraft_core::clock::UnixMillis;
    use keyraft_core::domain::{Generation, RotationReason};

    #[test]
    fn bytes_of_the_entry_never_change() {
        let counts =
            UseCounts { generations: [(Generation(2), 3)].into(), versions: [(ObjectId(4), 5)].into() };
        let entry = crate::Command::Rotation(crate::RotationChange::CountUses(counts));
        assert_eq!(keyraft_core::codec::encode(&entry), Ok(vec![1, 30, 7, 1, 2, 3, 1, 4, 5]));
    }

    #[test]
    fn rotation_is_due_once_the_counts_of_the_current_generation_reach_the_limit() {
        let mut state = group_of_three();
        let current = state.generation().expect("has one");
        let mut count = |generation, uses| {
            let counts =
                UseCounts { generations: [(generation, uses)].into(), versions: [(ObjectId(99), 1)].into() };
            state.count_uses(counts).expect("is applied");
            state.rotation_due(UnixMillis(0))
        };
        assert_eq!(
            [count(Generation(current.0 + 1), u64::MAX), count(current, GCM_USES_MAX - 1)],
            [None, None]
        );
        assert_eq!(count(current, 1), Some(RotationReason::Scheduled));
        assert!(!state.is_locked_smk_used_up());
        assert_eq!(keyraft_core::codec::encode(&*state.key_uses), Ok(vec![1, 1, 1, 252, 0, 0, 0, 128, 0, 0]));
    }
}
