//! The last destroyed objects of KMIP clients, so that a client can tell a destroyed key from a wrong identifier. Each
//! partition has its own bound, and none displaces those of a partition that has fewer.

use crate::{State, shared};
use imbl::OrdMap;
use keyraft_core::domain::{LogIndex, ObjectId, PartitionId, Tombstone};
use keyraft_core::limits::{KMIP_GROUP_TOMBSTONES_MAX, KMIP_TOMBSTONES_MAX};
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

    pub fn add(&mut self, position: Position, row: (ObjectId, Tombstone)) {
        self.0.insert(position, row);
        self.keep_newest(position.0, KMIP_TOMBSTONES_MAX);
        if self.0.len() > KMIP_GROUP_TOMBSTONES_MAX {
            let all = Vec::from_iter(self.0.keys().copied());
            if let Some([oldest, ..]) = all.chunk_by(|a, b| a.0 == b.0).max_by_key(|rows| rows.len()) {
                self.0.remove(oldest);
            }
        }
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::UnixMillis;
    use keyraft_core::domain::ObjectClass;

    #[test]
    fn bytes_are_those_of_release_0_3_0() {
        let tombstone = Tombstone {
            class: ObjectClass::Data,
            is_opaque: false,
            was_compromised: true,
            at: UnixMillis(9),
        };
        let one = Tombstones(OrdMap::unit((PartitionId(2), LogIndex(3)), (ObjectId(7), tombstone)));
        assert_eq!(keyraft_core::codec::encode(&one), Ok(vec![1, 1, 2, 3, 7, 0, 0, 1, 9]));
    }

    #[test]
    fn full_group_forgets_the_oldest_of_its_largest_partition() {
        let row = (
            ObjectId(1),
            Tombstone {
                class: ObjectClass::Data,
                is_opaque: false,
                was_compromised: false,
                at: UnixMillis(0),
            },
        );
        let positions =
            (0..1000).flat_map(|id| (0..100).map(move |index| (PartitionId(id), LogIndex(index))));
        let mut all = Tombstones(
            positions.take(KMIP_GROUP_TOMBSTONES_MAX - 1).map(|position| (position, row)).collect(),
        );
        let (largest, new) = (PartitionId(7), PartitionId(1000));
        all.add((largest, LogIndex(100)), row);
        all.add((new, LogIndex(101)), row);
        assert_eq!((all.0.len(), all.of(new).count()), (KMIP_GROUP_TOMBSTONES_MAX, 1));
        assert!(!all.0.contains_key(&(largest, LogIndex(0))));
    }
}
