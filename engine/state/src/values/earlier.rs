//! The earlier contents of values. Each is the envelope of a replaced version, which the state goes on naming. So snapshots,
//! backups, scrubs and rotations treat it like any other, and a put stores nothing twice.
//!
//! They belong to an existing or a kept data object, and leave with it. They count against no quota, and never refuse a
//! write: at a bound, the oldest give way. Their time is that of the timer of kept objects.

use std::ops::Bound;

use imbl::{OrdMap, OrdSet};
use keyraft_core::domain::{ContentKey, LogIndex, ObjectClass, ObjectId, PartitionId, QuotaUsage, Version};
use keyraft_core::limits::VALUE_VERSIONS_MAX;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::objects::deleted::exceeds;
use crate::objects::generations::GenerationCounts;
use crate::{DataObject, Effects, State};

/// The earlier contents of a partition.
const EARLIER_EACH_PARTITION_MAX: QuotaUsage = QuotaUsage { objects: 50_000, bytes: 128 << 20 };
/// Those of a group. Beyond this, the partition with the most loses its oldest.
const EARLIER_MAX: QuotaUsage = QuotaUsage { objects: 100_000, bytes: 256 << 20 };

/// The order of the fields is the format of checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierContent {
    /// After a restore of a deleted value, it names that value's former object.
    pub content: ContentKey,
    /// See [`DataObject::version`].
    pub version: u32,
    pub written: LogIndex,
    pub replaced: LogIndex,
    pub(crate) bytes: u32,
    value: ObjectId,
    partition: PartitionId,
    /// The timer at its first step after the replacement.
    began_ms: Option<u64>,
}

/// An envelope, under any generation.
type Key = (ObjectId, Version);

const FIRST: Key = (ObjectId(0), Version(0));
const LAST: Key = (ObjectId(u64::MAX), Version(u32::MAX));

fn key_of(content: ContentKey) -> Key {
    (content.object, content.version)
}

/// Only `rows` and `offsets` are encoded: the other fields are derived from them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EarlierContents {
    rows: OrdMap<Key, EarlierContent>,
    /// For restored values: the versions that their former objects have had.
    offsets: OrdMap<ObjectId, u32>,
    by_value: OrdSet<(ObjectId, u32, Key)>,
    by_age: OrdSet<(PartitionId, LogIndex, Key)>,
    usage: OrdMap<PartitionId, QuotaUsage>,
    total: QuotaUsage,
    pub(crate) generations: GenerationCounts,
}

impl EarlierContents {
    /// Those of a value, the oldest first.
    pub fn of(&self, value: ObjectId) -> impl DoubleEndedIterator<Item = &EarlierContent> {
        let keys = self.by_value.range((value, 0, FIRST)..=(value, u32::MAX, LAST));
        keys.filter_map(|(_, _, key)| self.rows.get(key))
    }

    /// The value of which this envelope is an earlier content.
    pub fn value_of(&self, content: ContentKey) -> Option<ObjectId> {
        self.rows.get(&key_of(content)).filter(|row| row.content == content).map(|row| row.value)
    }

    pub fn total(&self) -> QuotaUsage {
        self.total
    }

    /// The partition that has the most of them, by this measure.
    pub fn largest(&self, size: impl Fn(&QuotaUsage) -> u64) -> Option<PartitionId> {
        self.usage.iter().max_by_key(|(_, used)| size(used)).map(|(partition, _)| *partition)
    }

    /// Their envelopes whose objects have an id above `last`, ascending.
    pub(crate) fn contents_after(&self, last: Option<ObjectId>) -> impl Iterator<Item = ContentKey> {
        let start = last.map_or(Bound::Unbounded, |last| Bound::Excluded((last, LAST.1)));
        self.rows.range((start, Bound::Unbounded)).map(|(_, row)| row.content)
    }

    pub(super) fn version_of(&self, content: ContentKey) -> u32 {
        content.version.0.saturating_add(self.offsets.get(&content.object).copied().unwrap_or(0))
    }

