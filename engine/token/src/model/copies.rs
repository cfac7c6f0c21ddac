//! The group's keys in a simulated token, as observed by a test, independent of what members
//! report.

use super::ModelToken;
use super::objects::Objects;
use crate::device::tag::Tag;
use keyraft_core::domain::ObjectId;
use std::collections::BTreeSet;

impl ModelToken {
    /// The keys of the group of which any version is in the token.
    pub fn copies(&self) -> BTreeSet<ObjectId> {
        self.state.lock().objects.copies().collect()
    }

    /// The number of session keys that unwrap and do not wrap: one-time transport keys, and opened SMKs.
    pub fn unwrapping_session_keys(&self) -> usize {
        self.state.lock().objects.unwrapping_session_keys()
    }

    /// The only recovery keys that a simulated token imports, as PKCS#8.
    pub fn recovery_keys() -> impl Iterator<Item = zeroize::Zeroizing<Vec<u8>>> {
        super::oaep::recovery_keys()
    }

    /// The CKA_ID of each object, as text.
    pub fn tags(&self) -> Vec<String> {
        self.state.lock().objects.ids().map(|id| String::from_utf8_lossy(id).into_owned()).collect()
    }

    /// The number of objects that remain after their session and that no member keeps in its token: leaked
    /// session objects and partly created ones.
    pub fn unknown_objects(&self) -> usize {
        self.state.lock().objects.token_object_ids().filter(|id| Tag::parse(id).is_none()).count()
    }

    /// The keys whose last copy a process has destroyed since the last call. Objects that were removed with
    /// their session are not included, nor those whose creation was reported as failed to the same process.
    pub fn take_destroyed(&self) -> Vec<ObjectId> {
        std::mem::take(&mut self.state.lock().objects.destroyed)
    }
}

impl Objects {
    fn copies(&self) -> impl Iterator<Item = ObjectId> {
        self.ids().filter_map(key_of)
    }

    /// Records that an object with this CKA_ID was destroyed.
    pub(super) fn record_destroyed(&mut self, id: &[u8]) {
        if let Some(object) = key_of(id)
            && !self.copies().any(|other| other == object)
        {
            self.destroyed.push(object);
        }
    }
}

fn key_of(id: &[u8]) -> Option<ObjectId> {
    match Tag::parse(id) {
        Some(Tag::Key(_, name)) => Some(name.object),
        _ => None,
    }
}
