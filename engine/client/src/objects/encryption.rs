//! Encryption for callers that leave the IV to keyraft.

use super::{ObjectClient, SendRequest};
use cryptoki_sys::{CKR_MECHANISM_INVALID, CKR_MECHANISM_PARAM_INVALID};
use keyraft_core::domain::input_lengths::can_stream;
use keyraft_core::domain::{GENERATED_IV_BYTES, Mechanism, MemberId, ObjectId, UseKind};
use keyraft_core::limits::OPERATION_DATA_MAX_BYTES;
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
        mut data: SecretBytes,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        let Some(generating) = mechanism.with_generated_iv() else {
            return self.use_key(key, UseKind::Encrypt, mechanism, data).await;
        };
        // An attempt that has begun to overwrite long data leaves none for the next one.
        let bytes = data.0.len();
        // The random IV would wait for an absent member that accepts it.
        if self.at.is_none() && self.has_generating_member().await? {
            match self.encrypt_with_tokens_iv(key, generating.clone(), iv, &mut data).await {
                Err(failure) if failure.ckr() == CKR_MECHANISM_INVALID && data.0.len() == bytes => {}
                result => return result,
            }
        }
        let result = self.try_encrypt(key, mechanism, &mut data).await;
        let refusal = match result.inspect_err(|_| self.info.lock().generates_ivs = None) {
            Err(refusal) if refusal.ckr() == CKR_MECHANISM_PARAM_INVALID && data.0.len() == bytes => refusal,
            result => return result,
        };
        match self.encrypt_with_tokens_iv(key, generating, iv, &mut data).await {
            // No token generates IVs, so another part of the parameter was refused.
            Err(failure) if failure.ckr() == CKR_MECHANISM_INVALID => Err(refusal),
            result => result,
        }
    }

    /// After an error, `data` is either unchanged or empty.
    async fn try_encrypt(
        &self,
        key: ObjectId,
        mechanism: Mechanism,
        data: &mut SecretBytes,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        if data.0.len() > OPERATION_DATA_MAX_BYTES && can_stream(&mechanism) {
            return Box::pin(self.use_key_in_parts(key, UseKind::Encrypt, mechanism, data)).await;
        }
        self.use_key(key, UseKind::Encrypt, mechanism, data.clone()).await
    }

    async fn encrypt_with_tokens_iv(
        &self,
        key: ObjectId,
        generating: Mechanism,
        iv: &mut Vec<u8>,
        data: &mut SecretBytes,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        let (mut output, by) = self.try_encrypt(key, generating, data).await?;
        if output.0.len() <= GENERATED_IV_BYTES {
            return Err(ApiError::unexpected_answer());
        }
        *iv = output.0.drain(..GENERATED_IV_BYTES).collect();
        Ok((output, by))
    }

    async fn has_generating_member(&self) -> Result<bool, ApiError> {
        if self.info.lock().generates_ivs.is_none() {
            self.request_info().await?;
        }
        Ok(self.info.lock().generates_ivs == Some(true))
    }
}
