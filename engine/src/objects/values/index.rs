//! The data objects of each partition, by name. Pure.
//!
//! PKCS#11 lets several objects have one label. The value is then a protected one if there is any, and otherwise the one
//! that was written last. That follows from the state alone, so all members agree, also after a restart.

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ContentKey, Envelope, LogIndex, ObjectId, PartitionId};
use keyraft_core::limits::{VALUE_CACHE_MAX_BYTES, VALUE_PAGE_MAX, VALUE_PAGE_MAX_BYTES};
use keyraft_protocol::NameRange;
use keyraft_state::{DataObject, Hiding, State};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// An envelope in memory. Values are decrypted only for an answer.
pub(super) struct Sealed {
    pub content: ContentKey,
    pub envelope: Envelope,
}

/// A data object that has a name.
#[derive(Clone)]
pub(super) struct Holder {
    pub object: DataObject,
    /// The size of its CKA_VALUE.
    pub bytes: u32,
    /// None if the cache had no room for it.
    pub sealed: Option<Arc<Sealed>>,
    /// Only in the history: its version was deleted or destroyed since.
    pub is_withdrawn: bool,
}

impl Holder {
    pub fn id(&self) -> ObjectId {
        self.object.content.object
    }

    pub fn sealed_bytes(&self) -> usize {
        self.sealed.as_ref().map_or(0, |sealed| sealed.envelope.sealed.len())
    }

    /// True for a content in the history that nobody may read any more. While it is the present one, only the log hides
    /// it, so that a new listing never has what has ended a watch.
    pub fn is_gone(&self, state: &State, now: UnixMillis) -> bool {
        let is_replaced = || state.data_object(self.id()).is_none_or(|it| it.index != self.object.index);
        self.is_withdrawn || matches!(self.object.hiding, Hiding::At(due) if due <= now && is_replaced())
    }

    fn rank(&self) -> (bool, LogIndex, ObjectId) {
        (self.object.protected, self.object.index, self.id())
    }
}

/// A name in its partition.
pub(super) type Name = (PartitionId, Arc<str>);

/// An object after an entry. None if it is gone, or is no value.
pub(super) type Update = (ObjectId, Option<(Arc<str>, Holder)>);

#[derive(Default)]
pub(super) struct NameIndex {
    /// The objects with each name, the value first.
    holders: BTreeMap<Name, Vec<Holder>>,
    names: BTreeMap<ObjectId, Name>,
    cached_bytes: usize,
}

impl NameIndex {
    /// The objects with a name, the value first.
    pub fn holders(&self, partition: PartitionId, name: &str) -> &[Holder] {
        self.holders.get(&(partition, name.into())).map_or(&[], Vec::as_slice)
    }

    /// The value with a name, unless it is hidden.
    pub fn visible(&self, partition: PartitionId, name: &str) -> Option<&Holder> {
        self.value(&(partition, name.into()))
    }

    pub fn name_of(&self, object: ObjectId) -> Option<&Name> {
        self.names.get(&object)
    }

