//! The group's keys in this token: generation, import and deletion.
//!
//! `wrap_for_replication` decides in which form a new key leaves the token: in clear only if it is not sensitive, or if
//! its type is replicated by value. An import takes the usages and the protection from the record, which the envelope
//! has authenticated. A copy that could not be destroyed stays listed, so that its deletion is not reported as done.

use super::key_check;
use super::key_wrap::{self, GeneratedKey};
use crate::backend::Handle;
use crate::device::dialect::Adaptation;
use crate::device::session::Session;
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::error::retry;
use crate::token_state::{Copies, TokenInner};
use crate::wrapping_keys::locked_store::{unwrap_locked, wrap_locked};
use crate::{Result, TokenError, TokenErrorCause, TransferMode, UsedKey, WrappedNewKey};
use cryptoki_sys::{CKR_ATTRIBUTE_VALUE_INVALID, CKR_DEVICE_ERROR, CKR_GENERAL_ERROR, CKR_KEY_INDIGESTIBLE};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, EnvelopeContent,
    Generation, KeyAlgorithm, ObjectId, Residency, Unlocked, UnsupportedReason, WrapAlgorithm, WrappedKey,
};
use keyraft_core::key_encoding::{PublicKey, trim};
use keyraft_core::limits;
use parking_lot::RwLockWriteGuard;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Longest pause after an import, in which applications use the token undisturbed. The pause is made only
/// while keys are in use, and never takes longer than the import did.
const IMPORT_PAUSE_MAX: Duration = Duration::from_millis(20);

impl TokenInner {
    /// Generates a key as a session object, wraps it by the SMK and destroys it. `deliver` need not wait for the last
    /// step: the lock is held until then, so no deletion of the key overtakes it.
    pub fn generate_key(
        &self,
        session: &Session,
        transfer: &TransferMode,
        algorithm: KeyAlgorithm,
        requested: &Attributes,
        deliver: impl FnOnce(WrappedNewKey),
    ) -> Result<()> {
        self.check_exported(algorithm, may_be_read(transfer, algorithm, requested))?;
        // `standard_copy` would otherwise make a readable copy.
        let is_read = self.state.profile.is_embedded() && matches!(algorithm, KeyAlgorithm::Ec(_));
        let sensitive = is_sensitive(requested) && !transfer.by_value(algorithm) && !is_read;
        let exponent =
            requested.get(&A::PUBLIC_EXPONENT).map(|exponent| (A::PUBLIC_EXPONENT, exponent.clone()));
        let template = || key_wrap::checkable(algorithm, sensitive, true).extend(exponent.clone());
        let mut temporary = TempObjects::new(session);
        let generated = algorithm.is_slow_to_generate().then(|| {
            let key = self.generate_unlocked(session, &mut temporary, algorithm, template(), sensitive)?;
            self.check_large_key(session, &key).map(|()| key)
        });
        self.write_own(|| {
            // Moved here, so that they are destroyed under the lock.
            let mut temporary = temporary;
            let generated = match generated {
                Some(generated) => generated?,
                None => key_wrap::generate_as(session, &mut temporary, algorithm, template())?,
            };
            let mut key =
                self.wrap_for_replication(session, transfer, algorithm, requested, &generated, None)?;
            if let Some(WrappedKey { algorithm: WrapAlgorithm::Locked { was_unlocked, .. }, .. }) =
                &mut key.wrapped
            {
                *was_unlocked = false;
            }
            deliver(key);
            Ok(())
        })
    }

    /// A healthy token that does not create a key from a value of the right length has found it inconsistent.
    pub fn blame_value(&self, error: TokenError) -> TokenError {
        match self.diagnose(error) {
            error @ TokenError::Call {
                call: "C_CreateObject",
                code: CKR_KEY_INDIGESTIBLE | CKR_DEVICE_ERROR | CKR_GENERAL_ERROR,
                cause: TokenErrorCause::Refused,
            } => error.with_cause(TokenErrorCause::Caller(CKR_ATTRIBUTE_VALUE_INVALID)),
            error => error,
        }
    }

    pub fn check_supported(&self, algorithm: KeyAlgorithm, in_memory: bool) -> Result<()> {
        if let Some(bytes) = algorithm.secret_bytes()
            && (bytes == 0 || usize::from(bytes) > limits::SECRET_MAX_BYTES)
        {
            return Err(TokenError::BadInput("a secret of this length"));
        }
        let supported = self.state.profile.supports(algorithm, in_memory);
        supported.map_err(|why: UnsupportedReason| TokenError::UnsupportedReason { algorithm, why })
    }

