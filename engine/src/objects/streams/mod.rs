//! MACs and AES-GCM with more data than fits in one call. A stream begins wherever a single call would be executed,
//! and stays at that member. Each of its steps passes the checks of a single call.

mod table; // the limits and lifetimes of streams (pure)

use super::call::{SlotError, attempt_limit};
use super::lookup::Lookup;
use super::operations::Operations;
use crate::context::{Context, internal};
use crate::transport::{ConnectionId, random_bytes};
use cryptoki_sys::{CKR_DATA_LEN_RANGE, CKR_ENCRYPTED_DATA_LEN_RANGE};
use keyraft_core::domain::input_lengths::can_stream;
use keyraft_core::domain::{Mechanism, UseKind};
use keyraft_core::limits;
use keyraft_policy::key_uses::KeyUsage;
use keyraft_policy::{Caller, Permit};
use keyraft_protocol::{
    ApiError, FailureKind, KeyRef, Request, SecretBytes, SlotAnswer, SlotCall, SlotRequest, StreamAction,
    StreamId, StreamStep,
};
use keyraft_token::{Token, TokenStream};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use table::{StreamTable, StreamUse};
use tokio::sync::Notify;

/// How often a member looks for streams that have expired, or whose key was deleted.
const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Stands for a stream's data in the checks of lengths. Every mechanism that is streamed accepts it.
const SOME_DATA: [u8; limits::CIPHER_OVERHEAD_MAX_BYTES] = [0; _];

/// The streams that run in this member's token.
#[derive(derive_new::new)]
pub(crate) struct Streams {
    cx: Arc<Context>,
    token: Token,
    lookup: Arc<Lookup>,
    operations: Arc<Operations>,
    #[new(value = "Mutex::new(StreamTable::new())")]
    table: Mutex<StreamTable<Arc<TokenStream>>>,
    #[new(default)]
    begun: Notify,
}

impl Streams {
    /// Executes a step here.
    pub(super) async fn execute(
        &self,
        call: &SlotCall,
        permit: &Permit<'_>,
    ) -> Result<SlotAnswer, SlotError> {
        let SlotRequest::Stream { key, kind, mechanism, step } = &call.request else {
            return Err(internal("the call is no step of a stream").into());
        };
        let of = stream_use(call, key, kind, mechanism);
        let (id, offset, action) = match step {
            StreamStep::Begin { ciphertext_bytes } => {
                // KMIP's requests have no room for the ciphertext of their longest data.
                if !can_stream(mechanism) || matches!(permit.caller(), Caller::Kmip(_)) {
                    let text =
                        format!("more than {} bytes in one operation", limits::OPERATION_DATA_MAX_BYTES);
                    return Err(ApiError::pkcs11(CKR_DATA_LEN_RANGE, text).into());
                }
                return self.begin(of, key, kind, *ciphertext_bytes as usize, permit).await;
            }
            StreamStep::Close(id) => {
                self.table.lock().remove(*id, &call.who);
                return Ok(SlotAnswer::Done);
            }
            StreamStep::Continue { id, offset, action, .. } => (*id, *offset, action),
        };
        let before = permit.version_of(key);
        let (used, _) = self.operations.permitted_key((key, before), kind, mechanism, &SOME_DATA, permit)?;
        let stream = self.table.lock().get(id, &of, self.cx.clock.now()).ok_or_else(|| {
            ApiError::stream_lost(format!(
                "{} was restarted, or has waited too long",
                self.cx.named(self.cx.me)
            ))
        })?;
        let limit = attempt_limit(&call.request, self.token.timeouts());
        let output = match action {
            StreamAction::Update(part) => {
                self.operations
                    .with_timeout(limit, stream.update(kind.clone(), offset, part.0.clone()))
                    .await?
            }
            StreamAction::Finish { .. } if offset < SOME_DATA.len() as u64 => {
                return Err(
                    ApiError::new(FailureKind::BadRequest, "the data is too short for a stream").into()
                );
            }
            StreamAction::Finish { from } => {
                self.operations.with_timeout(limit, stream.finish(used, kind.clone(), offset, *from)).await?
            }
        };
        self.operations.check_still_allowed(key, before, KeyUsage::from(kind), mechanism, permit)?;
        Ok(SlotAnswer::Output(SecretBytes(output)))
    }

