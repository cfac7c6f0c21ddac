//! Encryption for callers that leave the IV to keyraft.

use super::{ObjectClient, SendRequest};
use cryptoki_sys::{CKR_MECHANISM_INVALID, CKR_MECHANISM_PARAM_INVALID};
use keyraft_core::domain::{GENERATED_IV_BYTES, Mechanism, MemberId, ObjectId, UseKind};
use keyraft_protocol::{ApiError, SecretBytes};

impl<R: SendRequest> ObjectClient<R> {
    /// Encrypts with a mechanism that contains the random `iv`. If the tokens accept only their own IVs, `iv` is
    /// replaced by the one that was used.
    ///
    /// # Errors
    /// Like [`ObjectClient::use_key`].
    pub async fn encrypt_with_any_iv(
        &self,
        key: ObjectId,
        mechanism: Mechanism,
        iv: &mut Vec<u8>,
        data: SecretBytes,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        let Some(generating) = mechanism.with_generated_iv() else {
            return self.use_key(key, UseKind::Encrypt, mechanism, data).await;
        };
        let refusal = match self.use_key(key, UseKind::Encrypt, mechanism, data.clone()).await {
            Err(refusal) if refusal.ckr() == CKR_MECHANISM_PARAM_INVALID => refusal,
            result => return result,
        };
        match self.use_key(key, UseKind::Encrypt, generating, data).await {
            Ok((mut output, by)) if output.0.len() > GENERATED_IV_BYTES => {
                *iv = output.0.drain(..GENERATED_IV_BYTES).collect();
                Ok((output, by))
            }
            Ok(_) => Err(ApiError::unexpected_answer()),
            // No token generates IVs, so another part of the parameter was refused.
            Err(failure) if failure.ckr() == CKR_MECHANISM_INVALID => Err(refusal),
            Err(failure) => Err(failure),
        }
    }
}
