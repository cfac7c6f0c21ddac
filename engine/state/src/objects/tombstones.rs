//! The last destroyed objects of KMIP clients, so that a client can tell a destroyed key from a wrong identifier. Each
//! partition has its own bound, so none displaces those of another.

use crate::apply::Applied;
use crate::{Author, DeletionKind, RequestContext, State, shared};
use imbl::OrdMap;
use keyraft_core::domain::{LogIndex, ObjectId, PartitionId, Tombstone};
use keyraft_core::limits::KMIP_TOMBSTONES_MAX;
use serde::{Deserialize, Serialize};

/// An entry destroys one object, so its index orders the tombstones by age.
type Position = (PartitionId, LogIndex);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tombstones(
    #[serde(deserialize_with = "shared::map")] OrdMap<Position, (ObjectId, Tombstone)>,
);

impl Tombstones {
    fn of(&self, partition: PartitionId) -> impl Iterator<Item = (&Position, &(ObjectId, Tombstone))> {
        self.0.range((partition, LogIndex(0))..=(partition, LogIndex(u64::MAX)))
    }

    fn keep_newest(&mut self, partition: PartitionId, count: usize) {
        let all = Vec::from_iter(self.of(partition).map(|(position, _)| *position));
        for position in all.iter().rev().skip(count) {
            self.0.remove(position);
        }
    }

    pub fn forget_partition(&mut self, partition: PartitionId) {
        self.keep_newest(partition, 0);
    }
}

impl State {
    /// What a partition remembers of an object that was destroyed in it.
    pub fn tombstone(&self, partition: PartitionId, object: ObjectId) -> Option<Tombstone> {
        self.tombstones.of(partition).find_map(|(_, (id, tombstone))| (*id == object).then_some(*tombstone))
    }

    pub(crate) fn destroy_object(
        &mut self,
        request: &RequestContext,
        author: &Author,
        object: ObjectId,
        kind: DeletionKind,
        tombstone: Tombstone,
    ) -> Applied {
        let effects = self.delete_objects(self.applied, request, author, vec![object], kind, tombstone.at)?;
        if effects.objects.contains(&object) {
            self.tombstones.0.insert((author.partition, self.applied), (object, tombstone));
            self.tombstones.keep_newest(author.partition, KMIP_TOMBSTONES_MAX);
        }
        Ok(effects)
    }
}
