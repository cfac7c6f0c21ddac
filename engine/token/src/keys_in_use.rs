//! Finds the keys of an operation in the token, and imports those that are missing.

use super::backend::Handle;
use super::keys::KeyMaterial;
use super::session_object_cache::{CachedObjectName, PUBLIC_USAGES, UsedKey};
use super::token_state::{Copies, TokenInner};
use super::{TokenError, key_wrap};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, EnvelopeContent, Generation, ObjectClass, SessionObjectId,
    WrapAlgorithm, WrappedKey,
};
use keyraft_core::key_encoding::PublicKey;
use std::sync::atomic::Ordering;

impl TokenInner {
    /// Runs an operation with keys under the shared lock. Keys that are not in the token are imported first.
    pub fn with_keys<T, const N: usize>(
        &self,
        keys: [&UsedKey; N],
        mut work: impl FnMut([Handle; N]) -> Result<T, TokenError>,
    ) -> Result<T, TokenError> {
        self.uses.fetch_add(1, Ordering::Relaxed);
        {
            let _shared = self.object_lock.read();
            if let Some(handles) = self.handles_in_token(keys) {
                match work(handles) {
                    Err(error) if error.is_invalid_handle() => {}
                    result => return result.map_err(|error| self.diagnose(error).into_caller_error()),
                }
            }
        }
        let _exclusive = self.object_lock.write();
        self.with_keys_exclusively(keys, work)
    }

    /// The same for an operation that also creates objects. The caller holds the exclusive lock.
    pub fn with_keys_exclusively<T, const N: usize>(
        &self,
        keys: [&UsedKey; N],
        mut work: impl FnMut([Handle; N]) -> Result<T, TokenError>,
    ) -> Result<T, TokenError> {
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
    pub fn destroy_session_object(&self, name: SessionObjectId) -> Result<(), TokenError> {
        let _exclusive = self.object_lock.write();
        let handle = self.state.index.lock().cached_objects.remove(CachedObjectName::Session(name));
        handle.map_or(Ok(()), |handle| self.destroy(handle).map(|_| ()))
    }

    fn handles_in_token<const N: usize>(&self, keys: [&UsedKey; N]) -> Option<[Handle; N]> {
        let mut handles = [0; N];
        for (handle, key) in handles.iter_mut().zip(keys) {
            *handle = self.handle_in_token(key)?;
        }
        Some(handles)
    }

    fn handle_in_token(&self, key: &UsedKey) -> Option<Handle> {
        let name = match key {
            UsedKey::Replicated(object) => {
                return self.state.index.lock().keys.get(object).and_then(Copies::usable);
            }
            UsedKey::Session { name, .. } => CachedObjectName::Session(*name),
            UsedKey::Public(record) => CachedObjectName::of_public(record),
        };
        self.state.index.lock().cached_objects.get(name)
    }

    fn import_missing<const N: usize>(&self, keys: [&UsedKey; N]) -> Result<[Handle; N], TokenError> {
        let mut handles = [0; N];
        for (handle, key) in handles.iter_mut().zip(keys) {
            *handle = match self.handle_in_token(key) {
                Some(handle) => handle,
                None => self.import_to_cache(key)?,
            };
        }
        Ok(handles)
    }

    /// Imports an object that is not in the cache.
    fn import_to_cache(&self, key: &UsedKey) -> Result<Handle, TokenError> {
        let (name, handle) = match key {
            UsedKey::Replicated(object) => return Err(TokenError::Missing(*object)),
            UsedKey::Session { content: None, .. } => return Err(TokenError::UnknownSession),
            UsedKey::Session { name, content: Some((generation, content)) } => {
                if let Some(WrappedKey { algorithm: WrapAlgorithm::InToken, bytes }) = &content.wrapped {
                    let handle = self.find_foreign(&content.record, bytes)?;
                    self.state.index.lock().cached_objects.insert_foreign(*name, handle);
                    return Ok(handle);
                }
                (CachedObjectName::Session(*name), self.import_session_object(*generation, content)?)
            }
            UsedKey::Public(record) => (CachedObjectName::of_public(record), self.import_public_key(record)?),
        };
        let evicted = self.state.index.lock().cached_objects.insert(name, handle);
        if let Some(evicted) = evicted {
            self.destroy(evicted)?;
        }
        Ok(handle)
    }

    fn import_session_object(
        &self,
        generation: Generation,
        content: &EnvelopeContent,
    ) -> Result<Handle, TokenError> {
        let EnvelopeContent { record, wrapped } = content;
        match record.class {
            ObjectClass::PublicKey => self.import_public_key(record),
            _ => KeyMaterial::new(self, generation, record, wrapped.as_ref())?.make(self, false, None),
        }
    }

    fn import_public_key(&self, record: &AttributeRecord) -> Result<Handle, TokenError> {
        let public = PublicKey::parse(record.bytes(A::PUBLIC_KEY_INFO))
            .ok_or(TokenError::BadInput("the record contains no supported public key"))?;
        let usages: Vec<A> = PUBLIC_USAGES.into_iter().filter(|usage| record.flag(*usage)).collect();
        key_wrap::create_public(&self.owner_session, &public, &usages)
    }

    /// Removes objects that the token has lost from the lists. False if it has lost none of them.
    fn remove_lost<const N: usize>(&self, keys: [&UsedKey; N], handles: [Handle; N]) -> bool {
        let mut found_lost = false;
        for (key, handle) in keys.into_iter().zip(handles) {
            if self.owner_session.read(handle, A::CLASS).is_ok() {
                continue;
            }
            found_lost = true;
            let mut index = self.state.index.lock();
            match key {
                // The object counts as missing, so it will be imported again.
                UsedKey::Replicated(object) => {
                    if let Some(copies) = index.keys.get_mut(object) {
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