    /// See [`keyraft_protocol::ValueCall::Names`]. Each name and each folder takes one lookup, whatever it contains.
    pub fn names<'a>(
        &'a self,
        (partition, prefix): (PartitionId, &'a str),
        after: Option<&'a str>,
        is_recursive: bool,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let folder = move |name: &'a str| {
            let slash = name.strip_prefix(prefix)?.find('/').filter(|_| !is_recursive)?;
            Some(&name[..prefix.len() + slash + 1])
        };
        let next = move |last: Option<&'a str>| {
            let start = match last.filter(|last| *last >= prefix).map(|last| (last, folder(last))) {
                None => Bound::Included((partition, Arc::<str>::from(prefix))),
                // '0' is the character after the slash.
                Some((_, Some(folder))) => {
                    Bound::Included((partition, format!("{}0", &folder[..folder.len() - 1]).into()))
                }
                Some((last, None)) => Bound::Excluded((partition, last.into())),
            };
            let ((of, name), _) = self.holders.range((start, Bound::Unbounded)).next()?;
            let name: &'a str = name;
            (*of == partition && name.starts_with(prefix)).then(|| folder(name).unwrap_or(name))
        };
        std::iter::successors(next(after), move |last| next(Some(*last)))
    }

    /// The values in a range whose names follow `after`, in order, without the hidden ones.
    pub fn values<'a>(
        &'a self,
        partition: PartitionId,
        names: &'a NameRange,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Holder)> + use<'a> {
        let start = match after.filter(|after| *after >= names.start()) {
            Some(after) => Bound::Excluded((partition, Arc::<str>::from(after))),
            None => Bound::Included((partition, names.start().into())),
        };
        let later = self.holders.range((start, Bound::Unbounded));
        later.take_while(move |((of, name), _)| *of == partition && names.contains(name)).filter_map(
            |((_, name), holders)| Some((name, holders.first().filter(|it| !it.object.is_hidden())?)),
        )
    }

    /// Applies the updates of one entry. Returns the values that have changed, before and after it, in the order of their
    /// names.
    pub fn apply(&mut self, updates: Vec<Update>) -> Vec<(Name, [Option<Holder>; 2])> {
        let (mut before, mut uncached) = (BTreeMap::new(), Vec::new());
        let version = |holder: &Holder| (holder.id(), holder.object.index);
        for (id, update) in updates {
            let new = update.map(|(name, holder)| ((holder.object.partition, name), holder));
            for name in self.names.get(&id).into_iter().chain(new.as_ref().map(|(name, _)| name)) {
                before.entry(name.clone()).or_insert_with(|| self.value(name).cloned());
            }
            self.remove(id);
            if let Some((name, holder)) = new {
                self.cached_bytes += holder.sealed_bytes();
                uncached.extend((self.cached_bytes > VALUE_CACHE_MAX_BYTES).then(|| (name.clone(), id)));
                self.names.insert(id, name.clone());
                let holders = self.holders.entry(name).or_insert_with(|| Vec::with_capacity(1));
                holders.insert(holders.partition_point(|other| other.rank() > holder.rank()), holder);
            }
        }
        let changed = before
            .into_iter()
            .filter(|(name, old)| self.value(name).map(version) != old.as_ref().map(version));
        let changed = changed.map(|(name, old)| (name.clone(), [old, self.value(&name).cloned()])).collect();
        for (name, id) in uncached {
            for holder in self.holders.get_mut(&name).into_iter().flatten().filter(|holder| holder.id() == id)
            {
                self.cached_bytes -= holder.sealed_bytes();
                holder.sealed = None;
            }
        }
        changed
    }

    /// The value with the name of an object, if that is another object.
    pub fn value_in_front_of(&self, object: ObjectId) -> Option<ObjectId> {
        Some(self.holders.get(self.names.get(&object)?)?.first()?.id()).filter(|value| *value != object)
    }

    fn value(&self, name: &Name) -> Option<&Holder> {
        self.holders.get(name)?.first().filter(|holder| !holder.object.is_hidden())
    }

    fn remove(&mut self, id: ObjectId) {
        let Some(name) = self.names.remove(&id) else { return };
        let Some(holders) = self.holders.get_mut(&name) else { return };
        if let Some(at) = holders.iter().position(|holder| holder.id() == id) {
            self.cached_bytes -= holders.remove(at).sealed_bytes();
        }
        if holders.is_empty() {
            self.holders.remove(&name);
        }
    }
}

