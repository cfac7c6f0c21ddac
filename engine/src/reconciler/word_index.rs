//! Finds objects by the beginning of their name, or of a later word in it, in any case. No name is copied: a word refers
//! to the label in the object's entry, and takes 24 bytes. Pure.

use super::sorted_list::SortedList;
use crate::virtual_slot::Entry;
use keyraft_core::domain::{ObjectId, PartitionId, RING_ID_PREFIX};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The words of one name by which it is found.
const WORDS_MAX: usize = 8;
const SEPARATORS: &[u8] = b"/-_.: ";

/// Results come in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    FirstWord,
    LaterWord,
    /// Many unnamed keys would otherwise hide all names from a search for the empty text.
    Unnamed,
}

/// A label from the beginning of one of its words on.
struct Word {
    entry: Arc<Entry>,
    object: ObjectId,
    /// Its first bytes in lower case. They decide most comparisons without reading the entry.
    head: [u8; 7],
    start: u8,
}

impl Word {
    fn all_of(object: ObjectId, entry: &Arc<Entry>) -> impl Iterator<Item = (Rank, Self)> {
        let name = match entry.ring_version() {
            Some(version) => RING_ID_PREFIX.len()..RING_ID_PREFIX.len() + version.ring.as_str().len(),
            None => 0..entry.label.len(),
        };
        let offset = name.start;
        word_starts(&entry.label[name]).filter_map(move |start| {
            let rank = match start {
                _ if entry.label.is_empty() => Rank::Unnamed,
                0 => Rank::FirstWord,
                _ => Rank::LaterWord,
            };
            let (start, head) = (u8::try_from(offset + start).ok()?, head(&entry.label[offset + start..]));
            Some((rank, Self { entry: entry.clone(), object, head, start }))
        })
    }

    fn text(&self) -> &str {
        &self.entry.label[self.start.into()..]
    }
}

impl Ord for Word {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_text = self.head.cmp(&other.head).then_with(|| compare(self.text(), other.text()));
        by_text.then((self.object, self.start).cmp(&(other.object, other.start)))
    }
}

impl PartialOrd for Word {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Word {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Word {}

fn word_starts(name: &str) -> impl Iterator<Item = usize> {
    let is_start = |pair: &[u8]| SEPARATORS.contains(&pair[0]) && !SEPARATORS.contains(&pair[1]);
    let later = name.as_bytes().windows(2).enumerate().filter(move |(_, pair)| is_start(pair));
    std::iter::once(0).chain(later.map(|(at, _)| at + 1)).take(WORDS_MAX)
}

fn lower_case(text: &str) -> impl Iterator<Item = char> {
    text.chars().flat_map(char::to_lowercase)
}

fn head(text: &str) -> [u8; 7] {
    let mut bytes = lower_case(text).flat_map(|letter| {
        let mut bytes = [0; 4];
        let length = letter.encode_utf8(&mut bytes).len();
        bytes.into_iter().take(length)
    });
    std::array::from_fn(|_| bytes.next().unwrap_or(0))
}

fn compare(one: &str, other: &str) -> Ordering {
    // Names often share a long beginning, whose bytes are compared faster than its letters.
    let shared = one.floor_char_boundary(one.bytes().zip(other.bytes()).take_while(|(a, b)| a == b).count());
    lower_case(&one[shared..]).cmp(lower_case(&other[shared..]))
}

fn begins_with(word: &str, text: &str) -> bool {
    let mut letters = lower_case(word);
    lower_case(text).all(|letter| letters.next() == Some(letter))
}

/// True if a search for `text` would find this name.
pub fn is_found_by(name: &str, text: &str) -> bool {
    word_starts(name).any(|start| begins_with(&name[start..], text))
}

/// Each partition has its own lists, so that a search in a small one reads nothing of a large one.
#[derive(Default)]
pub struct WordIndex(BTreeMap<(Rank, PartitionId), SortedList<Word>>);

impl WordIndex {
    pub fn insert(&mut self, partition: PartitionId, object: ObjectId, entry: &Arc<Entry>) {
        for (rank, word) in Word::all_of(object, entry) {
            self.0.entry((rank, partition)).or_default().insert(word);
        }
    }

