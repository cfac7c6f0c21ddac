//! Compares the copies of a key with its envelope by using them, and replaces wrong ones. The envelope's key is imported
//! as a temporary session object, the reference, which has the same usages and so shows what a copy has to answer.
//!
//! Without this, a key that somebody has replaced in one token would sign for the group unnoticed. A copy is destroyed
//! only after the reference was imported, so a repair never removes the last usable one.

use super::keys::KeyMaterial;
use super::public_key::read_public;
use super::session_object_cache::CachedObjectName;
use super::{key_check, key_wrap};
use crate::backend::{Handle, Operation};
use crate::device::dialect::Adaptation;
use crate::device::session::Session;
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::device::template::Template;
use crate::error::retry;
use crate::token_state::TokenInner;
use crate::workers::watchdog::Work;
use crate::wrapping_keys::cloning_key::ecdh;
use crate::wrapping_keys::known_key::generate_object_key;
use crate::wrapping_keys::recovery_key::encrypt;
use crate::{Result, Token, TokenError, TokenErrorCause, key_math};
use cryptoki_sys::{CKM_AES_CMAC, CKM_AES_ECB};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, ContentKey, EnvelopeContent, KeyAlgorithm, Mechanism, ObjectId,
    Residency,
};
use keyraft_core::key_encoding::{PublicKey, octet_string};
use parking_lot::RwLockWriteGuard;
use std::cell::Cell;

/// How the copies of a key relate to its envelope. The worse result has the higher order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyVerdict {
    /// The token has no copy of this version, and none is expected: it is imported on demand, or not yet.
    NoCopy,
    /// They answer like the envelope's key.
    Same,
    /// They exist and are protected, but the key permits no operation that would identify it.
    Incomparable,
    /// One has disappeared from the token.
    Missing,
    /// One is another key, or is damaged, in this way.
    Different(&'static str),
}

impl Token {
    /// Compares every copy of a key with the content of its envelope. Changes no copy.
    ///
    /// # Errors
    /// The token fails, or cannot import the envelope's key.
    pub async fn compare_copies(&self, name: ContentKey, content: &EnvelopeContent) -> Result<CopyVerdict> {
        self.with_verdicts(name, content, |_, _, verdicts| {
            Ok(verdicts.iter().map(|(_, verdict)| *verdict).max().unwrap_or(CopyVerdict::NoCopy))
        })
        .await
    }

    /// Compares again, destroys the wrong copies, and imports the key. Nothing is destroyed unless the token has just
    /// imported the envelope's key, and nothing is imported if the key was deleted or changed meanwhile.
    ///
    /// # Errors
    /// Like [`Token::compare_copies`] and [`Token::import`]. A wrong copy is not used any more in any case.
    pub async fn replace_copies(&self, name: ContentKey, content: &EnvelopeContent) -> Result<()> {
        self.with_verdicts(name, content, move |inner, content, verdicts| {
            inner.replace_copies(name, content, verdicts)
        })
        .await
    }

    /// True while a slow call runs. openCryptoki keeps the shared lock during a generation, and all operations would
    /// wait behind a comparison until it ends.
    pub fn is_generating(&self) -> bool {
        let calls = &self.workers.state.calls;
        [Work::Generate, Work::GenerateLarge].into_iter().any(|work| calls.limit_of_running(work).is_some())
    }

    async fn with_verdicts<T: Send + 'static>(
        &self,
        name: ContentKey,
        content: &EnvelopeContent,
        then: impl FnOnce(&TokenInner, &EnvelopeContent, &[(Handle, CopyVerdict)]) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let content = content.clone();
        self.run_task(Work::Write, move |inner, worker| {
            let has_failed = Cell::new(false);
            let result = worker.with(inner, |session| {
                let exclusive = inner.object_lock.write();
                let verdicts = Comparison { inner, session, has_failed: &has_failed }.run(name, &content);
                let result = verdicts.and_then(|verdicts| then(inner, &content, &verdicts));
                let result = result.map_err(|error| inner.diagnose(error));
                RwLockWriteGuard::unlock_fair(exclusive);
                result
            });
            if has_failed.get() {
                inner.write_own(|| drop(std::mem::take(worker)));
            }
            result
        })
        .await
    }
}

