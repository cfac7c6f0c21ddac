//! Finds objects by their attributes. The time is proportional to the number of objects that match the most
//! selective attribute. Values are stored as keyed 64-bit hashes, so they are short, and nobody can cause
//! collisions on purpose.

use std::collections::hash_map::RandomState;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::BuildHasher;
use std::ops::Deref;
use std::sync::Arc;

use keyraft_core::domain::mechanism_table::function;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, EnvelopeContent, KeyLock,
    ObjectClass, ObjectId, RingPart, RingRecord, RingVersion, TokenCapabilities, UnsupportedReason, Version,
    WrapAlgorithm,
};
use keyraft_kmip::{IndexEntry, Term};
use keyraft_policy::key_values::remove_secret_value;
use keyraft_policy::object_flags::{FLAGS, Flags, ObjectFlags};

use super::certificate::Validity;
use super::key_lock;
use super::redact::{has_public_value, visible};

/// The data about an object that is kept in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The version that was decrypted.
    pub version: Version,
    /// The properties that operations need.
    pub traits: ObjectFlags,
    /// For a public key and the version of a key ring: CKA_PUBLIC_KEY_INFO.
    pub public_key_info: Box<[u8]>,
    /// A sorted list with a hash for each readable attribute that is not boolean, and for each of KMIP's terms.
    hashes: Box<[u64]>,
    /// None if KMIP has never touched it.
    kmip: Option<Box<IndexEntry>>,
    /// The length of its attribute values.
    bytes: u32,
    /// True if tokens have to unwrap it. A rotation does not change that.
    pub is_wrapped: bool,
    /// See [`key_lock::of`]. The rotation that locks a key changes this within a version.
    pub lock: Option<KeyLock>,
    /// None unless it belongs to a version of a key ring.
    pub ring: Option<Box<RingEntry>>,
    /// None unless it is an X.509 certificate.
    pub validity: Option<Box<Validity>>,
}

/// What an object is to its key ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingEntry {
    pub version: RingVersion,
    pub part: RingPart,
    pub record: Option<RingRecord>,
}

impl Entry {
    /// The version of a key ring that it is.
    pub fn ring_version(&self) -> Option<RingVersion> {
        self.ring.as_ref().filter(|ring| ring.part == RingPart::Key).map(|ring| ring.version.clone())
    }

    /// The functions (CKF_) that its usages permit.
    pub fn functions(&self) -> u64 {
        let usages = self.class.usages().iter().filter(|usage| self.flags.is_set(**usage));
        usages.fold(0, |functions, usage| functions | function(*usage))
    }

    /// What KMIP's Locate compares before it reads the object.
    pub fn kmip_outline(&self) -> AttributeRecord {
        self.kmip.as_deref().unwrap_or(&IndexEntry::default()).outline(&self.traits, &self.label)
    }

    /// For a public key: the part of its record that a token needs to use it.
    pub fn public_key(&self) -> Option<AttributeRecord> {
        (self.class == ObjectClass::PublicKey).then(|| {
            let usages = self.class.usages().iter().map(|usage| (*usage, V::Bool(self.flags.is_set(*usage))));
            let attributes = usages.chain([(A::PUBLIC_KEY_INFO, V::Bytes(self.public_key_info.to_vec()))]);
            AttributeRecord { class: self.class, algorithm: self.algorithm, attributes: attributes.collect() }
        })
    }
}

impl Deref for Entry {
    type Target = ObjectFlags;

    fn deref(&self) -> &ObjectFlags {
        &self.traits
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Object ids, ascending.
    pub objects: Vec<ObjectId>,
    /// True if there are further results.
    pub more: bool,
}

/// The index of all replicated objects in any phase.
#[derive(Default)]
pub struct Index {
    entries: BTreeMap<ObjectId, Arc<Entry>>,
    postings: Box<Postings>,
    hasher: EntryHasher,
    /// The length of all attribute values.
    bytes: usize,
    lock_counts: [u64; 3],
}

impl Index {
    /// Adds an object, or replaces an older version.
    pub fn enter(&mut self, object: ObjectId, version: Version, record: &AttributeRecord) {
        self.insert(object, self.hasher.entry_of(version, record));
    }