    /// The same for a key that this token has to pass to the others.
    pub fn check_exported(&self, algorithm: KeyAlgorithm, in_memory: bool) -> Result<()> {
        self.check_supported(algorithm, in_memory)?;
        if self.state.profile.generates(algorithm) { Ok(()) } else { Err(TokenError::NotExported(algorithm)) }
    }

    /// A temporary secret that holds the PKCS#8 of a key which this token cannot wrap, and whose value this member
    /// has anyway. None for other keys. The caller holds the exclusive lock.
    pub fn pkcs8_as_secret(&self, session: &Session, key: &UsedKey) -> Result<Option<Handle>> {
        let source = self.state.index.lock().key_source.clone();
        let content = match key {
            UsedKey::Replicated(object) => {
                source.and_then(|source| source.load(*object)).map(|(_, content)| content.into())
            }
            UsedKey::Session { content: Some((_, content)), .. } => Some(content.clone()),
            _ => None,
        };
        let Some(EnvelopeContent { record, wrapped }) = content.as_deref() else { return Ok(None) };
        let value = match wrapped {
            Some(WrappedKey { algorithm: WrapAlgorithm::InEnvelope, bytes }) => bytes.as_slice(),
            Some(_) => return Ok(None),
            None => record.bytes(A::VALUE),
        };
        let algorithm = record.algorithm.filter(|key| key.is_rfc8410() && record.flag(A::EXTRACTABLE));
        let Some(algorithm) = algorithm else { return Ok(None) };
        let pkcs8 = key_wrap::standard_value(algorithm, value)?;
        let secret = KeyAlgorithm::GenericSecret { bytes: pkcs8.len() as u16 };
        key_wrap::create(session, key_wrap::checkable(secret, true, true), secret, &pkcs8).map(Some)
    }

    /// Refuses a key type that is not approved, if this token is in FIPS mode.
    pub fn check_approved(&self, algorithm: KeyAlgorithm) -> Result<()> {
        self.state
            .profile
            .check_approved(algorithm)
            .map_err(|why| TokenError::UnsupportedReason { algorithm, why })
    }

    /// Wraps a session key and reads its public attributes. A key that is not sensitive is returned by value.
    /// So is a sensitive key that some member's token cannot unwrap, but in another field. A large RSA key has signed
    /// already, so a software token compares its copy without another signature.
    pub fn wrap_for_replication(
        &self,
        session: &Session,
        transfer: &TransferMode,
        algorithm: KeyAlgorithm,
        requested: &Attributes,
        generated: &GeneratedKey,
        value: Option<&[u8]>,
    ) -> Result<WrappedNewKey> {
        if let Some(V::Bytes(given)) = requested.get(&A::CHECK_VALUE) {
            key_check::verify_check_value(session, generated.key, algorithm, value, given)?;
        }
        let mut public_attributes = match &generated.public {
            Some(public) => public.attributes(),
            None => secret_attributes(session, algorithm, generated.key)?,
        };
        if !is_sensitive(requested) {
            let value = match value {
                Some(value) => value.to_vec(),
                None => key_wrap::read_value(session, generated.key, algorithm)?.to_vec(),
            };
            public_attributes.insert(A::VALUE, V::Bytes(value));
            return Ok(WrappedNewKey { wrapped: None, public_attributes });
        }
        if transfer.by_value(algorithm) {
            let mut value = match value {
                Some(value) => key_wrap::bare_value(algorithm, value),
                None => {
                    key_wrap::bare_value(algorithm, &key_wrap::read_value(session, generated.key, algorithm)?)
                }
            };
            key_wrap::recreate_and_verify(session, algorithm, requested, generated, &value)?;
            let bytes = std::mem::take(&mut *value);
            let wrapped = Some(WrappedKey { algorithm: WrapAlgorithm::InEnvelope, bytes });
            return Ok(WrappedNewKey { wrapped, public_attributes });
        }
        let public =
            generated.public.clone().filter(|_| !(algorithm.is_large_rsa() && self.copies_key_at_begin()));
        let key = GeneratedKey { key: generated.key, public };
        let wrapped = self.wrap_session_key(session, transfer, algorithm, requested, &key)?;
        Ok(WrappedNewKey { wrapped: Some(wrapped), public_attributes })
    }

