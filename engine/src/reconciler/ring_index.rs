//! The keys of key rings, by ring. So a use checks the minimum of its ring, and the primary finds the rings that are due,
//! without reading an envelope or another object. Pure.

use crate::virtual_slot::index::{Entry, RingEntry};
use keyraft_client::objects::rings;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AttributeType, ObjectId, PartitionId, RingName, RingPart, RingRecord, RingVersion,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// The primary needs only seconds, so after this time a rotation is failing.
const OVERDUE_SECONDS: u64 = 600;

/// Names a ring in the group.
pub type RingKey = (PartitionId, RingName);

#[derive(Default)]
pub struct RingIndex {
    /// All finalized parts of versions.
    parts: BTreeMap<ObjectId, (PartitionId, Arc<Entry>)>,
    rings: BTreeMap<RingKey, IndexedRing>,
    /// The rings that rotate on a schedule.
    scheduled: BTreeSet<RingKey>,
    /// The parts that are being created. Their partition is unknown until their entry is applied.
    pending: BTreeMap<ObjectId, (Option<PartitionId>, RingName)>,
    /// Counts the changes of all rings.
    changes: u64,
}

/// A ring with at least one version.
#[derive(Default)]
pub struct IndexedRing {
    versions: BTreeMap<(RingVersion, ObjectId), Arc<Entry>>,
    /// By their revisions, so the last one is [`RingRecord::latest`].
    records: BTreeMap<(u32, RingVersion, ObjectId), RingRecord>,
    /// Anybody may ask for it, so it is written once.
    jwks: OnceLock<Option<String>>,
    /// The number of its last change.
    changed: u64,
}

impl IndexedRing {
    /// The record that has the ring's settings.
    pub fn latest(&self) -> RingRecord {
        self.records.values().next_back().copied().unwrap_or_default()
    }

    /// The record that would have them without an object.
    pub fn latest_without(&self, object: ObjectId) -> RingRecord {
        let other = self.records.iter().rfind(|((.., holder), _)| *holder != object);
        other.map(|(_, record)| *record).unwrap_or_default()
    }

    /// The newest version, with its date.
    pub fn newest(&self) -> Option<(ObjectId, Option<UnixMillis>)> {
        let ((_, object), entry) = self.versions.last_key_value()?;
        Some((*object, entry.ring.as_ref()?.record.and_then(|record| record.created)))
    }

    /// True if its schedule should have added a version a while ago. One without a date may have any age.
    pub fn is_overdue(&self, now: UnixMillis) -> bool {
        let period = self.latest().settings.rotation_seconds;
        let age = self.newest().and_then(|(_, created)| created.map_or(Some(u64::MAX), |it| it.age(now)));
        period > 0 && age.is_some_and(|age| age / 1000 > period.saturating_add(OVERDUE_SECONDS))
    }

    /// None unless it is published.
    pub fn published_jwks(&self) -> Option<&str> {
        let settings = Some(self.latest().settings).filter(|settings| settings.publishes_jwks)?;
        let keys = self.versions.iter().map(|((version, _), entry)| (version, &*entry.public_key_info));
        self.jwks.get_or_init(|| rings::jwks(keys, settings.min_decryption_version)).as_deref()
    }
}

impl RingIndex {
    pub fn has(&self, object: ObjectId) -> bool {
        self.parts.contains_key(&object) || self.pending.contains_key(&object)
    }

    /// Adds, changes or removes an object.
    pub fn set(&mut self, object: ObjectId, part: Option<(PartitionId, Arc<Entry>)>) {
        self.pending.remove(&object);
        if let Some((partition, old)) = self.parts.remove(&object) {
            self.change_ring(object, partition, &old, false);
        }
        if let Some((partition, new)) = part {
            self.change_ring(object, partition, &new, true);
            self.parts.insert(object, (partition, new));
        }
    }

    /// Notes a part that is being created, until it is set.
    pub fn set_pending(&mut self, object: ObjectId, partition: Option<PartitionId>, part: &RingEntry) {
        self.pending.insert(object, (partition, part.version.ring.clone()));
    }

    fn change_ring(&mut self, object: ObjectId, partition: PartitionId, entry: &Arc<Entry>, adds: bool) {
        let Some(part) = entry.ring.as_ref().filter(|part| part.part == RingPart::Key) else { return };
        let key = (partition, part.version.ring.clone());
        let ring = self.rings.entry(key.clone()).or_default();
        let record = part.record.map(|record| ((record.revision, part.version.clone(), object), record));
        if adds {
            ring.versions.insert((part.version.clone(), object), entry.clone());
            ring.records.extend(record);
        } else {
            ring.versions.remove(&(part.version.clone(), object));
            record.and_then(|(place, _)| ring.records.remove(&place));
        }
        ring.jwks.take();
        self.changes += 1;
        ring.changed = self.changes;
        if ring.latest().settings.rotation_seconds == 0 {
            self.scheduled.remove(&key);
        } else {
            self.scheduled.insert(key.clone());
        }
        if ring.versions.is_empty() {
            self.rings.remove(&key);
        }
    }

    /// A number that grows with each change of a ring's versions. A change is answered only when the members in sync have
    /// it here, but a new version may then still be pending. So it is None during that time.
    pub fn marker(&self, partition: PartitionId, name: &RingName) -> Option<u64> {
        self.get(partition, name).filter(|_| !self.is_pending(partition, name)).map(|ring| ring.changed)
    }

