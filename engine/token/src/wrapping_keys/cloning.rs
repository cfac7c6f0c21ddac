//! Wraps and unwraps keys without an SMK: see [`ClonedKey`]. Object keys and agreed keys are sensitive session
//! objects that last for one call. Callers of [`TokenInner`] hold the exclusive lock.
//!
//! Each object has a wrapping key of its own, which is wrapped for every recipient under a key from ECDH with a new
//! ephemeral pair. So no token holds a key that another token has too. The recipients are taken as given: the caller
//! has verified the MAC of their list, or write access to a store would add one.
//!
//! A rotation rewraps only the object keys, so a token can do that even for a key whose type it does not support.

use super::cloning_key::{WRAPPING_KEY, agree};
use super::known_key::generate_object_key;
use super::smk::{parse_rsa, smk_template};
use crate::backend::Handle;
use crate::device::session::Session;
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::objects::key_wrap::{self, GeneratedKey};
use crate::objects::public_key::wrap_for;
use crate::token_state::{Index, TokenInner};
use crate::workers::watchdog::Work;
use crate::{Result, Token, TokenError};
use keyraft_core::domain::{
    AttributeType as A, Attributes, CloneRecipients, ClonedKey, CloningKey, Generation, KeyAlgorithm,
    ObjectClass, WrappedKey,
};
use std::collections::BTreeMap;

const MALFORMED: TokenError = TokenError::BadInput("a cloned key that is malformed");

impl Token {
    /// The public key for which keys are cloned to this token. Creates the pair if the token does not have it.
    ///
    /// # Errors
    /// The token cannot generate a P-256 pair, or cannot derive AES keys by ECDH.
    pub async fn get_or_create_cloning_key(&self) -> Result<CloningKey> {
        self.with_session(Work::Write, |inner, _| inner.get_or_create_cloning_key()).await
    }

    /// True if the token can unwrap the keys of a generation that are cloned for these recipients. From memory.
    pub fn can_unwrap_clones(&self, generation: Generation, recipients: &[CloningKey]) -> bool {
        let index = self.workers.state.index.lock();
        index.cloning_key.is_some_and(|(_, own)| recipients.contains(&own))
            || recovery_key(&index, generation).is_some()
    }
}

impl TokenInner {
    /// Wraps an extractable session key under a new object key, and that for each recipient.
    pub fn clone_key(
        &self,
        session: &Session,
        recipients: &CloneRecipients,
        algorithm: KeyAlgorithm,
        requested: &Attributes,
        key: &GeneratedKey,
    ) -> Result<WrappedKey> {
        let mut temporary = TempObjects::new(session);
        let object_key = temporary.add(generate_object_key(session)?);
        let wrapped =
            key_wrap::wrap_and_verify(session, (&session.rfc5649(), object_key), algorithm, requested, key)?;
        self.wrap_object_key(session, object_key, wrapped, recipients)
    }

    /// The same cloned key for other recipients. The key itself is not unwrapped, so a token can pass on keys
    /// that it does not support.
    pub fn change_recipients(
        &self,
        session: &Session,
        generation: Generation,
        bytes: &[u8],
        recipients: &CloneRecipients,
    ) -> Result<WrappedKey> {
        let cloned = ClonedKey::decode(bytes).map_err(|_| MALFORMED)?;
        let extractable =
            template::key(WRAPPING_KEY, false, true, true).usages(ObjectClass::SecretKey, |_| false);
        let mut temporary = TempObjects::new(session);
        let object_key = temporary.add(self.unwrap_object_key(session, generation, &cloned, &extractable)?);
        self.wrap_object_key(session, object_key, cloned.wrapped, recipients)
    }

    pub fn unwrap_clone(
        &self,
        session: &Session,
        generation: Generation,
        bytes: &[u8],
        template: &Template,
    ) -> Result<Handle> {
        let cloned = ClonedKey::decode(bytes).map_err(|_| MALFORMED)?;
        let mut temporary = TempObjects::new(session);
        // An object key needs the same protection as an SMK.
        let object_key =
            temporary.add(self.unwrap_object_key(session, generation, &cloned, &smk_template(None))?);
        session.unwrap(&session.rfc5649(), object_key, &cloned.wrapped, template)
    }

    fn wrap_object_key(
        &self,
        session: &Session,
        object_key: Handle,
        wrapped: Vec<u8>,
        recipients: &CloneRecipients,
    ) -> Result<WrappedKey> {
        let mut temporary = TempObjects::new(session);
        let (private, ephemeral) = self.generate_ephemeral(session, &mut temporary)?;
        let mut object_keys = BTreeMap::new();
        for recipient in &recipients.tokens {
            let mut temporary = TempObjects::new(session);
            let agreed = temporary.add(agree(session, private, recipient, A::WRAP)?);
            object_keys.insert(*recipient, session.wrap(&session.rfc5649(), agreed, object_key)?);
        }
        let recovery =
            recipients.recovery.iter().map(|spki| wrap_for(session, object_key, &parse_rsa(spki)?));
        let cloned =
            ClonedKey { wrapped, ephemeral, object_keys, recovery: recovery.collect::<Result<_>>()? };
        // No member imports a rewrapped key before the old envelope is deleted, so the sender tests its own copy.
        if let Some((agreed, own)) = self.agree_as_recipient(session, &cloned, A::WRAP)? {
            temporary.add(agreed);
            if session.wrap(&session.rfc5649(), agreed, object_key)? != own {
                return Err(TokenError::Differs("the two sides of its key agreement get different keys"));
            }
        }
        cloned.encode().map_err(|_| MALFORMED)
    }

    fn unwrap_object_key(
        &self,
        session: &Session,
        generation: Generation,
        cloned: &ClonedKey,
        template: &Template,
    ) -> Result<Handle> {
        if let Some((agreed, own)) = self.agree_as_recipient(session, cloned, A::UNWRAP)? {
            let mut temporary = TempObjects::new(session);
            return session.unwrap(&session.rfc5649(), temporary.add(agreed), own, template);
        }
        let recovery = recovery_key(&self.state.index.lock(), generation).ok_or(TokenError::NotARecipient)?;
        unwrap_recovery_copy(cloned, |wrapped| session.unwrap_by_oaep(recovery, wrapped, template))
    }

    /// The key that this token agrees on with the sender, and the object key under it. None if it is no recipient.
    fn agree_as_recipient<'a>(
        &self,
        session: &Session,
        cloned: &'a ClonedKey,
        usage: A,
    ) -> Result<Option<(Handle, &'a [u8])>> {
        let Some((private, public)) = self.state.index.lock().cloning_key else { return Ok(None) };
        let Some(own) = cloned.object_keys.get(&public) else { return Ok(None) };
        Ok(Some((agree(session, private, &cloned.ephemeral, usage)?, own)))
    }
}

/// The object key from the first copy that `unwrap` opens. The copies do not name their recovery keys.
pub(super) fn unwrap_recovery_copy(
    cloned: &ClonedKey,
    unwrap: impl Fn(&[u8]) -> Result<Handle>,
) -> Result<Handle> {
    let (first, others) = cloned.recovery.split_first().ok_or(TokenError::NotARecipient)?;
    unwrap(first).or_else(|error| others.first().map_or(Err(error), |second| unwrap(second)))
}

/// The recovery key, if a restore has stored it in the place of a generation's SMK.
fn recovery_key(index: &Index, generation: Generation) -> Option<Handle> {
    index.found.get(&Tag::Smk(index.group?, generation))?.first().copied()
}
