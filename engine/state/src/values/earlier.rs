//! The earlier contents of values. Each is the envelope of a replaced version, which the state goes on naming. So snapshots,
//! backups, scrubs and rotations treat it like any other, and a put stores nothing twice.
//!
//! They belong to an existing or a kept data object, and leave with it. They count against no quota, and never refuse a
//! write: at a bound, the oldest give way. Their time is that of the timer of kept objects. Those of secrets have another
//! [`Retention`].

use std::ops::Bound;

use imbl::{OrdMap, OrdSet};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ContentKey, LogIndex, ObjectClass, ObjectId, PartitionId, QuotaUsage, Version};
use keyraft_core::limits::{DELETED_VERSIONS_MAX, VALUE_VERSIONS_MAX};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::objects::deleted::exceeds;
use crate::objects::generations::GenerationCounts;
use crate::{DataObject, Effects, Hiding, Retention, State};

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
    retention: Retention,
    /// That of its value when it was replaced.
    hiding: Hiding,
}

impl EarlierContent {
    fn new((old, bytes): (DataObject, u32), replaced: LogIndex, retention: Retention) -> Self {
        let DataObject { content, partition, index: written, version, hiding, .. } = old;
        let value = content.object;
        Self {
            content,
            version,
            written,
            replaced,
            bytes,
            value,
            partition,
            began_ms: None,
            retention,
            hiding,
        }
    }
}

fn retention_in(kept: &[(u32, Retention)], version: u32) -> Option<Retention> {
    kept.iter().find(|(number, _)| *number == version).map(|(_, retention)| *retention)
}

/// An envelope, under any generation.
type Key = (ObjectId, Version);

const FIRST: Key = (ObjectId(0), Version(0));
const LAST: Key = (ObjectId(u64::MAX), Version(u32::MAX));

fn key_of(content: ContentKey) -> Key {
    (content.object, content.version)
}