    /// Makes the entries of this index. That takes longer than adding them, and needs no access to the index.
    pub fn hasher(&self) -> EntryHasher {
        self.hasher.clone()
    }

    /// Like [`Index::enter`], with an entry from [`Index::hasher`].
    pub fn insert(&mut self, object: ObjectId, entry: Entry) {
        self.remove(object);
        entry
            .hashes
            .iter()
            .filter(|hash| has_posting(**hash))
            .for_each(|hash| self.postings.insert(*hash, object));
        self.count_key(&entry, 1);
        self.bytes += entry.bytes as usize;
        self.entries.insert(object, Arc::new(entry));
    }

    pub fn remove(&mut self, object: ObjectId) {
        let Some(old) = self.entries.remove(&object) else { return };
        self.count_key(&old, -1);
        self.bytes -= old.bytes as usize;
        old.hashes.iter().for_each(|hash| self.postings.remove(*hash, object));
    }

    pub fn entry(&self, object: ObjectId) -> Option<&Arc<Entry>> {
        self.entries.get(&object)
    }

    pub fn ids(&self) -> impl Iterator<Item = ObjectId> {
        self.entries.keys().copied()
    }

    /// At most `count` objects after `after`.
    pub fn page(&self, after: Option<ObjectId>, count: usize) -> Vec<(ObjectId, Arc<Entry>)> {
        let from = after.map_or(ObjectId(0), ObjectId::next);
        self.entries.range(from..).take(count).map(|(id, entry)| (*id, entry.clone())).collect()
    }

    /// At most `count` objects after `after` whose attributes are equal to those in the template. Private
    /// objects are only included if `private` is true. `accept` can exclude further objects.
    pub fn find(
        &self,
        template: &Attributes,
        private: bool,
        after: Option<ObjectId>,
        count: usize,
        accept: impl Fn(ObjectId) -> bool,
    ) -> Page {
        self.find_with_terms((template, &[]), private, after, count, accept)
    }

    /// The same for objects that also have these terms.
    pub fn find_with_terms(
        &self,
        (template, terms): (&Attributes, &[Term]),
        private: bool,
        after: Option<ObjectId>,
        count: usize,
        accept: impl Fn(ObjectId) -> bool,
    ) -> Page {
        let from = after.map_or(ObjectId(0), ObjectId::next);
        let template = &keyraft_custody::key_value::search_form(template);
        let flags = Flags::of(template);
        let hashes = template.iter().filter(|(a, v)| !is_flag(**a, v)).map(|(a, v)| self.hasher.hash(*a, v));
        let hashes: Vec<u64> = hashes.chain(terms.iter().map(|term| self.hasher.hash_term(term))).collect();
        let is_match = |id: &ObjectId| {
            self.entries.get(id).is_some_and(|entry| {
                (private || !entry.flags.is_set(A::PRIVATE))
                    && entry.flags.satisfy(flags)
                    && hashes.iter().all(|hash| entry.hashes.binary_search(hash).is_ok())
            }) && accept(*id)
        };
        let mut postings = Vec::with_capacity(hashes.len());
        for hash in hashes.iter().filter(|hash| has_posting(**hash)) {
            match self.postings.get(*hash) {
                Some(posting) => postings.push(posting),
                None => return Page::default(),
            }
        }
        let mut objects: Vec<ObjectId> = match postings.into_iter().min_by_key(|posting| posting.len()) {
            Some(smallest) => smallest.from(from).filter(is_match).take(count + 1).collect(),
            None => self.entries.range(from..).map(|(id, _)| *id).filter(is_match).take(count + 1).collect(),
        };
        let more = objects.len() > count;
        objects.truncate(count);
        Page { objects, more }
    }
}

/// The key of an index's hashes.
#[derive(Clone, Default)]
pub struct EntryHasher(RandomState);

impl EntryHasher {
    /// The entry of a replicated object.
    pub fn entry_of_content(&self, version: Version, content: &EnvelopeContent) -> Entry {
        let is_wrapped =
            content.wrapped.as_ref().is_some_and(|key| key.algorithm != WrapAlgorithm::InEnvelope);
        Entry { is_wrapped, lock: key_lock::of(content), ..self.entry_of(version, &content.record) }
    }

