//! Operations whose data arrives in parts. Each has a session of its own, and needs a thread only during a step.
//!
//! A repeated step returns its stored result, and any other order is refused, so a retry cannot encrypt other data with
//! the same key stream. A decryption collects the ciphertext and runs as one call, so no plaintext leaves before its
//! tag is verified. A part of a MAC has no output, so it is answered at once, and the token works while the next part
//! arrives. Every later step first completes that work, and fails if it has failed.

use super::stream_state::{LastStep, StreamState};
use crate::backend::Operation;
use crate::device::raw::RawMechanism;
use crate::device::session::Session;
use crate::error::Fault;
use crate::token_state::{TokenInner, broken};
use crate::workers::session_pool::WorkerSession;
use crate::workers::watchdog::Work;
use crate::{Result, Token, TokenError, UsedKey};
use cryptoki_sys::{
    CKM_AES_GCM, CKR_BUFFER_TOO_SMALL, CKR_DATA_LEN_RANGE, CKR_FUNCTION_NOT_SUPPORTED, CKR_SESSION_COUNT,
};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{Mechanism, UseKind};
use keyraft_core::limits::{STREAM_PART_BYTES, WHOLE_MESSAGE_MAX_BYTES};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use zeroize::Zeroizing;

const OUT_OF_ORDER: TokenError = TokenError::BadInput("the step does not follow the last one of its stream");

type Output = Result<Zeroizing<Vec<u8>>>;

/// A MAC, an encryption or a decryption in progress. Dropping it frees its session and its data.
pub struct TokenStream {
    token: Token,
    handle: StreamHandle,
    /// Shared with the task that adds an owed part, so that a stream has at most one in the token's queue.
    queued: Arc<()>,
}

#[derive(Clone, Copy)]
struct StreamHandle {
    number: u64,
    defers: bool,
}

impl Token {
    /// Begins a stream. A decryption reserves memory for `ciphertext_bytes`.
    ///
    /// # Errors
    /// Like [`Token::operate`].
    pub async fn begin_stream(
        &self,
        key: UsedKey,
        kind: UseKind,
        mechanism: Mechanism,
        ciphertext_bytes: usize,
    ) -> Result<TokenStream> {
        let number = self.workers.calls.fetch_add(1, Ordering::Relaxed);
        let (workers, share) = (Arc::downgrade(&self.workers), self.share);
        self.run_task(Work::Use, move |inner, _| {
            inner.check_operation(&kind, &mechanism, &[])?;
            // Created here, so that it closes the stream if the caller has given up.
            let token = Self { workers: workers.upgrade().ok_or(TokenError::Closed)?, share };
            let handle = StreamHandle { number, defers: defers(inner, &kind) };
            let stream = TokenStream { token, handle, queued: Arc::default() };
            let opened = {
                let _exclusive = inner.object_lock.write();
                inner.open_session()
            };
            let session = opened.map_err(|fault| match fault.code {
                CKR_SESSION_COUNT => TokenError::Busy(inner.streams.lock().len()),
                _ => broken(fault),
            })?;
            let random = inner.with_random_iv(&session, &mechanism)?;
            let mut raw = RawMechanism::new(random.as_ref().map_or(&mechanism, |(_, gcm)| gcm));
            // Also for a decryption, so that another member gets it if this token refuses the parameter.
            let begun = inner.with_keys([&key], |[key]| Ok(session.begin_parts(&kind, &mut raw, key)?));
            let max_bytes = match kind {
                UseKind::Decrypt => ciphertext_bytes as u64,
                // A longer message could never be decrypted.
                UseKind::Encrypt => WHOLE_MESSAGE_MAX_BYTES as u64,
                _ => u64::MAX,
            };
            let (ciphertext, last) = (Vec::with_capacity(ciphertext_bytes), LastStep::Begun);
            let (received, owed) = (0, None);
            let state = StreamState { session, raw, mechanism, received, max_bytes, ciphertext, last, owed };
            inner.streams.lock().insert(number, Arc::new(Mutex::new(state)));
            begun.map(|()| stream)
        })
        .await
    }
}

