//! Requests to the virtual slot, which applications make through the PKCS#11 module. Changes of the group's
//! objects run at the primary. Everything else is executed here, or by another in-sync member if this one
//! cannot.

#[path = "attributes.rs"]
mod attributes; // changes and deletes objects
#[path = "create.rs"]
mod create; // creates objects
#[path = "crypto_ops.rs"]
mod crypto_ops; // operations with keys
#[path = "delegation.rs"]
mod delegation; // calls that need another member's token
#[path = "encapsulation.rs"]
mod encapsulation; // checks encapsulations
#[path = "find.rs"]
mod find; // searches and reads objects
#[path = "key_owner.rs"]
mod key_owner; // gives registered keys their owner
#[path = "../logins/mod.rs"]
mod login; // logins
#[path = "../own_slot/calls.rs"]
mod member_slot; // a member's own slot
#[path = "../logins/pins.rs"]
mod pins; // changes PINs

pub(super) use create::{ObjectSource, set_storage_attributes};
pub use login::Logins;
pub(super) use pins::reencrypt_pins_loop;

use super::Core;
use super::fallback::{FallbackOutcome, count_loss};
use crate::virtual_slot::mechanisms::offered_one;
use crate::virtual_slot::policy::CallerContext;
use crate::virtual_slot::sealed;
use crate::virtual_slot::sealed::Opened;
use cryptoki_sys::{CKR_MECHANISM_INVALID, CKR_USER_NOT_LOGGED_IN};
use keyraft_client::health::LostMembers;
use keyraft_core::domain::{
    ContentKey, EnvelopeContent, Generation, IsolatedService, LogIndex, LoginForChanges, Mechanism, MemberId,
    ObjectId, SessionObjectId, UseKind, is_slow_signature,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ClientRequest, FailureKind, InDoubt, KeyRef, RetryAdvice, Sealed, SlotAnswer, SlotCall,
    SlotReply, SlotRequest,
};
use std::sync::Arc;
use std::time::{Duration, Instant};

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
type SlotResult = Result<SlotAnswer, ApiError>;

/// Why a call cannot continue: an error, or a session object that this member does not have.
enum SlotError {
    Failed(ApiError),
    Unknown(SessionObjectId),
}

impl From<ApiError> for SlotError {
    fn from(failure: ApiError) -> Self {
        Self::Failed(failure)
    }
}

fn to_slot_result(result: Result<SlotAnswer, SlotError>) -> SlotResult {
    match result {
        Ok(answer) => Ok(answer),
        Err(SlotError::Failed(failure)) => Err(failure),
        Err(SlotError::Unknown(name)) => Ok(SlotAnswer::SendSealed(name)),
    }
}

/// True for requests that only the primary can execute.
pub(super) fn is_change(request: &SlotRequest) -> bool {
    matches!(request, SlotRequest::Login { .. }) || request.in_doubt() != InDoubt::Nothing
}

/// The timeout of one attempt at another member.
pub(super) fn attempt_limit(request: &SlotRequest) -> Duration {
    match request {
        SlotRequest::Create { .. } => limits::GENERATE_ATTEMPT,
        SlotRequest::Use { kind, mechanism, .. } => use_limit(kind, mechanism),
        _ => limits::ATTEMPT,
    }
}

/// The time that a token has for an operation with a key.
fn use_limit(kind: &UseKind, mechanism: &Mechanism) -> Duration {
    if is_slow_signature(kind, mechanism) { limits::GENERATE_ATTEMPT } else { limits::ATTEMPT }
}

