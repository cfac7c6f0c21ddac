//! The finalized objects in the orders that diagnostics need: by name, by expiry, and by what decides which members have
//! them. So neither a search nor a refresh of the dashboard reads all objects. Pure.

use super::sorted_list::SortedList;
use super::word_index::WordIndex;
use crate::virtual_slot::Entry;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    KeyAlgorithm, LogIndex, MemberId, ObjectClass, ObjectId, PartitionId, RingName, TokenCapabilities,
};
use keyraft_core::escape::shortened;
use keyraft_core::limits::TEXT_MAX_BYTES;
use keyraft_state::{Object, Phase, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An X.509 certificate that is stored as an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredCertificate {
    pub object: ObjectId,
    pub partition: PartitionId,
    pub label: String,
    pub subject: String,
    pub not_after: UnixMillis,
}

/// What decides which members can hold and use an object. A group has few different ones.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    excluded: Vec<MemberId>,
    class: ObjectClass,
    /// Its type, whether it is wrapped, its functions and its allowed mechanisms.
    key: Option<(KeyAlgorithm, bool, u64, Box<[u64]>)>,
}

struct Row {
    /// None if its envelope cannot be read.
    entry: Option<Arc<Entry>>,
    shape: Arc<Shape>,
    partition: PartitionId,
    index: LogIndex,
}

/// Objects that the same members can hold and use.
pub struct SimilarObjects<'a> {
    excluded: &'a [MemberId],
    /// That of one of them.
    pub entry: Option<&'a Arc<Entry>>,
    /// Each with the log entry that last changed it.
    pub objects: &'a SortedList<(LogIndex, ObjectId)>,
}

impl SimilarObjects<'_> {
    /// True if the log excludes a member from them, or its token does not support them.
    pub fn exclude(&self, member: MemberId, token: &TokenCapabilities) -> bool {
        self.excluded.contains(&member)
            || self.entry.is_some_and(|entry| entry.unsupported_by(token).is_some())
    }
}

/// A partition, a subject, and the purpose of its certificates.
type Subject = (PartitionId, String, Vec<u8>);

#[derive(Default)]
pub struct Catalog {
    rows: BTreeMap<ObjectId, Row>,
    shapes: BTreeMap<Arc<Shape>, SortedList<(LogIndex, ObjectId)>>,
    /// Of a key ring, it has only the newest version.
    words: WordIndex,
    rings: BTreeMap<(PartitionId, RingName), BTreeSet<(u32, ObjectId)>>,
    /// The certificates of each subject in a partition.
    subjects: BTreeMap<Subject, BTreeSet<(UnixMillis, ObjectId)>>,
    /// The last one of each subject, which has replaced the others.
    expiries: BTreeSet<(UnixMillis, ObjectId)>,
}

impl Catalog {
    /// Adds, changes or removes an object, as the state has it.
    pub fn update(&mut self, state: &State, id: ObjectId, entry: Option<Arc<Entry>>) {
        let object = state.object(id).filter(|object| object.phase == Phase::Active);
        self.set(id, object.map(|object| (object, state.partitions().placement(id).partition)), entry);
    }

    /// The same with the object and its partition.
    pub fn set(&mut self, id: ObjectId, object: Option<(&Object, PartitionId)>, entry: Option<Arc<Entry>>) {
        let Some((object, partition)) = object else { return self.remove(id) };
        let is_current = |row: &Row| {
            (row.partition, row.index) == (partition, object.index)
                && row.entry.as_ref().map(Arc::as_ptr) == entry.as_ref().map(Arc::as_ptr)
                && row.shape.excluded.iter().eq(object.excluded.keys())
        };
        if self.rows.get(&id).is_some_and(is_current) {
            return;
        }
        self.remove(id);
        let key = entry.as_ref().and_then(|entry| {
            Some((entry.algorithm?, entry.is_wrapped, entry.functions(), entry.allowed.clone()))
        });
        let shape = Shape { excluded: object.excluded.keys().copied().collect(), class: object.class, key };
        let shape =
            self.shapes.get_key_value(&shape).map_or_else(|| Arc::new(shape), |(known, _)| known.clone());
        self.shapes.entry(shape.clone()).or_default().insert((object.index, id));
        self.rows.insert(id, Row { entry: entry.clone(), shape, partition, index: object.index });
        let Some(entry) = entry else { return };
        self.change_subject(partition, &entry, |all, end| all.insert((end, id)));
        match entry.ring_version() {
            Some(version) => {
                self.change_ring((partition, version.ring), |all| all.insert((version.number, id)))
            }
            // The row of its ring stands for it.
            None if entry.ring.is_some() => {}
            None => self.words.insert(partition, id, &entry),
        }
    }

