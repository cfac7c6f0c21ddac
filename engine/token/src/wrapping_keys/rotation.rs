//! The token's part of a rotation: it generates the next SMK, wraps keys with it, and destroys retired SMKs.
//!
//! A removed member keeps the old SMK, so the new one is wrapped only for RSA keys, never under its predecessor. A key
//! is extractable only as a temporary object under the exclusive lock, and the new wrapping is verified before it can
//! replace the old one. A locked key is rewrapped only for the one locked SMK that its own was opened for.

use super::locked_store::wrap_locked;
use super::smk::{Purpose, generate_extractable_smk, parse_rsa, smk_template};
use crate::backend::Handle;
use crate::device::session::Session;
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::objects::key_wrap;
use crate::objects::key_wrap::GeneratedKey;
use crate::objects::public_key::wrap_for;
use crate::token_state::TokenInner;
use crate::workers::watchdog::Work;
use crate::{Result, Token, TokenError, TransferMode};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, Generation, KeyAlgorithm, LockedSmkId, WrapAlgorithm, WrappedKey,
};
use keyraft_core::key_encoding::PublicKey;
use keyraft_core::limits;
use parking_lot::RwLockWriteGuard;

/// An SMK that no token has yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GeneratedSmk {
    /// The SMK wrapped by itself.
    pub self_blob: Vec<u8>,
    /// The SMK wrapped (RSA-OAEP) for each recipient, in order.
    pub wrapped: Vec<Vec<u8>>,
}

impl Token {
    /// Generates an SMK for RSA public keys. Nothing stays in the token, because the group may never install it.
    ///
    /// # Errors
    /// A recipient is not an RSA key, or the token refuses an operation.
    pub async fn generate_smk(&self, recipients: Vec<Vec<u8>>) -> Result<GeneratedSmk> {
        self.with_session(Work::Write, move |inner, session| inner.generate_smk(session, &recipients)).await
    }

    /// Wraps a key of generation `from` as `to` specifies, and verifies the result. The copies of the key that
    /// operations use are not touched. A locked key stays locked, and changes its SMK only while that is opened.
    ///
    /// # Errors
    /// The token does not support the key, lacks one of the SMKs, or fails.
    pub async fn rewrap(
        &self,
        from: Generation,
        to: TransferMode,
        record: &AttributeRecord,
        key: &WrappedKey,
    ) -> Result<WrappedKey> {
        let (record, key) = (record.clone(), key.clone());
        self.with_session(Work::Write, move |inner, session| {
            let exclusive = inner.object_lock.write();
            let result = inner.rewrap(session, from, &to, &record, &key);
            // Waiting operations come before the next key.
            RwLockWriteGuard::unlock_fair(exclusive);
            result
        })
        .await
    }

    /// The generations of the group's SMKs that are token objects, from memory.
    pub fn stored_smks(&self) -> Vec<Generation> {
        let index = self.workers.state.index.lock();
        let unused = index.found.keys().filter_map(|tag| match tag {
            Tag::Smk(group, generation) if Some(*group) == index.group => Some(*generation),
            _ => None,
        });
        unused.chain(index.smks.keys().copied()).collect()
    }

    /// Destroys the token object of an SMK. Its session copy stays for the session objects of applications, until
    /// the token is closed or [`limits::RETIRED_GENERATIONS_MAX`] newer ones are retired.
    ///
    /// # Errors
    /// The token fails, or still has the object.
    pub async fn retire_smk(&self, generation: Generation) -> Result<()> {
        self.with_session(Work::Write, move |inner, _| inner.retire_smk(generation)).await
    }

    /// Destroys the session copies of the retired SMKs before a generation. Session objects under them become unusable.
    ///
    /// # Errors
    /// The token fails, or still has one.
    pub async fn drop_retired_smks(&self, before: Generation) -> Result<()> {
        self.exclusively(move |inner| {
            let retired = inner.state.index.lock().retired_smks.clone();
            for (generation, copy) in retired.range(..before) {
                // What it has unwrapped may be a modifiable copy of a key that is locked now.
                let cached = inner.state.index.lock().cached_objects.session_objects();
                for (name, handle) in cached {
                    inner.destroy_own(handle, "a session object")?;
                    inner.state.index.lock().cached_objects.remove(name);
                }
                inner.destroy_own(*copy, "a retired SMK")?;
                inner.state.index.lock().retired_smks.remove(generation);
            }
            Ok(())
        })
        .await
    }

    /// True if it has this SMK, at least as the session copy of a retired one. From memory.
    pub fn can_use_smk(&self, generation: Generation) -> bool {
        let index = self.workers.state.index.lock();
        index.smks.contains_key(&generation) || index.retired_smks.contains_key(&generation)
    }
}

impl TokenInner {
    fn generate_smk(&self, session: &Session, recipients: &[Vec<u8>]) -> Result<GeneratedSmk> {
        let transport = self.member_key(Purpose::Transport)?;
        let _exclusive = self.object_lock.write();
        let mut temporary = TempObjects::new(session);
        let extractable = temporary.add(generate_extractable_smk(session)?);
        let own = wrap_for(session, extractable, &transport.public)?;
        let smk = temporary.add(session.unwrap_by_oaep(transport.handle, &own, &smk_template(None))?);
        let self_blob = session.wrap(&session.rfc5649(), smk, extractable)?;
        let wrapped = recipients.iter().map(|key| wrap_for(session, extractable, &parse_rsa(key)?));
        Ok(GeneratedSmk { self_blob, wrapped: wrapped.collect::<Result<_, _>>()? })
    }

