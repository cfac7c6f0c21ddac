//! Sends a MAC or AES-GCM with more data than fits in one call to one member, in parts. If that member is lost, the
//! parts are sent to another one, as long as all of them were kept.

use crate::failover::GroupCallError;
use crate::session::{CallResult, Reply, UnexpectedAnswer};
use cryptoki_sys::CKR_DATA_LEN_RANGE;
use keyraft_core::domain::input_lengths::mac_bytes;
use keyraft_core::domain::{CKM_KEYRAFT_AES_GCM, GENERATED_IV_BYTES, Mechanism, UseKind};
use keyraft_core::limits::{CIPHER_OVERHEAD_MAX_BYTES, STREAM_PART_BYTES, WHOLE_MESSAGE_MAX_BYTES};
use keyraft_protocol::{ApiError, SecretBytes, SlotAnswer, StreamAction, StreamId, StreamStep};
use zeroize::Zeroizing;

/// Sends the steps of a stream, with its key and mechanism.
pub trait SendStep {
    /// Sends a step, and repeats it if that can help.
    fn send_step(&self, kind: UseKind, step: StreamStep) -> impl Future<Output = CallResult>;

    /// The same with a function that makes the step for each repetition, which saves a copy of its data.
    fn send_step_with(
        &self,
        kind: UseKind,
        step: impl Fn() -> StreamStep,
    ) -> impl Future<Output = CallResult> {
        self.send_step(kind, step())
    }
}

/// An operation in progress. An error ends it. Its owner sends [`StreamStep::Close`] in any case.
pub struct Stream {
    kind: UseKind,
    ciphertext_bytes: usize,
    /// Its progress at the present member.
    at: Option<Progress>,
    /// All parts so far. None once they exceed `replay_bytes_max`.
    kept: Option<Vec<SecretBytes>>,
    replay_bytes_max: usize,
    /// The length of the output that the caller has. After a replay, as much is dropped.
    returned: usize,
}

#[derive(Clone, Copy)]
struct Progress {
    id: StreamId,
    sent: usize,
    received: usize,
}

impl Stream {
    /// A stream that begins at a member with its first part. A decryption has to use [`Stream::run`], or
    /// [`Stream::run_in_place`].
    pub fn new(mut kind: UseKind, mechanism: &Mechanism, replay_bytes_max: usize) -> Self {
        if let UseKind::Verify(mac) = &mut kind {
            // The MAC is known only at the end, but members check its length in each step.
            *mac = vec![0; mac_bytes(mechanism).unwrap_or_default()];
        }
        let tag_bytes = if kind == UseKind::Decrypt { CIPHER_OVERHEAD_MAX_BYTES } else { 0 };
        let replay_bytes_max = replay_bytes_max.saturating_add(tag_bytes);
        // Another token would generate another IV.
        let kept = (mechanism.number != CKM_KEYRAFT_AES_GCM).then(Vec::new);
        Self { kind, ciphertext_bytes: 0, at: None, kept, replay_bytes_max, returned: 0 }
    }

    /// None unless it has begun at a member.
    pub fn id(&self) -> Option<StreamId> {
        self.at.map(|at| at.id)
    }

    /// Executes the whole operation.
    pub async fn run(
        &mut self,
        to: &impl SendStep,
        kind: UseKind,
        data: &[u8],
    ) -> CallResult<Zeroizing<Vec<u8>>> {
        self.check_decryptable(data)?;
        self.ciphertext_bytes = if kind == UseKind::Decrypt { data.len() } else { 0 };
        let mut output = Zeroizing::new(Vec::new());
        if matches!(kind, UseKind::Encrypt | UseKind::Decrypt) {
            // A buffer that grows leaves copies that are not wiped.
            output.reserve(GENERATED_IV_BYTES + data.len() + CIPHER_OVERHEAD_MAX_BYTES);
        }
        self.update(to, data, &mut output).await?;
        self.finish(to, kind, &mut output).await?;
        Ok(output)
    }