    /// Adds a content that the current entry has replaced.
    pub(super) fn keep(&mut self, old: DataObject, bytes: u32, replaced: LogIndex) {
        let DataObject { content, partition, index: written, version, .. } = old;
        let value = content.object;
        self.insert(EarlierContent {
            content,
            version,
            written,
            replaced,
            bytes,
            value,
            partition,
            began_ms: None,
        });
        let surplus = self.of(value).nth_back(VALUE_VERSIONS_MAX - 1).map(|row| row.content);
        if let Some(surplus) = surplus {
            self.remove(surplus);
        }
        while let Some(oldest) = self.crowded(partition).and_then(|crowded| self.oldest_in(crowded)) {
            self.remove(oldest.content);
        }
    }

    /// The partition that has to give way after this one has grown.
    fn crowded(&self, grown: PartitionId) -> Option<PartitionId> {
        if self.usage.get(&grown).is_some_and(|used| exceeds(*used, EARLIER_EACH_PARTITION_MAX)) {
            return Some(grown);
        }
        let by_count = self.total.objects > EARLIER_MAX.objects;
        let size = |used: &QuotaUsage| if by_count { used.objects } else { used.bytes };
        exceeds(self.total, EARLIER_MAX).then(|| self.largest(size)).flatten()
    }

    fn replaced_after(&self, partition: PartitionId, index: LogIndex) -> impl Iterator<Item = &Key> {
        let later = (partition, LogIndex(index.0 + 1), FIRST)..=(partition, LogIndex(u64::MAX), LAST);
        self.by_age.range(later).map(|(_, _, key)| key)
    }

    fn oldest_in(&self, partition: PartitionId) -> Option<EarlierContent> {
        self.rows.get(self.replaced_after(partition, LogIndex(0)).next()?).copied()
    }

    pub(crate) fn drop_contents_of(&mut self, value: ObjectId) {
        Vec::from_iter(self.of(value).map(|row| row.content))
            .into_iter()
            .for_each(|content| self.remove(content));
    }

    /// The object neither exists nor is kept any more.
    pub(crate) fn forget(&mut self, value: ObjectId) {
        self.drop_contents_of(value);
        if self.offsets.contains_key(&value) {
            self.offsets.remove(&value);
        }
    }

    /// Lets the envelope `to` continue a value, with the version that users have last seen of it in the envelope `from`.
    pub(crate) fn continue_as(&mut self, from: ContentKey, to: ContentKey) {
        self.hand_over(from.object, to, self.version_of(from));
    }

    /// Takes out the newest earlier content of a value, which continues that value.
    pub(crate) fn take_newest(&mut self, value: ObjectId) -> Option<EarlierContent> {
        let newest = *self.of(value).next_back()?;
        self.remove(newest.content);
        self.hand_over(value, newest.content, newest.version);
        Some(newest)
    }

    fn hand_over(&mut self, value: ObjectId, to: ContentKey, version: u32) {
        let rows = Vec::from_iter(self.of(value).copied());
        self.forget(value);
        rows.into_iter().for_each(|row| self.insert(EarlierContent { value: to.object, ..row }));
        self.offsets.extend((version > to.version.0).then(|| (to.object, version - to.version.0)));
    }

    /// Gives one its envelope of a newer generation. False if there is no such content.
    pub(crate) fn rewrap(&mut self, content: ContentKey, bytes: u32) -> bool {
        let old = self
            .rows
            .get(&key_of(content))
            .copied()
            .filter(|old| old.content.generation < content.generation);
        old.inspect(|old| self.insert(EarlierContent { content, bytes, ..*old })).is_some()
    }

    fn insert(&mut self, row: EarlierContent) {
        self.remove(row.content);
        let key = key_of(row.content);
        self.by_value.insert((row.value, row.version, key));
        self.by_age.insert((row.partition, row.replaced, key));
        for used in [self.usage.entry(row.partition).or_default(), &mut self.total] {
            used.objects += 1;
            used.bytes += u64::from(row.bytes);
        }
        self.generations.add(row.content, ObjectClass::Data);
        self.rows.insert(key, row);
    }

