//! Finds the keys of an operation in the token, and imports those that are missing.
//!
//! A key of the group is imported only while the reconciler lists it, and under the lock that its deletion takes. So a
//! use cannot bring a deleted key back. The handle is looked up and used under one lock, so it cannot come to name
//! another key in between.

use super::keys::KeyMaterial;
use super::public_key::{create_public_of, public_key_of};
use super::session_object_cache::{CachedObjectName, UsedKey};
use crate::backend::Handle;
use crate::token_state::{Copies, TokenInner};
use crate::workers::watchdog::Work;
use crate::{Result, TokenError};
use keyraft_core::domain::{
    AttributeRecord, EnvelopeContent, Generation, ObjectClass, ObjectId, Residency, SessionObjectId,
    UnsupportedReason, WrapAlgorithm, WrappedKey,
};
use keyraft_core::limits;
use parking_lot::RwLockWriteGuard;
use std::sync::atomic::Ordering;

impl TokenInner {
    /// Runs an operation with keys under the shared lock. Keys that are not in the token are imported first.
    pub fn with_keys<T, const N: usize>(
        &self,
        keys: [&UsedKey; N],
        mut work: impl FnMut([Handle; N]) -> Result<T>,
    ) -> Result<T> {
        self.uses.fetch_add(1, Ordering::Relaxed);
        keys.into_iter().for_each(|key| self.copy_at_first_use(key));
        {
            let shared = self.object_lock.read();
            let (_shared, handles) = match self.handles_in_token(keys) {
                Some(handles) => (shared, handles),
                None => {
                    drop(shared);
                    // Other operations wait for the import only, and nothing can evict the keys before they are used.
                    let exclusive = self.object_lock.write();
                    let handles = self.import_missing(keys)?;
                    (RwLockWriteGuard::downgrade(exclusive), handles)
                }
            };
            match work(handles) {
                Err(error) if error.is_invalid_handle() => {}
                Err(error) if error.is_ambiguous() => return Err(self.diagnose(error).into_caller_error()),
                // An invalid signature is an everyday result, which must not cost a health check.
                result => return result.map_err(TokenError::into_caller_error),
            }
        }
        let _exclusive = self.object_lock.write();
        self.with_keys_exclusively(keys, work)
    }

    /// The same for an operation that also creates objects. The caller holds the exclusive lock.
    pub fn with_keys_exclusively<T, const N: usize>(
        &self,
        keys: [&UsedKey; N],
        mut work: impl FnMut([Handle; N]) -> Result<T>,
    ) -> Result<T> {
        let handles = self.import_missing(keys)?;
        let result = match work(handles) {
            Err(error) if error.is_invalid_handle() && self.remove_lost(keys, handles) => {
                work(self.import_missing(keys)?)
            }
            result => result,
        };
        result.map_err(|error| self.diagnose(error).into_caller_error())
    }

    /// Removes a session object from the token. It is not an error if it does not exist.
    pub fn destroy_session_object(&self, name: SessionObjectId) -> Result<()> {
        let _exclusive = self.object_lock.write();
        let handle = self.state.index.lock().cached_objects.remove(CachedObjectName::Session(name));
        handle.map_or(Ok(()), |handle| self.destroy(handle).map(|_| ()))
    }

    /// Creates the session copy of a stored key. If that fails, operations use the token object.
    fn copy_at_first_use(&self, key: &UsedKey) {
        let (UsedKey::Replicated(object), Residency::Token) = (key, self.state.profile.residency) else {
            return;
        };
        let source_if_due = || {
            let index = self.state.index.lock();
            index.keys.get(object).filter(|copies| copies.is_copy_due)?.verified?;
            index.key_source.clone()
        };
        // openCryptoki keeps the lock during a generation, and all operations would wait for it behind this one.
        let is_running = |work| self.state.calls.limit_of_running(work).is_some();
        if source_if_due().is_none() || is_running(Work::Generate) || is_running(Work::GenerateLarge) {
            return;
        }
        let _exclusive = self.object_lock.write();
        let Some(source) = source_if_due() else { return };
        let _import = self.state.calls.begin_write();
        let copy = source.load(*object).and_then(|(generation, content)| {
            let material = KeyMaterial::new(self, generation, &content.record, content.wrapped.as_ref());
            material.ok()?.make_copy(self).ok()
        });
        if let Some(copies) = self.state.index.lock().keys.get_mut(object) {
            (copies.session_copy, copies.is_copy_due) = (copy, false);
        }
    }

    fn handles_in_token<const N: usize>(&self, keys: [&UsedKey; N]) -> Option<[Handle; N]> {
        let mut handles = [0; N];
        for (handle, key) in handles.iter_mut().zip(keys) {
            *handle = self.handle_in_token(key)?;
        }
        Some(handles)
    }

    pub fn handle_in_token(&self, key: &UsedKey) -> Option<Handle> {
        let name = match key {
            UsedKey::Replicated(object) => {
                let mut index = self.state.index.lock();
                let resident = index.keys.get(object).and_then(Copies::usable);
                return resident.or_else(|| index.cached_objects.get(CachedObjectName::Replicated(*object)));
            }
            UsedKey::Session { name, .. } => CachedObjectName::Session(*name),
            UsedKey::Public(record) => CachedObjectName::of_public(record),
        };
        self.state.index.lock().cached_objects.get(name)
    }

