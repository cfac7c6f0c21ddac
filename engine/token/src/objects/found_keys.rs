//! Tells whether a key that was found in the token is the one that its tag names. Two histories of a group can give one
//! id to different keys.
//!
//! A restore would otherwise replace such a key, which may be its last copy. So the comparison changes nothing.

use super::key_check;
use super::keys::KeyMaterial;
use crate::backend::Handle;
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::workers::watchdog::Work;
use crate::{Result, Token, TokenError};
use keyraft_core::domain::{AttributeRecord, AttributeType as A, ContentKey, EnvelopeContent};
use keyraft_core::key_encoding::{PublicKey, trim};

impl Token {
    /// True if the token stores a key under the id of this object that is known to be another one. The stored key is not
    /// changed, so one that permits no operation is known only by its attributes.
    ///
    /// # Errors
    /// The token lacks the SMK, or fails.
    pub async fn stores_other_key(&self, name: ContentKey, content: EnvelopeContent) -> Result<bool> {
        self.with_session(Work::Write, move |inner, _| {
            let _exclusive = inner.object_lock.write();
            let stored = inner.state.index.lock().keys.get(&name.object).map(|copies| copies.tagged.clone());
            let Some(stored) = stored.filter(|stored| !stored.is_empty()) else { return Ok(false) };
            let EnvelopeContent { record, wrapped } = &content;
            if !record.class.is_resident() {
                return Ok(true);
            }
            let material = match KeyMaterial::new(inner, name.generation, record, wrapped.as_ref()) {
                Err(TokenError::UnsupportedReason { .. }) => return Ok(true),
                material => material?,
            };
            let mut temporary = TempObjects::new(&inner.owner_session);
            let expected = temporary.add(material.make_copy(inner)?);
            // A failed operation can invalidate its session, so the checks use a separate one.
            let session = inner.open_session()?;
            Ok(stored.iter().any(|(_, found)| differs(&session, record, *found, expected)))
        })
        .await
    }
}

fn differs(session: &Session, record: &AttributeRecord, found: Handle, expected: Handle) -> bool {
    let are_unequal = |read: &dyn Fn(Handle) -> Option<Vec<u8>>| {
        read(found).zip(read(expected)).is_some_and(|(found, expected)| found != expected)
    };
    let differs_in = |attribute| {
        are_unequal(&|key| {
            Some(trim(&session.read(key, attribute).ok()?).to_vec()).filter(|value| !value.is_empty())
        })
    };
    let (Some(algorithm), public) = (record.algorithm, PublicKey::parse(record.bytes(A::PUBLIC_KEY_INFO)))
    else {
        return false;
    };
    if session.read_number(found, A::KEY_TYPE) != session.read_number(expected, A::KEY_TYPE) {
        return true;
    }
    match public {
        Some(public) => {
            public.rsa_numbers().is_some() && differs_in(A::MODULUS)
                || matches!(key_check::check_private(session, found, &public), Err(TokenError::Differs(_)))
        }
        None => {
            differs_in(A::CHECK_VALUE)
                || are_unequal(&|key| key_check::fingerprint(session, key, algorithm).ok())
        }
    }
}
