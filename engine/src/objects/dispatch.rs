//! Executes a call at this member: gets its permit, and hands it to the type that knows the request.

use super::Objects;
use super::call::{SlotResult, to_slot_result};
use crate::context::internal;
use futures::FutureExt;
use keyraft_core::domain::{IsolatedService, LogIndex, is_slow_signature};
use keyraft_policy::{Action, Caller, Permit, Refusal};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, FailureKind, KeyManagement, KeyRef, RetryAdvice, SlotAnswer, SlotCall,
    SlotReply, SlotRequest, StreamAction, StreamStep,
};
use keyraft_state::DeletionKind;
use std::time::Instant;

impl Objects {
    /// Executes a call at this member, or returns an error that names the right member. The call is stopped
    /// when its caller stops waiting. A change is only stopped before it is proposed to the log.
    pub async fn slot_here(&self, call: &SlotCall) -> ApiResult<Answer> {
        let until = self.cx.clock.now() + call.time_left();
        let result = Box::pin(self.execute_slot_call(call, until));
        if call.request.is_change() { result.await } else { self.cx.run_until(until, result).await }
    }

    async fn execute_slot_call(&self, call: &SlotCall, until: Instant) -> ApiResult<Answer> {
        // Known before the read, because a member that has just returned may catch up during it.
        let is_behind = self.wait_for_seen_index(call).await?;
        let caller = Caller::of_call(call);
        let permit = &self
            .permits
            .of_call(&caller, call, false)
            .map_err(|failure| self.explain_missing_key(call, failure))?;
        let answer = match &call.request {
            SlotRequest::Find { template, after } => {
                let found = self.reads.slot_find(call, template, *after, permit).await;
                found.map(|(answer, is_confirmed)| (answer, !is_confirmed))
            }
            SlotRequest::Partitions => Box::pin(self.reads.slot_partitions(permit)).await,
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
            SlotRequest::Info => {
                return self.reads.slot_info(permit, permit.partition()).map(SlotAnswer::Info);
            }
            _ => {}
        }
        // The primary finishes a change itself, and delegates only the work of the token.
        if !call.request.is_change() {
            self.check_own_abilities(call)?;
        }
        match &call.request {
            SlotRequest::Read(object) => self.reads.slot_read(*object, permit).await,
            SlotRequest::ReadValue(object) => Box::pin(self.reads.slot_read_value(*object, permit)).await,
            SlotRequest::ReadAhead { object, next } => {
                self.reads.slot_read_ahead(*object, next, permit).await
            }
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
                    Ok(Box::pin(self.reads.list_protected(permit, *after)).await)
                }
                KeyManagement::ListLocks(objects) => self.reads.list_locks(permit, objects),
                KeyManagement::ListFingerprints(objects) => {
                    Box::pin(self.identities.list_fingerprints(permit, objects)).await
                }
                KeyManagement::ForceDestroy(change, object) => {
                    Box::pin(self.delete(*change, *object, permit, DeletionKind::Forced)).await
                }
                KeyManagement::ListDeleted(after) => Box::pin(self.reads.list_deleted(permit, *after)).await,
                KeyManagement::Restore(change, deleted) => {
                    Box::pin(self.restore_deleted(*change, deleted, permit, until)).await
                }
            },
            SlotRequest::Use { key, kind, mechanism, data } => {
                to_slot_result(self.operations.slot_use(key, kind, mechanism, &data.0, permit).await)
            }
            SlotRequest::Wrap { mechanism, wrapping, key } => {
                to_slot_result(self.operations.slot_wrap(mechanism, wrapping, key, permit).await)
            }
            SlotRequest::Stream { .. } => to_slot_result(Box::pin(self.streams.execute(call, permit)).await),
            SlotRequest::Values(request) => {
                self.values.execute(call, request, permit, until).boxed().await.map(SlotAnswer::Values)
            }
            SlotRequest::AwaitMembers => {
                self.primary.await_members().boxed().await.map(|()| SlotAnswer::Done)
            }
            SlotRequest::Random { bytes } => self.operations.slot_random(*bytes, permit).await,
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