/// One comparison. The caller holds the exclusive lock.
struct Comparison<'a> {
    inner: &'a TokenInner,
    session: &'a Session,
    /// A failed operation can invalidate its session, so later ones get a new one.
    has_failed: &'a Cell<bool>,
}

/// A use whose result identifies a key.
type Use<'a> = Box<dyn Fn(&Session, Handle) -> Result<Vec<u8>> + 'a>;

impl Comparison<'_> {
    fn run(&self, name: ContentKey, content: &EnvelopeContent) -> Result<Vec<(Handle, CopyVerdict)>> {
        let (inner, EnvelopeContent { record, wrapped }) = (self.inner, content);
        if inner.is_on_demand() && !inner.handles_of(name, content).is_empty() {
            // The reference needs room like any other key.
            inner.evict_if_full()?;
        }
        let mut copies = Vec::new();
        // First, because the reference may get the handle of a copy that is gone.
        for (handle, is_tagged) in inner.handles_of(name, content) {
            let exists = match is_tagged {
                true => inner.has_tag_of(handle, name.object)?,
                false => retry(|| inner.owner_session.exists(handle))?,
            };
            copies.push((handle, exists));
            // They are cheaper to make again than to compare.
            inner.shards.destroy_copies(handle)?;
        }
        if copies.is_empty() {
            return Ok(Vec::new());
        }
        let material = KeyMaterial::new(inner, name.generation, record, wrapped.as_ref())?;
        let mut temporary = TempObjects::new(&inner.owner_session);
        let reference = temporary.add(material.make_copy(inner)?);
        let mut expected = None;
        for operation in uses(record, self.session, reference, &mut temporary, &inner.owner_session) {
            match self.answer(&operation, reference) {
                Ok(answer) => expected = Some((operation, answer)),
                Err(error @ TokenError::Differs(_)) => return Err(error),
                Err(error) => match inner.diagnose(error) {
                    error if error.cause() == TokenErrorCause::Failed => return Err(error),
                    // A healthy token lacks the mechanism.
                    _ => continue,
                },
            }
            break;
        }
        let judge = |(handle, exists)| match exists {
            true => Ok((handle, self.judge(handle, reference, expected.as_ref())?)),
            false => Ok((handle, CopyVerdict::Missing)),
        };
        copies.into_iter().map(judge).collect()
    }

    fn judge(
        &self,
        copy: Handle,
        reference: Handle,
        expected: Option<&(Use<'_>, Vec<u8>)>,
    ) -> Result<CopyVerdict> {
        const OTHER_KEY: CopyVerdict = CopyVerdict::Different("it is another key");
        let verdict = match expected {
            None => CopyVerdict::Incomparable,
            Some((operation, expected)) => match self.answer(operation, copy) {
                Ok(answer) if answer == *expected => CopyVerdict::Same,
                Ok(_) | Err(TokenError::Differs(_)) => return Ok(OTHER_KEY),
                Err(error) if error.cause() == TokenErrorCause::Failed => return Err(error),
                // It is the copy's fault only if the token still uses the reference.
                Err(_) => {
                    return self
                        .answer(operation, reference)
                        .map(|_| CopyVerdict::Different("it cannot be used"));
                }
            },
        };
        for (flag, protects) in [(A::SENSITIVE, true), (A::EXTRACTABLE, false)] {
            let is_protected = |key| {
                retry(|| self.inner.owner_session.read_flag_if_present(key, flag))
                    .map(|is| is == Some(protects))
            };
            if !is_protected(copy)? && is_protected(reference)? {
                return Ok(CopyVerdict::Different("it is not protected as required"));
            }
        }
        Ok(verdict)
    }

    fn answer(&self, operation: &Use<'_>, key: Handle) -> Result<Vec<u8>> {
        retry(|| {
            let session = self.has_failed.get().then(|| self.inner.open_session()).transpose()?;
            operation(session.as_ref().unwrap_or(self.session), key)
                .inspect_err(|_| self.has_failed.set(true))
        })
    }
}

