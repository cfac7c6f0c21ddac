//! Session objects. They are encrypted with the envelope key and stored by the module, so that only members
//! can decrypt them, and any member can.

use crate::envelope::EnvelopeKeys;
use keyraft_core::domain::{
    AttributeRecord, Envelope, EnvelopeContent, Generation, GroupId, ObjectClass, SessionObjectId,
};
use keyraft_core::{codec, limits};
use keyraft_custody::envelope;
use keyraft_custody::envelope::{EnvelopeError, EnvelopeKey};
use keyraft_policy::object_flags::ObjectFlags;
use keyraft_protocol::Sealed;
use std::collections::HashMap;
use std::sync::Arc;

/// The first bytes of a session object's associated data. The group and the name follow.
const LABEL: &[u8] = b"keyraft session object";

fn context(group: GroupId, name: SessionObjectId) -> Vec<u8> {
    [LABEL, &group.0, &name.0].concat()
}

/// Encrypts a session object. `nonce` must be fresh and random.
pub fn seal(
    (generation, key): (Generation, &EnvelopeKey),
    group: GroupId,
    name: SessionObjectId,
    content: &EnvelopeContent,
    nonce: [u8; 12],
) -> Result<Sealed, EnvelopeError> {
    let plaintext = codec::encode_secret(content)?;
    let envelope = envelope::seal_bytes(key, &context(group, name), &plaintext, nonce)?;
    Ok(Sealed { generation, envelope })
}

/// Decrypts a session object. Fails unless it was encrypted for this group and name.
pub fn open(
    keys: &EnvelopeKeys,
    group: GroupId,
    name: SessionObjectId,
    sealed: &Sealed,
) -> Result<EnvelopeContent, EnvelopeError> {
    let key = keys.get_even_if_retired(sealed.generation).ok_or(EnvelopeError::DoesNotOpen)?;
    let envelope: &Envelope = &sealed.envelope;
    let plaintext = envelope::open_bytes(&key, &context(group, name), envelope)?;
    Ok(codec::decode(&plaintext, limits::ENVELOPE_MAX_BYTES)?)
}

/// A decrypted session object.
#[derive(Debug)]
pub struct Opened {
    /// The generation of the SMK that wrapped it.
    pub generation: Generation,
    pub content: Arc<EnvelopeContent>,
    /// The properties that operations need.
    pub traits: ObjectFlags,
    /// For a public key: the attributes that a token needs to use it.
    pub public: Option<Arc<AttributeRecord>>,
}

impl Opened {
    /// Creates one from an object's content and the generation of the SMK that wrapped it.
    pub fn new(generation: Generation, content: EnvelopeContent) -> Self {
        let traits = ObjectFlags::of(&content.record);
        let is_public = content.record.class == ObjectClass::PublicKey;
        let public = is_public.then(|| Arc::new(content.record.clone()));
        Self { generation, content: Arc::new(content), traits, public }
    }
}

/// The recently used session objects, decrypted. At most [`limits::SESSION_OBJECTS_MAX`]; the least recently
/// used one is dropped first.
#[derive(Default)]
pub struct DecryptedSessionObjects {
    opened: HashMap<SessionObjectId, (u64, Arc<Opened>)>,
    clock: u64,
}

impl DecryptedSessionObjects {
    pub fn get(&mut self, name: SessionObjectId) -> Option<Arc<Opened>> {
        self.clock += 1;
        let (used, opened) = self.opened.get_mut(&name)?;
        *used = self.clock;
        Some(opened.clone())
    }

    pub fn keep(
        &mut self,
        name: SessionObjectId,
        generation: Generation,
        content: EnvelopeContent,
    ) -> Arc<Opened> {
        let opened = Arc::new(Opened::new(generation, content));
        self.admit(name, opened.clone());
        opened
    }

    /// The same for an object that was decrypted before.
    pub fn admit(&mut self, name: SessionObjectId, opened: Arc<Opened>) {
        if self.opened.len() >= limits::SESSION_OBJECTS_MAX && !self.opened.contains_key(&name) {
            let oldest = self.opened.iter().min_by_key(|(_, (used, _))| *used).map(|(name, _)| *name);
            oldest.map(|oldest| self.opened.remove(&oldest));
        }
        self.clock += 1;
        self.opened.insert(name, (self.clock, opened));
    }

    pub fn forget(&mut self, name: SessionObjectId) {
        self.opened.remove(&name);
    }
}
