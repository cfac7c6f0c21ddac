//! The ids of the objects that have an attribute value, by the hash of that value.

use keyraft_core::domain::ObjectId;
use std::collections::{BTreeSet, HashMap};

/// The objects with a certain value. Most values occur only in one key or key pair.
pub(super) enum Posting {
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
    pub(super) fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Two(_) => 2,
            Self::Many(ids) => ids.len(),
        }
    }

    /// Adds an id that it does not contain.
    pub(super) fn insert(&mut self, id: ObjectId) {
        match self {
            Self::One(one) => *self = Self::Two([id.min(*one), id.max(*one)]),
            Self::Two([first, second]) => *self = Self::Many(Box::new([*first, *second, id].into())),
            Self::Many(ids) => {
                ids.insert(id);
            }
        }
    }

    /// Removes an id that it contains. True if none is left.
    pub(super) fn remove(&mut self, id: ObjectId) -> bool {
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

    pub(super) fn from(&self, from: ObjectId) -> Box<dyn Iterator<Item = ObjectId> + '_> {
        let few = match self {
            Self::One(one) => std::slice::from_ref(one),
            Self::Two(two) => two,
            Self::Many(ids) => return Box::new(ids.range(from..).copied()),
        };
        Box::new(few.iter().copied().filter(move |id| *id >= from))
    }
}

/// The postings by hash. A table that grows is copied at once, which blocks all operations. So there are many small ones.
pub(super) struct Postings(pub(super) [HashMap<u64, Posting>; 256]);

impl Default for Postings {
    fn default() -> Self {
        Self(std::array::from_fn(|_| HashMap::new()))
    }
}

impl Postings {
    pub(super) fn get(&self, hash: u64) -> Option<&Posting> {
        self.0[usize::from(hash as u8)].get(&hash)
    }

    pub(super) fn insert(&mut self, hash: u64, id: ObjectId) {
        let posting = self.0[usize::from(hash as u8)].entry(hash);
        posting.and_modify(|posting| posting.insert(id)).or_insert(Posting::One(id));
    }

    pub(super) fn remove(&mut self, hash: u64, id: ObjectId) {
        let table = &mut self.0[usize::from(hash as u8)];
        if table.get_mut(&hash).is_some_and(|posting| posting.remove(id)) {
            table.remove(&hash);
        }
    }
}
