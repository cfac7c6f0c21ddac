//! From a handle to its object. An object of the group counts as absent only at the read index, because its creation
//! may have been acknowledged before this member has applied it.

use super::call::SlotError;
use super::session_objects::SessionObjects;
use crate::context::Context;
use crate::keyring::Keyring;
use crate::quorum::Quorum;
use crate::reconciler::ObjectIndex;
use crate::reconciler::ring_index::RingIndex;
use cryptoki_sys::CKR_KEY_FUNCTION_NOT_PERMITTED;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, ContentKey, EnvelopeContent, Generation, ObjectClass, ObjectId,
    PartitionId, RingRecord, RingVersion, SessionObjectId,
};
use keyraft_policy::{ObjectFlags, Permit};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, KeyRef};
use keyraft_token::UsedKey;
use std::sync::Arc;

#[derive(Clone, Copy)]
enum ObjectRef {
    Replicated(ObjectId),
    Session(SessionObjectId),
}

/// The object that a call refers to, decrypted.
pub(super) struct OpenedObject {
    which: ObjectRef,
    /// The generation of the keys that wrapped it.
    pub generation: Generation,
    pub content: Arc<EnvelopeContent>,
}

impl OpenedObject {
    pub(super) fn used_key(&self) -> UsedKey {
        if self.content.record.class == ObjectClass::PublicKey {
            return UsedKey::Public(Arc::new(self.content.record.clone()));
        }
        match self.which {
            ObjectRef::Replicated(object) => UsedKey::Replicated(object),
            ObjectRef::Session(name) => {
                UsedKey::Session { name, content: Some((self.generation, self.content.clone())) }
            }
        }
    }
}

/// Finds the object that a handle refers to.
#[derive(derive_new::new)]
pub(crate) struct Lookup {
    cx: Arc<Context>,
    index: Arc<ObjectIndex>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    session_objects: Arc<SessionObjects>,
}

impl Lookup {
    /// The object that a call refers to, decrypted, whatever its class. If it is not found, the search is
    /// repeated at the read index. An invalid handle is reported with `code`.
    pub(super) async fn open_object(
        &self,
        permit: &Permit<'_>,
        key: &KeyRef,
        code: u64,
    ) -> Result<OpenedObject, SlotError> {
        match key {
            KeyRef::Object(object) => {
                let name = self.linearizable_lookup(permit.partition(), *object, code).await?;
                // A copy, a wrapped key or a derived one would do what the version itself may not.
                self.check_ring_minimum(*object, A::ENCRYPT)?;
                let content = Arc::new(self.keyring.content(name)?);
                Ok(OpenedObject {
                    which: ObjectRef::Replicated(*object),
                    generation: name.generation,
                    content,
                })
            }
            KeyRef::Session { name, sealed } => {
                let opened = self.session_objects.open(*name, sealed.as_deref(), code)?;
                let (generation, content) = (opened.generation, opened.content.clone());
                Ok(OpenedObject { which: ObjectRef::Session(*name), generation, content })
            }
        }
    }

    /// See [`Permit::source_record`].
    pub(super) fn record_for(&self, opened: &OpenedObject, permit: &Permit<'_>) -> AttributeRecord {
        let id = if let ObjectRef::Replicated(object) = opened.which { Some(object) } else { None };
        self.cx.state.read(|state| permit.source_record(state, id, &opened.content.record))
    }

    /// The envelope name of a finalized object. The error has the given code.
    pub(super) async fn linearizable_lookup(
        &self,
        partition: PartitionId,
        object: ObjectId,
        code: u64,
    ) -> ApiResult<ContentKey> {
        if let Some(name) = self.cx.active_content(partition, object) {
            return Ok(name);
        }
        tokio::select! {
            biased;
            result = self.quorum.wait_read_index_with_retry() => result?,
            () = self.quorum.wait_until_quorum_is_lost() => {
                let text = format!("{} does not know object {object}, and reaches no quorum", self.cx.named(self.cx.me));
                return Err(ApiError::new(FailureKind::NoQuorum, text));
            }
        };
        let not_found = || ApiError::pkcs11(code, format!("there is no object {object}"));
        self.cx.active_content(partition, object).ok_or_else(not_found)
    }

    /// The properties of an object that an operation needs. Its envelope is only decrypted if the index of
    /// objects is not up to date.
    pub fn known_key(&self, object: ObjectId, name: ContentKey) -> ApiResult<(ObjectFlags, UsedKey)> {
        let entry = self.index.entry(object).filter(|entry| entry.version == name.version);
        let (traits, public) = match entry {
            Some(entry) => (entry.traits.clone(), entry.public_key().map(Arc::new)),
            None => {
                let record = self.keyring.record(name)?;
                let traits = ObjectFlags::of(&record);
                (traits, (record.class == ObjectClass::PublicKey).then(|| Arc::new(record)))
            }
        };
        Ok((traits, public.map_or(UsedKey::Replicated(object), UsedKey::Public)))
    }

    /// The current version of a finalized key.
    pub(super) fn version_of(&self, partition: PartitionId, key: &KeyRef) -> Option<ContentKey> {
        match key {
            KeyRef::Object(object) => self.cx.active_content(partition, *object),
            KeyRef::Session { .. } => None,
        }
    }

    /// The version of a key ring that an object is. This decrypts nothing.
    pub(super) fn ring_version(&self, object: ObjectId) -> Option<RingVersion> {
        self.index.entry(object)?.ring_version()
    }

    /// See [`ObjectIndex::rings`].
    pub fn read_rings<T>(&self, read: impl FnOnce(&RingIndex) -> T) -> T {
        read(&self.index.rings())
    }

    /// The record that has the settings of a version's ring. None if the partition has no such ring.
    pub(super) fn ring_record(&self, partition: PartitionId, version: &RingVersion) -> Option<RingRecord> {
        Some(self.index.rings().get(partition, &version.ring)?.latest())
    }

    /// Refuses a key whose version is below the minimum of its ring for a usage.
    pub(super) fn check_ring_minimum(&self, object: ObjectId, usage: A) -> ApiResult<()> {
        self.index
            .rings()
            .check_use(object, usage)
            .map_err(|why| ApiError::pkcs11(CKR_KEY_FUNCTION_NOT_PERMITTED, why))
    }

    /// False also for an object that is not indexed yet. This decrypts nothing.
    pub(super) fn has_flag(&self, object: ObjectId, flag: A) -> bool {
        self.index.entry(object).is_some_and(|entry| entry.flags.is_set(flag))
    }
}
