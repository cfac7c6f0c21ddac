//! A cache of keys that are in the token only because applications use them: session objects and public keys.
//! They are stored as session objects. The least recently used ones are removed, and are imported again when
//! they are needed.

use super::backend::Handle;
use aws_lc_rs::digest;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, EnvelopeContent, Fingerprint, Generation, ObjectId, SessionObjectId,
};
use keyraft_core::limits;
use std::collections::HashMap;
use std::sync::Arc;

/// A key for an operation.
#[derive(Clone, Debug)]
pub enum UsedKey {
    /// A private or secret key of the group.
    Replicated(ObjectId),
    /// An application's session object. Its name always refers to the same content: a changed object gets a
    /// new name.
    Session {
        /// Its name.
        name: SessionObjectId,
        /// The object, and the generation of the SMK that wrapped it. Needed if the token does not have it.
        content: Option<(Generation, Arc<EnvelopeContent>)>,
    },
    /// The public key of a record with PUBLIC_KEY_INFO. The usages of the record apply.
    Public(Arc<AttributeRecord>),
}

/// The usages of public keys, in the order of the bits in [`CachedObjectName::Public`].
pub(super) const PUBLIC_USAGES: [A; 4] = [A::VERIFY, A::ENCRYPT, A::WRAP, A::VERIFY_RECOVER];

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum CachedObjectName {
    Session(SessionObjectId),
    /// SHA-256 of the SubjectPublicKeyInfo, and the permitted usages.
    Public(Fingerprint, u8),
}

impl CachedObjectName {
    pub fn of_public(record: &AttributeRecord) -> Self {
        let hash = digest::digest(&digest::SHA256, record.bytes(A::PUBLIC_KEY_INFO));
        let mut fingerprint = [0; 32];
        fingerprint.copy_from_slice(hash.as_ref());
        let granted = PUBLIC_USAGES.iter().map(|usage| u8::from(record.flag(*usage)));
        Self::Public(Fingerprint(fingerprint), granted.fold(0, |bits, bit| bits << 1 | bit))
    }
}

struct CachedObject {
    handle: Handle,
    /// The value of the operation counter when it was last used.
    used: u64,
}

/// The cached objects in the token, all created by the owner session.
#[derive(Default)]
pub(super) struct SessionObjectCache {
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

    /// Adds an object. If the cache was full, the least recently used object is removed and returned: the caller
    /// has to destroy it.
    pub fn insert(&mut self, name: CachedObjectName, handle: Handle) -> Option<Handle> {
        let oldest = if self.objects.len() < limits::SESSION_OBJECTS_MAX {
            None
        } else {
            self.objects.iter().min_by_key(|(_, object)| object.used).map(|(name, _)| *name)
        };
        let evicted = oldest.and_then(|name| self.remove(name));
        self.uses += 1;
        self.objects.insert(name, CachedObject { handle, used: self.uses });
        evicted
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