    /// Wraps an extractable session key by the SMK or clones it, and verifies the result.
    pub fn wrap_session_key(
        &self,
        session: &Session,
        transfer: &TransferMode,
        algorithm: KeyAlgorithm,
        requested: &Attributes,
        key: &GeneratedKey,
    ) -> Result<WrappedKey> {
        self.check_exported(algorithm, false)?;
        let mut temporary = TempObjects::new(session);
        let copy = key_wrap::standard_copy(session, key, self.state.profile.is_embedded())?;
        let key = &GeneratedKey {
            key: copy.map_or(key.key, |copy| temporary.add(copy)),
            public: key.public.clone(),
        };
        if let Some(recipients) = &transfer.cloning {
            return self.clone_key(session, recipients, algorithm, requested, key);
        }
        if let Some(smk) = transfer.locked.filter(|_| Unlocked::by_attributes(algorithm, requested).is_none())
        {
            let bytes = wrap_locked(session, self.locked_smk(smk)?, algorithm, requested, key)?;
            return Ok(WrappedKey { algorithm: WrapAlgorithm::Locked { smk, was_unlocked: true }, bytes });
        }
        let smk = (&session.rfc5649(), self.smk(transfer.generation)?);
        let bytes = key_wrap::wrap_and_verify(session, smk, algorithm, requested, key)?;
        Ok(WrappedKey { algorithm: WrapAlgorithm::Rfc5649, bytes })
    }

    /// Imports an object of the group. Repeating it, even after a crash at any point, results in one valid
    /// copy.
    pub fn import(
        &self,
        name: ContentKey,
        record: &AttributeRecord,
        wrapped: Option<&WrappedKey>,
    ) -> Result<()> {
        let (uses, start) = (self.uses.load(Ordering::Relaxed), Clock.now());
        let exclusive = self.object_lock.write();
        let result = self.import_exclusively(name, record, wrapped);
        // A fair unlock passes the lock to waiting operations before the next import.
        RwLockWriteGuard::unlock_fair(exclusive);
        // Writing to a slow disk blocks operations for long, so they get as much time afterwards.
        if self.uses.load(Ordering::Relaxed) != uses {
            let duration = Clock.now().saturating_duration_since(start);
            std::thread::sleep(duration.min(IMPORT_PAUSE_MAX));
        }
        result
    }

    /// The same for a caller that holds the exclusive lock.
    pub fn import_exclusively(
        &self,
        name: ContentKey,
        record: &AttributeRecord,
        wrapped: Option<&WrappedKey>,
    ) -> Result<()> {
        let key = ImportedKey::new(self, name, record, wrapped)?;
        let unlocked_in = key.unlocked_in();
        let before = {
            let mut index = self.state.index.lock();
            let is_complete = |copies: &Copies| {
                (copies.verified, copies.unlocked_in) == (Some(name), unlocked_in)
                    && (copies.usable().is_some() || self.is_on_demand())
            };
            if index.keys.get(&name.object).is_some_and(is_complete) {
                return Ok(());
            }
            index.being_replaced = index.imported_version(name.object).map(|version| (name.object, version));
            index.take_copies(name.object).unwrap_or_default()
        };
        let mut after = Copies::default();
        let import_result = self.create_copies(&key, &before, &mut after);
        if import_result.is_ok() {
            after.verified = Some(name);
        }
        // Removes old versions, and copies that could not be verified. What cannot be destroyed now stays in
        // the list of keyraft's objects.
        let is_kept = |handle: &Handle| after.tagged.iter().any(|(_, h)| h == handle);
        let mut leftover = Vec::new();
        let mut cleanup_result = Ok(());
        let old_session_copy = before.session_copy.filter(|_| import_result.is_ok());
        let old_session_copy = old_session_copy.map(|handle| (before.verified.unwrap_or(name), handle));
        for (name, handle) in
            before.tagged.iter().filter(|(_, handle)| !is_kept(handle)).chain(&old_session_copy)
        {
            // A failed import changes nothing else, and is retried.
            if import_result.is_err() {
                leftover.push((*name, *handle));
                continue;
            }
            match self.destroy(*handle) {
                Ok(true) => {}
                other => {
                    leftover.push((*name, *handle));
                    cleanup_result = other.and(Err(TokenError::NotDestroyed(name.object)));
                }
            }
        }
        if import_result.is_err() {
            (after.verified, after.session_copy) = (before.verified, before.session_copy);
            after.is_copy_due = before.is_copy_due;
        }
        let keeps_old = import_result.is_err() || cleanup_result.is_err() && key.material.is_locked();
        after.unlocked_in = if keeps_old { before.unlocked_in } else { unlocked_in };
        after.tagged.extend(leftover);
        let mut index = self.state.index.lock();
        index.being_replaced = None;
        if after.verified.is_some() || after.session_copy.is_some() || !after.tagged.is_empty() {
            index.keys.insert(name.object, after);
        }
        import_result.and(cleanup_result)
    }