    /// The caller holds the exclusive lock.
    pub fn rewrap(
        &self,
        session: &Session,
        from: Generation,
        to: &TransferMode,
        record: &AttributeRecord,
        wrapped: &WrappedKey,
    ) -> Result<WrappedKey> {
        if let WrapAlgorithm::Locked { smk: old, was_unlocked } = wrapped.algorithm {
            let smk = to.locked.ok_or(TokenError::NotOpened(old))?;
            let bytes = self.change_locked_smk(session, (old, smk), record, &wrapped.bytes)?;
            return Ok(WrappedKey { algorithm: WrapAlgorithm::Locked { smk, was_unlocked }, bytes });
        }
        // An EC key is wrapped anew where that is possible, which repairs a short scalar.
        let repairs = matches!(record.algorithm, Some(KeyAlgorithm::Ec(_)));
        if let Some(recipients) = to.cloning.as_ref().filter(|_| wrapped.algorithm == WrapAlgorithm::Cloned) {
            if repairs && let Ok(repaired) = self.wrap_anew(session, from, to, record, wrapped) {
                return Ok(repaired);
            }
            return self.change_recipients(session, from, &wrapped.bytes, recipients);
        }
        self.wrap_anew(session, from, to, record, wrapped)
    }

    fn change_locked_smk(
        &self,
        session: &Session,
        (old, new): (LockedSmkId, LockedSmkId),
        record: &AttributeRecord,
        blob: &[u8],
    ) -> Result<Vec<u8>> {
        if old == new {
            return Ok(blob.to_vec());
        }
        let opened = self.state.index.lock().locked.opened.get(&old).copied().flatten();
        let (opened, _) = opened.filter(|(_, to)| *to == new).ok_or(TokenError::NotOpened(old))?;
        let algorithm = record.algorithm.ok_or(TokenError::BadInput("a record without a key type"))?;
        self.check_exported(algorithm, false)?;
        let public = PublicKey::parse(record.bytes(A::PUBLIC_KEY_INFO)).filter(|_| algorithm.is_pair());
        let template = key_wrap::checkable(key_wrap::carrier(session, algorithm, 0), true, true)
            .with_point(public.as_ref());
        let mut temporary = TempObjects::new(session);
        let key = temporary.add(session.unwrap(&session.rfc5649(), opened, blob, &template)?);
        let mut key = GeneratedKey { key, public };
        if let Some(copy) = key_wrap::standard_copy(session, &key, self.state.profile.is_embedded())? {
            key.key = temporary.add(copy);
        }
        wrap_locked(session, self.locked_smk(new)?, algorithm, &record.attributes, &key)
    }

    fn wrap_anew(
        &self,
        session: &Session,
        from: Generation,
        to: &TransferMode,
        record: &AttributeRecord,
        wrapped: &WrappedKey,
    ) -> Result<WrappedKey> {
        let mut temporary = TempObjects::new(session);
        let (algorithm, key) = self.unwrap_extractable(session, &mut temporary, from, record, wrapped)?;
        self.wrap_session_key(session, to, algorithm, &record.attributes, &key)
    }

    /// A temporary copy of a key of the group that can be wrapped again. The caller holds the exclusive lock.
    pub fn unwrap_extractable(
        &self,
        session: &Session,
        temporary: &mut TempObjects<'_>,
        from: Generation,
        record: &AttributeRecord,
        wrapped: &WrappedKey,
    ) -> Result<(KeyAlgorithm, GeneratedKey)> {
        let algorithm = record.algorithm.ok_or(TokenError::BadInput("a record without a key type"))?;
        self.check_exported(algorithm, false)?;
        let extractable = key_wrap::checkable(key_wrap::carrier(session, algorithm, 0), true, true);
        let unwrapped = match wrapped.algorithm {
            WrapAlgorithm::Cloned => self.unwrap_clone(session, from, &wrapped.bytes, &extractable)?,
            WrapAlgorithm::Locked { smk, .. } => return Err(TokenError::NotOpened(smk)),
            _ => session.unwrap(&session.rfc5649(), self.smk(from)?, &wrapped.bytes, &extractable)?,
        };
        let key = GeneratedKey {
            key: temporary.add(unwrapped),
            public: PublicKey::parse(record.bytes(A::PUBLIC_KEY_INFO)).filter(|_| algorithm.is_pair()),
        };
        Ok((algorithm, key))
    }

    fn retire_smk(&self, generation: Generation) -> Result<()> {
        let tag = Tag::Smk(self.group()?, generation);
        let _exclusive = self.object_lock.write();
        let stored: Vec<Handle> = {
            let index = self.state.index.lock();
            let unused = index.found.get(&tag).into_iter().flatten().copied();
            unused.chain(index.smks.get(&generation).map(|smk| smk.token)).collect()
        };
        for handle in stored {
            if !self.destroy(handle)? {
                return Err(TokenError::SmkNotDestroyed(generation));
            }
        }
        let mut index = self.state.index.lock();
        index.found.remove(&tag);
        let session_copy = index.smks.remove(&generation).map(|smk| smk.session_copy);
        index.retired_smks.extend(session_copy.map(|copy| (generation, copy)));
        if index.retired_smks.len() > limits::RETIRED_GENERATIONS_MAX
            && let Some((_, oldest)) = index.retired_smks.pop_first()
        {
            drop(index);
            self.destroy(oldest)?;
        }
        Ok(())
    }
}