    /// Waits until this member has applied everything that the application has already seen. Returns true if it is still
    /// behind, and may answer nevertheless because it is isolated.
    pub(super) async fn wait_for_seen_index(&self, call: &SlotCall) -> ApiResult<bool> {
        let (applied, serves) = self
            .cx
            .state
            .read(|state| (state.applied(), state.options().isolated_service == IsolatedService::Serve));
        // An isolated member will not receive further entries. It answers from its own state if the group allows that, and
        // also to operators: a program that uses the library without a PIN is one.
        let serves_isolated = || serves && !self.cx.has_primary_contact();
        if applied >= call.seen || serves_isolated() {
            return Ok(applied < call.seen);
        }
        if !self.cx.has_primary_contact() {
            self.serving.check_lease()?;
        }
        // After a start, heartbeats arrive well before entries do. Another member answers sooner.
        if call.tries == 1 && call.is_use_by_application() && self.serving.awaiting_quorum() {
            self.serving.check_may_use_keys()?;
        }
        match Box::pin(self.quorum.wait_seen_index(call.seen)).await {
            Ok(()) => Ok(false),
            Err(_) if serves_isolated() => Ok(true),
            // Another member may have applied more.
            Err(failure) => Err(ApiError::new(FailureKind::NotInSync, failure.message)),
        }
    }

    /// Uses a key, or adds a part to a stream, on the calling thread. None if something has to be waited for, or if
    /// another member has to be asked.
    pub fn try_slot_call_inline(&self, caller: &Caller, call: &SlotCall) -> Option<ApiResult<Answer>> {
        let is_use = match &call.request {
            _ if call.is_to_member_slot() => return None,
            SlotRequest::Use { kind, mechanism, .. } if !is_slow_signature(kind, mechanism) => true,
            SlotRequest::Stream {
                step: StreamStep::Continue { id, action: StreamAction::Update(_), .. },
                ..
            } if id.member == self.cx.me => false,
            _ => return None,
        };
        let (index, decision) = self.cx.state.read(|state| {
            let must_wait =
                state.applied() < call.seen || is_use && call.is_distributed_in(state.options().service_mode);
            (!must_wait)
                .then(|| (state.applied(), self.permits.authorize(state, caller, Action::Call(call), false)))
        })?;
        let permit = &match decision {
            Ok(permit) => permit,
            Err(Refusal::Call(failure)) if is_use => return self.final_inline(failure).map(Err),
            // A refusal in the partition is final only at the read index.
            Err(_) => return None,
        };
        let mut answer = if let SlotRequest::Use { key, kind, mechanism, data } = &call.request {
            let used = self.check_own_abilities(call).and_then(|()| {
                to_slot_result(self.operations.try_use_key_inline(key, kind, mechanism, &data.0, permit))
            });
            match used {
                Ok(answer) => answer,
                Err(failure) => return self.final_inline(failure).map(Err),
            }
        } else {
            self.streams.try_update_inline(call, permit)?
        };
        if matches!(answer, SlotAnswer::Output(_)) {
            self.operation_log.record_caller(call);
        }
        let restricted = self.cx.state.read(|state| permit.restrict(state, &mut answer));
        Some(restricted.map(|()| Answer::Slot(Box::new(self.slot_reply(index, answer)))))
    }

    /// None for an error after which the other path waits, or asks another member.
    fn final_inline(&self, failure: ApiError) -> Option<ApiError> {
        let goes_on = failure.is_not_found() && self.cx.needs_lease()
            || failure.kind == FailureKind::Unsupported
            || failure.is_token_limit() && self.has_other_kind_of_token()
            || failure.retry_advice() != RetryAdvice::Fail
            || failure.is_outside_scope
            || failure.is_doubtful();
        (!goes_on).then_some(failure)
    }
}