    fn entry_of(&self, version: Version, record: &AttributeRecord) -> Entry {
        // Without a value or a ciphertext, the record is visible as it is, and need not be copied.
        let has_value = [A::VALUE, A::CIPHERTEXT].iter().any(|a| record.attributes.contains_key(a))
            || has_public_value(record);
        let mut with_value = has_value.then(|| visible(record));
        let (kmip, terms) = IndexEntry::of(with_value.as_ref().unwrap_or(record)).unzip();
        // All clients share the index, and a search must not confirm a guess of another client's key.
        if let Some(owned) = with_value.as_mut().filter(|record| record.attributes.contains_key(&A::OWNER)) {
            remove_secret_value(owned);
        }
        let readable = with_value.as_ref().unwrap_or(record).attributes.iter();
        let others =
            readable.filter(|(a, v)| **a != A::CLASS && !is_flag(**a, v)).map(|(a, v)| self.hash(*a, v));
        let mut hashes: Vec<u64> =
            others.chain([self.hash(A::CLASS, &V::Number(record.class.number()))]).collect();
        hashes.extend(terms.iter().flatten().map(|term| self.hash_term(term)));
        hashes.sort_unstable();
        hashes.dedup();
        let ring = RingPart::of(record.class, record.algorithm, &record.attributes).map(|(version, part)| {
            Box::new(RingEntry { version, part, record: RingRecord::of(&record.attributes) })
        });
        Entry {
            version,
            traits: ObjectFlags::of(record),
            public_key_info: match record.class == ObjectClass::PublicKey || ring.is_some() {
                true => record.bytes(A::PUBLIC_KEY_INFO).into(),
                false => Box::default(),
            },
            // A copy has the exact size. Shrinking would leave the rest of the vector as a gap.
            hashes: hashes.as_slice().into(),
            kmip: kmip.map(Box::new),
            bytes: u32::try_from(record.value_bytes()).unwrap_or(u32::MAX),
            is_wrapped: false,
            lock: None,
            ring,
            validity: Validity::of(record).map(Box::new),
        }
    }

    /// No attribute has such a hash, so a template cannot ask for a term.
    fn hash_term(&self, term: &[u8]) -> u64 {
        self.0.hash_one((A::KMIP_SEARCH, 4u8, term)) | POSTING_BIT
    }

    fn hash(&self, attribute: A, value: &V) -> u64 {
        let hash = match value {
            V::Bool(value) => self.0.hash_one((attribute, 0u8, value)),
            V::Number(value) => self.0.hash_one((attribute, 1u8, value)),
            V::Bytes(value) => self.0.hash_one((attribute, 2u8, value)),
            V::Template(inner) => {
                let inner: Vec<u64> = inner.iter().map(|(a, v)| self.hash(*a, v)).collect();
                self.0.hash_one((attribute, 3u8, inner))
            }
        };
        let is_empty = matches!(value, V::Bytes(bytes) if bytes.is_empty())
            || matches!(value, V::Template(inner) if inner.is_empty());
        if is_empty { hash & !POSTING_BIT } else { hash | POSTING_BIT }
    }
}

/// Set in the hashes that have a posting. Empty values have none, because nearly all objects have them.
const POSTING_BIT: u64 = 1 << 63;

fn has_posting(hash: u64) -> bool {
    hash & POSTING_BIT != 0
}

/// True for attributes in the bit masks.
fn is_flag(attribute: A, value: &V) -> bool {
    matches!(value, V::Bool(_)) && FLAGS.contains(&attribute)
}

impl Entry {
    /// Why a token cannot hold this key in the form in which it is stored, as far as its capabilities show that.
    pub fn unsupported_by(&self, token: &TokenCapabilities) -> Option<UnsupportedReason> {
        let algorithm = self.algorithm.filter(|_| self.class.is_resident())?;
        if token.has_not_announced(algorithm) {
            return (self.is_wrapped && token.is_embedded()).then_some(UnsupportedReason::InMemoryOnly);
        }
        token.supports(algorithm, !self.is_wrapped).err()
    }
}

// Counts keys by their lock, so that `status` need not read every entry.

impl Index {
    fn count_key(&mut self, entry: &Entry, change: i64) {
        let [locked, was_unlocked, unlocked] = &mut self.lock_counts;
        let count = match entry.lock {
            Some(KeyLock::Locked) => locked,
            Some(KeyLock::WasUnlocked) => was_unlocked,
            Some(KeyLock::Unlocked(_)) => unlocked,
            None => return,
        };
        *count = count.saturating_add_signed(change);
    }