    fn import_missing<const N: usize>(&self, keys: [&UsedKey; N]) -> Result<[Handle; N]> {
        let mut handles = [0; N];
        for (handle, key) in handles.iter_mut().zip(keys) {
            *handle = match self.handle_in_token(key) {
                Some(handle) => handle,
                None => self.import_to_cache(key).map_err(|error| self.diagnose(error))?,
            };
        }
        Ok(handles)
    }

    /// Imports an object that is not in the cache.
    fn import_to_cache(&self, key: &UsedKey) -> Result<Handle> {
        let _import = self.state.calls.begin_write();
        let (name, handle) = match key {
            UsedKey::Replicated(object) => {
                (CachedObjectName::Replicated(*object), self.import_on_demand(*object)?)
            }
            UsedKey::Session { content: None, .. } => return Err(TokenError::UnknownSession),
            UsedKey::Session { name, content: Some((generation, content)) } => {
                if let Some(WrappedKey { algorithm: WrapAlgorithm::InToken, bytes }) = &content.wrapped {
                    content.record.algorithm.map_or(Ok(()), |algorithm| self.check_approved(algorithm))?;
                    let handle = self.find_foreign(&content.record, bytes)?;
                    self.state.index.lock().cached_objects.insert_foreign(*name, handle);
                    return Ok(handle);
                }
                (CachedObjectName::Session(*name), self.import_session_object(*generation, content)?)
            }
            UsedKey::Public(record) => (CachedObjectName::of_public(record), self.import_public_key(record)?),
        };
        self.state.index.lock().cached_objects.insert(name, handle);
        Ok(handle)
    }

    /// Destroys the least recently used key if the cache is full. A key stays listed until the token has
    /// destroyed it, so that its deletion still finds it.
    pub fn evict_if_full(&self) -> Result<()> {
        let capacity = match self.state.profile.residency {
            Residency::OnDemand { keys } => keys.max(limits::ON_DEMAND_KEYS_MIN).into(),
            Residency::Token | Residency::Session => limits::SESSION_OBJECTS_MAX,
        };
        let Some((name, handle)) = self.state.index.lock().cached_objects.next_eviction(capacity) else {
            return Ok(());
        };
        if let (false, CachedObjectName::Replicated(object)) = (self.destroy(handle)?, name) {
            return Err(TokenError::NotDestroyed(object));
        }
        self.state.index.lock().cached_objects.remove(name);
        Ok(())
    }

    /// Imports a key of the group from the store. Only a key that the reconciler has listed is imported. The caller
    /// holds the exclusive lock, so a key cannot return after its deletion.
    fn import_on_demand(&self, object: ObjectId) -> Result<Handle> {
        let source = {
            let index = self.state.index.lock();
            index.keys.get(&object).and_then(|copies| copies.verified).and(index.key_source.clone())
        };
        let (generation, content) =
            source.and_then(|source| source.load(object)).ok_or(TokenError::Missing(object))?;
        // Whatever prevents the import, the request is valid and another member can execute it.
        self.import_session_object(generation, &content).map_err(|error| match error {
            TokenError::NoLockedSmk(_) => error,
            _ => TokenError::NotImported(object, Box::new(error)),
        })
    }

    fn import_session_object(&self, generation: Generation, content: &EnvelopeContent) -> Result<Handle> {
        let EnvelopeContent { record, wrapped } = content;
        match record.class {
            ObjectClass::PublicKey => self.import_public_key(record),
            _ => {
                let material = KeyMaterial::new(self, generation, record, wrapped.as_ref())?;
                self.evict_if_full()?;
                material.make_copy(self)
            }
        }
    }

    fn import_public_key(&self, record: &AttributeRecord) -> Result<Handle> {
        let algorithm = public_key_of(record)?.algorithm();
        self.check_approved(algorithm)?;
        // Every member has the public key of a partial pair. This error lets another member use it.
        if algorithm.is_post_quantum() && !self.state.profile.generates(algorithm)
            || algorithm.is_optional_curve() && self.state.profile.supports(algorithm, true).is_err()
        {
            return Err(TokenError::UnsupportedReason { algorithm, why: UnsupportedReason::Kind });
        }
        self.evict_if_full()?;
        create_public_of(&self.owner_session, record)
    }

    /// Removes objects that the token has lost from the lists. False if it has lost none of them.
    fn remove_lost<const N: usize>(&self, keys: [&UsedKey; N], handles: [Handle; N]) -> bool {
        let mut found_lost = false;
        for (key, handle) in keys.into_iter().zip(handles) {
            if self.owner_session.exists(handle) != Ok(false) {
                continue;
            }
            found_lost = true;
            let mut index = self.state.index.lock();
            match key {
                // The object counts as missing, so it will be imported again.
                UsedKey::Replicated(object) => {
                    if index.cached_objects.remove(CachedObjectName::Replicated(*object)).is_none()
                        && let Some(copies) = index.keys.get_mut(object)
                    {
                        (copies.verified, copies.session_copy) = (None, None);
                    }
                }
                UsedKey::Session { name, .. } => {
                    index.cached_objects.remove(CachedObjectName::Session(*name));
                }
                UsedKey::Public(record) => {
                    index.cached_objects.remove(CachedObjectName::of_public(record));
                }
            }
        }
        found_lost
    }
}
