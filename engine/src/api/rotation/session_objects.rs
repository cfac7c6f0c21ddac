//! Session objects are stored by applications, so the group cannot rewrap them or wait for them. The module has them
//! resealed when it learns of a rotation. For that, members keep retired generations in memory.

use super::rewrap::smk_wrapped_key;
use super::{internal, unexpected_answer};
use crate::api::Core;
use crate::transport::random_bytes;
use crate::virtual_slot::sealed;
use cryptoki_sys::CKR_OBJECT_HANDLE_INVALID;
use keyraft_core::domain::{AttributeType, EnvelopeContent, SessionObjectId};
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
        // A former member can forge such an object, and would export newer keys with it.
        if content.record.flag(AttributeType::TRUSTED)
            && Some(sealed.generation) <= self.state.read(|state| state.rotation().exposed)
        {
            return Err(ApiError::pkcs11(
                code,
                "the trusted session object is older than the removal of a member: create it again",
            ));
        }
        Ok(content)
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