impl Core {
    /// Executes a call here, or at another in-sync member if this one cannot. On the first attempt of a call
    /// that any member can execute, a member that does not serve returns an error instead. `by` is set to the
    /// member that executed the call or returned the last error. If another member is lost while it processes
    /// the call, an application gets the error: the module counts these losses, and decides whether to retry.
    /// For operators they are counted here.
    pub(super) async fn execute_or_forward(
        &self,
        mut call: SlotCall,
        by: &mut MemberId,
    ) -> Result<Answer, ApiError> {
        let until = self.clock.now() + call.time_left();
        let repeatable = matches!(&call.request, SlotRequest::Use { .. } | SlotRequest::Wrap { .. });
        let failure = match self.slot_here(&call).await {
            // The caller may reach members that this one is cut off from.
            Err(failure) if call.ranked && failure.kind == FailureKind::NoQuorum => return Err(failure),
            Err(failure) if failure.retry_advice() != RetryAdvice::Fail => failure,
            Err(refusal) if refusal.kind == FailureKind::Unsupported => {
                *by = self.me;
                return Box::pin(self.delegate(call, refusal, until, by)).await;
            }
            Err(failure) if repeatable && failure.is_doubtful() => failure,
            Ok(answer) if matches!(call.request, SlotRequest::Find { .. }) => {
                return Box::pin(self.confirm_empty_search(&call, answer)).await;
            }
            final_result => return final_result,
        };
        let not_serving = self.does_not_serve(&failure);
        // Forwarding would be a detour for all further calls. The module selects another member, and comes
        // back if no other one serves.
        if not_serving && call.tries == 1 && !is_change(&call.request) {
            return Err(failure);
        }
        // The members with a lease are probably beyond the same cut as the primary. The caller may reach them.
        let is_fenced_off = !self.has_primary_contact() && self.check_lease().is_err();
        if is_fenced_off && call.ranked {
            return Err(failure);
        }
        // After the timeout of the active members, this standby member may serve itself.
        let standby = failure.kind == FailureKind::Standby;
        let mut outcome = FallbackOutcome::begin(failure, not_serving);
        let mut lost = LostMembers::default();
        let others = self.in_serving_order();
        for member in others.into_iter().filter(|member| *member != self.me) {
            // A connection that the cut ends must not count as a member that this call has crashed.
            if is_fenced_off && self.health_report_of(member).await.is_none() {
                continue;
            }
            let remaining = until.saturating_duration_since(self.clock.now());
            if remaining.is_zero() {
                break;
            }
            call.set_time_left(remaining);
            *by = member;
            let request = ClientRequest::Slot(Box::new(call.clone()));
            let result = match self
                .forward_to(member, request, attempt_limit(&call.request).min(remaining))
                .await
            {
                // After a doubtful error, this member's own answer stands unless another token can execute the call.
                Err(refusal) if refusal.kind == FailureKind::Unsupported && outcome.is_doubtful() => continue,
                Err(refusal) if refusal.kind == FailureKind::Unsupported => {
                    return Box::pin(self.delegate(call, refusal, until, by)).await;
                }
                result => result,
            };
            if let Err(failure) = &result
                && failure.kind == FailureKind::MemberLost
            {
                if !call.who.is_operator() {
                    return result;
                }
                count_loss(&mut lost, failure)?;
                call.members_lost = lost.count();
            }
            if let Some(final_result) = outcome.add(result) {
                if outcome.is_doubtful() && final_result.is_ok() {
                    self.local.token.report_suspected_failure();
                }
                return Box::pin(self.confirm_empty_search(&call, final_result?)).await;
            }
        }
        if !standby {
            return Err(outcome.end());
        }
        *by = self.me;
        self.slot_here(&call).await
    }

    /// True if an error means that this member does not serve at all now, and not only that it cannot execute
    /// this call.
    fn does_not_serve(&self, failure: &ApiError) -> bool {
        match failure.kind {
            FailureKind::Stopping => true,
            FailureKind::NotInSync | FailureKind::Standby | FailureKind::TokenFailed => {
                self.check_may_use_keys().is_err()
            }
            _ => false,
        }
    }

    /// Executes a call at this member, or returns an error that names the right member. The call is stopped
    /// when its caller stops waiting. A change is only stopped before it is proposed to the log.
    pub(super) async fn slot_here(&self, call: &SlotCall) -> Result<Answer, ApiError> {
        let until = self.clock.now() + call.time_left();
        let result = Box::pin(self.execute_slot_call(call, until));
        if is_change(&call.request) { result.await } else { self.run_until(until, result).await }
    }

