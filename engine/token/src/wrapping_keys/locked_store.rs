//! The locked SMKs in this token: how they arrive, are opened for a rotation, and are retired. Only a ceremony replaces a
//! lost one, so none is destroyed merely because it has failed a check.
//!
//! A delivered key is tested as a session object before it is stored, so a forged answer displaces nothing. An opened
//! SMK unwraps keys as extractable, which suspends the lock. It exists only as a session object, so it ends with the
//! process at the latest.

use std::collections::BTreeSet;

use cryptoki_sys::{CKM_AES_KEY_WRAP_KWP, CKR_VENDOR_DEFINED};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, LockedSmk, LockedSmkId,
};
use keyraft_core::limits;

use super::delivery::Delivery;
use super::smk::{SMK, generate_extractable_smk, parse_rsa, smk_template};
use crate::backend::Handle;
use crate::device::session::Session;
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::error::retry;
use crate::objects::key_check;
use crate::objects::key_wrap::{self, GeneratedKey, checkable, is_needed};
use crate::objects::public_key::wrap_for;
use crate::token_state::TokenInner;
use crate::{Result, Token, TokenError, TokenErrorCause};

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

// The attributes of a locked SMK, and of the keys under it. A token gets every restriction that it can work with. Whether
// those are enough is tested elsewhere. Callers hold the exclusive lock.
//
// The SMK's unwrap template demands keys that are sensitive and cannot be extracted, derived from, copied or changed.
// It has no blob of itself, so the token cannot make an extractable copy as it does of an ordinary SMK. Only a lasting
// refusal selects a weaker template, or an outage at the right moment would unlock it.

/// What a locked SMK demands of every key that it unwraps.
const DEMANDS: [(A, bool); 5] = [
    (A::SENSITIVE, true),
    (A::EXTRACTABLE, false),
    (A::DERIVE, false),
    (A::COPYABLE, false),
    (A::MODIFIABLE, false),
];

/// The template of a locked SMK: a token object if it has a tag. It is the strictest one that the token does not refuse for
/// a test key. An error that may be an outage never weakens it.
pub(crate) fn locked_smk_template(session: &Session, tag: Option<Tag>) -> Template {
    let mut candidates = candidates(session).into_iter();
    let is_refused =
        |smk: &Template| retry(|| try_template(session, smk)).is_err_and(|error| error.is_lasting_refusal());
    let template = candidates.find(|smk| !is_refused(smk)).unwrap_or_else(|| smk_template(None));
    tag.into_iter().fold(template, |template, tag| template.flag(A::TOKEN, true).tagged(tag))
}

/// Adds what a locked SMK demands to the template of a key.
pub(crate) fn lock(session: &Session, template: Template) -> Template {
    // The first three are in every template. The dialect knows for which keys it has to omit them.
    let flags = DEMANDS[..3].iter().copied().chain(demands(session));
    template.extend(flags.map(|(attribute, value)| (attribute, V::Bool(value))))
}

/// Unwraps a key with a locked SMK. Its demands replace what `template` says.
pub(crate) fn unwrap_locked(
    session: &Session,
    smk: Handle,
    blob: &[u8],
    template: &Template,
) -> Result<Handle> {
    let unwrap = |template: &Template| session.unwrap(&session.rfc5649(), smk, blob, template);
    match unwrap(&lock(session, template.clone())) {
        // The SMK may be older than the dialect, and demand what that omits now.
        Err(error) if error.is_about_template() && demands(session) != DEMANDS => {
            let mut all =
                template.clone().extend(DEMANDS.map(|(attribute, value)| (attribute, V::Bool(value))));
            all.required = DEMANDS.map(|(attribute, _)| attribute).into();
            unwrap(&all).map_err(|_| error)
        }
        result => result,
    }
}

/// Wraps an extractable session key with a locked SMK, unwraps it again as the members will, and checks the result.
pub(crate) fn wrap_locked(
    session: &Session,
    smk: Handle,
    algorithm: KeyAlgorithm,
    requested: &Attributes,
    original: &GeneratedKey,
) -> Result<Vec<u8>> {
    let wrap = || session.wrap(&session.rfc5649(), smk, original.key);
    let blob = wrap()?;
    let template = template::key(algorithm, false, true, false)
        .usages(algorithm.resident_class(), |usage| is_needed(algorithm, requested, usage));
    let mut temporary = TempObjects::new(session);
    let copy = temporary.add(unwrap_locked(session, smk, &blob, &template)?);
    let fingerprint = |key| key_check::fingerprint(session, key, algorithm);
    let is_same = match &original.public {
        Some(public) => key_check::check_private(session, copy, public).map(|()| true)?,
        None if key_check::has_fingerprint(algorithm) => fingerprint(copy)? == fingerprint(original.key)?,
        // The copy can neither be used nor wrapped. Unwrapping has shown that the blob is intact.
        None => wrap()? == blob,
    };
    is_same.then_some(blob).ok_or(TokenError::Differs("its value is different after wrapping and unwrapping"))
}

/// Fails unless this SMK has wrapped `check`.
pub(crate) fn unwrap_check(session: &Session, smk: Handle, check: &[u8]) -> Result<()> {
    TempObjects::new(session).add(unwrap_locked(session, smk, check, &checkable(SMK, true, false))?);
    Ok(())
}

fn demands(session: &Session) -> Vec<(A, bool)> {
    let dialect = session.device.dialect.read();
    DEMANDS.into_iter().filter(|(attribute, _)| !dialect.unwraps_without(*attribute)).collect()
}

/// The templates that lock an SMK, strictest first.
fn candidates(session: &Session) -> Vec<Template> {
    if session.device.dialect.read().unwraps_without(A::UNWRAP_TEMPLATE) {
        return Vec::new();
    }
    let demanding = smk_template(None).nested(A::UNWRAP_TEMPLATE, &demands(session));
    let only = |mechanisms: BTreeSet<u64>| {
        let list: Vec<u8> = mechanisms.into_iter().flat_map(u64::to_ne_bytes).collect();
        demanding.clone().bytes(A::ALLOWED_MECHANISMS, &list)
    };
    // After an update of the token, the dialect may choose the standard number of RFC 5649.
    let own = session.rfc5649().number;
    vec![only([own, CKM_AES_KEY_WRAP_KWP].into()), only([own].into()), demanding]
}

fn try_template(session: &Session, template: &Template) -> Result<()> {
    let mut temporary = TempObjects::new(session);
    let value = temporary.add(generate_extractable_smk(session)?);
    let smk = temporary.add(key_wrap::copy(session, value, template)?);
    let key = temporary.add(generate_extractable_smk(session)?);
    unwrap_check(session, smk, &session.wrap(&session.rfc5649(), smk, key)?)
}
