//! The locked SMKs in this token: how they arrive, are opened for a rotation, and are retired. Only a ceremony replaces a
//! lost one, so none is destroyed merely because it has failed a check.
//!
//! A delivered key is tested as a session object before it is stored, so a forged answer displaces nothing. An opened
//! SMK unwraps keys as extractable, which suspends the lock. It exists only as a session object, so it ends with the
//! process at the latest.

use super::delivery::Delivery;
use super::locked_smk::{locked_smk_template, unwrap_check};
use super::smk::{generate_extractable_smk, parse_rsa, smk_template};
use crate::backend::Handle;
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::device::template::Template;
use crate::error::retry;
use crate::objects::key_wrap;
use crate::objects::public_key::wrap_for;
use crate::token_state::TokenInner;
use crate::{Result, Token, TokenError, TokenErrorCause};
use cryptoki_sys::CKR_VENDOR_DEFINED;
use keyraft_core::domain::{AttributeType as A, LockedSmk, LockedSmkId};
use keyraft_core::limits;

const NAME: &str = "a locked SMK";
/// Begins the CKA_ID of an opened SMK.
const OPENED_PREFIX: &str = "keyraft-opened-";
/// An AES-256 key, wrapped by RFC 5649.
const CHECK_BYTES: usize = 40;

impl Token {
    /// Generates a locked SMK in this token. Its only other copy is wrapped for `recovery`, an RSA SubjectPublicKeyInfo.
    ///
    /// # Errors
    /// `recovery` is not an RSA key, or the token refuses an operation.
    pub async fn create_locked_smk(&self, recovery: &[u8]) -> Result<LockedSmk> {
        let recovery = parse_rsa(recovery)?;
        self.exclusively(move |inner| {
            let session = &inner.owner_session;
            let mut temporary = TempObjects::new(session);
            let value = temporary.add(generate_extractable_smk(session)?);
            let wrapping = temporary.add(key_wrap::copy(session, value, &smk_template(None))?);
            let discarded = temporary.add(generate_extractable_smk(session)?);
            let check = session.wrap(&session.rfc5649(), wrapping, discarded)?;
            let smk = LockedSmk::new(check, wrap_for(session, value, &recovery)?);
            inner.store_locked_smk(&smk, |template| key_wrap::copy(session, value, template))?;
            Ok(smk)
        })
        .await
    }

    /// Imports a locked SMK that is wrapped for a delivery. Repeating this is harmless.
    ///
    /// # Errors
    /// It is another SMK, it is wrapped for another key, or the token fails.
    pub async fn import_locked_smk(
        &self,
        delivery: &Delivery,
        smk: &LockedSmk,
        wrapped: &[u8],
    ) -> Result<()> {
        let (delivered, smk) = (delivery.receive(self, wrapped)?, smk.clone());
        self.exclusively(move |inner| {
            inner.store_locked_smk(&smk, |template| delivered.unwrap(inner, template))
        })
        .await
    }

    /// Lets [`Token::rewrap`] move keys from `old` to the locked SMK `to`. Until [`Token::close_locked_smks`], the token's
    /// PIN gives all keys under `old`.
    ///
    /// # Errors
    /// Like [`Token::import_locked_smk`].
    pub async fn open_locked_smk(
        &self,
        delivery: &Delivery,
        old: &LockedSmk,
        wrapped: &[u8],
        to: LockedSmkId,
    ) -> Result<()> {
        let (delivered, old) = (delivery.receive(self, wrapped)?, old.clone());
        self.exclusively(move |inner| {
            let unwrap = |template: Template| inner.keep_if_same(delivered.unwrap(inner, &template)?, &old);
            // Applications may have session objects under it when its token object is retired.
            if inner.locked_copy(old.id()).is_none() {
                inner.add_locked_copy(old.id(), unwrap(locked_smk_template(&inner.owner_session, None))?)?;
            }
            inner.close_locked_smk(old.id())?;
            let id = format!("{OPENED_PREFIX}{}", old.id());
            let opened = unwrap(smk_template(None).flag(A::WRAP, false).bytes(A::ID, id.as_bytes()));
            inner.state.index.lock().locked.opened.insert(old.id(), opened.as_ref().ok().map(|k| (*k, to)));
            opened.map(drop)
        })
        .await
    }

