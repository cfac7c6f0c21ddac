//! An index of all objects, so that lists, searches and operations do not have to decrypt envelopes again.

use crate::virtual_slot::Entry;
use crate::virtual_slot::index::{EntryHasher, Index, Page};
use keyraft_core::domain::{Attributes, EnvelopeContent, ObjectId, TokenCapabilities, Version};
use parking_lot::RwLock;
use std::sync::Arc;

/// The index of all replicated objects in any phase, for concurrent readers.
#[derive(Default)]
pub struct ObjectIndex(RwLock<Index>);

impl ObjectIndex {
    /// Adds an object, or replaces an older version.
    pub fn enter(&self, object: ObjectId, version: Version, content: &EnvelopeContent) {
        let entry = self.hasher().entry_of_content(version, content);
        self.0.write().insert(object, entry);
    }

    /// See [`Index::hasher`].
    pub fn hasher(&self) -> EntryHasher {
        self.0.read().hasher()
    }

    /// See [`Index::insert`].
    pub fn insert(&self, entries: Vec<(ObjectId, Entry)>) {
        let mut index = self.0.write();
        entries.into_iter().for_each(|(object, entry)| index.insert(object, entry));
    }

    pub fn remove(&self, object: ObjectId) {
        self.0.write().remove(object);
    }

    /// See [`Index::size`].
    pub fn size(&self) -> (usize, usize) {
        self.0.read().size()
    }

    /// See [`Index::lock_counts`].
    pub fn lock_counts(&self) -> [u64; 3] {
        self.0.read().lock_counts()
    }

    /// See [`Index::is_supported_by`].
    pub fn is_supported_by(&self, token: &TokenCapabilities) -> bool {
        self.0.read().is_supported_by(token)
    }

    pub fn entry(&self, object: ObjectId) -> Option<Arc<Entry>> {
        self.0.read().entry(object).cloned()
    }

    pub fn version(&self, object: ObjectId) -> Option<Version> {
        self.0.read().entry(object).map(|entry| entry.version)
    }

    pub fn ids(&self) -> Vec<ObjectId> {
        self.0.read().ids().collect()
    }

    /// See [`Index::page`].
    pub fn page(&self, after: Option<ObjectId>, count: usize) -> Vec<(ObjectId, Arc<Entry>)> {
        self.0.read().page(after, count)
    }

    /// All objects that [`Index::find_with_terms`] finds.
    pub fn search_with_terms(
        &self,
        wanted: (&Attributes, &[keyraft_kmip::Term]),
        private: bool,
        accept: impl Fn(ObjectId) -> bool,
    ) -> Vec<ObjectId> {
        self.0.read().find_with_terms(wanted, private, None, usize::MAX - 1, accept).objects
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
        self.0.read().find(template, private, after, count, accept)
    }
}