    /// The same, but the result takes the place of the data, so a long message is in memory only once. After an error,
    /// `data` is either unchanged or empty.
    pub async fn run_in_place(
        &mut self,
        to: &impl SendStep,
        kind: UseKind,
        data: &mut Zeroizing<Vec<u8>>,
    ) -> CallResult<Zeroizing<Vec<u8>>> {
        let mut is_changed = false;
        let result = self.overwrite(to, kind, data, &mut is_changed).await;
        if is_changed && result.is_err() {
            *data = Zeroizing::default();
        }
        result.map(|()| std::mem::take(data))
    }

    async fn overwrite(
        &mut self,
        to: &impl SendStep,
        kind: UseKind,
        data: &mut Vec<u8>,
        is_changed: &mut bool,
    ) -> CallResult<()> {
        self.check_decryptable(data)?;
        self.ciphertext_bytes = if kind == UseKind::Decrypt { data.len() } else { 0 };
        // Ciphertext that waits for room, because a token's own IV precedes it.
        let (mut ahead, mut written) = (Vec::new(), 0);
        for start in (0..data.len()).step_by(STREAM_PART_BYTES) {
            let end = data.len().min(start + STREAM_PART_BYTES);
            self.update(to, &data[start..end], &mut ahead).await?;
            *is_changed = true;
            let fitting = ahead.len().min(end - written);
            data[written..][..fitting].copy_from_slice(&ahead[..fitting]);
            ahead.drain(..fitting);
            written += fitting;
        }
        data.truncate(written);
        if kind == UseKind::Encrypt {
            // Without this, the buffer would double for the tag.
            data.reserve_exact(ahead.len() + CIPHER_OVERHEAD_MAX_BYTES);
        }
        data.extend(ahead);
        self.finish(to, kind, data).await
    }

    /// Adds data. An encryption appends its ciphertext to `output`.
    pub async fn update(&mut self, to: &impl SendStep, data: &[u8], output: &mut Vec<u8>) -> CallResult<()> {
        self.check_decryptable(data)?;
        for part in data.chunks(STREAM_PART_BYTES) {
            self.advance(to, Some(part), output).await?;
            self.kept.take_if(|_| self.at.is_some_and(|at| at.sent > self.replay_bytes_max));
            self.kept.iter_mut().for_each(|kept| kept.push(SecretBytes(part.to_vec().into())));
        }
        Ok(())
    }

    /// Members refuse such a message too, but only when they have received as much as they could decrypt.
    fn check_decryptable(&self, more: &[u8]) -> Result<(), ApiError> {
        let max = WHOLE_MESSAGE_MAX_BYTES;
        if self.kind == UseKind::Encrypt && self.at.map_or(0, |at| at.sent) + more.len() > max {
            let text = format!("more than {max} bytes could not be decrypted: encrypt the data in pieces");
            return Err(ApiError::pkcs11(CKR_DATA_LEN_RANGE, text));
        }
        Ok(())
    }

    /// Appends the rest of the result to `output`. `kind` has the MAC of a verification.
    pub async fn finish(
        &mut self,
        to: &impl SendStep,
        kind: UseKind,
        output: &mut Vec<u8>,
    ) -> CallResult<()> {
        self.kind = kind;
        self.advance(to, None, output).await
    }

    /// Frees the stream at its member. If that fails, it expires.
    pub async fn close(&mut self, to: &impl SendStep) {
        if let Some(at) = self.at.take() {
            let _ = to.send_step(self.kind.clone(), StreamStep::Close(at.id)).await;
        }
    }

    /// Sends a part, or else the end. It goes to at most two members, because it may be what ends them.
    async fn advance(
        &mut self,
        to: &impl SendStep,
        part: Option<&[u8]>,
        output: &mut Vec<u8>,
    ) -> CallResult<()> {
        match self.try_advance(to, part, self.kept.is_some(), output).await {
            Err(GroupCallError::Failed(failure)) if failure.is_stream_lost() && self.kept.is_some() => {
                self.close(to).await;
                self.try_advance(to, part, false, output).await
            }
            result => result,
        }
    }

