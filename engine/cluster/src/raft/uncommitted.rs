//! New objects in entries that are not committed yet. The reconciler imports their keys meanwhile, and a follower reports
//! them as soon as it has the entry on disk. Pure.
//!
//! This is safe because an object id is proposed only once, and because no object is used before it is finalized.

use keyraft_core::domain::{ContentKey, Envelope, ObjectId};
use keyraft_state::NewObject;
use keyraft_state::raft::LogId;
use std::collections::{BTreeMap, BTreeSet};

/// Objects that a member imports before their entries are committed.
const UNCOMMITTED_OBJECTS_MAX: usize = 256;

/// An object whose entry is not applied yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UncommittedObject {
    /// The name of its envelope.
    pub content: ContentKey,
    /// Its envelope, until the reconciler has taken it.
    pub envelope: Option<Envelope>,
    /// Its entry, once that is on this member's disk.
    pub stored_in: Option<LogId>,
}

/// The objects by id.
#[derive(Debug, Default)]
pub(super) struct Uncommitted(BTreeMap<ObjectId, UncommittedObject>);

impl Uncommitted {
    /// False if the object is known, is not for all members, or there are too many. It is then imported after its entry
    /// is applied.
    pub(super) fn add(&mut self, object: &NewObject) -> bool {
        let id = object.content.object;
        // Which members may have such a key is only decided when its entry is applied.
        let is_for_all = object.excluded.is_empty() && object.not_approved.is_none();
        let is_added = self.0.len() < UNCOMMITTED_OBJECTS_MAX && is_for_all && !self.0.contains_key(&id);
        if is_added {
            let envelope = Some(object.envelope.clone());
            self.0.insert(id, UncommittedObject { content: object.content, envelope, stored_in: None });
        }
        is_added
    }

    pub(super) fn set_stored(&mut self, id: ObjectId, entry: Option<LogId>) {
        self.0.entry(id).and_modify(|object| object.stored_in = entry);
    }

    /// Removes an object whose entry was not stored. False if it is not listed any more.
    pub(super) fn withdraw(&mut self, id: ObjectId) -> bool {
        self.0.remove(&id).is_some()
    }

    /// Removes the objects that were changed by entries up to `applied`, and those whose entry was rejected or can never be
    /// committed. Adds all of them to `changed`, so that the reconciler compares them with the state.
    pub(super) fn remove_decided(&mut self, applied: Option<LogId>, changed: &mut BTreeSet<ObjectId>) {
        // Log ids are ordered by term first, so this includes the lost entries of an earlier leader.
        let is_decided = |entry| Some(entry) <= applied;
        self.0.retain(|id, object| {
            if object.stored_in.is_some_and(is_decided) {
                changed.insert(*id);
            }
            !changed.contains(id)
        });
    }

    /// All objects. Each envelope is returned once.
    pub(super) fn take(&mut self) -> Vec<UncommittedObject> {
        self.0
            .values_mut()
            .map(|object| UncommittedObject { envelope: object.envelope.take(), ..*object })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{Generation, ObjectClass, Version};
    use keyraft_state::raft::TypeConfig;
    use openraft::testing::common::log_id;

    fn object(id: u64) -> NewObject {
        NewObject {
            content: ContentKey { object: ObjectId(id), version: Version(1), generation: Generation(1) },
            class: ObjectClass::SecretKey,
            not_approved: None,
            envelope: Envelope { nonce: [0; 12], sealed: vec![1] },
            excluded: BTreeMap::new(),
            owner: None,
        }
    }

    #[test]
    fn objects_stay_until_their_entry_is_applied_or_lost() {
        let entry = |term, index| log_id::<TypeConfig>(term, 1, index);
        let mut table = Uncommitted::default();
        assert!((1..=4).all(|id| table.add(&object(id))));
        table.set_stored(ObjectId(1), Some(entry(2, 10)));
        table.set_stored(ObjectId(2), Some(entry(2, 15)));
        let mut decided = |applied, created: &[u64]| {
            let mut changed = created.iter().copied().map(ObjectId).collect();
            table.remove_decided(Some(applied), &mut changed);
            (changed.iter().map(|id| id.0).collect::<Vec<_>>(), table.take().len())
        };
        assert_eq!(decided(entry(2, 9), &[]), (vec![], 4));
        assert_eq!(decided(entry(2, 10), &[]), (vec![1], 3), "the entry was rejected");
        assert_eq!(decided(entry(2, 11), &[3]), (vec![3], 2), "the leader's own proposal was applied");
        assert_eq!(decided(entry(3, 12), &[]), (vec![2], 1), "a new leader has replaced the entry");
    }

    #[test]
    fn key_that_is_not_approved_waits_for_its_commit() {
        let not_approved = Some(keyraft_core::domain::KeyAlgorithm::Rsa { bits: 1024 });
        assert!(!Uncommitted::default().add(&NewObject { not_approved, ..object(1) }));
    }

    #[test]
    fn table_is_limited_and_returns_each_envelope_once() {
        let mut table = Uncommitted::default();
        let added = (0..1000).chain([0]).filter(|id| table.add(&object(*id))).count();
        assert_eq!(added, UNCOMMITTED_OBJECTS_MAX);
        assert!(table.take().iter().all(|object| object.envelope.is_some()));
        assert!(table.take().iter().all(|object| object.envelope.is_none()));
    }
}
