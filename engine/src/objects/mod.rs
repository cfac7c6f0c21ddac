//! Requests to the virtual slot, which applications make through the PKCS#11 module. Changes of the group's
//! objects run at the primary. Everything else is executed here, or by another in-sync member if this one
//! cannot.

mod changes; // changes of objects, at the primary
mod creation; // creates objects
mod deleted; // deleted objects that are kept
mod encapsulation; // checks encapsulations
mod erasure; // erases purged objects and earlier versions from this member's files
mod forwarding; // calls that this member cannot execute
mod key_comparison; // compares objects without a token (pure)
mod key_identity; // fingerprints, and whether a key exists
mod key_lock; // keys in a locked group
mod key_owner; // gives registered keys their owner
mod names; // who may take a label or an id
mod operations; // operations with keys
mod permits; // asks for the permit of a call
mod reads; // searches and reads objects
mod streams; // operations that are too long for one call
mod use_counts; // reports how often keys have encrypted
mod values; // values by name

pub(crate) use creation::replication::Destination;
pub(crate) use creation::source::{ObjectSource, origin_of, set_token_attributes};

use crate::audit::AuditLog;
use crate::context::{Context, internal};
use crate::diagnostics::operation_log::OperationLog;
use crate::envelope::EnvelopeKeys;
use crate::keyring::Keyring;
use crate::local_changes::session_name;
use crate::logins::Logins;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use crate::reconciler::ObjectIndex;
use crate::rotation::Rotation;
use crate::router::Router;
use crate::serving::Serving;
use crate::transport::random_bytes;
use crate::virtual_slot::sealed;
use crate::virtual_slot::sealed::{DecryptedSessionObjects, Opened};
use futures::FutureExt;
use keyraft_core::domain::{
    AttributeRecord, ContentKey, EnvelopeContent, Generation, IsolatedService, LogIndex, Mechanism, ObjectId,
    PartitionId, SessionObjectId, UseKind, is_slow_signature,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_policy::{Caller, Permit};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, FailureKind, InDoubt, KeyManagement, KeyRef, Sealed, SlotAnswer, SlotCall,
    SlotReply, SlotRequest, StreamAction, StreamStep,
};
use keyraft_state::DeletionKind;
use keyraft_token::{Token, TokenStream, TokenTimeouts};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};
use streams::table::StreamTable;
use tokio::sync::Notify;
use tracing::warn;

/// The object that a call refers to.
#[derive(Clone, Copy)]
enum ObjectRef {
    Replicated(ObjectId),
    Session(SessionObjectId),
}

/// The object that a call refers to, decrypted.
struct OpenedObject {
    which: ObjectRef,
    /// The generation of the keys that wrapped it.
    generation: Generation,
    content: Arc<EnvelopeContent>,
}

/// The result of a call.
pub(crate) type SlotResult = ApiResult<SlotAnswer>;

/// Why a call cannot continue: an error, or a session object that this member does not have.
#[derive(derive_more::From)]
pub(crate) enum SlotError {
    #[from]
    Failed(ApiError),
    Unknown(SessionObjectId),
}

pub(crate) fn to_slot_result(result: Result<SlotAnswer, SlotError>) -> SlotResult {
    match result {
        Ok(answer) => Ok(answer),
        Err(SlotError::Failed(failure)) => Err(failure),
        Err(SlotError::Unknown(name)) => Ok(SlotAnswer::SendSealed(name)),
    }
}

/// True for requests that only the primary can execute.
pub(crate) fn is_change(request: &SlotRequest) -> bool {
    matches!(request, SlotRequest::Login { .. } | SlotRequest::AwaitMembers)
        || request.in_doubt() != InDoubt::Nothing
}

/// The timeout of one attempt at another member.
pub(crate) fn attempt_limit(request: &SlotRequest, timeouts: TokenTimeouts) -> Duration {
    match request {
        _ if request.generates_large_key() => timeouts.generate_large(),
        SlotRequest::Create { .. } => timeouts.generate,
        SlotRequest::Use { kind, mechanism, .. } => use_limit(kind, mechanism, timeouts),
        SlotRequest::Values(call) => timeouts.use_key + call.wait(),
        SlotRequest::Stream {
            kind: UseKind::Decrypt,
            step: StreamStep::Continue { action: StreamAction::Finish { from: 0 }, .. },
            ..
        } => timeouts.generate,
        _ => timeouts.use_key,
    }
}

/// The time that a token has for an operation with a key.
fn use_limit(kind: &UseKind, mechanism: &Mechanism, timeouts: TokenTimeouts) -> Duration {
    if is_slow_signature(kind, mechanism) { timeouts.generate } else { timeouts.use_key }
}