    fn remove(&mut self, content: ContentKey) {
        let key = key_of(content);
        let Some(row) = self.rows.get(&key).copied() else { return };
        self.rows.remove(&key);
        self.by_value.remove(&(row.value, row.version, key));
        self.by_age.remove(&(row.partition, row.replaced, key));
        for used in [self.usage.entry(row.partition).or_default(), &mut self.total] {
            used.objects -= 1;
            used.bytes -= u64::from(row.bytes);
        }
        if self.usage.get(&row.partition).is_some_and(|used| used.objects == 0) {
            self.usage.remove(&row.partition);
        }
        self.generations.remove(row.content, ObjectClass::Data);
    }
}

impl State {
    pub fn earlier(&self) -> &EarlierContents {
        &self.earlier
    }

    /// How long after the timer's last step an earlier content is still kept at least. It follows its partition's present
    /// setting.
    pub(crate) fn earlier_left_ms_of(&self, row: &EarlierContent) -> u64 {
        let keep_seconds = self.partitions.get(row.partition).map_or(0, |it| it.keep_deleted_seconds);
        let passed = row.began_ms.map_or(0, |began| self.deleted.timer_ms().saturating_sub(began));
        keep_seconds.saturating_mul(1000).saturating_sub(passed)
    }

    fn oldest_left_ms(&self, partition: PartitionId) -> Option<(EarlierContent, u64)> {
        self.earlier.oldest_in(partition).map(|oldest| (oldest, self.earlier_left_ms_of(&oldest)))
    }

    /// The least of those times.
    pub(crate) fn earlier_left_ms(&self) -> Option<u64> {
        self.earlier.usage.keys().filter_map(|partition| Some(self.oldest_left_ms(*partition)?.1)).min()
    }

    /// Follows a step of the timer, whose last one was at `since`. True if a content has expired.
    pub(crate) fn age_earlier(&mut self, since: LogIndex) -> bool {
        let (before, now_ms) = (self.earlier.total, self.deleted.timer_ms());
        for partition in Vec::from_iter(self.earlier.usage.keys().copied()) {
            for key in Vec::from_iter(self.earlier.replaced_after(partition, since).copied()) {
                if let Some(row) = self.earlier.rows.get_mut(&key) {
                    row.began_ms = Some(now_ms);
                }
            }
            while let Some((oldest, 0)) = self.oldest_left_ms(partition) {
                self.earlier.remove(oldest.content);
            }
        }
        self.earlier.total != before
    }

    pub(crate) fn drop_earlier_contents(&mut self, partition: PartitionId) -> Effects {
        while let Some(oldest) = self.earlier.oldest_in(partition) {
            self.earlier.remove(oldest.content);
        }
        Effects::default()
    }
}

impl Serialize for EarlierContents {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (Vec::from_iter(self.rows.values()), Vec::from_iter(&self.offsets)).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for EarlierContents {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (rows, offsets) = <(Vec<_>, Vec<(ObjectId, u32)>)>::deserialize(deserializer)?;
        let mut all = Self { offsets: offsets.into_iter().collect(), ..Self::default() };
        rows.into_iter().for_each(|row| all.insert(row));
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{Expiry, Generation};

    #[test]
    fn oldest_of_the_largest_partition_give_way() {
        let mut all = EarlierContents::default();
        let mut keep = |partition, id, mebibytes: u32| {
            let content = ContentKey { object: ObjectId(id), version: Version(1), generation: Generation(1) };
            let (partition, index) = (PartitionId(partition), LogIndex(id));
            let old =
                DataObject { content, partition, protected: false, index, version: 1, expiry: Expiry::Never };
            all.keep(old, mebibytes << 20, index);
            Vec::from_iter(all.contents_after(None).map(|content| content.object.0))
        };
        keep(1, 1, 1);
        keep(2, 2, 64);
        assert_eq!(keep(2, 3, 64), [1, 2, 3]);
        assert_eq!(keep(2, 4, 64), [1, 3, 4], "the partition is full");
        assert_eq!(keep(3, 5, 127), [1, 3, 4, 5]);
        assert_eq!(keep(1, 6, 1), [1, 4, 5, 6], "the group is full");
    }
}