    pub fn is_on_demand(&self) -> bool {
        matches!(self.state.profile.residency, Residency::OnDemand { .. })
    }

    /// Finds or creates the copies of a content.
    fn create_copies(&self, key: &ImportedKey<'_>, before: &Copies, after: &mut Copies) -> Result<()> {
        let source = self.state.index.lock().key_source.clone();
        if let Some(source) = source.as_ref().filter(|_| self.is_on_demand()) {
            // The token has to show that it accepts a key before a creation is acknowledged, and before it loses a stored
            // copy. Testing every key at each start would take a small HSM too long.
            if source.is_being_created(key.name.object) || !before.tagged.is_empty() {
                let handle = key.make(self, false)?;
                // Listed until it is gone, so that a deletion would find it.
                after.tagged.push((key.name, handle));
                if !self.destroy(handle)? {
                    return Err(TokenError::NotDestroyed(key.name.object));
                }
                after.tagged.clear();
            }
            return Ok(());
        }
        // A handle that the token does not know any more, or of a session object, cannot be used.
        let mut candidates = Vec::new();
        // A rewrapped key is the same key, so the generation in its tag does not matter.
        for (_, handle) in before.tagged.iter().filter(|(name, _)| name.version == key.name.version) {
            if retry(|| self.owner_session.read_flag_if_present(*handle, A::TOKEN))? == Some(true) {
                candidates.push(*handle);
            }
        }
        if self.state.profile.residency != Residency::Token && candidates.is_empty() {
            let handle = key.make(self, true).or_else(|error| match error.is_ambiguous() {
                true => key.destroy_unlisted(&self.owner_session, false, before).and(Err(error)),
                // A search among many session objects is slow, and such a refusal has created nothing.
                false => Err(error),
            })?;
            after.tagged = vec![(key.name, handle)];
            return Ok(());
        }
        let mut temporary = TempObjects::new(&self.owner_session);
        // With a source, the first use creates the copy.
        let needs_copy = self.session_copies && source.is_none() || !candidates.is_empty();
        let session_copy =
            needs_copy.then(|| key.make(self, false)).transpose()?.map(|copy| temporary.add(copy));
        let is_same = |handle: &&Handle| session_copy.is_some_and(|copy| key.is_same(self, **handle, copy));
        let handle = match candidates.iter().find(is_same) {
            Some(verified) => *verified,
            None => {
                if self.state.device.dialect.read().has(Adaptation::UniqueIds) {
                    candidates.iter().try_for_each(|handle| self.discard(*handle))?;
                }
                key.store(self, &self.owner_session, before)?
            }
        };
        after.session_copy =
            session_copy.filter(|_| self.session_copies).inspect(|copy| temporary.release(*copy));
        after.is_copy_due = self.session_copies && !needs_copy;
        after.tagged = vec![(key.name, handle)];
        Ok(())
    }

    /// Destroys all copies of an object, and checks that they are gone.
    pub fn drop_object(&self, object: ObjectId) -> Result<()> {
        let _exclusive = self.object_lock.write();
        let Some(mut copies) = self.state.index.lock().take_copies(object) else {
            return Ok(());
        };
        copies.verified = None;
        let mut result = Ok(());
        let mut remains = |handle| {
            result = match self.destroy(handle) {
                Ok(true) => return false,
                other => other.and(Err(TokenError::NotDestroyed(object))),
            };
            true
        };
        copies.tagged.retain(|(_, handle)| remains(*handle));
        copies.session_copy = copies.session_copy.filter(|handle| remains(*handle));
        if result.is_err() {
            self.state.index.lock().keys.insert(object, copies);
        }
        result
    }
}

/// True unless CKA_SENSITIVE=false was requested.
pub(crate) fn is_sensitive(attributes: &Attributes) -> bool {
    attributes.get(&A::SENSITIVE) != Some(&V::Bool(false))
}