    /// Destroys the opened copies of all locked SMKs.
    ///
    /// # Errors
    /// The token fails. What it has not destroyed is still listed as opened.
    pub async fn close_locked_smks(&self) -> Result<()> {
        self.exclusively(|inner| {
            let opened = inner.state.index.lock().locked.opened.clone();
            opened.into_keys().try_for_each(|id| inner.close_locked_smk(id))
        })
        .await
    }

    /// The locked SMKs that are opened, or may be after a failure. From memory.
    pub fn opened_locked_smks(&self) -> Vec<LockedSmkId> {
        self.workers.state.index.lock().locked.opened.keys().copied().collect()
    }

    /// The group's locked SMKs that are token objects and have not failed [`Token::verify_locked_smk`], from memory.
    pub fn locked_smks(&self) -> Vec<LockedSmkId> {
        let index = self.workers.state.index.lock();
        let Some(group) = index.group else { return Vec::new() };
        let [first, last] = [0, u8::MAX].map(|byte| Tag::LockedSmk(group, LockedSmkId([byte; 16])));
        let ids = index.found.range(first..=last).filter_map(|(tag, _)| match tag {
            Tag::LockedSmk(_, id) if !index.locked.damaged.contains(id) => Some(*id),
            _ => None,
        });
        ids.collect()
    }

    /// True if it has this locked SMK, at least as the session copy of a retired one. From memory.
    pub fn can_use_locked_smk(&self, id: LockedSmkId) -> bool {
        self.locked_smks().contains(&id)
            || self.workers.state.index.lock().locked.copies.iter().any(|(other, _)| *other == id)
    }

    /// True if the token has this locked SMK, and it works. A crash can leave one that has its tag but no value.
    ///
    /// # Errors
    /// The token fails.
    pub async fn verify_locked_smk(&self, smk: &LockedSmk) -> Result<bool> {
        let smk = smk.clone();
        self.exclusively(move |inner| inner.verify_locked_smk(&smk)).await
    }

    /// Destroys a locked SMK. If it was opened, a restricted session copy stays for the session objects of applications.
    ///
    /// # Errors
    /// The token fails, or still has the object.
    pub async fn retire_locked_smk(&self, id: LockedSmkId) -> Result<()> {
        self.exclusively(move |inner| inner.close_locked_smk(id).and_then(|()| inner.destroy_locked_smk(id)))
            .await
    }
}

/// Callers hold the exclusive lock.
impl TokenInner {
    pub fn locked_smk(&self, id: LockedSmkId) -> Result<Handle> {
        if let Some(copy) = self.locked_copy(id) {
            return Ok(copy);
        }
        let stored = self.stored_locked_smks(id)?.first().copied();
        let is_damaged = self.state.index.lock().locked.damaged.contains(&id);
        let stored = stored.filter(|_| !is_damaged).ok_or(TokenError::NoLockedSmk(id))?;
        if !self.copies_locked_smks() {
            return Ok(stored);
        }
        let copy = self.owner_session.copy(stored, &Template::default().flag(A::TOKEN, false))?;
        self.add_locked_copy(id, copy).map(|()| copy)
    }

    /// The embedded token takes a millisecond for each use of a token object. Forbidding copies would protect nothing there.
    fn copies_locked_smks(&self) -> bool {
        self.state.profile.is_embedded()
    }