/// The first rows that fit into a page, at most `limit`, and the one that follows them.
pub(super) fn page<T>(
    mut rows: impl Iterator<Item = T>,
    limit: usize,
    bytes: impl Fn(&T) -> usize,
) -> (Vec<T>, Option<T>) {
    let (mut page, mut total) = (Vec::new(), 0);
    loop {
        match rows.next() {
            Some(row)
                if page.len() < limit.min(VALUE_PAGE_MAX) && total + bytes(&row) <= VALUE_PAGE_MAX_BYTES =>
            {
                total += bytes(&row);
                page.push(row);
            }
            next => return (page, next),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use keyraft_core::domain::{Generation, Version};

    const HOME: PartitionId = PartitionId::DEFAULT;

    pub fn holder(id: u64, index: u64, bytes: usize) -> Holder {
        let content = ContentKey { object: ObjectId(id), version: Version(1), generation: Generation(1) };
        let sealed = Sealed { content, envelope: Envelope { nonce: [0; 12], sealed: vec![0; bytes] } };
        let object = DataObject {
            content,
            partition: HOME,
            protected: false,
            index: LogIndex(index),
            version: 1,
            expiry: Default::default(),
            hiding: Hiding::Never,
        };
        Holder { object, bytes: 0, sealed: Some(Arc::new(sealed)), is_withdrawn: false }
    }

    fn set(name: &str, holder: Holder) -> Update {
        (holder.id(), Some((name.into(), holder)))
    }

    fn apply(index: &mut NameIndex, updates: Vec<Update>) -> Vec<String> {
        let show = |((_, name), [_, now]): (Name, [Option<Holder>; 2])| {
            format!("{name}={}", now.map_or(0, |now| now.id().0))
        };
        index.apply(updates).into_iter().map(show).collect()
    }

    #[test]
    fn value_is_the_protected_object_or_else_the_last_written_one() {
        let mut index = NameIndex::default();
        assert_eq!(
            apply(&mut index, vec![set("b", holder(2, 5, 1)), set("a", holder(3, 5, 1))]),
            ["a=3", "b=2"]
        );
        assert_eq!(apply(&mut index, vec![set("a", holder(1, 6, 1))]), ["a=1"]);
        let mut protected = holder(1, 6, 1);
        protected.object.protected = true;
        assert_eq!(apply(&mut index, vec![set("a", protected)]), [""; 0]);
        assert_eq!(apply(&mut index, vec![set("a", holder(2, 8, 1))]), ["b=0"], "it is renamed");
        assert_eq!(apply(&mut index, vec![(ObjectId(3), None)]), [""; 0]);
        assert_eq!(apply(&mut index, vec![(ObjectId(1), None)]), ["a=2"]);
        assert_eq!(apply(&mut index, vec![(ObjectId(2), None)]), ["a=0"]);
        assert_eq!((index.holders.len(), index.names.len(), index.cached_bytes), (0, 0, 0));
    }

    #[test]
    fn listing_stays_within_its_prefix_and_its_partition() {
        let mut index = NameIndex::default();
        let mut foreign = holder(9, 1, 1);
        foreign.object.partition = PartitionId(1);
        index.apply(
            ["a", "b/1", "b/2", "c"]
                .into_iter()
                .zip(1..)
                .map(|(name, id)| set(name, holder(id, 1, 1)))
                .collect(),
        );
        index.apply(vec![set("b/3", foreign)]);
        let range = |names, after| {
            Vec::from_iter(index.values(HOME, &names, after).map(|(name, _)| name.to_string()))
        };
        let list = |prefix: &str, after| range(NameRange::Prefix(prefix.into()), after);
        assert_eq!(range(NameRange::Between("a".into(), Some("b/2".into())), None), ["a", "b/1"]);
        assert_eq!(range(NameRange::Between("b/2".into(), None), None), ["b/2", "c"]);
        assert_eq!(list("", Some("b/1")), ["b/2", "c"]);
        assert_eq!(list("b/", Some("")), ["b/1", "b/2"]);
        assert_eq!(list("b/", Some("b/2")), [""; 0]);
    }

    #[test]
    fn hidden_value_is_deleted_for_watches_but_keeps_its_name() {
        let mut index = NameIndex::default();
        let all = ["d/b", "d/b-", "d/b/c", "d/b/d/e", "d/b0", "d/ä/x", "e"];
        index.apply(all.into_iter().zip(1..).map(|(name, id)| set(name, holder(id, 1, 1))).collect());
        let mut hidden = holder(1, 1, 1);
        hidden.object.hiding = Hiding::Hidden;
        assert_eq!(apply(&mut index, vec![set("d/b", hidden)]), ["d/b=0"]);
        assert_eq!(index.values(HOME, &NameRange::Prefix(String::new()), None).count(), 6);
        let names =
            |prefix, after, is_recursive| Vec::from_iter(index.names((HOME, prefix), after, is_recursive));
        assert_eq!(names("d/", None, false), ["d/b", "d/b-", "d/b/", "d/b0", "d/ä/"]);
        assert_eq!(names("d/", Some("d/b/"), false), ["d/b0", "d/ä/"]);
        assert_eq!(names("d/b/", Some("a"), true), ["d/b/c", "d/b/d/e"]);
        assert_eq!(names("", None, false), ["d/", "e"]);
    }

    #[test]
    fn envelope_beyond_the_cache_is_only_in_its_change() {
        let mut index = NameIndex::default();
        let changed =
            index.apply(vec![set("a", holder(1, 1, VALUE_CACHE_MAX_BYTES)), set("b", holder(2, 1, 1))]);
        assert!(changed.iter().all(|(_, [_, now])| now.as_ref().is_some_and(|now| now.sealed.is_some())));
        assert_eq!(["a", "b"].map(|name| index.holders(HOME, name)[0].sealed.is_some()), [true, false]);
    }
}