/// True if a new key need not be wrapped: its type travels by value, or it is a secret that applications can read.
pub(crate) fn may_be_read(transfer: &TransferMode, algorithm: KeyAlgorithm, requested: &Attributes) -> bool {
    transfer.by_value(algorithm) || !algorithm.is_pair() && !is_sensitive(requested)
}

/// The public attributes of a secret key: its length, and for AES its check value.
fn secret_attributes(session: &Session, algorithm: KeyAlgorithm, key: Handle) -> Result<Attributes> {
    let mut public_attributes = Attributes::from_iter(algorithm.size_attributes());
    if let KeyAlgorithm::Aes { .. } = algorithm {
        public_attributes
            .insert(A::CHECK_VALUE, V::Bytes(key_check::encrypt_zeros(session, key)?[..3].to_vec()));
    }
    Ok(public_attributes)
}

/// A key to import: a wrapped key with the SMK that wrapped it, or a value.
pub(crate) struct KeyMaterial<'a> {
    record: &'a AttributeRecord,
    algorithm: KeyAlgorithm,
    source: Source<'a>,
}

enum Source<'a> {
    /// The wrapped key, and the handle of the SMK.
    Wrapped(&'a [u8], Handle),
    /// The same for a locked SMK.
    Locked(&'a [u8], Handle),
    Cloned(&'a [u8], Generation),
    Value(&'a [u8]),
}

impl<'a> KeyMaterial<'a> {
    /// The caller holds the lock, for the embedded token exclusively.
    pub fn new(
        inner: &TokenInner,
        generation: Generation,
        record: &'a AttributeRecord,
        wrapped: Option<&'a WrappedKey>,
    ) -> Result<Self> {
        let algorithm = record.algorithm.ok_or(TokenError::BadInput("a record without a key type"))?;
        if !record.class.is_resident() || record.class != algorithm.resident_class() {
            return Err(TokenError::BadInput("a record of a class that is not stored in tokens"));
        }
        let source = match wrapped {
            Some(WrappedKey { algorithm: WrapAlgorithm::Rfc5649, bytes }) => {
                Source::Wrapped(bytes, inner.smk(generation)?)
            }
            Some(WrappedKey { algorithm: WrapAlgorithm::Locked { smk, .. }, bytes }) => {
                Source::Locked(bytes, inner.locked_smk(*smk)?)
            }
            Some(WrappedKey { algorithm: WrapAlgorithm::Cloned, bytes }) => Source::Cloned(bytes, generation),
            Some(WrappedKey { algorithm: WrapAlgorithm::InEnvelope, bytes }) => Source::Value(bytes),
            Some(WrappedKey { algorithm: WrapAlgorithm::InToken, .. }) => {
                return Err(TokenError::BadInput("a reference to a key that cannot leave its token"));
            }
            None if record.bytes(A::VALUE).is_empty() => {
                return Err(TokenError::BadInput("a record with neither a wrapped key nor a value"));
            }
            None => Source::Value(record.bytes(A::VALUE)),
        };
        inner.check_supported(algorithm, matches!(source, Source::Value(_)))?;
        Ok(Self { record, algorithm, source })
    }

    fn is_locked(&self) -> bool {
        matches!(self.source, Source::Locked(..))
    }

    fn could_be_locked(&self) -> bool {
        matches!(self.source, Source::Wrapped(..))
            && Unlocked::by_attributes(self.algorithm, &self.record.attributes).is_none()
    }

    /// Creates a session object without a tag, owned by the owner session. The caller holds the exclusive lock.
    pub fn make_copy(&self, inner: &TokenInner) -> Result<Handle> {
        self.make(inner, &inner.owner_session, false, None)
    }

    /// The same key, wrapped by another one.
    pub fn rewrapped(self, blob: &'a [u8], unwrapping: Handle) -> Self {
        Self { source: Source::Wrapped(blob, unwrapping), ..self }
    }

    /// Creates one copy with attributes that all tokens accept.
    pub fn make(
        &self,
        inner: &TokenInner,
        session: &Session,
        token: bool,
        tag: Option<&Tag>,
    ) -> Result<Handle> {
        let (sensitive, extractable) =
            (is_sensitive(&self.record.attributes), self.record.flag(A::EXTRACTABLE));
        let mut template = template::key(self.algorithm, token, sensitive, extractable)
            .usages(self.record.class, |usage| self.record.flag(usage));
        if let Some(tag) = tag {
            template = template.tagged(*tag);
        }
        if extractable {
            template = template.with_point(PublicKey::parse(self.record.bytes(A::PUBLIC_KEY_INFO)).as_ref());
        }
        let make = |template: &Template| match self.source {
            Source::Wrapped(blob, smk) => session.unwrap(&session.rfc5649(), smk, blob, template),
            Source::Locked(blob, smk) => unwrap_locked(session, smk, blob, template),
            Source::Cloned(bytes, generation) => inner.unwrap_clone(session, generation, bytes, template),
            Source::Value(value) => key_wrap::create(session, template.clone(), self.algorithm, value),
        };
        match make(&template) {
            // Applications read the value from the record.
            Err(TokenError::NotReadable) => make(&template.flag(A::SENSITIVE, true)),
            result => result,
        }
    }
}

/// A key of the group that is being imported.
pub(crate) struct ImportedKey<'a> {
    name: ContentKey,
    tag: Tag,
    material: KeyMaterial<'a>,
}

impl<'a> ImportedKey<'a> {
    pub fn new(
        inner: &TokenInner,
        name: ContentKey,
        record: &'a AttributeRecord,
        wrapped: Option<&'a WrappedKey>,
    ) -> Result<Self> {
        let material = KeyMaterial::new(inner, name.generation, record, wrapped)?;
        Ok(Self { name, tag: Tag::Key(inner.group()?, name), material })
    }

    /// See [`Copies::unlocked_in`].
    pub fn unlocked_in(&self) -> Option<Generation> {
        self.material.could_be_locked().then_some(self.name.generation)
    }

    /// Creates the token object. A failed write may have created a complete or partial copy, whatever the error. Complete
    /// copies have the tag, and are destroyed. Partial ones are found at the next start.
    pub fn store(&self, inner: &TokenInner, session: &Session, before: &Copies) -> Result<Handle> {
        let stored = self.material.make(inner, session, true, Some(&self.tag));
        stored.or_else(|error| self.destroy_unlisted(session, true, before).and(Err(error)))
    }

    /// Destroys the token objects or the session objects that a failed call has created.
    fn destroy_unlisted(&self, session: &Session, is_stored: bool, before: &Copies) -> Result<()> {
        for handle in session.find_by(A::ID, &self.tag.text(), is_stored)? {
            if !before.tagged.iter().any(|(_, known)| *known == handle) {
                retry(|| session.destroy_and_check(handle))?;
            }
        }
        Ok(())
    }

    /// Creates a session object.
    fn make(&self, inner: &TokenInner, tagged: bool) -> Result<Handle> {
        self.material.make(inner, &inner.owner_session, false, tagged.then_some(&self.tag))
    }

    /// True if a copy in the token was verified to be this key, and is protected as required. A copy that
    /// permits no operation to verify it counts as different, and is replaced.
    fn is_same(&self, inner: &TokenInner, copy: Handle, session_copy: Handle) -> bool {
        let KeyMaterial { record, algorithm, .. } = self.material;
        let session = &inner.owner_session;
        let is_protected = session.read_flag(copy, A::SENSITIVE) == Some(is_sensitive(&record.attributes))
            && session.read_flag(copy, A::EXTRACTABLE) == Some(record.flag(A::EXTRACTABLE));
        // A copy from before the key was locked has the same version. Not every token has these attributes.
        let is_as_new = |flag| session.read_flag(copy, flag) == session.read_flag(session_copy, flag);
        if !is_protected
            || self.material.is_locked() && ![A::MODIFIABLE, A::DERIVE].into_iter().all(is_as_new)
        {
            return false;
        }
        // A failed operation can invalidate its session, so the checks use a separate one.
        let Ok(session) = inner.open_session() else { return false };
        match algorithm {
            other if !other.is_pair() && !key_check::has_fingerprint(other) => false,
            KeyAlgorithm::Aes { .. } | KeyAlgorithm::GenericSecret { .. } | KeyAlgorithm::Hmac { .. } => {
                let one = key_check::fingerprint(&session, copy, algorithm);
                one.is_ok_and(|one| {
                    key_check::fingerprint(&session, session_copy, algorithm).is_ok_and(|other| one == other)
                })
            }
            KeyAlgorithm::Rsa { .. } if !record.flag(A::SIGN) => {
                let modulus = session.read(copy, A::MODULUS);
                modulus.is_ok_and(|m| trim(&m) == trim(record.bytes(A::MODULUS)))
            }
            _ => PublicKey::parse(record.bytes(A::PUBLIC_KEY_INFO))
                .is_some_and(|public| key_check::check_private(&session, copy, &public).is_ok()),
        }
    }
}