    /// True while a part of a ring with this name is being created.
    pub fn is_pending(&self, partition: PartitionId, name: &RingName) -> bool {
        self.pending.values().any(|(of, ring)| ring == name && of.is_none_or(|of| of == partition))
    }

    pub fn get(&self, partition: PartitionId, name: &RingName) -> Option<&IndexedRing> {
        self.rings.get(&(partition, name.clone()))
    }

    /// See [`keyraft_core::domain::RingSettings::check_use`]. Any object that belongs to no ring passes.
    pub fn check_use(&self, object: ObjectId, usage: AttributeType) -> Result<(), String> {
        let check = || {
            let (partition, entry) = self.parts.get(&object)?;
            let RingVersion { ring, number, .. } = &entry.ring.as_ref()?.version;
            Some(self.get(*partition, ring)?.latest().settings.check_use(ring, *number, usage))
        };
        check().unwrap_or(Ok(()))
    }

    /// Of each ring in a partition, the newest version and the one that has the settings.
    pub fn outlines(&self, partition: PartitionId) -> BTreeSet<ObjectId> {
        let rings = self.rings.iter().filter(|((own, _), _)| *own == partition);
        let of_ring = |ring: &IndexedRing| {
            [
                ring.newest().map(|(object, _)| object),
                ring.records.keys().next_back().map(|(.., object)| *object),
            ]
        };
        rings.flat_map(|(_, ring)| of_ring(ring)).flatten().collect()
    }

    pub fn all(&self) -> impl Iterator<Item = (&RingKey, &IndexedRing)> {
        self.rings.iter()
    }

    pub fn scheduled(&self) -> impl Iterator<Item = (&RingKey, &IndexedRing)> {
        self.scheduled.iter().filter_map(|key| self.rings.get_key_value(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::virtual_slot::index::EntryHasher;
    use keyraft_core::domain::{
        AttributeRecord, AttributeType as A, AttributeValue as V, EnvelopeContent, KeyAlgorithm, ObjectClass,
        RingSettings, Version,
    };

    /// The object's id is the number of its version, and its date is 0.
    fn add(index: &mut RingIndex, number: u32, revision: u32, settings: RingSettings) {
        let entry = entry("r", number, revision, settings);
        index.set(ObjectId(number.into()), Some((PartitionId::DEFAULT, entry)));
    }

    fn entry(ring: &str, number: u32, revision: u32, settings: RingSettings) -> Arc<Entry> {
        let version = RingVersion { ring: ring.parse().expect("is a name"), number, random: 7 };
        let attributes = [
            (A::LABEL, V::Bytes(version.label().into())),
            (A::ID, V::Bytes(version.id().into())),
            RingRecord { created: Some(UnixMillis(0)), revision, settings, ..RingRecord::default() }
                .attribute(),
        ];
        let algorithm = Some(KeyAlgorithm::Aes { bits: 256 });
        let record =
            AttributeRecord { class: ObjectClass::SecretKey, algorithm, attributes: attributes.into() };
        EntryHasher::default().entry_of_content(Version(1), &EnvelopeContent { record, wrapped: None }).into()
    }

    #[test]
    fn marker_follows_only_its_own_ring() {
        let (mut index, usual) = (RingIndex::default(), RingSettings::default());
        let marker = |index: &RingIndex| index.marker(PartitionId::DEFAULT, &"r".parse().expect("is a name"));
        add(&mut index, 1, 0, usual);
        let first = marker(&index);
        index.set(ObjectId(9), Some((PartitionId::DEFAULT, entry("s", 1, 0, usual))));
        let next = entry("r", 2, 0, usual);
        for (partition, expected) in
            [(Some(PartitionId(7)), first), (None, None), (Some(PartitionId::DEFAULT), None)]
        {
            index.set_pending(ObjectId(2), partition, next.ring.as_ref().expect("is a version"));
            assert_eq!(marker(&index), expected);
        }
        add(&mut index, 2, 0, usual);
        assert!(first.is_some() && marker(&index) > first);
    }

    #[test]
    fn highest_revision_has_the_settings_whichever_version_is_the_newest() {
        let (mut index, usual) = (RingIndex::default(), RingSettings::default());
        add(&mut index, 1, 0, usual);
        add(&mut index, 2, 1, RingSettings { min_decryption_version: 2, rotation_seconds: 3600, ..usual });
        add(&mut index, 3, 0, usual);
        let decrypts =
            |index: &RingIndex| [1, 2, 3, 4].map(|id| index.check_use(ObjectId(id), A::DECRYPT).is_ok());
        let overdue = |index: &RingIndex| {
            [4200, 4201]
                .map(|seconds| index.scheduled().any(|(_, ring)| ring.is_overdue(UnixMillis(seconds * 1000))))
        };
        assert_eq!((decrypts(&index), overdue(&index)), ([false, true, true, true], [false, true]));
        assert_eq!(index.outlines(PartitionId::DEFAULT), [2, 3].map(ObjectId).into());
        assert!(index.outlines(PartitionId(7)).is_empty());

        add(&mut index, 3, 2, usual);
        assert_eq!((decrypts(&index), overdue(&index)), ([true; 4], [false; 2]));
        assert!(index.scheduled.is_empty());
        (1..=3).for_each(|id| index.set(ObjectId(id), None));
        assert!(index.parts.is_empty() && index.rings.is_empty() && index.scheduled.is_empty());
    }
}