impl TokenStream {
    /// Adds the part that begins at `offset`. The last part may be repeated, and counts once.
    ///
    /// # Errors
    /// The offset is wrong, the data is too long, or the token fails.
    pub async fn update(&self, kind: UseKind, offset: u64, part: Zeroizing<Vec<u8>>) -> Output {
        let output = self.step(Work::Use, move |inner, _, state| state.update(inner, &kind, offset, &part));
        output.await.inspect(|_| self.queue_owed_part())
    }

    /// The same on the calling thread, like [`Token::operate_blocking`].
    ///
    /// # Errors
    /// Like [`TokenStream::update`], with which the caller repeats the part. Only that one requests a health check.
    pub fn update_blocking(&self, kind: &UseKind, offset: u64, part: &[u8]) -> Output {
        self.token.workers.begin_blocking_call()?;
        let output = self.token.workers.caller_sessions.with(self.token.share, |inner, _| {
            with_state(inner, self.handle, |state| state.update(inner, kind, offset, part))
        });
        output.inspect(|_| self.queue_owed_part())
    }

    fn queue_owed_part(&self) {
        if self.handle.defers && Arc::strong_count(&self.queued) == 1 {
            let (handle, queued) = (self.handle, self.queued.clone());
            self.token.run_detached(Work::Use, move |inner| _ = with_state(inner, handle, |_| Ok(queued)));
        }
    }

    /// Ends the data after `bytes`, unless that has happened. Returns the part of the result that begins at `from`.
    ///
    /// # Errors
    /// Like [`Token::operate`], or a part is missing.
    pub async fn finish(&self, key: UsedKey, kind: UseKind, bytes: u64, from: u64) -> Output {
        let is_slow = kind == UseKind::Decrypt && from == 0;
        let step =
            self.step(if is_slow { Work::Generate } else { Work::Use }, move |inner, worker, state| {
                if bytes == state.received && from == 0 && !matches!(state.last, LastStep::Finished(_)) {
                    state.last = LastStep::Finished(match kind {
                        UseKind::Decrypt => state.decrypt(inner, worker, &key)?,
                        _ => state.call(inner, |session| session.finish_parts(&kind))?,
                    });
                }
                let LastStep::Finished(result) = &state.last else { return Err(OUT_OF_ORDER) };
                let rest = result.get(from as usize..).ok_or(OUT_OF_ORDER)?;
                Ok(rest[..rest.len().min(STREAM_PART_BYTES)].to_vec().into())
            });
        if is_slow { self.token.generating(step).await } else { step.await }
    }

    /// A step that has started is completed even if its caller gives up, so a repetition finds its result.
    async fn step(
        &self,
        work: Work,
        step: impl FnOnce(&TokenInner, &mut WorkerSession, &mut StreamState) -> Output + Send + 'static,
    ) -> Output {
        let handle = self.handle;
        let task = self.token.run_task(work, move |inner, worker| {
            with_state(inner, handle, |state| step(inner, worker, state))
        });
        task.await
    }
}

/// Where every step needs a worker, a deferred part would occupy a second one.
fn defers(inner: &TokenInner, kind: &UseKind) -> bool {
    matches!(kind, UseKind::Sign | UseKind::Verify(_)) && !inner.state.concurrent_writes
}

fn with_state<T, S>(inner: &TokenInner, stream: StreamHandle, step: S) -> Result<T>
where
    S: FnOnce(&mut StreamState) -> Result<T>,
{
    let state = inner.streams.lock().get(&stream.number).cloned().ok_or(OUT_OF_ORDER)?;
    let wait = if stream.defers { inner.state.calls.timeouts.use_key } else { std::time::Duration::ZERO };
    let mut state = state.try_lock_for(wait).ok_or(TokenError::Busy(1))?;
    if let LastStep::Failed(error) = &state.last {
        return Err(error.clone());
    }
    if let Some((kind, mut part)) = state.owed.take() {
        // After a panic, the MAC would lack a part that was acknowledged.
        let last = std::mem::replace(&mut state.last, LastStep::Failed(OUT_OF_ORDER));
        state.last = state.call(inner, |session| session.add_part(&kind, &part)).map(|_| last)?;
        keyraft_core::codec::wipe(&mut part);
    }
    step(&mut state)
}