    /// The numbers of keys that are locked, that were unlocked, and that are unlocked.
    pub fn lock_counts(&self) -> [u64; 3] {
        self.lock_counts
    }

    /// The number of objects, and the length of all their attribute values.
    pub fn size(&self) -> (usize, usize) {
        (self.entries.len(), self.bytes)
    }
}

// The ids of the objects that have an attribute value, by the hash of that value.

/// The objects with a certain value. Most values occur only in one key or key pair.
enum Posting {
    One(ObjectId),
    /// In ascending order.
    Two([ObjectId; 2]),
    #[expect(
        clippy::box_collection,
        reason = "the other variants are smaller, and there are millions of them"
    )]
    Many(Box<BTreeSet<ObjectId>>),
}

impl Posting {
    fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Two(_) => 2,
            Self::Many(ids) => ids.len(),
        }
    }

    /// Adds an id that it does not contain.
    fn insert(&mut self, id: ObjectId) {
        match self {
            Self::One(one) => *self = Self::Two([id.min(*one), id.max(*one)]),
            Self::Two([first, second]) => *self = Self::Many(Box::new([*first, *second, id].into())),
            Self::Many(ids) => {
                ids.insert(id);
            }
        }
    }

    /// Removes an id that it contains. True if none is left.
    fn remove(&mut self, id: ObjectId) -> bool {
        match self {
            Self::One(_) => true,
            Self::Two([first, second]) => {
                *self = Self::One(if *first == id { *second } else { *first });
                false
            }
            Self::Many(ids) => {
                ids.remove(&id);
                ids.is_empty()
            }
        }
    }

    fn from(&self, from: ObjectId) -> Box<dyn Iterator<Item = ObjectId> + '_> {
        let few = match self {
            Self::One(one) => std::slice::from_ref(one),
            Self::Two(two) => two,
            Self::Many(ids) => return Box::new(ids.range(from..).copied()),
        };
        Box::new(few.iter().copied().filter(move |id| *id >= from))
    }
}

/// The postings by hash. A table that grows is copied at once, which blocks all operations. So there are many small ones.
struct Postings([HashMap<u64, Posting>; 256]);

impl Default for Postings {
    fn default() -> Self {
        Self(std::array::from_fn(|_| HashMap::new()))
    }
}

impl Postings {
    fn get(&self, hash: u64) -> Option<&Posting> {
        self.0[usize::from(hash as u8)].get(&hash)
    }

    fn insert(&mut self, hash: u64, id: ObjectId) {
        let posting = self.0[usize::from(hash as u8)].entry(hash);
        posting.and_modify(|posting| posting.insert(id)).or_insert(Posting::One(id));
    }

    fn remove(&mut self, hash: u64, id: ObjectId) {
        let table = &mut self.0[usize::from(hash as u8)];
        if table.get_mut(&hash).is_some_and(|posting| posting.remove(id)) {
            table.remove(&hash);
        }
    }
}

#[cfg(test)]
#[path = "tests/index.rs"]
mod tests;
