//! Session objects. Members create and encrypt them, and the module stores them. They are visible in all
//! sessions of the application, and are deleted with the session that created them.

use crate::attribute;
use keyraft_client::domain::{
    AttributeRecord, AttributeType as A, Attributes, Generation, ObjectId, SessionObjectId,
};
use keyraft_client::protocol::{KeyRef, Sealed};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

/// Handles of session objects have this bit. Handles of the group's objects never do.
const SESSION_BIT: u64 = 1 << 63;

/// The last handle of a session object in any slot. A handle is never reused in a process, even after
/// C_Finalize.
static LAST: AtomicU64 = AtomicU64::new(0);

pub(crate) struct SessionObject {
    pub handle: u64,
    /// The session that created it.
    pub owner: u64,
    content: RwLock<ObjectContent>,
    /// See [`Object::zero_iv_used`].
    zero_iv_used: Mutex<Arc<AtomicBool>>,
}

#[derive(Clone)]
pub(crate) struct ObjectContent {
    /// The readable attributes.
    pub record: Arc<AttributeRecord>,
    /// Its name at the members.
    pub name: SessionObjectId,
    /// Its encrypted form, which all members can decrypt.
    pub sealed: Sealed,
}

impl SessionObject {
    pub fn content(&self) -> ObjectContent {
        self.content.read().clone()
    }

    pub fn replace(&self, content: ObjectContent) {
        *self.content.write() = content;
    }

    /// Replaces the encrypted form, unless another thread has changed the object and with it its name.
    pub fn replace_sealed(&self, name: SessionObjectId, sealed: Sealed) {
        let mut content = self.content.write();
        if content.name == name {
            content.sealed = sealed;
        }
    }
}

#[derive(Clone)]
pub(crate) enum Object {
    Replicated(ObjectId),
    Session(Arc<SessionObject>),
}

impl Object {
    /// Whether this key may have encrypted under an IV of zeros. Any process may have done that with a key of the group.
    pub fn zero_iv_used(&self) -> Arc<AtomicBool> {
        match self {
            Self::Replicated(_) => Arc::new(true.into()),
            Self::Session(object) => object.zero_iv_used.lock().clone(),
        }
    }

    /// Records that this is a copy, and therefore the same key for [`Object::zero_iv_used`].
    pub fn record_copy_of(&self, original: &Self) {
        if let Self::Session(copy) = self {
            let shared = original.zero_iv_used();
            *copy.zero_iv_used.lock() = shared;
        }
    }

    /// A reference to the object for members. It includes the encrypted form if `with_sealed` is true.
    pub fn key_ref(&self, with_sealed: bool) -> KeyRef {
        match self {
            Self::Replicated(id) => KeyRef::Object(*id),
            Self::Session(object) => {
                let ObjectContent { name, sealed, .. } = object.content();
                KeyRef::Session { name, sealed: with_sealed.then(|| Box::new(sealed)) }
            }
        }
    }
}

/// The session objects of an application in one slot.
#[derive(Default)]
pub(crate) struct SessionObjects {
    all: RwLock<BTreeMap<u64, Arc<SessionObject>>>,
    /// The newest generation of the SMK that a member has reported.
    generation: AtomicU32,
    /// The handles that existed then, and have not been resealed since.
    to_reseal: Mutex<BTreeSet<u64>>,
}

impl SessionObjects {
    pub fn insert(&self, owner: u64, content: ObjectContent) -> u64 {
        let handle = SESSION_BIT | (LAST.fetch_add(1, Ordering::Relaxed) + 1);
        let object =
            SessionObject { handle, owner, content: RwLock::new(content), zero_iv_used: Mutex::default() };
        self.all.write().insert(handle, Arc::new(object));
        handle
    }

    /// The object of a handle. An object of the group may not exist.
    pub fn get(&self, handle: u64) -> Option<Object> {
        match handle {
            0 => None,
            handle if handle & SESSION_BIT == 0 => Some(Object::Replicated(ObjectId(handle))),
            handle => self.all.read().get(&handle).cloned().map(Object::Session),
        }
    }

    /// Records the generation in a member's answer.
    pub fn record_generation(&self, generation: Generation) {
        if self.generation.fetch_max(generation.0, Ordering::Relaxed) < generation.0 {
            let handles = self.all.read().keys().copied().collect();
            *self.to_reseal.lock() = handles;
        }
    }

    /// True if an object is encrypted under an older generation.
    pub fn is_outdated(&self, object: &SessionObject) -> bool {
        object.content.read().sealed.generation.0 < self.generation.load(Ordering::Relaxed)
    }

    /// An object from before the last rotation. Each is returned once, and again after [`Self::reseal_later`].
    pub fn next_to_reseal(&self) -> Option<Object> {
        let handle = self.to_reseal.lock().pop_last()?;
        self.get(handle)
    }

    /// Requests another attempt for an object, if it is still outdated.
    pub fn reseal_later(&self, object: &SessionObject) {
        if self.is_outdated(object) {
            self.to_reseal.lock().insert(object.handle);
        }
    }

    pub fn remove(&self, handle: u64) {
        self.all.write().remove(&handle);
    }

    pub fn remove_of_session(&self, owner: u64) {
        self.all.write().retain(|_, object| object.owner != owner);
    }

    /// Removes the objects that only a logged-in user may see.
    pub fn remove_private(&self) {
        self.all.write().retain(|_, object| !object.content().record.flag(A::PRIVATE));
    }

    /// The handles of matching objects.
    pub fn find(&self, template: &Attributes, logged_in: bool) -> Vec<u64> {
        let all = self.all.read();
        let is_match = |object: &SessionObject| {
            let record = object.content().record;
            (logged_in || !record.flag(A::PRIVATE)) && attribute::matches(&record, template)
        };
        all.values().filter(|object| is_match(object)).map(|object| object.handle).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_client::domain::{AttributeValue, Envelope, ObjectClass};

    fn content(private: bool) -> ObjectContent {
        let attributes = Attributes::from([(A::PRIVATE, AttributeValue::Bool(private))]);
        let record = AttributeRecord { class: ObjectClass::Data, algorithm: None, attributes };
        let envelope = Envelope { nonce: [0; 12], sealed: Vec::new() };
        let sealed = Sealed { generation: Generation(1), envelope };
        ObjectContent { record: Arc::new(record), name: SessionObjectId([0; 16]), sealed }
    }

    #[test]
    fn objects_end_with_their_session_and_private_ones_at_logout() {
        let objects = SessionObjects::default();
        let (public, private) = (objects.insert(1, content(false)), objects.insert(1, content(true)));
        let other = objects.insert(2, content(false));
        assert_eq!(objects.find(&Attributes::new(), true), [public, private, other]);
        assert_eq!(objects.find(&Attributes::new(), false), [public, other]);
        objects.remove_private();
        assert!(objects.get(private).is_none());
        objects.remove_of_session(1);
        assert_eq!(objects.find(&Attributes::new(), true), [other]);
        assert!(public & SESSION_BIT != 0 && objects.insert(3, content(false)) > other);
        assert!(matches!(objects.get(5), Some(Object::Replicated(ObjectId(5)))));
        assert!(objects.get(0).is_none() && objects.get(u64::MAX).is_none());
    }
}