impl StreamState {
    fn update(&mut self, inner: &TokenInner, kind: &UseKind, offset: u64, part: &[u8]) -> Output {
        let end = offset.saturating_add(part.len() as u64);
        match &self.last {
            LastStep::Updated { offset: at, output } if (*at, self.received) == (offset, end) => {
                return Ok(output.clone());
            }
            LastStep::Begun | LastStep::Updated { .. } if offset == self.received => {}
            _ => return Err(OUT_OF_ORDER),
        }
        if part.is_empty() || part.len() > STREAM_PART_BYTES || end > self.max_bytes {
            return Err(TokenError::InvalidData(CKR_DATA_LEN_RANGE, "the part does not fit its stream"));
        }
        let output = if *kind == UseKind::Decrypt {
            self.ciphertext.extend_from_slice(part);
            Zeroizing::default()
        } else if defers(inner, kind) && offset > 0 {
            // The first part has shown that the token runs the mechanism in parts.
            self.owed = Some((kind.clone(), part.to_vec().into()));
            Zeroizing::default()
        } else {
            self.call(inner, |session| session.add_part(kind, part))?
        };
        (self.received, self.last) = (end, LastStep::Updated { offset, output: output.clone() });
        Ok(output)
    }

    /// Calls a multi-part function. Its error ends the operation.
    fn call(
        &mut self,
        inner: &TokenInner,
        function: impl FnOnce(&Session) -> Result<Zeroizing<Vec<u8>>, Fault>,
    ) -> Output {
        let _shared = inner.object_lock.read();
        let mut result = function(&self.session);
        // A generated IV precedes only the first output. The caller's IV must stay the same until the end.
        if self.received == 0 || self.mechanism.number == CKM_AES_GCM {
            result = result.and_then(|output| self.raw.with_generated_iv(&self.mechanism, output));
        }
        let result = result.map_err(|fault| match TokenError::from(fault) {
            _ if matches!(fault.code, CKR_FUNCTION_NOT_SUPPORTED | CKR_BUFFER_TOO_SMALL) => {
                TokenError::InvalidData(CKR_DATA_LEN_RANGE, "the token does not run this mechanism in parts")
            }
            // The inputs were checked, so the operation may succeed at another token.
            error if error.suggests_device_failure() => broken(fault),
            error => error.into_caller_error(),
        });
        result.inspect_err(|error| self.last = LastStep::Failed(error.clone()))
    }

    fn decrypt(&mut self, inner: &TokenInner, worker: &mut WorkerSession, key: &UsedKey) -> Output {
        let ciphertext = std::mem::take(&mut self.ciphertext);
        let decrypt = |session: &Session| {
            if inner.copies_key_at_begin() {
                let operation = (Operation::Decrypt, &self.mechanism);
                return inner.run_unlocked(session, key, operation, &ciphertext, |_| Ok(()));
            }
            inner.with_keys([key], |[key]| {
                Ok(session.run(Operation::Decrypt, &self.mechanism, key, &ciphertext)?)
            })
        };
        let result = worker.with(inner, |session| inner.with_cause_of_error(session, decrypt));
        result.inspect_err(|error| self.last = LastStep::Failed(error.clone()))
    }
}

impl Drop for TokenStream {
    fn drop(&mut self) {
        let number = self.handle.number;
        // If the token was closed, so were its streams.
        self.token.run_urgently(Work::Batch, move |inner| {
            let Some(state) = inner.streams.lock().remove(&number) else { return };
            // Wiping a long plaintext must not hold up other operations, or count as a call that hangs.
            state.lock().last = LastStep::Failed(OUT_OF_ORDER);
            // Steps that were waiting end now. None of them may be the one that closes the session.
            while Arc::strong_count(&state) > 1 {
                std::thread::yield_now();
            }
            let _call = inner.state.calls.begin(Work::Write, Clock.now());
            let _exclusive = inner.object_lock.write();
            drop(state);
        });
    }
}