/// The uses that a key permits, cheapest first. No result leaves this module.
fn uses<'a>(
    record: &'a AttributeRecord,
    session: &Session,
    reference: Handle,
    temporary: &mut TempObjects<'_>,
    owner: &Session,
) -> Vec<Use<'a>> {
    let Some(algorithm) = record.algorithm else { return Vec::new() };
    let mut uses: Vec<Use<'a>> = Vec::new();
    let has_usual = record.flag(key_check::usage(algorithm));
    if !algorithm.is_pair() {
        if has_usual {
            uses.push(Box::new(move |session, key| key_check::fingerprint(session, key, algorithm)));
        }
        if !matches!(algorithm, KeyAlgorithm::Aes { .. }) {
            return uses;
        }
        let others =
            [(A::DECRYPT, Operation::Decrypt, CKM_AES_ECB), (A::SIGN, Operation::Sign, CKM_AES_CMAC)];
        for (_, operation, mechanism) in others.into_iter().filter(|(usage, ..)| record.flag(*usage)) {
            uses.push(Box::new(move |session, key| {
                Ok(session.run(operation, &Mechanism::plain(mechanism), key, &[0; 16])?.to_vec())
            }));
        }
        if uses.is_empty()
            && record.flag(A::WRAP)
            && let Ok(other) = generate_object_key(owner)
        {
            let other = temporary.add(other);
            uses.push(Box::new(move |session, key| Ok(session.wrap(&session.rfc5649(), key, other)?)));
        }
        return uses;
    }
    let spki = record.bytes(A::PUBLIC_KEY_INFO);
    let Some(public) = PublicKey::parse(spki) else { return uses };
    // Without its public key, an SLH-DSA key would have to sign, which blocks all operations for seconds.
    let is_slow =
        matches!(algorithm, KeyAlgorithm::SlhDsa(_)) && read_public(session, reference, algorithm).is_err();
    if has_usual && !is_slow {
        uses.push(Box::new(move |session, key| {
            key_check::check_private(session, key, &public).map(|()| Vec::new())
        }));
    }
    match algorithm {
        KeyAlgorithm::Rsa { .. } if record.flag(A::DECRYPT) => uses.push(Box::new(move |session, key| {
            let hash = session.oaep_hash();
            let ciphertext = encrypt(spki, hash, &[0; 16])?;
            Ok(session.run(Operation::Decrypt, &hash.mechanism(), key, &ciphertext)?.to_vec())
        })),
        KeyAlgorithm::Ec(curve) if record.flag(A::DERIVE) => uses.push(Box::new(move |session, key| {
            // The secret on which a key agrees with the generator is half of its public key.
            let generator =
                key_math::base_point(algorithm).ok_or(TokenError::BadInput("an unknown curve"))?;
            let secret = KeyAlgorithm::GenericSecret { bytes: curve.coordinate_bytes() as u16 };
            let template = key_wrap::checkable(secret, true, true).extend(secret.size_attributes());
            let mut temporary = TempObjects::new(session);
            let derived = session.derive(&ecdh(octet_string(generator.key())), key, &template)?;
            key_check::fingerprint(session, temporary.add(derived), secret)
        })),
        _ => {}
    }
    uses
}

/// Stands for a token object that was lost earlier, and could not be stored again. No object has this handle.
const LOST: Handle = 0;

impl TokenInner {
    /// The copies of this version, each with whether it has a tag.
    fn handles_of(&self, name: ContentKey, content: &EnvelopeContent) -> Vec<(Handle, bool)> {
        let index = self.state.index.lock();
        let Some(copies) = index.keys.get(&name.object) else { return Vec::new() };
        let is_other = |then: ContentKey| then.version != name.version || then.generation > name.generation;
        // The reconciler is about to replace a copy from before the key was locked.
        if copies.verified.is_some_and(is_other)
            || copies.unlocked_in.is_some() && content.locked_smk().is_some()
        {
            return Vec::new();
        }
        let tagged = copies.tagged.iter().filter(|(then, _)| then.version == name.version);
        let mut handles: Vec<_> = tagged.map(|(_, handle)| (*handle, true)).collect();
        if copies.verified.is_some() {
            if handles.is_empty() && self.state.profile.residency == Residency::Token {
                handles.push((LOST, true));
            }
            let cached = index.cached_objects.peek(CachedObjectName::Replicated(name.object));
            handles.extend(copies.session_copy.into_iter().chain(cached).map(|handle| (handle, false)));
        }
        handles
    }