    async fn execute_slot_call(&self, call: &SlotCall, until: Instant) -> Result<Answer, ApiError> {
        self.wait_for_seen_index(call).await?;
        let answer = match &call.request {
            SlotRequest::Find { template, after } => {
                let found = self.slot_find(call, template, *after, self.check_call(call)?).await;
                found.map(|(answer, is_confirmed)| (answer, !is_confirmed))
            }
            _ => self.slot_answer(call, until).await.map(|answer| (answer, false)),
        };
        let (answer, may_be_stale) =
            answer.map_err(|failure| self.explain_missing_key(&call.request, failure))?;
        self.record_caller(call);
        let index = self.state.read(|state| state.applied());
        Ok(Answer::Slot(Box::new(SlotReply { may_be_stale, ..self.slot_reply(index, answer) })))
    }

    /// An answer that is based on the state at an index.
    fn slot_reply(&self, index: LogIndex, answer: SlotAnswer) -> SlotReply {
        SlotReply { generation: self.local.keys.newest(), ..SlotReply::new(index, answer) }
    }

    /// `until` is the time at which the caller stops waiting.
    async fn slot_answer(&self, call: &SlotCall, until: Instant) -> SlotResult {
        match &call.request {
            SlotRequest::Login { .. }
            | SlotRequest::Renew
            | SlotRequest::SetPin { .. }
            | SlotRequest::InitPin { .. }
            | SlotRequest::InitToken { .. } => return self.slot_login(call).await,
            SlotRequest::Info => return self.slot_info(call),
            _ => {}
        }
        let caller = self.check_call(call)?;
        match &call.request {
            SlotRequest::Read(object) => self.slot_read(*object, caller).await,
            SlotRequest::ReadAhead { object, next } => self.slot_read_ahead(*object, next, caller).await,
            SlotRequest::Create { change, keep, by } => {
                to_slot_result(self.slot_create(call, *change, *keep, by, caller, until).await)
            }
            SlotRequest::SetAttributes { change, key, attributes } => to_slot_result(
                self.slot_set_attributes(*change, key, attributes, caller, call.owner(), until).await,
            ),
            SlotRequest::Destroy { change, object } => {
                self.slot_destroy(*change, *object, caller, until).await
            }
            SlotRequest::Use { key, kind, mechanism, data } => {
                to_slot_result(self.slot_use(key, kind, mechanism, &data.0, caller).await)
            }
            SlotRequest::Wrap { mechanism, wrapping, key } => {
                to_slot_result(self.slot_wrap(mechanism, wrapping, key, caller).await)
            }
            SlotRequest::Random { bytes } => self.slot_random(*bytes).await,
            SlotRequest::Reseal { name, sealed } => {
                Box::pin(self.reseal(*name, sealed)).await.map(SlotAnswer::Resealed)
            }
            SlotRequest::Info
            | SlotRequest::Find { .. }
            | SlotRequest::Login { .. }
            | SlotRequest::Renew
            | SlotRequest::SetPin { .. }
            | SlotRequest::InitPin { .. }
            | SlotRequest::InitToken { .. } => {
                Err(ApiError::new(FailureKind::Internal, "a call was answered twice"))
            }
        }
    }

    /// Checks a call before it is executed, and determines the role of the caller. The common rules for all
    /// calls are enforced here: changes of token objects need a login, and the slot must support the
    /// mechanism. An operator may use the mechanisms that only some members support, with keys that only
    /// these have.
    fn check_call(&self, call: &SlotCall) -> Result<CallerContext, ApiError> {
        let role = self.ticket_role(call)?;
        if role.is_none()
            && call.request.in_doubt() != InDoubt::Nothing
            && self.state.read(|state| state.options().login_for_changes) == LoginForChanges::Required
        {
            let text = "only applications that are logged in can create, change and destroy token objects";
            self.warn_about_client(Event::ChangeWithoutLogin, &call.who, &text);
            return Err(ApiError::pkcs11(CKR_USER_NOT_LOGGED_IN, text));
        }
        if let Some((number, function)) = call.request.key_use().filter(|_| !call.who.is_operator()) {
            let mechanism_info = self.state.read(|state| {
                let members = || state.members().filter(|(id, _)| !call.to_member_slot || *id == self.me);
                offered_one(|| members().map(|(_, row)| &row.info.profile), number)
            });
            if mechanism_info.is_none_or(|info| info.flags & function == 0) {
                let text = format!("mechanism {number:#x} is not supported for this function");
                return Err(ApiError::pkcs11(CKR_MECHANISM_INVALID, text));
            }
        }
        Ok(CallerContext { role, delegated: false, certificate: self.certificate_of(&call.who) })
    }