/// Creates, finds, uses, changes and deletes the group's objects.
#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each feature that it uses")]
pub(crate) struct Objects {
    cx: Arc<Context>,
    token: Token,
    keys: Arc<EnvelopeKeys>,
    index: Arc<ObjectIndex>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    audit: Arc<AuditLog>,
    quotas: Arc<Quotas>,
    primary: Arc<Primary>,
    serving: Arc<Serving>,
    router: Arc<Router>,
    rotation: Arc<Rotation>,
    logins: Arc<Logins>,
    operation_log: Arc<OperationLog>,
    /// Held from the check of a condition or a move until its objects are in the state.
    #[new(default)]
    naming: tokio::sync::Mutex<()>,
    /// The last term in which this member's index has reached the read index for a check of names.
    #[new(default)]
    indexed_term: AtomicU64,
    /// See [`Objects::lock_restores`].
    #[new(default)]
    restoring: tokio::sync::Mutex<()>,
    /// Recently decrypted session objects of applications.
    #[new(default)]
    session_objects: Mutex<DecryptedSessionObjects>,
    #[new(value = "Mutex::new(StreamTable::new())")]
    streams: Mutex<StreamTable<Arc<TokenStream>>>,
    #[new(default)]
    stream_begun: Notify,
    #[new(default)]
    values: values::Values,
}

impl Objects {
    /// Executes a call at this member, or returns an error that names the right member. The call is stopped
    /// when its caller stops waiting. A change is only stopped before it is proposed to the log.
    pub async fn slot_here(&self, call: &SlotCall) -> ApiResult<Answer> {
        let until = self.cx.clock.now() + call.time_left();
        let result = Box::pin(self.execute_slot_call(call, until));
        if is_change(&call.request) { result.await } else { self.cx.run_until(until, result).await }
    }

    async fn execute_slot_call(&self, call: &SlotCall, until: Instant) -> ApiResult<Answer> {
        self.wait_for_seen_index(call).await?;
        // Before the read, because a member that has just returned may catch up during it.
        let is_behind = self.cx.state.read(|state| state.applied() < call.seen);
        let caller = Caller::of_call(call);
        let permit =
            &self.permit(&caller, call, false).map_err(|failure| self.explain_missing_key(call, failure))?;
        let answer = match &call.request {
            SlotRequest::Find { template, after } => {
                let found = self.slot_find(call, template, *after, permit).await;
                found.map(|(answer, is_confirmed)| (answer, !is_confirmed))
            }
            SlotRequest::Partitions => Box::pin(self.slot_partitions(permit)).await,
            request => {
                use SlotRequest::{Read, ReadAhead, ReadValue};
                let is_stale = is_behind && matches!(request, Read(_) | ReadAhead { .. } | ReadValue(_));
                self.slot_answer(call, permit, until).await.map(|answer| (answer, is_stale))
            }
        };
        let (answer, may_be_stale) = answer.map_err(|failure| self.explain_missing_key(call, failure))?;
        self.operation_log.record_caller(call);
        let index = self.cx.state.read(|state| state.applied());
        Ok(Answer::Slot(Box::new(SlotReply { may_be_stale, ..self.slot_reply(index, answer) })))
    }

    /// An answer that is based on the state at an index.
    pub fn slot_reply(&self, index: LogIndex, answer: SlotAnswer) -> SlotReply {
        SlotReply { generation: self.keys.newest(), ..SlotReply::new(index, answer) }
    }