    /// Adds a part to a stream of this member on the calling thread. None for other calls, and after any error: a part
    /// may be repeated, so `Objects::continue_stream` decides what the error means.
    pub(super) fn try_update_inline(&self, call: &SlotCall, permit: &Permit<'_>) -> Option<SlotAnswer> {
        let SlotRequest::Stream { key, kind, mechanism, step } = &call.request else { return None };
        let StreamStep::Continue { id, offset, action: StreamAction::Update(part), .. } = step else {
            return None;
        };
        let before = permit.version_of(key);
        self.operations.permitted_key((key, before), kind, mechanism, &SOME_DATA, permit).ok()?;
        let stream =
            self.table.lock().get(*id, &stream_use(call, key, kind, mechanism), self.cx.clock.now())?;
        let output = stream.update_blocking(kind, *offset, &part.0).ok()?;
        self.operations.check_still_allowed(key, before, KeyUsage::from(kind), mechanism, permit).ok()?;
        Some(SlotAnswer::Output(SecretBytes(output)))
    }

    async fn begin(
        &self,
        of: StreamUse,
        key: &KeyRef,
        kind: &UseKind,
        ciphertext_bytes: usize,
        permit: &Permit<'_>,
    ) -> Result<SlotAnswer, SlotError> {
        if ciphertext_bytes > limits::WHOLE_CIPHERTEXT_MAX_BYTES {
            let text = format!("one decryption returns at most {} bytes", limits::WHOLE_MESSAGE_MAX_BYTES);
            return Err(ApiError::pkcs11(CKR_ENCRYPTED_DATA_LEN_RANGE, text).into());
        }
        let version = self.operations.used_version(key, KeyUsage::from(kind), permit).await?;
        let (used, _) =
            self.operations.permitted_key((key, version), kind, &of.mechanism, &SOME_DATA, permit)?;
        let token = self.token.for_client(permit.token_share());
        let begin = token.begin_stream(used, kind.clone(), of.mechanism.clone(), ciphertext_bytes);
        let stream = Arc::new(self.operations.with_timeout(self.token.timeouts().use_key, begin).await?);
        let id = StreamId { member: self.cx.me, name: random_bytes().map_err(internal)? };
        if !self.table.lock().insert(id, stream, of, ciphertext_bytes, self.cx.clock.now()) {
            let me = self.cx.named(self.cx.me);
            let text = format!("{me} has no room for another long operation: run fewer of them at a time");
            // Callers repeat the call after this kind, and do not count it against this member.
            return Err(ApiError::new(FailureKind::NotPrimary { primary: None }, text).into());
        }
        self.begun.notify_one();
        Ok(SlotAnswer::Stream(id))
    }

    /// Notes on which connection a client continues a stream.
    pub fn record_connection(&self, connection: ConnectionId, request: &Request) {
        if let Request::Client(request) = request
            && let Some(id) = request.stream()
        {
            self.table.lock().record_connection(id, connection);
        }
    }

    /// The streams of a closed connection end soon, unless another one continues them.
    pub fn disconnect(&self, connection: ConnectionId) {
        self.table.lock().disconnect(connection, self.cx.clock.now());
    }

    /// The token's session of a stream has a copy of the key, which must not outlast a deletion.
    pub(super) async fn expire(self: Arc<Self>) {
        let has_key = |of: &StreamUse| {
            matches!(of.key, KeyRef::Session { .. })
                || self.lookup.version_of(of.partition, &of.key).is_some()
        };
        loop {
            self.begun.notified().await;
            while self.table.lock().expire(self.cx.clock.now(), has_key) {
                tokio::time::sleep(STREAM_CHECK_INTERVAL).await;
            }
        }
    }
}

fn stream_use(call: &SlotCall, key: &KeyRef, kind: &UseKind, mechanism: &Mechanism) -> StreamUse {
    StreamUse {
        who: call.who.clone(),
        partition: call.partition(),
        key: match key {
            KeyRef::Session { name, .. } => KeyRef::Session { name: *name, sealed: None },
            KeyRef::Object(_) => key.clone(),
        },
        function: kind.function(),
        mechanism: mechanism.clone(),
    }
}