    async fn try_advance(
        &mut self,
        to: &impl SendStep,
        part: Option<&[u8]>,
        can_replay: bool,
        output: &mut Vec<u8>,
    ) -> CallResult<()> {
        let (mut at, replayed) = match self.at {
            Some(at) => (at, &[][..]),
            None => (self.begin(to).await?, self.kept.as_deref().unwrap_or_default()),
        };
        self.at = Some(at);
        let (mut replayed, mut from) = (replayed.iter(), 0);
        loop {
            let old = replayed.next();
            let next = old.map(|old| old.0.as_slice()).or(part);
            let step = move || {
                let action = next.map_or(StreamAction::Finish { from }, |next| {
                    StreamAction::Update(SecretBytes(next.to_vec().into()))
                });
                StreamStep::Continue { id: at.id, offset: at.sent as u64, can_replay, action }
            };
            let bytes =
                lost_if_temporary(to.send_step_with(self.kind.clone(), step).await)?.output()?.into_inner();
            output.extend_from_slice(bytes.get(self.returned - at.received..).unwrap_or_default());
            at.sent += next.map_or(0, <[u8]>::len);
            at.received += bytes.len();
            (self.at, self.returned) = (Some(at), self.returned.max(at.received));
            match (old, part) {
                (Some(_), _) => {}
                (None, None) if bytes.len() == STREAM_PART_BYTES && at.received <= at.sent => {
                    from += bytes.len() as u64
                }
                (None, _) => return Ok(()),
            }
        }
    }

    async fn begin(&self, to: &impl SendStep) -> CallResult<Progress> {
        let step = StreamStep::Begin { ciphertext_bytes: self.ciphertext_bytes as u64 };
        match to.send_step(self.kind.clone(), step).await?.body.answer {
            SlotAnswer::Stream(id) => Ok(Progress { id, sent: 0, received: 0 }),
            _ => Err(UnexpectedAnswer.into()),
        }
    }
}

fn lost_if_temporary(result: CallResult) -> CallResult<Reply> {
    result.map_err(|error| if error.is_temporary() { ApiError::stream_lost(error).into() } else { error })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run_blocking;
    use keyraft_core::domain::{LogIndex, MemberId};
    use keyraft_protocol::{FailureKind, SlotReply};

    const IV: [u8; GENERATED_IV_BYTES] = [1; _];
    const TAG: [u8; CIPHER_OVERHEAD_MAX_BYTES] = [2; _];

    /// Returns an IV, the inverted data and a tag. It fails at the part with this offset.
    struct Inverter(Option<usize>);

    impl SendStep for Inverter {
        async fn send_step(&self, _: UseKind, step: StreamStep) -> CallResult {
            let output = |bytes: Vec<u8>| SlotAnswer::Output(SecretBytes(bytes.into()));
            let answer = match step {
                StreamStep::Continue { offset, .. } if self.0 == Some(offset as usize) => {
                    return Err(ApiError::new(FailureKind::Refused, "fails").into());
                }
                StreamStep::Continue { offset, action: StreamAction::Update(part), .. } => {
                    let iv = IV.into_iter().filter(|_| offset == 0);
                    output(iv.chain(part.0.iter().map(|byte| !byte)).collect())
                }
                StreamStep::Continue { .. } => output(TAG.into()),
                _ => SlotAnswer::Stream(StreamId { member: MemberId(1), name: Default::default() }),
            };
            Ok(Reply { body: Box::new(SlotReply::new(LogIndex(1), answer)), by: None })
        }
    }

    #[test]
    fn result_replaces_the_data_and_a_failure_leaves_no_mixture() {
        let clear: Vec<u8> = (0..2 * STREAM_PART_BYTES + 5).map(|at| (at % 251) as u8).collect();
        let run = |fails_at| {
            let mut stream = Stream::new(UseKind::Encrypt, &Mechanism::plain(CKM_KEYRAFT_AES_GCM), 0);
            let mut data = Zeroizing::new(clear.clone());
            let result = run_blocking(stream.run_in_place(&Inverter(fails_at), UseKind::Encrypt, &mut data));
            (result.ok().map(|output| output.to_vec()), data.to_vec())
        };
        let expected = IV.into_iter().chain(clear.iter().map(|byte| !byte)).chain(TAG).collect();
        assert!(run(None) == (Some(expected), Vec::new()));
        assert!(run(Some(0)) == (None, clear.clone()));
        assert!(run(Some(STREAM_PART_BYTES)) == (None, Vec::new()));
    }
}
