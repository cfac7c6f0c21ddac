//! MACs and AES-GCM with more data than fits in one call.

use super::{ObjectClient, SendRequest};
use crate::session::CallResult;
use crate::stream::{SendStep, Stream};
use cryptoki_sys::CKR_DATA_LEN_RANGE;
use keyraft_core::domain::{Mechanism, MemberId, ObjectId, UseKind};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind, KeyRef, SecretBytes, SlotRequest, StreamStep};

struct StepSender<'a, R> {
    client: &'a ObjectClient<R>,
    key: ObjectId,
    mechanism: Mechanism,
}

impl<R: SendRequest> SendStep for StepSender<'_, R> {
    async fn send_step(&self, kind: UseKind, step: StreamStep) -> CallResult {
        let (key, mechanism) = (KeyRef::Object(self.key), self.mechanism.clone());
        Ok(self.client.call(SlotRequest::Stream { key, kind, mechanism, step }).await?)
    }
}

impl<R: SendRequest> ObjectClient<R> {
    pub(super) async fn use_key_in_parts(
        &self,
        key: ObjectId,
        kind: UseKind,
        mechanism: Mechanism,
        data: &[u8],
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        let max = limits::WHOLE_MESSAGE_MAX_BYTES;
        if kind == UseKind::Encrypt && data.len() > max {
            let text = format!("more than {max} bytes could not be decrypted: encrypt the data in pieces");
            return Err(ApiError::pkcs11(CKR_DATA_LEN_RANGE, text));
        }
        let mut stream = Stream::new(kind.clone(), &mechanism, limits::REPLAY_MAX_BYTES);
        let sender = StepSender { client: self, key, mechanism };
        let output = stream.run(&sender, kind, data).await.map_err(ApiError::from);
        let by = stream.id().map(|id| id.member).filter(|_| self.is_operator);
        stream.close(&sender).await;
        match output {
            // These callers tell an outage from a refusal by the kind.
            Err(failure) if failure.is_stream_lost() => {
                Err(ApiError { kind: FailureKind::TokenFailed, ..failure })
            }
            output => Ok((SecretBytes(output?), by)),
        }
    }
}