    /// `until` is the time at which the caller stops waiting.
    pub async fn slot_answer(&self, call: &SlotCall, permit: &Permit<'_>, until: Instant) -> SlotResult {
        match &call.request {
            SlotRequest::Login { .. } | SlotRequest::Renew => return self.logins.slot_login(call).await,
            SlotRequest::SetPin { .. } | SlotRequest::InitPin { .. } => {
                let set = self.logins.slot_login(call).await;
                return Box::pin(self.primary.wait_until_final(set)).await;
            }
            SlotRequest::InitToken { change, pin } => {
                let delete = self.delete_everything(permit).boxed();
                let emptied = self.logins.slot_init_token(call, *change, pin, delete).await;
                // This also covers deletions that were in progress.
                return Box::pin(self.primary.wait_until_final(emptied)).await;
            }
            SlotRequest::Info => return self.slot_info(permit, permit.partition()).map(SlotAnswer::Info),
            _ => {}
        }
        // The primary finishes a change itself, and delegates only the work of the token.
        if !is_change(&call.request) {
            self.check_own_abilities(call)?;
        }
        match &call.request {
            SlotRequest::Read(object) => self.slot_read(*object, permit).await,
            SlotRequest::ReadValue(object) => Box::pin(self.slot_read_value(*object, permit)).await,
            SlotRequest::ReadAhead { object, next } => self.slot_read_ahead(*object, next, permit).await,
            SlotRequest::Create { change, keep, by } => {
                to_slot_result(self.slot_create(call, *change, *keep, by, permit, until).await)
            }
            SlotRequest::SetAttributes { change, key: KeyRef::Object(object), attributes } => {
                self.set_object_attributes(*change, *object, attributes, permit, until).await
            }
            SlotRequest::SetAttributes { key, attributes, .. } => {
                to_slot_result(self.set_session_attributes(key, attributes, permit).await)
            }
            SlotRequest::Destroy { change, object } => {
                self.slot_destroy(*change, *object, permit, DeletionKind::Ordinary, until).await
            }
            SlotRequest::Manage(request) => match request {
                KeyManagement::Destroy(change, object) => {
                    Box::pin(self.slot_destroy(*change, *object, permit, DeletionKind::Manual, until)).await
                }
                KeyManagement::ListProtected(after) => {
                    Ok(Box::pin(self.list_protected(permit, *after)).await)
                }
                KeyManagement::ListLocks(objects) => self.list_locks(permit, objects),
                KeyManagement::ListFingerprints(objects) => {
                    Box::pin(self.list_fingerprints(permit, objects)).await
                }
                KeyManagement::ForceDestroy(change, object) => {
                    Box::pin(self.delete(*change, *object, permit, DeletionKind::Forced)).await
                }
                KeyManagement::ListDeleted(after) => Box::pin(self.list_deleted(permit, *after)).await,
                KeyManagement::Restore(change, deleted) => {
                    Box::pin(self.restore_deleted(*change, deleted, permit, until)).await
                }
            },
            SlotRequest::Use { key, kind, mechanism, data } => {
                to_slot_result(self.slot_use(key, kind, mechanism, &data.0, permit).await)
            }
            SlotRequest::Wrap { mechanism, wrapping, key } => {
                to_slot_result(self.slot_wrap(mechanism, wrapping, key, permit).await)
            }
            SlotRequest::Stream { .. } => to_slot_result(Box::pin(self.slot_stream(call, permit)).await),
            SlotRequest::Values(request) => {
                self.slot_values(call, request, permit, until).boxed().await.map(SlotAnswer::Values)
            }
            SlotRequest::AwaitMembers => {
                self.primary.await_members().boxed().await.map(|()| SlotAnswer::Done)
            }
            SlotRequest::Random { bytes } => self.slot_random(*bytes, permit).await,
            SlotRequest::Reseal { name, sealed } => {
                Box::pin(self.rotation.reseal(*name, sealed)).await.map(SlotAnswer::Resealed)
            }
            SlotRequest::Info
            | SlotRequest::Find { .. }
            | SlotRequest::Partitions
            | SlotRequest::Login { .. }
            | SlotRequest::Renew
            | SlotRequest::SetPin { .. }
            | SlotRequest::InitPin { .. }
            | SlotRequest::InitToken { .. } => Err(internal("a call was answered twice")),
        }
    }

    /// Waits until this member has applied everything that the application has already seen.
    async fn wait_for_seen_index(&self, call: &SlotCall) -> ApiResult<()> {
        let (applied, serves) = self
            .cx
            .state
            .read(|state| (state.applied(), state.options().isolated_service == IsolatedService::Serve));
        // An isolated member will not receive further entries. It answers from its own state if the group allows that, and
        // also to operators: a program that uses the library without a PIN is one.
        let serves_isolated = || serves && !self.cx.has_primary_contact();
        if applied >= call.seen || serves_isolated() {
            return Ok(());
        }
        if !self.cx.has_primary_contact() {
            self.serving.check_lease()?;
        }
        // After a start, heartbeats arrive well before entries do. Another member answers sooner.
        if call.tries == 1 && call.is_use_by_application() && self.serving.awaiting_quorum() {
            self.serving.check_may_use_keys()?;
        }
        match self.cx.wait_applied(call.seen, limits::SEEN_WAIT).await {
            Err(_) if serves_isolated() => Ok(()),
            // Another member may have applied more.
            result => result.map_err(|failure| ApiError::new(FailureKind::NotInSync, failure.message)),
        }
    }