    fn remove(&mut self, id: ObjectId) {
        let Some(&Row { ref entry, partition, .. }) = self.rows.get(&id) else { return };
        if let Some(entry) = entry.clone() {
            self.change_subject(partition, &entry, |all, end| all.remove(&(end, id)));
            match entry.ring_version() {
                Some(version) => {
                    self.change_ring((partition, version.ring), |all| all.remove(&(version.number, id)));
                }
                None if entry.ring.is_some() => {}
                None => self.words.remove(partition, id, &entry),
            }
        }
        let Some(Row { shape, index, .. }) = self.rows.remove(&id) else { return };
        let Some(similar) = self.shapes.get_mut(&shape) else { return };
        similar.remove(&(index, id));
        if similar.first().is_none() {
            self.shapes.remove(&shape);
        }
    }

    fn change_subject(
        &mut self,
        partition: PartitionId,
        entry: &Entry,
        change: impl FnOnce(&mut BTreeSet<(UnixMillis, ObjectId)>, UnixMillis) -> bool,
    ) {
        let Some(validity) = &entry.validity else { return };
        // Certificates that have only alternative names do not replace each other.
        let name = if validity.subject.is_empty() {
            shortened(&entry.label, TEXT_MAX_BYTES)
        } else {
            validity.subject.clone()
        };
        let subject = (partition, name, validity.purpose.clone());
        let mut all = self.subjects.remove(&subject).unwrap_or_default();
        if let Some(last) = all.last() {
            self.expiries.remove(last);
        }
        change(&mut all, validity.not_after);
        if let Some(last) = all.last() {
            self.expiries.insert(*last);
            self.subjects.insert(subject, all);
        }
    }

    /// All versions have their rows meanwhile.
    fn change_ring(
        &mut self,
        ring: (PartitionId, RingName),
        change: impl FnOnce(&mut BTreeSet<(u32, ObjectId)>) -> bool,
    ) {
        let newest = |versions: &BTreeSet<(u32, ObjectId)>| {
            let (_, id) = versions.last()?;
            Some((*id, self.rows.get(id)?.entry.as_ref()?))
        };
        let mut versions = self.rings.remove(&ring).unwrap_or_default();
        if let Some((id, entry)) = newest(&versions) {
            self.words.remove(ring.0, id, entry);
        }
        change(&mut versions);
        if let Some((id, entry)) = newest(&versions) {
            self.words.insert(ring.0, id, entry);
            self.rings.insert(ring, versions);
        }
    }

    /// The number of objects.
    pub fn count(&self) -> usize {
        self.rows.len()
    }

    /// The objects without an entry. This reads all.
    pub fn unreadable(&self) -> Vec<ObjectId> {
        self.rows.iter().filter(|(_, row)| row.entry.is_none()).map(|(id, _)| *id).collect()
    }

