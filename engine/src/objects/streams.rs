//! MACs and AES-GCM with more data than fits in one call. A stream begins wherever a single call would be executed,
//! and stays at that member. Each of its steps passes the checks of a single call.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cryptoki_sys::{CKR_DATA_LEN_RANGE, CKR_ENCRYPTED_DATA_LEN_RANGE};
use keyraft_core::domain::input_lengths::can_stream;
use keyraft_core::domain::{Mechanism, PartitionId, Principal, UseKind};
use keyraft_core::limits;
use keyraft_policy::key_uses::KeyUsage;
use keyraft_policy::{Caller, Permit};
use keyraft_protocol::{
    ApiError, FailureKind, KeyRef, Request, SecretBytes, SlotAnswer, SlotCall, SlotRequest, StreamAction,
    StreamId, StreamStep,
};
use keyraft_token::{Token, TokenStream};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::call::{SlotError, attempt_limit};
use super::lookup::Lookup;
use super::operations::Operations;
use crate::context::{Context, internal};
use crate::transport::{ConnectionId, random_bytes};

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

// The streams of a member: whose they are, how many there may be, and when they end. Pure.

/// The ciphertexts that a member holds for all clients, bytes.
const HELD_CIPHERTEXTS_MAX_BYTES: usize = 2 * limits::WHOLE_CIPHERTEXT_MAX_BYTES;
/// Those of one client.
const STREAMS_PER_CLIENT_MAX: usize = 64;
/// How long a stream waits for an application's next data.
const STREAM_IDLE_MAX: Duration = Duration::from_secs(3600);
/// How long it waits for a step that its client sends without a pause, and after its connection was closed.
const STREAM_ABANDONED: Duration = Duration::from_secs(60);
/// After this idle time, a stream without a connection gives up its place if a new one needs it.
const STREAM_EVICTABLE: Duration = Duration::from_secs(5);

/// What all steps of a stream have in common, so that the checks of each step apply to the whole stream.
#[derive(Clone, PartialEq, Eq)]
struct StreamUse {
    pub who: Principal,
    pub partition: PartitionId,
    /// Without the encrypted form of a session object.
    pub key: KeyRef,
    /// CKF_
    pub function: u64,
    pub mechanism: Mechanism,
}

struct Entry<S> {
    stream: S,
    of: StreamUse,
    ciphertext_bytes: usize,
    /// None if it was closed, or if other members pass the steps on.
    connection: Option<ConnectionId>,
    used: Instant,
    expires: Instant,
}

#[derive(derive_new::new)]
struct StreamTable<S> {
    #[new(default)]
    entries: BTreeMap<StreamId, Entry<S>>,
}

impl<S: Clone> StreamTable<S> {
    /// Adds a stream. False if there is no room for it.
    pub fn insert(
        &mut self,
        id: StreamId,
        stream: S,
        of: StreamUse,
        ciphertext_bytes: usize,
        now: Instant,
    ) -> bool {
        let bytes = ciphertext_bytes;
        let has_room = self.make_room(Some(&of.who), bytes, now) && self.make_room(None, bytes, now);
        if has_room {
            let expires = now + STREAM_ABANDONED;
            self.entries
                .insert(id, Entry { stream, of, ciphertext_bytes, connection: None, used: now, expires });
        }
        has_room
    }

    /// Within the limits of a client, or else of the member.
    fn make_room(&mut self, client: Option<&Principal>, bytes: usize, now: Instant) -> bool {
        let (count_max, bytes_max) = match client {
            Some(_) => (STREAMS_PER_CLIENT_MAX, limits::WHOLE_CIPHERTEXT_MAX_BYTES),
            None => (limits::STREAMS_MAX, HELD_CIPHERTEXTS_MAX_BYTES),
        };
        loop {
            let counted =
                self.entries.iter().filter(|(_, entry)| client.is_none_or(|who| entry.of.who == *who));
            let has_place = counted.clone().count() < count_max;
            let held: usize = counted.clone().map(|(_, entry)| entry.ciphertext_bytes).sum();
            if has_place && held + bytes <= bytes_max {
                return true;
            }
            let evictable = counted
                .filter(|(_, entry)| entry.connection.is_none() && now >= entry.used + STREAM_EVICTABLE)
                .filter(|(_, entry)| !has_place || entry.ciphertext_bytes > 0);
            let Some((&id, _)) = evictable.min_by_key(|(_, entry)| entry.expires) else { return false };
            self.entries.remove(&id);
        }
    }

