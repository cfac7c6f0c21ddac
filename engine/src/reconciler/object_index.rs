//! An index of all objects, so that lists, searches and operations do not have to decrypt envelopes again.

use super::catalog::{Catalog, StoredCertificate};
use super::ring_index::RingIndex;
use crate::virtual_slot::Entry;
use crate::virtual_slot::index::{EntryHasher, Index, Page};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Attributes, EnvelopeContent, ObjectId, Version};
use keyraft_policy::Permit;
use keyraft_policy::key_uses::may_see;
use keyraft_state::{Phase, State};
use parking_lot::{RwLock, RwLockReadGuard};
use std::sync::Arc;

/// The index of all replicated objects in any phase, for concurrent readers.
#[derive(Default)]
pub struct ObjectIndex {
    entries: RwLock<Index>,
    /// It has its own lock, so that diagnostics never delay the use of a key.
    catalog: RwLock<Catalog>,
    rings: RwLock<RingIndex>,
}

impl ObjectIndex {
    /// Adds an object whose creation is not applied yet.
    pub fn enter(&self, object: ObjectId, version: Version, content: &EnvelopeContent) {
        let entry = self.hasher().entry_of_content(version, content);
        if let Some(part) = &entry.ring {
            self.rings.write().set_pending(object, None, part);
        }
        self.entries.write().insert(object, entry);
    }

    /// See [`Index::hasher`].
    pub fn hasher(&self) -> EntryHasher {
        self.entries.read().hasher()
    }

    /// See [`Index::insert`].
    pub fn insert(&self, entries: Vec<(ObjectId, Entry)>) {
        let mut index = self.entries.write();
        entries.into_iter().for_each(|(object, entry)| index.insert(object, entry));
    }

    pub fn remove(&self, object: ObjectId) {
        self.entries.write().remove(object);
    }

    /// See [`Index::size`].
    pub fn size(&self) -> (usize, usize) {
        self.entries.read().size()
    }

    /// See [`Index::lock_counts`].
    pub fn lock_counts(&self) -> [u64; 3] {
        self.entries.read().lock_counts()
    }

    /// Brings objects up to date in the catalog and the rings, after their entries or their rows in the state have changed.
    pub fn update_catalog(&self, state: &State, objects: &[ObjectId]) {
        let entries = Vec::from_iter(objects.iter().map(|object| (*object, self.entry(*object))));
        for (object, entry) in &entries {
            let partition = state.partitions().placement(*object).partition;
            let is_active = state.content_in(partition, *object).is_some();
            let is_pending = state.object(*object).is_some_and(|row| matches!(row.phase, Phase::Creating(_)));
            let part = entry.as_ref().filter(|entry| is_active && entry.ring.is_some());
            // Every use of a key reads the rings, so other objects do not lock them.
            if let Some(pending) = entry.as_ref().filter(|_| is_pending).and_then(|entry| entry.ring.as_ref())
            {
                self.rings.write().set_pending(*object, Some(partition), pending);
            } else if part.is_some() || self.rings().has(*object) {
                self.rings.write().set(*object, part.map(|entry| (partition, entry.clone())));
            }
        }
        let mut catalog = self.catalog.write();
        entries.into_iter().for_each(|(object, entry)| catalog.update(state, object, entry));
    }

    /// The reconciler waits while this is held.
    pub fn catalog(&self) -> RwLockReadGuard<'_, Catalog> {
        self.catalog.read()
    }

    /// The reconciler and the uses of keys may wait while this is held.
    pub(crate) fn rings(&self) -> RwLockReadGuard<'_, RingIndex> {
        self.rings.read()
    }

    /// See [`Catalog::certificates`].
    pub fn certificates(&self, before: UnixMillis, count: usize) -> Vec<StoredCertificate> {
        self.catalog().certificates(before, count)
    }

    pub fn entry(&self, object: ObjectId) -> Option<Arc<Entry>> {
        self.entries.read().entry(object).cloned()
    }

    pub fn version(&self, object: ObjectId) -> Option<Version> {
        self.entries.read().entry(object).map(|entry| entry.version)
    }

    pub fn ids(&self) -> Vec<ObjectId> {
        self.entries.read().ids().collect()
    }

    /// See [`Index::page`].
    pub fn page(&self, after: Option<ObjectId>, count: usize) -> Vec<(ObjectId, Arc<Entry>)> {
        self.entries.read().page(after, count)
    }

    /// Like [`Index::find_with_terms`], among the objects that the holder of a permit can find.
    pub fn search_for(
        &self,
        permit: &Permit<'_>,
        wanted: (&Attributes, &[keyraft_kmip::Term]),
        after: Option<ObjectId>,
        count: usize,
        accept: impl Fn(ObjectId) -> bool,
    ) -> Page {
        let index = self.entries.read();
        let is_in_scope = |id| index.entry(id).is_some_and(|entry| permit.finds(entry, wanted.0));
        let accept = |id| (!permit.is_scoped() || is_in_scope(id)) && accept(id);
        index.find_with_terms(wanted, permit.sees_private(), after, count, accept)
    }

    /// The objects of [`RingIndex::outlines`] that the holder of a permit can see.
    pub fn search_rings(&self, permit: &Permit<'_>, after: Option<ObjectId>, count: usize) -> Page {
        let outlines = self.rings().outlines(permit.partition());
        let is_seen = |id: &ObjectId| self.entry(*id).is_some_and(|entry| may_see(&entry, permit).is_ok());
        let mut found = outlines.into_iter().filter(|id| Some(*id) > after).filter(is_seen);
        Page { objects: found.by_ref().take(count).collect(), more: found.next().is_some() }
    }

    /// See [`Index::find`].
    pub fn search(
        &self,
        template: &Attributes,
        private: bool,
        after: Option<ObjectId>,
        count: usize,
        accept: impl Fn(ObjectId) -> bool,
    ) -> Page {
        self.entries.read().find(template, private, after, count, accept)
    }
}
