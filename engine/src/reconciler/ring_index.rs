//! The finalized keys of key rings, by ring. So a use checks the minimum of its ring, and the primary finds the rings with a
//! schedule, without reading an envelope or another object. Pure.

use crate::virtual_slot::Entry;
use keyraft_client::objects::rings;
use keyraft_core::domain::{
    AttributeType, ObjectId, PartitionId, RingName, RingPart, RingRecord, RingVersion,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// Names a ring in the group.
pub type RingKey = (PartitionId, RingName);

#[derive(Default)]
pub struct RingIndex {
    /// All parts of versions.
    parts: BTreeMap<ObjectId, (PartitionId, Arc<Entry>)>,
    rings: BTreeMap<RingKey, IndexedRing>,
    scheduled: BTreeSet<RingKey>,
}

/// A ring with at least one version.
#[derive(Default)]
pub struct IndexedRing {
    versions: BTreeMap<(RingVersion, ObjectId), Arc<Entry>>,
    /// By their revisions, so the last one is [`RingRecord::latest`].
    records: BTreeMap<(u32, RingVersion, ObjectId), RingRecord>,
    /// Anybody may ask for it, so it is written once.
    jwks: OnceLock<Option<String>>,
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

    pub fn newest(&self) -> Option<(ObjectId, &Entry)> {
        self.versions.last_key_value().map(|((_, object), entry)| (*object, &**entry))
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
        self.parts.contains_key(&object)
    }

    /// Adds, changes or removes an object.
    pub fn set(&mut self, object: ObjectId, part: Option<(PartitionId, Arc<Entry>)>) {
        if let Some((partition, old)) = self.parts.remove(&object) {
            self.change_ring(object, partition, &old, false);
        }
        if let Some((partition, new)) = part {
            self.change_ring(object, partition, &new, true);
            self.parts.insert(object, (partition, new));
        }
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
        let has_schedule = ring.latest().settings.rotation_seconds > 0;
        if ring.versions.is_empty() {
            self.rings.remove(&key);
        }
        if has_schedule {
            self.scheduled.insert(key);
        } else {
            self.scheduled.remove(&key);
        }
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

    /// The rings that have a period of rotation.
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

    /// The object's id is the number of its version.
    fn add(index: &mut RingIndex, number: u32, revision: u32, settings: RingSettings) {
        let version = RingVersion { ring: "r".parse().expect("is a name"), number, random: 7 };
        let attributes = [
            (A::LABEL, V::Bytes(version.label().into())),
            (A::ID, V::Bytes(version.id().into())),
            RingRecord { revision, settings, ..RingRecord::default() }.attribute(),
        ];
        let algorithm = Some(KeyAlgorithm::Aes { bits: 256 });
        let record =
            AttributeRecord { class: ObjectClass::SecretKey, algorithm, attributes: attributes.into() };
        let entry =
            EntryHasher::default().entry_of_content(Version(1), &EnvelopeContent { record, wrapped: None });
        index.set(ObjectId(number.into()), Some((PartitionId::DEFAULT, entry.into())));
    }

    #[test]
    fn highest_revision_has_the_settings_whichever_version_is_the_newest() {
        let (mut index, usual) = (RingIndex::default(), RingSettings::default());
        add(&mut index, 1, 0, usual);
        add(&mut index, 2, 1, RingSettings { min_decryption_version: 2, rotation_seconds: 3600, ..usual });
        add(&mut index, 3, 0, usual);
        let decrypts =
            |index: &RingIndex| [1, 2, 3, 4].map(|id| index.check_use(ObjectId(id), A::DECRYPT).is_ok());
        assert_eq!((decrypts(&index), index.scheduled().count()), ([false, true, true, true], 1));
        assert_eq!(index.outlines(PartitionId::DEFAULT), [2, 3].map(ObjectId).into());
        assert!(index.outlines(PartitionId(7)).is_empty());

        add(&mut index, 3, 2, usual);
        assert_eq!((decrypts(&index), index.scheduled().count()), ([true; 4], 0));
        (1..=3).for_each(|id| index.set(ObjectId(id), None));
        assert!(index.parts.is_empty() && index.rings.is_empty() && index.scheduled.is_empty());
    }
}