    /// Waits until this member has applied everything that the application has already seen.
    async fn wait_for_seen_index(&self, call: &SlotCall) -> Result<(), ApiError> {
        let (applied, serves) = self
            .state
            .read(|state| (state.applied(), state.options().isolated_service == IsolatedService::Serve));
        // An isolated member will not receive further entries. It answers applications from its own state if
        // the group allows that.
        let serves_isolated = || serves && !call.who.is_operator() && !self.has_primary_contact();
        if applied >= call.seen || serves_isolated() {
            return Ok(());
        }
        if !self.has_primary_contact() {
            self.check_lease()?;
        }
        match self.wait_applied(call.seen, limits::SEEN_WAIT).await {
            Err(_) if serves_isolated() => Ok(()),
            // Another member may have applied more.
            result => result.map_err(|failure| ApiError::new(FailureKind::NotInSync, failure.message)),
        }
    }

    /// The object that a call refers to, decrypted, whatever its class. If it is not found, the search is
    /// repeated at the read index. An invalid handle is reported with `code`.
    async fn open_object(&self, key: &KeyRef, code: u64) -> Result<OpenedObject, SlotError> {
        match key {
            KeyRef::Object(object) => {
                let name = self.linearizable_lookup(*object, code).await?;
                let content = Arc::new(self.content(name)?);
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

    /// The envelope name of a finalized object. The error has the given code.
    async fn linearizable_lookup(&self, object: ObjectId, code: u64) -> Result<ContentKey, ApiError> {
        if let Some(name) = self.active_content(object) {
            return Ok(name);
        }
        tokio::select! {
            biased;
            result = self.wait_read_index_with_retry() => result?,
            () = self.wait_until_quorum_is_lost() => {
                let text = format!("{} does not know object {object}, and reaches no quorum", self.named(self.me));
                return Err(ApiError::new(FailureKind::NoQuorum, text));
            }
        };
        let not_found = || ApiError::pkcs11(code, format!("there is no object {object}"));
        self.active_content(object).ok_or_else(not_found)
    }

    /// A session object, from memory or from its encrypted form.
    fn open_session_object(
        &self,
        name: SessionObjectId,
        sealed: Option<&Sealed>,
        code: u64,
    ) -> Result<Arc<Opened>, SlotError> {
        if let Some(opened) = self.local.session_objects.lock().get(name)
            && self.local.keys.get_even_if_retired(opened.generation).is_some()
        {
            return Ok(opened);
        }
        let Some(sealed) = sealed else { return Err(SlotError::Unknown(name)) };
        let content = self.open_sealed(name, sealed, code)?;
        Ok(self.local.session_objects.lock().keep(name, sealed.generation, content))
    }

    /// Encrypts a new or changed session object, and keeps it in memory.
    fn seal_session(
        &self,
        name: SessionObjectId,
        generation: Generation,
        content: EnvelopeContent,
    ) -> Result<KeyRef, ApiError> {
        let internal = |e: &dyn std::fmt::Display| ApiError::new(FailureKind::Internal, e);
        self.check_decodable(&content)?;
        let key = self.envelope_key(generation)?;
        let nonce = crate::transport::random_bytes().map_err(|e| internal(&e))?;
        let sealed =
            sealed::seal((generation, &key), self.group, name, &content, nonce).map_err(|e| internal(&e))?;
        self.local.session_objects.lock().keep(name, generation, content);
        Ok(KeyRef::Session { name, sealed: Some(Box::new(sealed)) })
    }
}
