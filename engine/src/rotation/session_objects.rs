//! Session objects are stored by applications, so the group cannot rewrap them or wait for them. The module has them
//! resealed when it learns of a rotation. For that, members keep retired generations in memory.

use super::rewrap::smk_wrapped_key;
use super::{internal, unexpected_answer};
use crate::api::Core;
use crate::transport::random_bytes;
use crate::virtual_slot::sealed;
use cryptoki_sys::CKR_OBJECT_HANDLE_INVALID;
use keyraft_core::domain::{AttributeType, EnvelopeContent, Generation, SessionObjectId};
use keyraft_core::events::Event;
use keyraft_protocol::{ApiError, RotationAnswer, RotationRequest, Sealed};

impl Core {
    /// Decrypts a session object. An invalid one is reported with `code`.
    pub(in crate::api) fn open_sealed(
        &self,
        name: SessionObjectId,
        sealed: &Sealed,
        code: u64,
    ) -> Result<EnvelopeContent, ApiError> {
        match self.envelope_key(sealed.generation) {
            Ok(_) => {}
            // Another member may have imported it already.
            Err(failure) if sealed.generation > self.local.keys.newest() => return Err(failure),
            Err(_) => {
                return Err(ApiError::pkcs11(code, "the session object's SMK was retired: create it again"));
            }
        }
        let content = sealed::open(&self.local.keys, self.group, name, sealed).map_err(|error| {
            ApiError::pkcs11(code, format!("the session object is not one of this group's: {error}"))
        })?;
        self.check_not_forged(&content, sealed.generation, code)?;
        Ok(content)
    }

    /// Refuses a trusted object from outside the group if a former member knows its generation. That member can
    /// forge one, and would export newer keys with it.
    pub(in crate::api) fn check_not_forged(
        &self,
        content: &EnvelopeContent,
        generation: Generation,
        code: u64,
    ) -> Result<(), ApiError> {
        if !content.record.flag(AttributeType::TRUSTED)
            || Some(generation) > self.state.read(|state| state.rotation().exposed)
        {
            return Ok(());
        }
        if self.local.altered_records.should_log("a trusted object".into(), self.clock.now()) {
            tracing::warn!(
                code = Event::TrustedSessionObjectRefused.code(), %generation,
                "refused a trusted object of a generation that a removed member knows"
            );
        }
        Err(ApiError::pkcs11(
            code,
            "the trusted object is older than the removal of a member: create it again",
        ))
    }

    /// The same session object under the newest generation, from any member that still has its old one.
    pub(in crate::api) async fn reseal(
        &self,
        name: SessionObjectId,
        sealed: &Sealed,
    ) -> Result<Sealed, ApiError> {
        match self.ask_any_member(RotationRequest::Reseal { name, sealed: sealed.clone() }).await? {
            RotationAnswer::Resealed(sealed) => Ok(sealed),
            _ => Err(unexpected_answer()),
        }
    }

    pub(super) async fn reseal_here(&self, name: SessionObjectId, old: &Sealed) -> Result<Sealed, ApiError> {
        let mut content = self.open_sealed(name, old, CKR_OBJECT_HANDLE_INVALID)?;
        let generation = self.local.keys.newest();
        if let Some(key) = smk_wrapped_key(&content).filter(|_| old.generation != generation) {
            content.wrapped = Some(self.rewrap_here(old.generation, generation, &content.record, key).await?);
        }
        let (key, nonce) = (self.envelope_key(generation)?, random_bytes().map_err(internal)?);
        sealed::seal((generation, &key), self.group, name, &content, nonce).map_err(internal)
    }
}