    /// Stores the SMK that `unwrap` creates from a template, unless the token has it.
    pub fn store_locked_smk(
        &self,
        smk: &LockedSmk,
        unwrap: impl Fn(&Template) -> Result<Handle>,
    ) -> Result<()> {
        let (session, tag) = (&self.owner_session, Tag::LockedSmk(self.group()?, smk.id()));
        if self.verify_locked_smk(smk)? {
            return Ok(());
        }
        // A wrong key is never stored, and never displaces anything.
        let template = locked_smk_template(session, None);
        self.destroy_own(self.keep_if_same(unwrap(&template)?, smk)?, NAME)?;
        self.destroy_locked_smk(smk.id())?;
        let template = template.flag(A::TOKEN, true).flag(A::COPYABLE, self.copies_locked_smks()).tagged(tag);
        let stored = unwrap(&template).and_then(|stored| self.keep_if_same(stored, smk));
        let stored =
            stored.or_else(|error| self.destroy_unreported(&tag.text(), true, NAME).and(Err(error)))?;
        self.state.index.lock().found.insert(tag, vec![stored]);
        Ok(())
    }

    fn verify_locked_smk(&self, smk: &LockedSmk) -> Result<bool> {
        let (id, mut stored) = (smk.id(), self.stored_locked_smks(smk.id())?);
        let tag = Tag::LockedSmk(self.group()?, id);
        for at in 0..stored.len() {
            if self.is_locked_smk(stored[at], smk)? {
                stored.swap(0, at);
                let mut index = self.state.index.lock();
                index.found.insert(tag, stored);
                index.locked.damaged.remove(&id);
                return Ok(true);
            }
        }
        self.state.index.lock().locked.damaged.extend(stored.first().map(|_| id));
        Ok(false)
    }

    fn is_locked_smk(&self, handle: Handle, smk: &LockedSmk) -> Result<bool> {
        if smk.check.len() != CHECK_BYTES {
            return Err(TokenError::BadInput("a locked SMK whose check value has a wrong length"));
        }
        match retry(|| unwrap_check(&self.owner_session, handle, &smk.check))
            .map_err(|error| self.diagnose(error))
        {
            // A vendor's code does not say that this is another key.
            Err(TokenError::Call {
                call: "C_UnwrapKey",
                code: ..CKR_VENDOR_DEFINED,
                cause: TokenErrorCause::Refused,
            }) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Destroys a new object unless it is this SMK.
    fn keep_if_same(&self, handle: Handle, smk: &LockedSmk) -> Result<Handle> {
        match self.is_locked_smk(handle, smk) {
            Ok(true) => Ok(handle),
            other => {
                self.discard(handle)?;
                other.and(Err(TokenError::Differs("the delivered key is not this locked SMK")))
            }
        }
    }

    fn stored_locked_smks(&self, id: LockedSmkId) -> Result<Vec<Handle>> {
        let tag = Tag::LockedSmk(self.group()?, id);
        Ok(self.state.index.lock().found.get(&tag).cloned().unwrap_or_default())
    }

    fn destroy_locked_smk(&self, id: LockedSmkId) -> Result<()> {
        self.stored_locked_smks(id)?.into_iter().try_for_each(|stored| self.destroy_own(stored, NAME))?;
        let tag = Tag::LockedSmk(self.group()?, id);
        let mut index = self.state.index.lock();
        index.found.remove(&tag);
        index.locked.damaged.remove(&id);
        Ok(())
    }

    fn close_locked_smk(&self, id: LockedSmkId) -> Result<()> {
        let Some(opened) = self.state.index.lock().locked.opened.get(&id).copied() else { return Ok(()) };
        match opened {
            Some((key, _)) => self.destroy_own(key, NAME)?,
            None => self.destroy_unreported(&format!("{OPENED_PREFIX}{id}"), false, NAME)?,
        }
        self.state.index.lock().locked.opened.remove(&id);
        Ok(())
    }

    fn locked_copy(&self, id: LockedSmkId) -> Option<Handle> {
        self.state.index.lock().locked.copies.iter().find(|(other, _)| *other == id).map(|(_, copy)| *copy)
    }

    fn add_locked_copy(&self, id: LockedSmkId, copy: Handle) -> Result<()> {
        let oldest = {
            let copies = &mut self.state.index.lock().locked.copies;
            copies.push((id, copy));
            // One more than the retired ones, because the embedded token also copies the current SMK.
            (copies.len() > limits::RETIRED_GENERATIONS_MAX + 1).then(|| copies.remove(0))
        };
        oldest.map_or(Ok(()), |(_, oldest)| self.discard(oldest))
    }
}
