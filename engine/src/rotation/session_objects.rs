//! Session objects are stored by applications, so the group cannot rewrap them or wait for them. The module has them
//! resealed when it learns of a rotation. For that, members keep retired generations in memory.

use super::Rotation;
use super::rewrap::smk_wrapped_key;
use crate::context::{internal, unexpected_answer};
use crate::keyring::retired_smk;
use crate::transport::random_bytes;
use crate::virtual_slot::sealed;
use cryptoki_sys::CKR_OBJECT_HANDLE_INVALID;
use keyraft_core::domain::{EnvelopeContent, Generation, SessionObjectId};
use keyraft_protocol::{ApiResult, RotationAnswer, RotationRequest, Sealed};

impl Rotation {
    /// The same session object under the newest generation, from any member that still has its old one.
    pub async fn reseal(&self, name: SessionObjectId, sealed: &Sealed) -> ApiResult<Sealed> {
        match self.ask_any_member(RotationRequest::Reseal { name, sealed: sealed.clone() }).await? {
            RotationAnswer::Resealed(sealed) => Ok(sealed),
            _ => Err(unexpected_answer("a member")),
        }
    }

    /// Refuses a session object of a locked group whose SMK this token will never have again. Another one may still have it.
    pub fn check_smk_remains(
        &self,
        generation: Generation,
        content: &EnvelopeContent,
        code: u64,
    ) -> ApiResult<()> {
        let Some(key) = smk_wrapped_key(content) else { return Ok(()) };
        let locked = key.algorithm.locked_smk();
        let is_retired = self.cx.state.read(|state| {
            let is_live = locked.map_or_else(|| state.is_live(generation), |smk| state.lock().is_live(smk));
            state.is_locked() && state.generation() >= Some(generation) && !is_live
        });
        let remains = || match locked {
            Some(smk) => self.token.can_use_locked_smk(smk),
            None => self.token.can_use_smk(generation),
        };
        if is_retired && !remains() {
            return Err(retired_smk(code));
        }
        Ok(())
    }

    pub(super) async fn reseal_here(&self, name: SessionObjectId, old: &Sealed) -> ApiResult<Sealed> {
        let mut content = self.keyring.open_sealed(name, old, CKR_OBJECT_HANDLE_INVALID)?;
        if content.locked_smk().is_none() {
            self.check_smk_remains(old.generation, &content, CKR_OBJECT_HANDLE_INVALID)?;
        }
        let generation = self.keys.newest();
        if let Some(key) = smk_wrapped_key(&content).filter(|_| old.generation != generation) {
            match self.rewrap_here(old.generation, generation, &content.record, key).await {
                // Tokens keep a session copy of a locked SMK that they have opened, so the key stays usable under it.
                Err(_) if content.locked_smk().is_some() => {}
                rewrapped => content.wrapped = Some(rewrapped?),
            }
        }
        let (key, nonce) = (self.keyring.envelope_key(generation)?, random_bytes().map_err(internal)?);
        self.keyring.uses.count_envelope(generation);
        sealed::seal((generation, &key), self.cx.group, name, &content, nonce).map_err(internal)
    }
}