    /// The stream for a step, which extends its life.
    pub fn get(&mut self, id: StreamId, of: &StreamUse, now: Instant) -> Option<S> {
        let entry = self.entries.get_mut(&id).filter(|entry| entry.of == *of)?;
        // A client begins a decryption when it has all data.
        let idle = if entry.ciphertext_bytes > 0 { STREAM_ABANDONED } else { STREAM_IDLE_MAX };
        (entry.used, entry.expires) = (now, now + idle);
        Some(entry.stream.clone())
    }

    pub fn remove(&mut self, id: StreamId, who: &Principal) {
        self.entries.retain(|other, entry| (*other, &entry.of.who) != (id, who));
    }

    pub fn record_connection(&mut self, id: StreamId, connection: ConnectionId) {
        self.entries.entry(id).and_modify(|entry| entry.connection = Some(connection));
    }

    pub fn disconnect(&mut self, connection: ConnectionId, now: Instant) {
        for entry in self.entries.values_mut().filter(|entry| entry.connection == Some(connection)) {
            entry.connection = None;
            // Living clients close the connections that were idle for longer.
            if now < entry.used + STREAM_ABANDONED {
                entry.expires = now + STREAM_ABANDONED;
            }
        }
    }

    /// Removes the streams that have expired or lost their key. False if none is left.
    pub fn expire(&mut self, now: Instant, has_key: impl Fn(&StreamUse) -> bool) -> bool {
        self.entries.retain(|_, entry| now < entry.expires && has_key(&entry.of));
        !self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::clock::Clock;
    use keyraft_core::domain::{MemberId, ObjectId};

    use super::*;

    fn id(number: usize) -> StreamId {
        StreamId { member: MemberId(1), name: (number as u128).to_be_bytes() }
    }

    fn by(user: u32) -> StreamUse {
        let (who, key) = (Principal::of_user(user), KeyRef::Object(ObjectId(1)));
        StreamUse { who, partition: PartitionId::DEFAULT, key, function: 1, mechanism: Mechanism::plain(1) }
    }

    #[test]
    fn places_and_memory_are_limited_for_each_client_and_in_total() {
        for (bytes, each) in [(0, STREAMS_PER_CLIENT_MAX), (limits::WHOLE_CIPHERTEXT_MAX_BYTES, 1)] {
            let (mut table, now) = (StreamTable::new(), Clock.now());
            let admitted = [0, 1, 2].map(|user| {
                (0..100)
                    .filter(|n| table.insert(id(100 * user as usize + n), (), by(user), bytes, now))
                    .count()
            });
            assert_eq!(admitted, [each, each, 0]);
            (0..200).for_each(|n| table.record_connection(id(n), ConnectionId(n as u64)));
            let later = now + STREAM_EVICTABLE;
            assert!(!table.insert(id(300), (), by(2), bytes, later));
            table.disconnect(ConnectionId(0), now);
            assert!(
                !table.insert(id(300), (), by(1), bytes, later)
                    && table.insert(id(300), (), by(2), bytes, later)
            );
        }
    }

    #[test]
    fn stream_waits_for_its_own_client_while_that_is_connected_and_the_key_exists() {
        let (mut table, now) = (StreamTable::new(), Clock.now());
        for n in 0..2 {
            assert!(table.insert(id(n), (), by(1), 0, now));
            table.record_connection(id(n), ConnectionId(n as u64));
            table.remove(id(n), &by(2).who);
            assert_eq!([1, 2].map(|user| table.get(id(n), &by(user), now)), [Some(()), None]);
        }
        table.disconnect(ConnectionId(1), now);
        table.expire(now + STREAM_ABANDONED, |_| true);
        assert_eq!([0, 1].map(|n| table.get(id(n), &by(1), now)), [Some(()), None]);
        assert!(!table.expire(now, |_| false));
    }
}