    /// The object that a call refers to, decrypted, whatever its class. If it is not found, the search is
    /// repeated at the read index. An invalid handle is reported with `code`.
    async fn open_object(
        &self,
        permit: &Permit<'_>,
        key: &KeyRef,
        code: u64,
    ) -> Result<OpenedObject, SlotError> {
        match key {
            KeyRef::Object(object) => {
                let name = self.linearizable_lookup(permit.partition(), *object, code).await?;
                let content = Arc::new(self.keyring.content(name)?);
                Ok(OpenedObject {
                    which: ObjectRef::Replicated(*object),
                    generation: name.generation,
                    content,
                })
            }
            KeyRef::Session { name, sealed } => {
                let opened = self.open_session_object(*name, sealed.as_deref(), code)?;
                let (generation, content) = (opened.generation, opened.content.clone());
                Ok(OpenedObject { which: ObjectRef::Session(*name), generation, content })
            }
        }
    }

    /// See [`Permit::source_record`].
    fn record_for(&self, opened: &OpenedObject, permit: &Permit<'_>) -> AttributeRecord {
        let id = if let ObjectRef::Replicated(object) = opened.which { Some(object) } else { None };
        self.cx.state.read(|state| permit.source_record(state, id, &opened.content.record))
    }

    /// The envelope name of a finalized object. The error has the given code.
    async fn linearizable_lookup(
        &self,
        partition: PartitionId,
        object: ObjectId,
        code: u64,
    ) -> ApiResult<ContentKey> {
        if let Some(name) = self.cx.active_content(partition, object) {
            return Ok(name);
        }
        tokio::select! {
            biased;
            result = self.quorum.wait_read_index_with_retry() => result?,
            () = self.quorum.wait_until_quorum_is_lost() => {
                let text = format!("{} does not know object {object}, and reaches no quorum", self.cx.named(self.cx.me));
                return Err(ApiError::new(FailureKind::NoQuorum, text));
            }
        };
        let not_found = || ApiError::pkcs11(code, format!("there is no object {object}"));
        self.cx.active_content(partition, object).ok_or_else(not_found)
    }

    /// A session object, from memory or from its encrypted form.
    fn open_session_object(
        &self,
        name: SessionObjectId,
        sealed: Option<&Sealed>,
        code: u64,
    ) -> Result<Arc<Opened>, SlotError> {
        let known = self.session_objects.lock().get(name);
        if let Some(opened) = known
            && self.keys.get_even_if_retired(opened.generation).is_some()
            && self.rotation.check_smk_remains(opened.generation, &opened.content, code).is_ok()
        {
            return Ok(opened);
        }
        let Some(sealed) = sealed else { return Err(SlotError::Unknown(name)) };
        let content = self.keyring.open_sealed(name, sealed, code)?;
        self.rotation.check_smk_remains(sealed.generation, &content, code)?;
        Ok(self.session_objects.lock().keep(name, sealed.generation, content))
    }

    /// Encrypts a new or changed session object, and keeps it in memory.
    fn seal_session(
        &self,
        name: SessionObjectId,
        generation: Generation,
        content: EnvelopeContent,
    ) -> ApiResult<KeyRef> {
        self.keyring.check_decodable(&content)?;
        let key = self.keyring.envelope_key(generation)?;
        let nonce = random_bytes().map_err(internal)?;
        self.keyring.uses.count_envelope(generation);
        let sealed =
            sealed::seal((generation, &key), self.cx.group, name, &content, nonce).map_err(internal)?;
        self.session_objects.lock().keep(name, generation, content);
        Ok(KeyRef::Session { name, sealed: Some(Box::new(sealed)) })
    }

    /// Removes the remaining copies of an object that existed on this member only.
    pub async fn forget_member_object(&self, content: ContentKey) {
        let name = session_name(content);
        self.session_objects.lock().forget(name);
        if let Err(error) = self.token.drop_session_object(name).await {
            // Nothing refers to the copy any more, and it disappears when the process exits.
            warn!(
                code = Event::DeletedCopyNotDestroyed.code(), object = %content.object, %error,
                "a copy of a deleted object is still in the token"
            );
        }
    }

    /// Lets calls use an object of this member's own slot like a session object.
    pub fn admit_member_object(&self, name: SessionObjectId, opened: Arc<Opened>) {
        self.session_objects.lock().admit(name, opened);
    }
}

/// A call with the permissions of an operator.
pub(crate) fn by_operator(partition: PartitionId, request: SlotRequest) -> SlotCall {
    SlotCall { slot: partition.into(), who: Caller::AnyOperator.principal(), ..SlotCall::new(request) }
}