    pub fn remove(&mut self, partition: PartitionId, object: ObjectId, entry: &Arc<Entry>) {
        for (rank, word) in Word::all_of(object, entry) {
            let Some(list) = self.0.get_mut(&(rank, partition)) else { continue };
            list.remove(&word);
            if list.first().is_none() {
                self.0.remove(&(rank, partition));
            }
        }
    }

    /// At most `count` objects of one partition or of all. Names that begin with the text come first.
    pub fn find(&self, text: &str, partition: Option<PartitionId>, count: usize) -> Vec<ObjectId> {
        let (first, last) = partition.map_or((PartitionId(0), PartitionId(u32::MAX)), |id| (id, id));
        let mut best: Vec<(Rank, &Word)> = Vec::new();
        for rank in [Rank::FirstWord, if text.is_empty() { Rank::Unnamed } else { Rank::LaterWord }] {
            for (_, list) in self.0.range((rank, first)..=(rank, last)) {
                let words = list.skip(|word| compare(word.text(), text).is_lt());
                for word in words.take_while(|word| begins_with(word.text(), text)) {
                    let at = best.partition_point(|better| *better < (rank, word));
                    if at >= count {
                        break;
                    }
                    if best.iter().all(|(_, better)| better.object != word.object) {
                        best.insert(at, (rank, word));
                        best.truncate(count);
                    }
                }
            }
        }
        best.into_iter().map(|(_, word)| word.object).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::virtual_slot::index::EntryHasher;
    use keyraft_core::domain::{
        AttributeRecord, AttributeType, AttributeValue, EnvelopeContent, ObjectClass, Version,
    };
    use proptest::prelude::*;

    fn entry(label: &str) -> Arc<Entry> {
        let attributes = [(AttributeType::LABEL, AttributeValue::Bytes(label.into()))].into();
        let record = AttributeRecord { class: ObjectClass::Data, algorithm: None, attributes };
        Arc::new(
            EntryHasher::default().entry_of_content(Version(1), &EnvelopeContent { record, wrapped: None }),
        )
    }

    #[test]
    fn names_come_before_later_words_and_unnamed_objects() {
        let (mut index, names) = (WordIndex::default(), ["", "shop/db-password", "DB", "odb", "Ärger db.db"]);
        for (id, name) in (0..).zip(names) {
            index.insert(PartitionId(id % 2), ObjectId(id.into()), &entry(name));
        }
        let find = |text, partition: Option<u32>, count| {
            let found = index.find(text, partition.map(PartitionId), count);
            Vec::from_iter(found.into_iter().map(|id| names[id.0 as usize]))
        };
        assert_eq!(find("db", None, 9), ["DB", "Ärger db.db", "shop/db-password"]);
        assert_eq!(find("db-P", Some(1), 9), ["shop/db-password"]);
        assert_eq!(find("är", None, 9), ["Ärger db.db"]);
        assert_eq!(find("", None, 2), ["DB", "odb"]);
        assert_eq!(find("", Some(0), 9), ["DB", "Ärger db.db", ""]);
    }

    proptest! {
        #[test]
        fn index_finds_the_same_objects_as_a_full_scan(
            names in proptest::collection::vec("[aAäÄİ/\\x00-]{0,12}", 0..40),
            text in "[aAäİ/]{0,3}",
        ) {
            let mut index = WordIndex::default();
            let all = Vec::from_iter((0..).zip(&names).map(|(id, name)| (PartitionId(id % 3), ObjectId(id.into()), entry(name))));
            all.iter().for_each(|(partition, id, entry)| index.insert(*partition, *id, entry));
            let scan = all.iter().filter(|(_, _, entry)| is_found_by(&entry.label, &text)).map(|(_, id, _)| *id);
            let mut found = index.find(&text, None, 99);
            prop_assert_eq!(&index.find(&text, None, 3)[..], &found[..found.len().min(3)]);
            found.sort();
            prop_assert_eq!(found, Vec::from_iter(scan));
            all.iter().for_each(|(partition, id, entry)| index.remove(*partition, *id, entry));
            prop_assert!(index.0.is_empty());
        }
    }
}