    /// False if the object is gone, even if the token has given its handle to another one.
    fn has_tag_of(&self, handle: Handle, object: ObjectId) -> Result<bool> {
        if handle == LOST {
            return Ok(false);
        }
        let (id, group) = (retry(|| self.owner_session.read_if_present(handle, A::ID))?, self.group()?);
        let tag = id.and_then(|id| Tag::parse(&id));
        Ok(matches!(tag, Some(Tag::Key(of, name)) if of == group && name.object == object))
    }

    /// The object stays in the index all the time, so that a deletion never takes it for gone. The caller holds the
    /// exclusive lock.
    fn replace_copies(
        &self,
        name: ContentKey,
        content: &EnvelopeContent,
        verdicts: &[(Handle, CopyVerdict)],
    ) -> Result<()> {
        if verdicts.iter().all(|(_, verdict)| *verdict == CopyVerdict::Same) {
            return Ok(());
        }
        let verified =
            self.state.index.lock().keys.get_mut(&name.object).and_then(|copies| copies.verified.take());
        // The reconciler imports a key that is not verified.
        let Some(verified) = verified else { return Ok(()) };
        let mut remaining = verdicts.len();
        // Such a token takes no new copy while the old one has its tag.
        let has_unique_ids = self.state.device.dialect.read().has(Adaptation::UniqueIds);
        for (handle, verdict) in verdicts {
            match verdict {
                CopyVerdict::NoCopy | CopyVerdict::Same => continue,
                CopyVerdict::Incomparable if !has_unique_ids => continue,
                CopyVerdict::Missing => {}
                CopyVerdict::Incomparable | CopyVerdict::Different(_) => {
                    if !retry(|| self.destroy(*handle))? {
                        return Err(TokenError::NotDestroyed(name.object));
                    }
                }
            }
            self.forget_copy(name.object, *handle);
            remaining -= 1;
        }
        let is_missing = verdicts.iter().any(|(_, verdict)| *verdict == CopyVerdict::Missing);
        let result = if is_missing { self.destroy_substitutes(verified, verdicts) } else { Ok(()) };
        let result =
            result.and_then(|()| self.import_exclusively(name, &content.record, content.wrapped.as_ref()));
        if result.is_err()
            && remaining > 0
            && let Some(copies) = self.state.index.lock().keys.get_mut(&name.object)
        {
            copies.verified.get_or_insert(verified);
        }
        result
    }

    fn forget_copy(&self, object: ObjectId, handle: Handle) {
        let mut index = self.state.index.lock();
        if index.cached_objects.peek(CachedObjectName::Replicated(object)) == Some(handle) {
            index.cached_objects.remove(CachedObjectName::Replicated(object));
        }
        if let Some(copies) = index.keys.get_mut(&object) {
            copies.tagged.retain(|(_, other)| *other != handle);
            copies.session_copy.take_if(|other| *other == handle);
        }
    }

    /// Destroys what somebody has stored under the tag of a missing copy. No deletion would find it.
    fn destroy_substitutes(&self, name: ContentKey, known: &[(Handle, CopyVerdict)]) -> Result<()> {
        let template = Template::default().bytes(A::ID, Tag::Key(self.group()?, name).text().as_bytes());
        for handle in retry(|| self.owner_session.find(&template))? {
            let is_known =
                known.iter().any(|(other, verdict)| *other == handle && *verdict < CopyVerdict::Missing);
            // A token that ignores the template of a search must not lose other objects.
            if !is_known && self.has_tag_of(handle, name.object)? {
                self.discard(handle)?;
            }
        }
        Ok(())
    }
}