/// Only `rows`, `offsets` and `hidings` are encoded: the other fields are derived from them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EarlierContents {
    rows: OrdMap<Key, EarlierContent>,
    /// What the version of a value adds to that of its envelope, wrapping. A restore raises it, and an edit without a new
    /// version lowers it.
    offsets: OrdMap<ObjectId, u32>,
    hidings: OrdMap<ObjectId, Hiding>,
    by_hiding: OrdSet<(Hiding, ObjectId)>,
    by_value: OrdSet<(ObjectId, u32, Key)>,
    by_age: OrdSet<(PartitionId, Retention, LogIndex, Key)>,
    /// These two leave out what is pinned.
    usage: OrdMap<PartitionId, QuotaUsage>,
    total: QuotaUsage,
    pinned: OrdMap<PartitionId, QuotaUsage>,
    pinned_total: QuotaUsage,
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
        let Self { total, pinned_total: pinned, .. } = self;
        QuotaUsage { objects: total.objects + pinned.objects, bytes: total.bytes + pinned.bytes }
    }

    /// Those that can give way.
    pub fn unpinned(&self) -> QuotaUsage {
        self.total
    }

    /// Of an existing or a kept value.
    pub fn hiding_of(&self, value: ObjectId) -> Hiding {
        self.hidings.get(&value).copied().unwrap_or_default()
    }

    pub(super) fn set_hiding(&mut self, value: ObjectId, hiding: Hiding) {
        // Even a removal that finds nothing copies the shared nodes on its way.
        if let Some(old) = self.hidings.get(&value).copied() {
            self.hidings.remove(&value);
            self.by_hiding.remove(&(old, value));
        }
        if hiding != Hiding::Never {
            self.hidings.insert(value, hiding);
            self.by_hiding.insert((hiding, value));
        }
    }

    pub(super) fn hidden_by(&self, at: UnixMillis) -> impl Iterator<Item = ObjectId> {
        self.by_hiding.iter().take_while(move |(hiding, _)| *hiding <= Hiding::At(at)).map(|(_, id)| *id)
    }

    /// The partition that has the most of those that can give way, by this measure.
    pub fn largest(&self, size: impl Fn(&QuotaUsage) -> u64) -> Option<PartitionId> {
        self.usage.iter().max_by_key(|(_, used)| size(used)).map(|(partition, _)| *partition)
    }

    /// Their envelopes whose objects have an id above `last`, ascending.
    pub(crate) fn contents_after(&self, last: Option<ObjectId>) -> impl Iterator<Item = ContentKey> {
        let start = last.map_or(Bound::Unbounded, |last| Bound::Excluded((last, LAST.1)));
        self.rows.range((start, Bound::Unbounded)).map(|(_, row)| row.content)
    }

    pub(super) fn version_of(&self, content: ContentKey) -> u32 {
        content.version.0.wrapping_add(self.offsets.get(&content.object).copied().unwrap_or(0))
    }

    pub(super) fn set_version(&mut self, content: ContentKey, version: u32) {
        if self.version_of(content) != version {
            self.offsets.insert(content.object, version.wrapping_sub(content.version.0));
        }
    }

    /// Adds a content that the current entry has replaced.
    pub(super) fn keep(&mut self, old: DataObject, bytes: u32, replaced: LogIndex) {
        self.insert(EarlierContent::new((old, bytes), replaced, Retention::Timed));
        let surplus = self.of(old.content.object).nth_back(VALUE_VERSIONS_MAX - 1).map(|row| row.content);
        if let Some(surplus) = surplus {
            self.remove(surplus);
        }
        self.make_room(old.partition);
    }

    /// False if [`Self::retain`] would pin more than before, and more than the partition may have.
    pub(super) fn has_room_to_pin(
        &self,
        (partition, value): (PartitionId, ObjectId),
        replaced: Option<(DataObject, u32)>,
        kept: &[(u32, Retention)],
    ) -> bool {
        let before = self.pinned.get(&partition).copied().unwrap_or_default();
        let mut after = before;
        for row in
            self.of(value).filter(|row| (row.partition, row.retention) == (partition, Retention::Pinned))
        {
            after.objects -= 1;
            after.bytes -= u64::from(row.bytes);
        }
        let all = self.of(value).map(|row| (row.version, row.bytes));
        for (version, bytes) in all.chain(replaced.map(|(old, bytes)| (old.version, bytes))) {
            if retention_in(kept, version) == Some(Retention::Pinned) {
                after.objects += 1;
                after.bytes += u64::from(bytes);
            }
        }
        !exceeds(after, before) || !exceeds(after, DELETED_VERSIONS_MAX)
    }

    /// Leaves only the `kept` ones of a value's earlier contents, and of the one that the entry `index` has replaced.
    pub(super) fn retain(
        &mut self,
        value: ObjectId,
        replaced: Option<(DataObject, u32)>,
        kept: &[(u32, Retention)],
        index: LogIndex,
    ) {
        let rows = Vec::from_iter(self.of(value).copied());
        let partition = rows.first().map(|row| row.partition).or(replaced.map(|(old, _)| old.partition));
        for row in rows {
            match retention_in(kept, row.version) {
                None => self.remove(row.content),
                Some(retention) if retention == row.retention => {}
                Some(retention) => self.insert(EarlierContent { retention, ..row }),
            }
        }
        if let Some(replaced) = replaced
            && let Some(retention) = retention_in(kept, replaced.0.version)
        {
            self.insert(EarlierContent::new(replaced, index, retention));
        }
        partition.into_iter().for_each(|partition| self.make_room(partition));
    }

    /// No client can undelete the versions of a deleted value, so they leave their room to others.
    pub(super) fn unpin(&mut self, value: ObjectId) {
        for row in Vec::from_iter(self.of(value).filter(|row| row.retention == Retention::Pinned).copied()) {
            self.insert(EarlierContent { retention: Retention::Lasting, ..row });
            self.make_room(row.partition);
        }
    }

    fn make_room(&mut self, partition: PartitionId) {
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

    /// Only those that are [`Retention::Timed`].
    fn replaced_after(&self, partition: PartitionId, index: LogIndex) -> impl Iterator<Item = &Key> {
        let bound = |index, key| (partition, Retention::Timed, LogIndex(index), key);
        self.by_age.range(bound(index.0 + 1, FIRST)..=bound(u64::MAX, LAST)).map(|(.., key)| key)
    }

    /// The first one that gives way.
    fn oldest_in(&self, partition: PartitionId) -> Option<EarlierContent> {
        let bound = |retention| (partition, retention, LogIndex(0), FIRST);
        let (.., key) = self.by_age.range(bound(Retention::Timed)..bound(Retention::Pinned)).next()?;
        self.rows.get(key).copied()
    }

    pub(crate) fn drop_contents_of(&mut self, value: ObjectId) {
        Vec::from_iter(self.of(value).map(|row| row.content))
            .into_iter()
            .for_each(|content| self.remove(content));
    }

    /// The object neither exists nor is kept any more.
    pub(crate) fn forget(&mut self, value: ObjectId) {
        self.drop_contents_of(value);
        self.set_hiding(value, Hiding::Never);
        if self.offsets.contains_key(&value) {
            self.offsets.remove(&value);
        }
    }

    /// Lets the envelope `to` continue a value, with the version that users have last seen of it in the envelope `from`.
    pub(crate) fn continue_as(&mut self, from: ContentKey, to: ContentKey) {
        self.hand_over(from.object, to, self.version_of(from), self.hiding_of(from.object));
    }

    /// True if a value has had only puts since its newest earlier content. Otherwise the envelope of that content lacks later
    /// settings and deletions. A put raises the versions of the value and of its envelope alike, and an edit only the latter.
    pub(crate) fn newest_has_metadata_of(&self, value: ObjectId) -> bool {
        let newest = self.of(value).next_back();
        newest.is_some_and(|row| row.content.object == value && self.version_of(row.content) == row.version)
    }

    /// Takes out the newest earlier content of a value, which continues that value.
    pub(crate) fn take_newest(&mut self, value: ObjectId) -> Option<EarlierContent> {
        let newest = *self.of(value).next_back()?;
        self.remove(newest.content);
        self.hand_over(value, newest.content, newest.version, newest.hiding);
        Some(newest)
    }

    fn hand_over(&mut self, value: ObjectId, to: ContentKey, version: u32, hiding: Hiding) {
        let rows = Vec::from_iter(self.of(value).copied());
        self.forget(value);
        rows.into_iter().for_each(|row| self.insert(EarlierContent { value: to.object, ..row }));
        self.set_version(to, version);
        self.set_hiding(to.object, hiding);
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
        self.by_age.insert((row.partition, row.retention, row.replaced, key));
        let (usage, total) = self.counts_of(row.retention);
        for used in [usage.entry(row.partition).or_default(), total] {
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
        self.by_age.remove(&(row.partition, row.retention, row.replaced, key));
        let (usage, total) = self.counts_of(row.retention);
        for used in [usage.entry(row.partition).or_default(), total] {
            used.objects -= 1;
            used.bytes -= u64::from(row.bytes);
        }
        if usage.get(&row.partition).is_some_and(|used| used.objects == 0) {
            usage.remove(&row.partition);
        }
        self.generations.remove(row.content, ObjectClass::Data);
    }

    fn counts_of(&mut self, retention: Retention) -> (&mut OrdMap<PartitionId, QuotaUsage>, &mut QuotaUsage) {
        match retention {
            Retention::Timed | Retention::Lasting => (&mut self.usage, &mut self.total),
            Retention::Pinned => (&mut self.pinned, &mut self.pinned_total),
        }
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
        let oldest = self.earlier.oldest_in(partition).filter(|row| row.retention == Retention::Timed)?;
        Some((oldest, self.earlier_left_ms_of(&oldest)))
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
        (Vec::from_iter(self.rows.values()), Vec::from_iter(&self.offsets), Vec::from_iter(&self.hidings))
            .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for EarlierContents {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (rows, offsets, hidings) = <(Vec<_>, Vec<(ObjectId, u32)>, Vec<_>)>::deserialize(deserializer)?;
        let mut all = Self { offsets: offsets.into_iter().collect(), ..Self::default() };
        rows.into_iter().for_each(|row| all.insert(row));
        hidings.into_iter().for_each(|(value, hiding)| all.set_hiding(value, hiding));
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
            let old = DataObject {
                content,
                partition,
                protected: false,
                index,
                version: 1,
                expiry: Expiry::Never,
                hiding: Hiding::Never,
            };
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
