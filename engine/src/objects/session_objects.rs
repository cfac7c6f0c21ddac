//! Session objects. The module keeps each in encrypted form, and sends it to a member that does not know its name. So a
//! member may forget any of them at any time.
//!
//! That form is encrypted under a generation. After a rotation, the module has one of its objects encrypted again
//! each time the application uses a key. For that, each member keeps the last eight retired generations in memory.

use super::call::SlotError;
use crate::context::{Context, internal};
use crate::envelope::EnvelopeKeys;
use crate::keyring::Keyring;
use crate::local_changes::session_name;
use crate::rotation::Rotation;
use crate::transport::random_bytes;
use crate::virtual_slot::sealed::{self, DecryptedSessionObjects, Opened};
use keyraft_core::domain::{ContentKey, EnvelopeContent, Generation, PartitionId, SessionObjectId};
use keyraft_core::events::Event;
use keyraft_protocol::{ApiResult, KeyRef, Sealed};
use keyraft_token::Token;
use parking_lot::Mutex;
use std::sync::Arc;
use tracing::warn;

/// Encrypts and decrypts session objects, and remembers the recently used ones.
#[derive(derive_new::new)]
pub(crate) struct SessionObjects {
    cx: Arc<Context>,
    token: Token,
    keys: Arc<EnvelopeKeys>,
    keyring: Arc<Keyring>,
    rotation: Arc<Rotation>,
    #[new(default)]
    opened: Mutex<DecryptedSessionObjects>,
}

impl SessionObjects {
    /// A session object, from memory or from its encrypted form.
    pub(super) fn open(
        &self,
        name: SessionObjectId,
        sealed: Option<&Sealed>,
        code: u64,
    ) -> Result<Arc<Opened>, SlotError> {
        let known = self.opened.lock().get(name);
        if let Some(opened) = known
            && self.keys.get_even_if_retired(opened.generation).is_some()
            && self.rotation.check_smk_remains(opened.generation, &opened.content, code).is_ok()
        {
            return Ok(opened);
        }
        let Some(sealed) = sealed else { return Err(SlotError::Unknown(name)) };
        let content = self.keyring.open_sealed(name, sealed, code)?;
        self.rotation.check_smk_remains(sealed.generation, &content, code)?;
        Ok(self.opened.lock().keep(name, sealed.generation, content))
    }

    /// Encrypts a new or changed session object, and keeps it in memory.
    pub(super) fn seal(
        &self,
        name: SessionObjectId,
        generation: Generation,
        content: EnvelopeContent,
    ) -> ApiResult<KeyRef> {
        let key = self.keyring.envelope_key(generation)?;
        let nonce = random_bytes().map_err(internal)?;
        self.keyring.uses.count_envelope(generation);
        let sealed =
            sealed::seal((generation, &key), self.cx.group, name, &content, nonce).map_err(internal)?;
        self.opened.lock().keep(name, generation, content);
        Ok(KeyRef::Session { name, sealed: Some(Box::new(sealed)) })
    }

    /// Drops the decrypted form of an object whose name nobody will use again.
    pub(super) fn forget(&self, name: SessionObjectId) {
        self.opened.lock().forget(name);
    }

    /// Removes the remaining copies of an object that existed on this member only.
    pub async fn forget_member_object(&self, content: ContentKey) {
        let name = session_name(content);
        self.forget(name);
        if let Err(error) = self.token.drop_session_object(name).await {
            // Nothing refers to the copy any more, and it disappears when the process exits.
            warn!(
                code = Event::DeletedCopyNotDestroyed.code(), object = %content.object, %error,
                "a copy of a deleted object is still in the token"
            );
        }
    }

    /// Lets calls use an object of this member's own slot like a session object.
    pub fn admit_member_object(&self, name: SessionObjectId, opened: Arc<Opened>) {
        self.opened.lock().admit(name, opened);
    }
}

pub(super) fn new_session_name(partition: PartitionId) -> ApiResult<SessionObjectId> {
    let bytes = random_bytes().map_err(internal)?;
    Ok(SessionObjectId::new_in(partition, bytes))
}
