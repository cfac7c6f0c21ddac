//! MACs and AES-GCM with more data than fits in one call.

use super::{ObjectClient, SendRequest};
use crate::session::CallResult;
use crate::stream::{SendStep, Stream};
use keyraft_core::domain::{Mechanism, MemberId, ObjectId, UseKind};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind, KeyRef, SecretBytes, SlotRequest, StreamStep};
use zeroize::Zeroizing;

/// Sends the steps of a [`Stream`] for one key and mechanism.
pub struct StepSender<'a, R> {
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
    /// For a caller that runs a [`Stream`] itself.
    pub fn step_sender(&self, key: ObjectId, mechanism: Mechanism) -> StepSender<'_, R> {
        StepSender { client: self, key, mechanism }
    }

    /// Keeps no copy of long data, for a caller that can read it again. So an operation ends with
    /// [`FailureKind::TokenFailed`] if its member is lost.
    #[must_use]
    pub fn without_replay(self) -> Self {
        Self { replay_bytes_max: 0, ..self }
    }

    /// After an error, `data` is either unchanged or empty.
    pub(super) async fn use_key_in_parts(
        &self,
        key: ObjectId,
        kind: UseKind,
        mechanism: Mechanism,
        data: &mut SecretBytes,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        let mut stream = Stream::new(kind.clone(), &mechanism, self.replay_bytes_max);
        let sender = self.step_sender(key, mechanism);
        let output = match kind {
            UseKind::Encrypt | UseKind::Decrypt => stream.run_in_place(&sender, kind, &mut data.0).await,
            _ => stream.run(&sender, kind, &data.0).await,
        };
        sender.end(stream, output).await
    }

    /// Signs or verifies a MAC of any length. `read` returns as many bytes as it is asked for, and fewer at the end.
    ///
    /// # Errors
    /// Like [`ObjectClient::use_key`], or `read` fails.
    pub async fn mac_input<E: From<ApiError>>(
        &self,
        key: ObjectId,
        kind: UseKind,
        mechanism: Mechanism,
        mut read: impl FnMut(usize) -> Result<Zeroizing<Vec<u8>>, E>,
    ) -> Result<(SecretBytes, Option<MemberId>), E> {
        let full = limits::MAC_INPUT_PIECE_BYTES;
        let mut piece = read(full)?;
        if piece.len() < full {
            return Ok(self.use_key(key, kind, mechanism, SecretBytes(piece)).await?);
        }
        let mut stream = Stream::new(kind.clone(), &mechanism, full);
        let (sender, mut mac) = (self.step_sender(key, mechanism), Vec::new());
        let result = loop {
            let sent = stream.update(&sender, &piece, &mut mac).await;
            match sent {
                // After an error of `read`, the stream expires.
                Ok(()) if piece.len() == full => piece = read(full)?,
                Ok(()) => break stream.finish(&sender, kind, &mut mac).await,
                failed => break failed,
            }
        };
        Ok(sender.end(stream, result.map(|()| Zeroizing::new(mac))).await?)
    }
}

impl<R: SendRequest> StepSender<'_, R> {
    async fn end(
        &self,
        mut stream: Stream,
        output: CallResult<Zeroizing<Vec<u8>>>,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        let by = stream.id().map(|id| id.member).filter(|_| self.client.is_operator);
        stream.close(self).await;
        match output.map_err(ApiError::from) {
            // These callers tell an outage from a refusal by the kind.
            Err(failure) if failure.is_stream_lost() => {
                Err(ApiError { kind: FailureKind::TokenFailed, ..failure })
            }
            output => Ok((SecretBytes(output?), by)),
        }
    }
}