    /// All objects, in sets of similar ones.
    pub fn sets(&self) -> impl Iterator<Item = SimilarObjects<'_>> {
        self.shapes.values().filter_map(|objects| Some(self.set_of(objects.first()?.1)?.0))
    }

    /// The set of an object, with the object's own entry, and the log entry that last changed it.
    pub fn set_of(&self, id: ObjectId) -> Option<(SimilarObjects<'_>, LogIndex)> {
        let Row { entry, shape, index, .. } = self.rows.get(&id)?;
        let objects = self.shapes.get(shape)?;
        Some((SimilarObjects { excluded: &shape.excluded, entry: entry.as_ref(), objects }, *index))
    }

    /// See `WordIndex::find`. A key ring is found as its newest version.
    pub fn find(&self, text: &str, partition: Option<PartitionId>, count: usize) -> Vec<ObjectId> {
        self.words.find(text, partition, count)
    }

    /// Of the key ring of which an object is a version: its name, its number of versions, and the newest `count` of them.
    pub fn ring_of(&self, id: ObjectId, count: usize) -> Option<(RingName, usize, Vec<ObjectId>)> {
        let row = self.rows.get(&id)?;
        let ring = (row.partition, row.entry.as_ref()?.ring_version()?.ring);
        let versions = self.rings.get(&ring)?;
        Some((ring.1, versions.len(), versions.iter().rev().take(count).map(|(_, id)| *id).collect()))
    }

    /// At most `count` certificates that end before a time, the latest first, so that many expired ones
    /// cannot hide one that is about to end. One counts as replaced, and is left out, if its partition has
    /// a later one with the same subject, key algorithm and key usage.
    pub fn certificates(&self, before: UnixMillis, count: usize) -> Vec<StoredCertificate> {
        let certificate = |&(not_after, object): &(UnixMillis, ObjectId)| {
            let row = self.rows.get(&object)?;
            let entry = row.entry.as_ref()?;
            let (label, subject) =
                (shortened(&entry.label, TEXT_MAX_BYTES), entry.validity.as_ref()?.subject.clone());
            Some(StoredCertificate { object, partition: row.partition, label, subject, not_after })
        };
        self.expiries.range(..(before, ObjectId(0))).rev().take(count).filter_map(certificate).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::virtual_slot::index::EntryHasher;
    use keyraft_core::domain::{
        AttributeRecord, AttributeType as A, AttributeValue as V, ContentKey, EnvelopeContent, Generation,
        RingVersion, Version,
    };

    /// A finalized object, whose id is also its log index.
    pub fn object(id: u64, class: ObjectClass) -> Object {
        let content = ContentKey { object: ObjectId(id), version: Version(1), generation: Generation(1) };
        let (phase, excluded) = (Phase::Active, BTreeMap::new());
        Object { content, class, not_approved: None, phase, excluded, index: LogIndex(id) }
    }

    fn add(catalog: &mut Catalog, id: u64, partition: u32, class: ObjectClass, bytes: [(A, Vec<u8>); 2]) {
        let algorithm = class.is_resident().then_some(KeyAlgorithm::Aes { bits: 256 });
        let record =
            AttributeRecord { class, algorithm, attributes: bytes.map(|(a, v)| (a, V::Bytes(v))).into() };
        let entry =
            EntryHasher::default().entry_of_content(Version(1), &EnvelopeContent { record, wrapped: None });
        catalog.set(ObjectId(id), Some((&object(id, class), PartitionId(partition))), Some(entry.into()));
    }

    #[test]
    fn ring_is_found_once_in_each_partition_as_its_newest_version() {
        let mut catalog = Catalog::default();
        let mut place = |id, number, partition| {
            let version = RingVersion { ring: "shop-orders".parse().expect("is a name"), number, random: 7 };
            let names = [(A::LABEL, version.label().into()), (A::ID, version.id().into())];
            add(&mut catalog, id, partition, ObjectClass::SecretKey, names);
            let versions = |id| (id, catalog.ring_of(id, 1).expect("is a version").1);
            Vec::from_iter(
                catalog.find("ORD", None, 9).into_iter().map(versions).map(|(id, all)| (id.0, all)),
            )
        };
        assert_eq!(place(1, 2, 0), [(1, 1)]);
        assert_eq!(place(2, 1, 0), [(1, 2)]);
        assert_eq!(place(3, 3, 0), [(3, 3)]);
        assert_eq!(place(3, 3, 1), [(1, 2), (3, 1)]);
        assert_eq!(catalog.find("key", None, 9), []);
        (1..=3).for_each(|id| catalog.set(ObjectId(id), None, None));
        assert!(
            catalog.find("", None, 9).is_empty() && catalog.rings.is_empty() && catalog.shapes.is_empty()
        );
    }

    #[test]
    fn certificates_are_listed_by_their_end_unless_they_are_replaced() {
        let mut catalog = Catalog::default();
        for (id, year, name, partition) in [
            (1, 2040, "a", 0),
            (2, 1960, "b", 0),
            (3, 2030, "a", 0),
            (4, 2035, "a", 1),
            (5, 2036, "a", 0),
            (6, 2037, "a", 0),
        ] {
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            params.key_usages.extend((id == 5).then_some(rcgen::KeyUsagePurpose::KeyAgreement));
            let algorithm = if id == 6 { &rcgen::PKCS_ED25519 } else { &rcgen::PKCS_ECDSA_P256_SHA256 };
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            let signed = params
                .self_signed(&rcgen::KeyPair::generate_for(algorithm).expect("a key"))
                .expect("a certificate");
            let attributes = [(A::LABEL, year.to_string().into()), (A::VALUE, signed.der().to_vec())];
            add(&mut catalog, id, partition, ObjectClass::Certificate, attributes);
        }
        let labels = |catalog: &Catalog, before| {
            Vec::from_iter(catalog.certificates(UnixMillis(before), 9).into_iter().map(|row| row.label))
        };
        assert_eq!(labels(&catalog, u64::MAX), ["2040", "2037", "2036", "2035", "1960"]);
        catalog.set(ObjectId(1), None, None);
        assert_eq!(labels(&catalog, 2_000_000_000_000), ["2030", "1960"]);
        let latest = catalog.certificates(UnixMillis(2_000_000_000_000), 1).remove(0);
        assert_eq!((latest.not_after.0, latest.subject.as_str()), (1_893_456_000_000, "CN=a"));
    }
}
