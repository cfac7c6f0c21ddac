//! A cache of keys that are in the token only because applications use them: session objects, public keys, and
//! with `residency = on-demand` the keys of the group. They are stored as session objects. The least recently
//! used ones are removed, and are imported again when they are needed.
//!
//! A name always means the same content and usages, so a cached copy never permits more than the record of the call.
//! Foreign keys are kept apart, so that an eviction cannot destroy an original.

use crate::backend::Handle;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, EnvelopeContent, Fingerprint, Generation, ObjectId, SessionObjectId,
};
use std::collections::HashMap;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub enum UsedKey {
    /// A private or secret key of the group.
    Replicated(ObjectId),
    /// An application's session object. Its name always refers to the same content: a changed object gets a
    /// new name.
    Session {
        name: SessionObjectId,
        /// The object, and the generation of the SMK that wrapped it. Needed if the token does not have it.
        content: Option<(Generation, Arc<EnvelopeContent>)>,
    },
    /// The public key of a record with PUBLIC_KEY_INFO. The usages of the record apply.
    Public(Arc<AttributeRecord>),
}

/// Where a token finds the keys of the group that are only listed.
pub trait KeySource: Send + Sync {
    /// True while the group can still refuse the key.
    fn is_being_created(&self, object: ObjectId) -> bool;

    /// The current content of a key, and the generation that wrapped it. None if it is deleted or unreadable.
    fn load(&self, object: ObjectId) -> Option<(Generation, EnvelopeContent)>;
}

/// The usages of public keys, in the order of the bits in [`CachedObjectName::Public`].
pub(crate) const PUBLIC_USAGES: [A; 5] = [A::VERIFY, A::ENCRYPT, A::WRAP, A::VERIFY_RECOVER, A::ENCAPSULATE];

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum CachedObjectName {
    Replicated(ObjectId),
    Session(SessionObjectId),
    /// SHA-256 of the SubjectPublicKeyInfo, and the permitted usages.
    Public(Fingerprint, u8),
}

impl CachedObjectName {
    pub fn of_public(record: &AttributeRecord) -> Self {
        let fingerprint = Fingerprint::of(record.bytes(A::PUBLIC_KEY_INFO));
        let granted = PUBLIC_USAGES.iter().map(|usage| u8::from(record.flag(*usage)));
        Self::Public(fingerprint, granted.fold(0, |bits, bit| bits << 1 | bit))
    }
}

struct CachedObject {
    handle: Handle,
    /// The value of the operation counter when it was last used.
    used: u64,
}

/// The cached objects in the token, all created by the owner session.
#[derive(Default)]
pub(crate) struct SessionObjectCache {
    objects: HashMap<CachedObjectName, CachedObject>,
    /// Keys that keyraft did not create. They are originals, so they are never handed out for destruction.
    foreign: HashMap<CachedObjectName, Handle>,
    uses: u64,
}

impl SessionObjectCache {
    /// The handle of a cached object, for immediate use.
    pub fn get(&mut self, name: CachedObjectName) -> Option<Handle> {
        let Some(object) = self.objects.get_mut(&name) else { return self.foreign.get(&name).copied() };
        self.uses += 1;
        object.used = self.uses;
        Some(object.handle)
    }

    /// The same without counting as a use.
    pub fn peek(&self, name: CachedObjectName) -> Option<Handle> {
        self.objects.get(&name).map(|object| object.handle)
    }

    /// The object that has to be destroyed before another one fits: the least recently used one.
    pub fn next_eviction(&self, capacity: usize) -> Option<(CachedObjectName, Handle)> {
        if self.objects.len() < capacity {
            return None;
        }
        self.objects.iter().min_by_key(|(_, object)| object.used).map(|(name, object)| (*name, object.handle))
    }

    /// The copies of applications' session objects, and of the objects in the member's own slot.
    pub fn session_objects(&self) -> Vec<(CachedObjectName, Handle)> {
        let all = self.objects.iter().map(|(name, object)| (*name, object.handle));
        all.filter(|(name, _)| matches!(name, CachedObjectName::Session(_))).collect()
    }

    pub fn insert(&mut self, name: CachedObjectName, handle: Handle) {
        self.uses += 1;
        self.objects.insert(name, CachedObject { handle, used: self.uses });
    }

    pub fn remove(&mut self, name: CachedObjectName) -> Option<Handle> {
        self.foreign.remove(&name);
        self.objects.remove(&name).map(|object| object.handle)
    }

    /// Remembers the handle of the key that an object of the member's own slot refers to.
    pub fn insert_foreign(&mut self, name: SessionObjectId, handle: Handle) {
        self.foreign.insert(CachedObjectName::Session(name), handle);
    }

    pub fn contains(&self, name: SessionObjectId) -> bool {
        self.objects.contains_key(&CachedObjectName::Session(name))
    }
}
